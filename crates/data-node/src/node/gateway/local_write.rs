//! Passes writes to this node's copy, and evaluates *conditional* writes. A conditional write applies only if its key still has
//! an expected stamp, which the write carries in its field `position`. If the key has another stamp, the write is skipped and
//! counts as done.
//!
//! No other write may take effect between the check of the stamps and the conditional writes. On this node, a lock per shard
//! ensures that. Ordinary writes share the lock until they are acknowledged, and conditional writes hold it exclusively. A write
//! whose client has given up releases the lock while still in flight, so conditional writes also wait for such writes. The stamps
//! are then fetched with a linearizable read. The conditional writes are submitted under that read's epoch, so they fail if
//! another primary has taken over in between.
//!
//! The lock is fair, and a write waits for it until its request's deadline. A write that gave up earlier
//! would retry from the back of the queue, and on a slow disk never reach the front.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, PoisonError};

use ruvector_cluster_protocol::ids::{Epoch, Position, ShardId};
use tokio::sync::{OwnedRwLockReadGuard, OwnedRwLockWriteGuard, RwLock};
use tokio::time::{Instant, timeout_at};

use super::Gateway;
use crate::copies::Outcome;
use crate::node::node_store;
use crate::node::store::ShardStore;
use crate::replica::wire::Write;

/// The lock of each shard that this node knows, and has been asked to write.
#[derive(Default)]
pub(super) struct ShardLocks(Mutex<BTreeMap<ShardId, Arc<RwLock<()>>>>);

impl ShardLocks {
    fn of(&self, shard: ShardId) -> Arc<RwLock<()>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner).entry(shard).or_default().clone()
    }

    async fn shared(&self, shard: ShardId, deadline: Instant) -> Option<OwnedRwLockReadGuard<()>> {
        timeout_at(deadline, self.of(shard).read_owned()).await.ok()
    }

    /// Takes the lock, and then waits for `abandoned_writes`.
    async fn exclusive(
        &self,
        shard: ShardId,
        deadline: Instant,
        abandoned_writes: impl Future<Output = ()>,
    ) -> Option<OwnedRwLockWriteGuard<()>> {
        let guard = timeout_at(deadline, self.of(shard).write_owned()).await.ok()?;
        timeout_at(deadline, abandoned_writes).await.ok().map(|()| guard)
    }
}

impl<S: ShardStore> Gateway<S> {
    /// Executes writes on this node's copy, and returns their outcomes in order. They are refused if they
    /// don't get the lock by `deadline`.
    pub(super) async fn write_locally(
        &self,
        shard: ShardId,
        epoch: Option<Epoch>,
        writes: Vec<Write>,
        deadline: Instant,
    ) -> Vec<Outcome<Position>> {
        let refuse = |outcome| vec![outcome; writes.len()];
        if !self.copies.knows(shard) {
            return refuse(Outcome::nowhere());
        }
        let is_conditional = |write: &Write| write.position != Position::default();
        if !writes.iter().any(is_conditional) {
            let Some(_shared) = self.shard_locks.shared(shard, deadline).await else {
                return refuse(Outcome::Unavailable);
            };
            return self.copies.write(shard, epoch, writes).await;
        }
        let abandoned_writes = self.copies.until_no_writes(shard);
        let Some(_exclusive) = self.shard_locks.exclusive(shard, deadline, abandoned_writes).await else {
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

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use tokio::time::sleep;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn conditional_write_keeps_its_place_among_slow_writes() {
        let (locks, shard, begun) = (ShardLocks::default(), ShardId(0), Instant::now());
        let seconds = Duration::from_secs;
        let write = async |arrival_s, deadline_s| {
            sleep(seconds(arrival_s)).await;
            let _shared = locks.shared(shard, begun + seconds(deadline_s)).await?;
            sleep(seconds(3)).await;
            Some(begun.elapsed().as_secs())
        };
        let conditional = async {
            sleep(seconds(1)).await;
            let abandoned_writes = async { sleep(seconds(2)).await };
            locks.exclusive(shard, begun + seconds(10), abandoned_writes).await?;
            Some(begun.elapsed().as_secs())
        };
        let ends = tokio::join!(write(0, 10), conditional, write(2, 10), write(2, 4));
        assert_eq!(ends, (Some(3), Some(5), Some(8), None));
    }
}
