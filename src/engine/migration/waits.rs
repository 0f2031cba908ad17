//! Computes how long a shard waits after a migration: a cool-down after a success, and a backoff after a failure.

use std::collections::{BTreeMap, BTreeSet};

use ruvector_cluster_protocol::ids::ShardId;
use ruvector_cluster_protocol::wire::{MigrationKind, Phase};

use crate::engine::metadata::Metadata;
use crate::engine::placement::Urgency;

/// The backoff after a shard's first failed migration. Each further failure doubles it.
const FIRST_RETRY_MS: u64 = 1_000;

/// After this many failures in a row, a shard's next attempt will probably fail too.
const FAILING_AFTER: u32 = 3;

/// The maximum backoff.
const LAST_RETRY_MS: u64 = 300_000;

/// After a migration, a shard is not moved for balancing for this long, so that the sizes and rates from many heartbeats reflect
/// the move. Moves that restore a placement rule never wait for it.
const COOL_DOWN_MS: u64 = 60_000;

/// The shards that are in their balancing cool-down.
#[derive(Clone, Debug, Default)]
pub(crate) struct Cooling {
    copies: BTreeMap<ShardId, u64>,
    primaries: BTreeMap<ShardId, u64>,
}

/// Returns the recently migrated shards, with the end of their cool-down (milliseconds since 1970) for copies and for primaries.
/// A transfer that has yielded counts too, or it could start and yield again at once.
/// Only 10,000 ended migrations are retained, so if more end within `COOL_DOWN_MS`, the earliest lose their cool-down.
pub(crate) fn cooling(metadata: &Metadata) -> Cooling {
    let mut cooling = Cooling::default();
    for row in metadata.migrations().filter(|row| row.phase == Phase::Done || row.has_yielded()) {
        let of_kind = match row.kind {
            MigrationKind::Move | MigrationKind::Add => &mut cooling.copies,
            MigrationKind::Promote => &mut cooling.primaries,
            MigrationKind::Remove => continue,
        };
        let until_ms = metadata.timeout_start_ms(row.updated_ms).saturating_add(COOL_DOWN_MS);
        let entry = of_kind.entry(row.shard).or_default();
        *entry = until_ms.max(*entry);
    }
    cooling
}

impl Cooling {
    /// Returns the end of the shard's cool-down for this kind of migration, or `None` if it is not cooling down at `log_ms`.
    pub(crate) fn until_ms(&self, shard: ShardId, kind: MigrationKind, log_ms: u64) -> Option<u64> {
        let of_kind = match kind {
            MigrationKind::Move | MigrationKind::Add | MigrationKind::Remove => &self.copies,
            MigrationKind::Promote => &self.primaries,
        };
        of_kind.get(&shard).copied().filter(|until_ms| log_ms < *until_ms)
    }

    /// Returns whether the shard is still in its cool-down for this kind of migration.
    pub(crate) fn is_cooling(&self, shard: ShardId, kind: MigrationKind, log_ms: u64) -> bool {
        self.until_ms(shard, kind, log_ms).is_some()
    }
}

/// Returns how often the repairs of each shard have yielded since one of its migrations was done or became obsolete.
pub(crate) fn yields(metadata: &Metadata) -> BTreeMap<ShardId, u32> {
    let mut yields = BTreeMap::new();
    for row in metadata.migrations() {
        if row.has_yielded() {
            *yields.entry(row.shard).or_default() += u32::from(Urgency::of(&row.reason) == Urgency::Repair);
        } else if row.phase == Phase::Done || row.was_obsolete() {
            yields.remove(&row.shard);
        }
    }
    yields
}

/// Returns the shards whose automatic migrations keep failing.
pub(crate) fn failing(metadata: &Metadata) -> BTreeSet<ShardId> {
    let failures = failures(metadata).into_iter();
    failures.filter(|(_, (count, _))| *count >= FAILING_AFTER).map(|(shard, _)| shard).collect()
}

/// Returns how many of each shard's latest automatic migrations failed, and when the last one did.
fn failures(metadata: &Metadata) -> BTreeMap<ShardId, (u32, u64)> {
    let mut failures: BTreeMap<ShardId, (u32, u64)> = BTreeMap::new();
    for row in metadata.migrations().filter(|row| !row.by_operator && !row.is_withdrawn()) {
        match row.phase {
            Phase::Aborted => {
                let entry = failures.entry(row.shard).or_default();
                *entry = (entry.0 + 1, metadata.timeout_start_ms(row.updated_ms));
            }
            Phase::Done => {
                failures.remove(&row.shard);
            }
            Phase::Queued | Phase::Preparing | Phase::Copying | Phase::Admitting | Phase::HandingOver => {}
        }
    }
    failures
}

/// Returns the shards whose latest automatic migrations failed, with the end of their backoff (milliseconds since 1970).
pub(crate) fn retry_waits(metadata: &Metadata) -> BTreeMap<ShardId, u64> {
    let wait_ms = |failures: u32| {
        let doubled = FIRST_RETRY_MS.checked_shl(failures.saturating_sub(1).min(20)).unwrap_or(LAST_RETRY_MS);
        doubled.min(LAST_RETRY_MS)
    };
    failures(metadata)
        .into_iter()
        .map(|(shard, (count, at_ms))| (shard, at_ms.saturating_add(wait_ms(count))))
        .collect()
}
