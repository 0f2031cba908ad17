//! Leaders on full disks: which voter they transfer leadership to, and that reads continue if none can take over.
//!
//! Node 0 is the leader and has the smallest segments, so it reports a full disk before any log blocks.

use std::time::Duration;

use bytes::Bytes;
use ruvector_cluster_storage::Disk;
use tokio::time::Instant;

use super::*;
use crate::config::Compaction;
use crate::node::full_disk::PAUSE;

async fn cluster_led_by_node_0() -> Cluster {
    let mut cluster = Cluster::in_memory(3);
    cluster.segment_bytes = 110 << 10;
    cluster.start(0).await;
    cluster.segment_bytes = 256 << 10;
    cluster.start_all(&[1, 2]).await;
    cluster.put("first", "1").await;
    cluster.converge("first", "1").await;
    let leader = cluster.leader().await;
    if leader != 0 {
        cluster.node(leader).transfer(Some(cluster.node(0).raft_id())).await.unwrap();
    }
    eventually("node 0 leads", async || cluster.leader().await == 0).await;
    cluster
}

fn term(cluster: &Cluster) -> Option<u64> {
    cluster.node(0).leadership().borrow().mine.map(|mine| mine.term)
}

/// Leaves enough free space for small growth, such as a vote, but not for a segment.
async fn leave_little_space(cluster: &Cluster, at: usize) {
    let disk = &cluster.members[&at].disk;
    let names = disk.list().await.unwrap();
    let used: usize = names.iter().filter_map(|name| disk.content(name)).map(|file| file.len()).sum();
    disk.set_capacity(Some(used as u64 + 2_000));
}

/// Writes until all these nodes report a full disk.
async fn fill(cluster: &Cluster, all: &[usize]) {
    for at in all {
        leave_little_space(cluster, *at).await;
    }
    let write = Bytes::from(format!("big={}", "x".repeat(30_000)));
    eventually("the disks are full", async || {
        if all.iter().all(|at| cluster.node(*at).status().disk_full) {
            return true;
        }
        drop(cluster.node(0).propose(write.clone()).await);
        false
    })
    .await;
}

/// Asserts that node 0 remains the leader of that term and serves reads, for longer than its pause between transfer attempts.
async fn assert_reads_continue(cluster: &Cluster, led: Option<u64>) {
    let begun = Instant::now();
    while begun.elapsed() < PAUSE + PAUSE / 2 {
        assert_eq!(cluster.get(0, "first").await.as_deref(), Some("1"));
        assert_eq!(term(cluster), led, "{:?}", cluster.describe());
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
}

async fn free_space_and_write(cluster: &Cluster) {
    cluster.members.values().for_each(|member| member.disk.set_capacity(None));
    eventually("writes are accepted again", async || {
        let leader = cluster.leader().await;
        cluster.node(leader).propose(Bytes::from_static(b"after=1")).await.is_ok()
    })
    .await;
    cluster.converge("after", "1").await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn leader_keeps_serving_reads_when_all_disks_are_full() {
    let cluster = cluster_led_by_node_0().await;
    let led = term(&cluster);
    fill(&cluster, &[1, 2]).await;
    fill(&cluster, &[0]).await;
    eventually("the whole log is committed", async || {
        let status = cluster.node(0).status();
        status.committed == status.last_log
    })
    .await;
    assert_reads_continue(&cluster, led).await;
    free_space_and_write(&cluster).await;
}

/// The voter with free space could not commit its first entry, and would serve no reads.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn leader_stays_when_log_is_blocked_at_quorum() {
    let cluster = cluster_led_by_node_0().await;
    let led = term(&cluster);
    fill(&cluster, &[1]).await;
    leave_little_space(&cluster, 0).await;
    // Use one write larger than any segment. Several smaller ones might be rejected before the logs block.
    let write = Bytes::from(format!("big={}", "x".repeat(300_000)));
    let node = cluster.node(0).clone();
    let held = tokio::spawn({
        let node = node.clone();
        async move { node.propose(write).await }
    });
    eventually("the log is blocked on two of three nodes", async || {
        let status = node.status();
        status.disk_full
            && status.committed < status.last_log
            && cluster.node(2).status().durable == status.last_log
    })
    .await;
    assert_reads_continue(&cluster, led).await;
    free_space_and_write(&cluster).await;
    drop(held.await.unwrap());
}

/// Leadership must not bounce between two nodes with full disks.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn voter_with_free_space_becomes_leader_regardless_of_id() {
    let cluster = cluster_led_by_node_0().await;
    // Ties go to the highest id, so give that node the full disk.
    let (with_space, full) =
        if cluster.node(1).raft_id() < cluster.node(2).raft_id() { (1, 2) } else { (2, 1) };
    fill(&cluster, &[full]).await;
    fill(&cluster, &[0]).await;
    eventually("another one leads", async || cluster.leader().await != 0).await;
    assert_eq!(cluster.leader().await, with_space, "{:?}", cluster.describe());
    cluster.put("after", "1").await;
    assert_eq!(cluster.get(with_space, "after").await.as_deref(), Some("1"));
    assert!(cluster.node(full).status().disk_full && !cluster.node(with_space).status().disk_full);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_on_a_full_disk_shuts_down() {
    let mut cluster = Cluster::in_memory(1);
    cluster.adjust = |_, config| config.seeds.clear();
    cluster.start(0).await;
    cluster.put("first", "1").await;
    cluster.members[&0].disk.set_capacity(Some(0));
    let write = Bytes::from(format!("big={}", "x".repeat(1 << 20)));
    let node = cluster.node(0).clone();
    let held = tokio::spawn(async move { node.propose(write).await });
    eventually("the write waits for free space", async || {
        let status = cluster.node(0).status();
        status.disk_full && status.durable < status.last_log
    })
    .await;
    tokio::time::timeout(cluster::TIMEOUT, cluster.stop(0)).await.expect("it ends");
    assert!(held.await.unwrap().is_err());
    cluster.members[&0].disk.set_capacity(None);
    cluster.start(0).await;
    cluster.leader().await;
    assert_eq!(cluster.get(0, "first").await.as_deref(), Some("1"));
}

/// The log has whatever the rows lack, so this must not stop the node.
#[tokio::test(start_paused = true)]
async fn node_starts_without_rows_on_full_disk() {
    let mut cluster = Cluster::in_memory(1);
    cluster.adjust = |_, config| {
        config.seeds.clear();
        config.compaction = Compaction { snapshot_every_entries: 40, keep_entries: 10 };
    };
    cluster.start(0).await;
    // Recover first from the log alone, then from a snapshot and a purged log.
    for (round, writes) in [5, 100].into_iter().enumerate() {
        for n in 0..writes {
            cluster.put(&format!("k{n}"), &format!("{round}-{n}")).await;
        }
        let is_purged = async || round == 0 || cluster.node(0).status().purged.is_some();
        eventually("the log is purged", is_purged).await;
        cluster.stop(0).await;
        cluster.members[&0].rows.set_full(true);
        leave_little_space(&cluster, 0).await;
        cluster.start(0).await;
        cluster.leader().await;
        let last = writes - 1;
        assert_eq!(cluster.get(0, &format!("k{last}")).await, Some(format!("{round}-{last}")));
        cluster.members[&0].rows.set_full(false);
        cluster.members[&0].disk.set_capacity(None);
        cluster.put("after", &round.to_string()).await;
        // A flush must not wait for rows that are never written.
        let begun = Instant::now();
        cluster.node(0).core.rows_writer.flush().await;
        assert!(begun.elapsed() < crate::node::FLUSH_TIMEOUT, "{:?}", begun.elapsed());
        cluster.stop(0).await;
        cluster.start(0).await;
        cluster.leader().await;
        assert_eq!(cluster.get(0, "after").await, Some(round.to_string()));
    }
}
