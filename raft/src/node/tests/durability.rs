//! Checks that acknowledged writes are on disk, by blocking the syncs of a three-node cluster.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use ruvector_cluster_effort::quick_or_full;
use ruvector_cluster_storage::{Wal, WalOptions};

use super::*;
use crate::codec;
use crate::error::ProposeError;
use crate::types::Payload;

/// Long enough to catch a premature acknowledgement, and short compared to the election timeout.
const HELD: Duration = Duration::from_millis(60);

async fn bootstrapped() -> Cluster {
    let mut cluster = Cluster::in_memory(3);
    cluster.start_all(&[0, 1, 2]).await;
    cluster.put("first", "1").await;
    cluster.converge("first", "1").await;
    cluster
}

/// Counts the disks on which this command at this index would survive any crash.
async fn safe_copies(cluster: &Cluster, index: u64, command: &Bytes) -> usize {
    let mut copies = 0;
    for (at, node) in cluster.running() {
        // A crash may lose all unsynced data.
        let disk = cluster.members[&at].disk.synced();
        let wal = Wal::open(Arc::new(disk), WalOptions::new(node.raft_id())).await.unwrap();
        let found = wal.read(index..index + 1, u64::MAX).await.unwrap();
        let is_it = |(at, record): &(u64, Bytes)| {
            let entry = codec::decode_entry(record.clone()).unwrap();
            *at == index && matches!(entry.payload, Payload::Normal(kept) if kept.body == *command)
        };
        copies += usize::from(found.first().is_some_and(is_it));
    }
    copies
}

fn hold(cluster: &Cluster, at: usize, held: bool) {
    cluster.members[&at].disk.set_syncs_held(held);
}

#[tokio::test]
async fn nothing_is_acknowledged_before_a_majority_has_synced_it() {
    let cluster = bootstrapped().await;
    let (rounds, mut held_back) = (quick_or_full(4, 24), 0);
    for round in 0..rounds {
        let leader = cluster.leader().await;
        // Block each pair of nodes in turn, including the leader. Every fourth round blocks only one node, which must have no
        // effect.
        let (first, second) = (round % 3, (round + 1) % 3);
        let pair = round % 4 != 3;
        hold(&cluster, first, true);
        hold(&cluster, second, pair);
        let command = Bytes::from(format!("k{round}={round}"));
        let proposal = tokio::spawn({
            let (node, command) = (cluster.node(leader).clone(), command.clone());
            async move { node.propose(command).await }
        });
        if pair {
            tokio::time::sleep(HELD).await;
            if proposal.is_finished() {
                let response = proposal.await.unwrap();
                assert!(
                    matches!(response, Err(ProposeError::NotLeader { .. } | ProposeError::Unknown)),
                    "round {round}: acknowledged while {first} and {second} had not synced it: {response:?}"
                );
            } else {
                held_back += 1;
                hold(&cluster, if round % 2 == 0 { first } else { second }, false);
                let response = tokio::time::timeout(cluster::TIMEOUT, proposal).await.unwrap().unwrap();
                if let Ok(committed) = response {
                    let copies = safe_copies(&cluster, committed.index, &command).await;
                    assert!(copies >= 2, "round {round}: acknowledged with {copies} copies on disk");
                }
            }
        } else if let Ok(committed) = tokio::time::timeout(cluster::TIMEOUT, proposal).await.unwrap().unwrap()
        {
            let copies = safe_copies(&cluster, committed.index, &command).await;
            assert!(copies >= 2, "round {round}: acknowledged with {copies} copies on disk");
        }
        (0..3).for_each(|at| hold(&cluster, at, false));
    }
    assert!(held_back >= rounds / 2, "only {held_back} proposals were held back");
    cluster.put("last", "1").await;
    cluster.converge("last", "1").await;
}

#[tokio::test]
async fn a_failed_sync_stops_the_node() {
    let cluster = bootstrapped().await;
    let leader = cluster.leader().await;
    cluster.members[&leader].disk.fail_syncs();
    let node = cluster.node(leader).clone();
    let unknown = node.propose(Bytes::from_static(b"first=2")).await;
    tokio::time::timeout(cluster::TIMEOUT, node.fatal()).await.unwrap();
    // The other two nodes may have the entry.
    assert!(!matches!(unknown, Err(ProposeError::DiskFull | ProposeError::Overloaded)), "{unknown:?}");
    node.propose(Bytes::from_static(b"first=3")).await.unwrap_err();
}

/// Writes until node `at` reports a full disk.
async fn fill(cluster: &Cluster, at: usize) {
    let big = Bytes::from(format!("big={}", "x".repeat(100_000)));
    eventually("the log is full", async || {
        let write = tokio::time::timeout(Duration::from_millis(100), cluster.node(at).propose(big.clone()));
        drop(write.await);
        cluster.node(at).status().disk_full
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn leader_with_full_disk_transfers_leadership_and_serves_reads() {
    let cluster = bootstrapped().await;
    let old = cluster.leader().await;
    cluster.members[&old].disk.set_capacity(Some(0));
    fill(&cluster, old).await;
    eventually("another one leads", async || cluster.leader().await != old).await;
    cluster.put("after", "1").await;
    assert_eq!(cluster.members[&old].view.get("first"), Some(Bytes::from_static(b"1")));
    cluster.members[&old].disk.set_capacity(None);
    cluster.converge("after", "1").await;
    assert_eq!(cluster.get(old, "after").await.as_deref(), Some("1"));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn follower_with_full_disk_does_not_block_writes_and_catches_up() {
    let cluster = bootstrapped().await;
    let leader = cluster.leader().await;
    let full = (leader + 1) % 3;
    cluster.members[&full].disk.set_capacity(Some(0));
    for n in 0..20 {
        cluster.put(&format!("k{n}"), &"x".repeat(100_000)).await;
    }
    let node = cluster.node(full);
    eventually("the follower reports a full disk", async || node.status().disk_full).await;
    let index = cluster.put("last", "1").await.index;
    let disk = cluster.members[&full].disk.synced();
    let wal = Wal::open(Arc::new(disk), WalOptions::new(node.raft_id())).await.unwrap();
    assert!(wal.last_index() < Some(index), "the full disk must not hold the entry");
    cluster.members[&full].disk.set_capacity(None);
    cluster.converge("last", "1").await;
}
