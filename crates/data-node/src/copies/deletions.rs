//! Lets a node save what a copy has, before the copy is deleted. The control plane may order the deletion without knowing that the
//! other copies lack rows.

use std::sync::Mutex;

use ruvector_cluster_protocol::ids::{Epoch, ShardId};
use tokio::sync::{mpsc, oneshot};

use super::unpoison;

/// Why a copy is about to be deleted.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Reason {
    /// An assignment of this epoch retires it.
    Retired(Epoch),
    /// It counts as lost, and an empty copy replaces it.
    Replaced,
}

/// A request to approve a deletion. It is withdrawn if `approval` closes.
pub(crate) struct Deletion {
    pub(crate) shard: ShardId,
    pub(crate) reason: Reason,
    pub(crate) approval: oneshot::Sender<()>,
}

/// The queue of deletions, if anything guards them. It has at most two open requests for each copy.
#[derive(Default)]
pub(super) struct Deletions(Mutex<Option<mpsc::UnboundedSender<Deletion>>>);

impl Deletions {
    pub(super) fn subscribe(&self) -> mpsc::UnboundedReceiver<Deletion> {
        let (sender, receiver) = mpsc::unbounded_channel();
        *unpoison(&self.0) = Some(sender);
        receiver
    }

    /// Asks for an approval, unless none is needed. The result fails if the guard has ended, since the node is stopping.
    pub(super) fn request(&self, shard: ShardId, reason: Reason) -> Option<oneshot::Receiver<()>> {
        let (approval, approved) = oneshot::channel();
        unpoison(&self.0).as_ref()?.send(Deletion { shard, reason, approval }).ok();
        Some(approved)
    }
}
