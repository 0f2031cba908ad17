//! Explains a write that failed because its shard has fewer in-sync copies than the setting `min_in_sync`.
//!
//! Only the primary enforces the setting. Its refusal carries no reason,
//! so the gateway looks for the reason in its map, after the write has failed.

use std::collections::BTreeSet;
use std::time::Duration;

use ruvector_cluster_protocol::ids::ShardId;
use ruvector_cluster_protocol::wire::MinInSync;
use tokio::time::timeout;

use super::request_error::GatewayError;
use super::{Attempts, Gateway};
use crate::store::ShardStore;

/// How long refused writes are retried, so that a copy that was dropped after a short stall can return.
/// Retrying until the deadline would hold permits that the writes to other shards need.
const RETRY_FOR: Duration = Duration::from_secs(1);

/// How long to wait for the map to show a change of the in-sync set that the primary already knows.
const MAP_LAG: Duration = Duration::from_millis(100);

impl<S: ShardStore> Gateway<S> {
    /// Returns the reason to stop retrying refused writes, if `shard` lacks copies.
    pub(super) fn lasting_shortfall(&self, shard: ShardId, attempts: &Attempts) -> Option<String> {
        self.shortfall(shard).filter(|_| attempts.have_lasted(RETRY_FOR))
    }

    /// Fails if a search decides what its request writes, and one of its `pending` shards keeps lacking copies.
    pub(super) fn check_minimums(
        &self,
        pending: &BTreeSet<ShardId>,
        attempts: &Attempts,
    ) -> Result<(), GatewayError> {
        if !attempts.scope.selects_rows {
            return Ok(());
        }
        let shortfall = pending.iter().find_map(|shard| self.lasting_shortfall(*shard, attempts));
        shortfall.map_or(Ok(()), |why| Err(GatewayError::Unavailable(why)))
    }

    /// Returns the reason for an unknown outcome, if `shard` has just lost the copies that a write needs.
    pub(super) async fn recent_shortfall(&self, shard: ShardId) -> Option<String> {
        if self.min_in_sync(shard) <= 1 {
            return None;
        }
        let mut maps = self.router.cache().subscribe();
        drop(timeout(MAP_LAG, maps.wait_for(|_| self.shortfall(shard).is_some())).await);
        self.shortfall(shard)
    }

    fn min_in_sync(&self, shard: ShardId) -> u32 {
        let Some(held) = self.router.cache().load() else { return self.lease.min_in_sync() };
        let named = held.collection_of(shard).filter(|id| !id.is_default());
        let record = named.and_then(|id| held.collection_by_id(id)?.record);
        let mode = self.lease.min_in_sync_mode();
        let of_default = MinInSync::from_fields(self.lease.min_in_sync(), mode);
        let setting = record.map_or(of_default, |record| record.min_in_sync_setting());
        let factor = record.map_or(held.replication_factor, |record| record.replication_factor);
        // The map lacks the shards' own minimums, so this repeats the rule of `auto`. It only chooses the error, and when to
        // return it.
        let is_raised = setting == MinInSync::Auto
            && mode.is_some()
            && factor >= MinInSync::AUTO_FROM
            && held.node_count() >= MinInSync::AUTO_FROM as usize
            && held.shard(shard).is_some_and(|row| row.replicas().next().is_some());
        if is_raised { MinInSync::AUTO_COPIES } else { setting.lowest() }
    }

    fn shortfall(&self, shard: ShardId) -> Option<String> {
        let (held, minimum) = (self.router.cache().load()?, self.min_in_sync(shard) as usize);
        let count = held.shard(shard)?.in_sync().count();
        let copies = if count == 1 { "copy" } else { "copies" };
        // An empty set belongs to a shard that is not assigned yet.
        (1..minimum).contains(&count).then(|| {
            // No copy catches up meanwhile.
            if self.lease.is_suspended() {
                return super::unavailable::SUSPENDED.to_owned();
            }
            format!(
                "shard {shard} has {count} in-sync {copies}, but min_in_sync is {minimum}: writes resume \
                 when enough copies have caught up (see `ruvector-cluster health`)"
            )
        })
    }
}
