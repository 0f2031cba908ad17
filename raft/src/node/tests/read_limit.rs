//! The limit on concurrent reads.

use futures::future::{join_all, poll_immediate};

use super::*;
use crate::error::ReadError;
use crate::member::Leadership;
use crate::node::read_queue::MAX_READS;

/// Only one of three nodes runs, so there is no leader and readers wait until their timeout.
#[tokio::test(start_paused = true)]
async fn read_limit_does_not_block_confirmations() {
    let mut cluster = Cluster::in_memory(3);
    cluster.start(0).await;
    let node = cluster.members[&0].node.clone().unwrap();
    let mut waiting: Vec<_> = (0..MAX_READS).map(|_| Box::pin(node.read_index())).collect();
    for reader in &mut waiting {
        assert!(poll_immediate(reader).await.is_none(), "a read completed without a leader");
    }
    assert!(matches!(node.read_index().await, Err(ReadError::Overloaded)));
    let mut confirming = Box::pin(node.confirm(Leadership { term: 1 }));
    assert!(poll_immediate(&mut confirming).await.is_none(), "the read limit rejected a confirmation");
    for response in join_all(waiting).await {
        assert!(matches!(response, Err(ReadError::NoLeader | ReadError::Timeout)), "{response:?}");
    }
    assert!(matches!(confirming.await, Err(ReadError::NoLeader | ReadError::Timeout)));
    // Their permits are free again.
    assert!(!matches!(node.read_index().await, Err(ReadError::Overloaded)));
}
