//! Lets a node save what a copy has, before the copy is deleted. The control plane may order the deletion without knowing that the
//! other copies lack rows.

use std::sync::Mutex;

use ruvector_cluster_protocol::ids::ShardId;
use tokio::sync::{mpsc, oneshot};

use super::unpoison;

/// A copy that is about to be deleted, or replaced by an empty one.
pub(crate) struct Deletion {
    pub(crate) shard: ShardId,
    /// Lets the deletion proceed.
    pub(crate) approval: oneshot::Sender<()>,
}

/// The queue of deletions, if anything guards them. It has at most one for each copy.
#[derive(Default)]
pub(super) struct Deletions(Mutex<Option<mpsc::UnboundedSender<Deletion>>>);

impl Deletions {
    pub(super) fn subscribe(&self) -> mpsc::UnboundedReceiver<Deletion> {
        let (sender, receiver) = mpsc::unbounded_channel();
        *unpoison(&self.0) = Some(sender);
        receiver
    }

    /// Waits until the copy may be deleted. Never returns if the guard has ended, since the node is stopping then.
    pub(super) async fn until_approved(&self, shard: ShardId) {
        let Some(guard) = unpoison(&self.0).clone() else { return };
        let (approval, approved) = oneshot::channel();
        if guard.send(Deletion { shard, approval }).is_err() || approved.await.is_err() {
            std::future::pending::<()>().await;
        }
    }
}
