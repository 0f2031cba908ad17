//! Whole data nodes whose disk hangs.

use std::time::Duration;

use ruvector_cluster_protocol::wire::CopyFault;

use super::hangs::ALL_CALLS;
use super::repair::{Node, SHARD, cluster_on, until};
use super::*;
use crate::agent::ShardHost;
use crate::disk::sim::Fault;

/// Hangs every call, and waits until the node reports that.
async fn hang(node: &Node) {
    node.disk.as_ref().unwrap().inject(Fault::hanging("", &ALL_CALLS));
    let is_reported = || {
        // The mock's responses have no figure for the other disks.
        node.node.inner.lease.disk().on_response(Some(1), Vec::new());
        node.node.inner.for_agent.trouble().failing.iter().any(|copy| copy.cause == CopyFault::Stalled)
    };
    until("the stall", is_reported).await;
    assert!(!node.node.is_ready());
}

#[tokio::test]
async fn primary_hands_over_without_its_disk_and_returns_by_itself() {
    let (coordinator, nodes) = cluster_on(2, true).await;
    let (node, stuck) = (nodes[0].node.clone(), vec![("stuck".into(), Some("stuck".into()))]);
    nodes[0].disk.as_ref().unwrap().inject(Fault::hanging("", &ALL_CALLS));
    tokio::spawn(async move { node.try_write(stuck, None).await });
    hang(&nodes[0]).await;
    coordinator.migrate(SHARD, &nodes[1].id, None).unwrap();
    until("the hand-over", || nodes[1].node.held()[0].status.serving).await;
    nodes[1].put(["d"]).await;
    nodes[0].put(["e"]).await;

    nodes[0].disk.as_ref().unwrap().heal();
    until("the return", || nodes[0].node.is_ready() && coordinator.shard(SHARD).unwrap().in_sync.len() == 2)
        .await;
    assert_eq!(everything(&*nodes[0].store()).1, everything(&*nodes[1].store()).1);
    assert_eq!(nodes[0].store().get("e").unwrap(), Some("e".into()));
}

#[tokio::test]
async fn last_copy_keeps_serving_and_its_node_still_stops() {
    let (_coordinator, mut nodes) = cluster_on(1, true).await;
    hang(&nodes[0]).await;
    let node = &mut nodes[0];
    assert_eq!(node.node.try_read(&"a".into(), None).await.unwrap().1, Some("a".into()));
    node.shutdown.cancel();
    tokio::time::timeout(Duration::from_secs(60), node.tasks.join_next()).await.unwrap().unwrap().unwrap();
    assert!(node.disk.as_ref().unwrap().hung_calls() > 0);
}
