//! Paces the creation and deletion of a node's copies. Each takes a thread and several fsyncs, so hundreds at once would starve the
//! shards that serve.
//!
//! A primary initializes its shard without a replica that is silent for a second. So a copy skips the queue once its primary has
//! called. In return, a primary keeps its permit until the shard serves, which bounds those calls, even if the replica's node is slower.

use std::sync::Arc;
use std::time::Duration;

use ruvector_cluster_protocol::wire::Role;
use tokio::sync::{Notify, oneshot};
use tokio::time::{sleep, timeout};

use super::links::Links;
use super::published::Published;
use crate::replica::store::StoreAction;

/// The permits of a node. A primary spends most of its turn waiting for other nodes.
pub(super) const MAX_PACED: usize = 8;
/// A permit returns after this time at the latest, so that a hung call or an unreachable node can't block the other copies.
pub(super) const MAX_TURN: Duration = Duration::from_secs(2);
const POLL: Duration = Duration::from_millis(5);

/// One copy's access to the node's permits.
pub(super) struct Pacer {
    links: Arc<Links>,
    published: Arc<Published>,
    called: Notify,
}

/// Dropped once the store has executed the actions.
pub(super) type Turn = oneshot::Sender<()>;

impl Pacer {
    pub(super) fn new(links: Arc<Links>, published: Arc<Published>) -> Arc<Self> {
        Arc::new(Self { links, published, called: Notify::new() })
    }

    /// Ends the current or the next wait, since another node waits for this copy.
    pub(super) fn on_message(&self) {
        self.called.notify_one();
    }

    /// Waits until the store may execute `actions`.
    pub(super) async fn admit(&self, actions: &[StoreAction]) -> Option<Turn> {
        if !actions.iter().any(|action| matches!(action, StoreAction::Create | StoreAction::Delete)) {
            return None;
        }
        let permit = tokio::select! {
            biased;
            () = self.called.notified() => return None,
            permit = self.links.pacing.clone().acquire_owned() => permit,
        };
        let ((turn, executed), published) = (oneshot::channel(), self.published.clone());
        let finished = async move {
            executed.await.ok();
            while published.status().role == Some(Role::Primary) && !published.status().serving {
                sleep(POLL).await;
            }
        };
        let holding = async move {
            timeout(MAX_TURN, finished).await.ok();
            drop(permit);
        };
        self.links.parts.spawn.spawn("pacing", Box::pin(holding));
        Some(turn)
    }
}
