//! Checks how proposals are batched, on a single node whose syncs are blocked.

use std::time::Duration;

use bytes::Bytes;
use futures::FutureExt;

use super::*;
use crate::node::batcher::MAX_WAIT;

#[tokio::test(start_paused = true)]
async fn proposals_wait_for_the_batch_in_flight_and_keep_their_order() {
    let mut cluster = Cluster::in_memory(1);
    cluster.start_all(&[0]).await;
    let first = cluster.put("first", "1").await.index;
    let (node, disk) = (cluster.node(0), &cluster.members[&0].disk);
    let last_index = async || node.core.last_log_index().await.unwrap().unwrap();
    let propose = |n: u64| {
        let mut proposal = node.propose(Bytes::from(format!("k={n}"))).boxed();
        assert!((&mut proposal).now_or_never().is_none());
        proposal
    };
    disk.set_syncs_held(true);
    let mut proposals = vec![propose(1)];
    tokio::time::sleep(Duration::from_millis(1)).await;
    assert_eq!(last_index().await, first + 1, "a proposal on an idle leader doesn't wait");
    proposals.extend((2..=5).map(propose));
    tokio::time::sleep(Duration::from_millis(1)).await;
    assert_eq!(last_index().await, first + 1);
    tokio::time::sleep(MAX_WAIT).await;
    assert_eq!(last_index().await, first + 5, "a slow disk doesn't hold the next batch back for long");
    disk.set_syncs_held(false);
    for (proposal, index) in proposals.into_iter().zip(first + 1..) {
        assert_eq!(proposal.await.unwrap().index, index);
    }
}
