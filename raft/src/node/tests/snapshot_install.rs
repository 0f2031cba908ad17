//! Commits and further snapshots that reach a former leader while it installs a snapshot.

use std::sync::Arc;

use bytes::Bytes;
use openraft::async_runtime::WatchReceiver;
use openraft::raft::AppendEntriesRequest;
use ruvector_cluster_storage::{SimDisk, SnapshotStore};
use tokio::task::JoinSet;

use super::*;
use crate::machine_store::describe;
use crate::node::core::Raft;
use crate::position::Position;
use crate::types::{LogId, Vote};

/// A partitioned leader with six pending proposals. The test acts as its successor.
struct Deposed {
    cluster: Cluster,
    at: usize,
    raft: Raft,
    successor: Vote,
    last: LogId,
    calls: JoinSet<()>,
}

impl Deposed {
    async fn new() -> Self {
        let mut cluster = Cluster::in_memory(3);
        cluster.start_all(&[0, 1, 2]).await;
        cluster.put("a", "0").await;
        cluster.converge("a", "0").await;
        let at = cluster.leader().await;
        let (node, mut calls) = (cluster.node(at).clone(), JoinSet::new());
        let (raft, status) = (node.core.raft.clone(), node.status());
        cluster.set_isolated(at, true);
        for _ in 0..6 {
            let node = node.clone();
            calls.spawn(async move { drop(node.propose(Bytes::from_static(b"a=1")).await) });
        }
        let last = LogId::new(status.term.into(), status.applied + 6);
        raft.wait(None).log_index(Some(last.index()), "the proposals").await.unwrap();
        let successor = Vote::new_committed(status.term + 1, cluster.node((at + 1) % 3).raft_id());
        Self { cluster, at, raft, successor, last, calls }
    }

    async fn heartbeat(&mut self, leader_commit: Option<LogId>) {
        let (raft, vote, prev_log_id) = (self.raft.clone(), self.successor, Some(self.last));
        let request = AppendEntriesRequest { vote, prev_log_id, entries: Vec::new(), leader_commit };
        self.calls.spawn(async move { drop(raft.append_entries(request).await) });
        settle().await;
    }

    /// Sends a snapshot that ends `beyond` entries after the node's log. Its installation blocks while the returned disk is
    /// stalled.
    async fn send_snapshot(&mut self, beyond: i64) -> SimDisk {
        let applied =
            LogId::new(*self.last.committed_leader_id(), self.last.index().strict_add_signed(beyond));
        let membership = (*self.raft.metrics().borrow_watched().membership_config).clone();
        let meta = Position { applied: Some(applied), membership, time_ms: 1_000_000 }.encode().unwrap();
        let disk = SimDisk::new();
        let store = SnapshotStore::open(Arc::new(disk.clone())).await.unwrap();
        let file = store.writer(applied.index(), meta).await.unwrap().finish().await.unwrap();
        disk.set_stalled(true);
        let (raft, vote) = (self.raft.clone(), self.successor);
        self.calls
            .spawn(async move { drop(raft.install_full_snapshot(vote, describe(file).unwrap()).await) });
        settle().await;
        disk
    }

    /// Commits all entries while the installations are blocked. Returns how far beyond its old log the node finally applied.
    async fn commit_during_install(&mut self, disks: &[SimDisk]) -> Option<u64> {
        self.heartbeat(Some(self.last)).await;
        disks.iter().for_each(|disk| disk.set_stalled(false));
        while self.calls.join_next().await.is_some() {}
        settle().await;
        let node = self.cluster.node(self.at);
        assert!(node.core.fatal.borrow().is_none(), "{:?}", self.cluster.describe());
        node.status().applied.checked_sub(self.last.index())
    }
}

/// Returns once all tasks are idle, because only then does the paused clock advance.
async fn settle() {
    tokio::time::sleep(std::time::Duration::from_millis(10)).await;
}

#[tokio::test(start_paused = true)]
async fn snapshot_ending_inside_log_rolls_nothing_back() {
    let mut deposed = Deposed::new().await;
    deposed.heartbeat(None).await;
    let disk = deposed.send_snapshot(-4).await;
    assert_eq!(deposed.commit_during_install(&[disk]).await, Some(0));
    assert_eq!(deposed.cluster.members[&deposed.at].view.get("a"), Some(Bytes::from_static(b"1")));
}

/// Every pending proposal gets a response, and the node survives, although snapshots purge the entries as they commit.
#[tokio::test(start_paused = true)]
async fn snapshots_may_purge_pending_proposals() {
    let mut deposed = Deposed::new().await;
    deposed.heartbeat(None).await;
    let disks = [deposed.send_snapshot(2).await, deposed.send_snapshot(4).await];
    assert!(
        deposed.cluster.node(deposed.at).status().applied <= deposed.last.index(),
        "no snapshot is installed yet"
    );
    assert_eq!(deposed.commit_during_install(&disks).await, Some(4));
}

#[tokio::test(start_paused = true)]
async fn conflicting_snapshot_commits_no_log_entries() {
    let mut deposed = Deposed::new().await;
    deposed.last = LogId::new(deposed.successor.leader_id.term.into(), deposed.last.index() - 2);
    let disk = deposed.send_snapshot(0).await;
    assert_eq!(deposed.cluster.members[&deposed.at].view.get("a"), Some(Bytes::from_static(b"0")));
    assert_eq!(deposed.commit_during_install(&[disk]).await, Some(0));
    assert_eq!(deposed.cluster.node(deposed.at).status().last_log, Some(deposed.last.index()));
}
