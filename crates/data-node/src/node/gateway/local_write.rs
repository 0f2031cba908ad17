//! Passes writes to this node's copy, and evaluates *conditional* writes. A conditional write applies only if its key still has
//! an expected stamp, which the write carries in its field `position`. If the key has another stamp, the write is skipped and
//! counts as done.
//!
//! No other write may take effect between the check of the stamps and the conditional writes. On this node, a lock per shard
//! ensures that. Ordinary writes share the lock until they are acknowledged, and conditional writes hold it exclusively. A write
//! whose client has given up releases the lock while still in flight, so conditional writes also wait for such writes. The stamps
//! are then fetched with a linearizable read. The conditional writes are submitted under that read's epoch, so they fail if
//! another primary has taken over in between.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use ruvector_cluster_protocol::ids::{Epoch, Position, ShardId};
use tokio::sync::RwLock;
use tokio::time::timeout;

use super::Gateway;
use crate::copies::Outcome;
use crate::node::node_store;
use crate::node::store::ShardStore;
use crate::replica::wire::Write;

/// How long writes wait for their shard's lock. They are then refused, and the gateway retries them.
const LOCK_WAIT: Duration = Duration::from_millis(400);

/// The lock of each shard that this node knows, and has been asked to write.
#[derive(Default)]
pub(super) struct ShardLocks(Mutex<BTreeMap<ShardId, Arc<RwLock<()>>>>);

impl<S: ShardStore> Gateway<S> {
    /// Executes writes on this node's copy, and returns their outcomes in order.
    pub(super) async fn write_locally(
        &self,
        shard: ShardId,
        epoch: Option<Epoch>,
        writes: Vec<Write>,
    ) -> Vec<Outcome<Position>> {
        let refuse = |outcome| vec![outcome; writes.len()];
        if !self.copies.knows(shard) {
            return refuse(Outcome::nowhere());
        }
        let lock = self
            .shard_locks
            .0
            .lock()
            .unwrap_or_else(PoisonError::into_inner)
            .entry(shard)
            .or_default()
            .clone();
        let is_conditional = |write: &Write| write.position != Position::default();
        if !writes.iter().any(is_conditional) {
            let Ok(_shared) = timeout(LOCK_WAIT, lock.read()).await else {
                return refuse(Outcome::Unavailable);
            };
            return self.copies.write(shard, epoch, writes).await;
        }
        let exclusive = async {
            let guard = lock.write().await;
            self.copies.until_no_writes(shard).await;
            guard
        };
        let Ok(_exclusive) = timeout(LOCK_WAIT, exclusive).await else {
            return refuse(Outcome::Unavailable);
        };
        let keys = writes.iter().map(|write| write.key.clone()).collect();
        let (epoch, stamps) = match node_store::stamps(&self.copies, shard, epoch, keys).await {
            Outcome::Done { epoch, body } => (epoch, body),
            Outcome::StaleEpoch { epoch } => return refuse(Outcome::StaleEpoch { epoch }),
            Outcome::NotPrimary { epoch, primary } => {
                return refuse(Outcome::NotPrimary { epoch, primary });
            }
            Outcome::Unavailable | Outcome::Unknown => return refuse(Outcome::Unavailable),
        };
        let applies = |(write, stamp): (&Write, &Option<Position>)| {
            !is_conditional(write) || *stamp == Some(write.position)
        };
        let applying: Vec<bool> = writes.iter().zip(&stamps).map(applies).collect();
        let writes =
            writes.into_iter().zip(&applying).filter_map(|(write, applies)| applies.then_some(write));
        let mut outcomes = self.copies.write(shard, Some(epoch), writes.collect()).await.into_iter();
        let outcome = |applies: bool| match applies {
            true => outcomes.next().unwrap_or(Outcome::Unknown),
            false => Outcome::Done { epoch, body: Position::default() },
        };
        applying.into_iter().map(outcome).collect()
    }
}
