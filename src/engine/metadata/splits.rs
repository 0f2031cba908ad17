//! The replicated state of splits: each shard's cuts, the splits in progress, and the settings for automatic splits.
//!
//! A split is `queued`, then `dividing`, and ends with the *cut*: one command that makes two shards of one, with the same copies
//! and a higher epoch. A cut is safe at any time. The phases only make it quick, by letting the data nodes prepare it.

use std::ops::Range;

use ruvector_cluster_protocol::hashing::{
    Cut, Cuts, PartitionHash, follow_cuts_in, follow_partitioned_cuts, shards_of_partition,
};
use ruvector_cluster_protocol::ids::{CollectionId, Epoch, Revision, ShardId};
use ruvector_cluster_protocol::wire::SplitPhase;
use serde::{Deserialize, Serialize};

use super::Metadata;
use super::collections::row::CollectionRow;

/// Each generation has this many shard ids, so that a restored cluster never reuses an id that its backup lacks.
pub(crate) const IDS_PER_GENERATION: u64 = 1 << 20;
/// The default of `split_interval_ms`.
const DEFAULT_INTERVAL_MS: u64 = 600_000;

/// The commands of splits. `into` identifies a split, since no id is used twice.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case", deny_unknown_fields)]
#[non_exhaustive]
pub enum SplitCommand {
    /// Queues a split, unless the shard has one. A shard of a partitioned collection needs `QueuePartitioned`.
    Queue {
        /// The shard to split.
        shard: ShardId,
        /// The epoch that the shard must have.
        if_epoch: Option<Epoch>,
        /// Why it splits.
        reason: String,
        /// Whether the settings caused it, rather than an operator.
        is_automatic: bool,
    },
    /// Advances a split.
    Step {
        /// The shard that splits.
        shard: ShardId,
        /// The split's new shard.
        into: ShardId,
        /// The step.
        step: SplitStep,
    },
    /// Cancels a split.
    Cancel {
        /// The shard that splits.
        shard: ShardId,
        /// The split's new shard, or `None` for any split.
        into: Option<ShardId>,
        /// Why it is cancelled.
        reason: String,
    },
    /// Adds the cuts that the backup of a suspended cluster lacks, oldest first.
    Restore(#[serde(deserialize_with = "super::stored::logged::cuts")] Vec<Cut>),
    /// Like `Queue`, for a shard of a partitioned collection.
    QueuePartitioned {
        /// The shard to split.
        shard: ShardId,
        /// The epoch that the shard must have.
        if_epoch: Option<Epoch>,
        /// Why it splits.
        reason: String,
        /// Whether the settings caused it, rather than an operator.
        is_automatic: bool,
        /// The number of cuts that the shard must have. Another cut would make `spread` outdated.
        cut_count: usize,
        /// The dominant partition, as the primary has reported it.
        spread: Option<PartitionHash>,
    },
}

/// A step of a split.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
#[non_exhaustive]
pub enum SplitStep {
    /// From `queued` to `dividing`.
    Start,
    /// From `dividing` back to `queued`.
    Requeue,
    /// Ends the split with its cut.
    Cut,
}

/// A split in progress.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
#[non_exhaustive]
pub struct ActiveSplit {
    /// The id of the new shard.
    pub into: ShardId,
    /// The current phase.
    pub phase: SplitPhase,
    /// The log time at which the phase began.
    pub since_ms: u64,
    /// Why the shard splits.
    pub reason: String,
    /// Whether the settings caused it, rather than an operator.
    pub is_automatic: bool,
    /// The partition that the cut divides by key. It never changes, since data nodes may have built halves for `into`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) spread: Option<PartitionHash>,
}

/// A shard's splits.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct SplitRow {
    pub(super) cuts: Cuts,
    /// The log time at which the last split ended.
    pub(super) ended_ms: Option<u64>,
    pub(super) active: Option<ActiveSplit>,
}

/// When the leader splits shards by itself.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct SplitPolicy {
    pub(crate) bytes: Option<u64>,
    pub(crate) hot: bool,
    pub(crate) interval_ms: u64,
    pub(super) revision: Revision,
}

impl SplitPolicy {
    /// Whether the leader splits any shard by itself.
    pub(crate) fn is_automatic(self) -> bool {
        self.hot || self.bytes.is_some()
    }

    /// Returns the policy after `change`.
    pub(super) fn with(self, change: SplitPolicyChange) -> Self {
        Self {
            bytes: change.bytes.or(self.bytes).filter(|bytes| *bytes > 0),
            hot: change.hot.unwrap_or(self.hot),
            interval_ms: change.interval_ms.unwrap_or(self.interval_ms),
            ..self
        }
    }
}

/// A change of the settings for automatic splits. `None` leaves a setting as it is.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
#[non_exhaustive]
pub struct SplitPolicyChange {
    /// `split_bytes`, where 0 stands for null.
    pub bytes: Option<u64>,
    /// `split_hot`.
    pub hot: Option<bool>,
    /// `split_interval_ms`.
    pub interval_ms: Option<u64>,
}

impl Metadata {
    /// Returns the cuts that lead to `shard`.
    pub fn cuts_of(&self, shard: ShardId) -> Cuts {
        self.tables.splits.get(&shard).map(|row| row.cuts.clone()).unwrap_or_default()
    }

    /// Returns the cut that created `shard`, if it was split off.
    pub(crate) fn origin_of(&self, shard: ShardId) -> Option<Cut> {
        self.tables.splits.get(&shard)?.cuts.iter().find(|cut| cut.into == shard).copied()
    }

    /// Whether the cut has its collection's separator, and spreads a partition only if there are partitions.
    pub(super) fn fits_collection(&self, cut: &Cut) -> bool {
        cut.separator == self.separator_of(cut.from) && (cut.separator.is_some() || cut.spread.is_none())
    }

    /// Returns the shard's split in progress.
    pub fn split_of(&self, shard: ShardId) -> Option<&ActiveSplit> {
        self.tables.splits.get(&shard)?.active.as_ref()
    }

    /// Iterates over the splits in progress, in order of their shards.
    pub fn active_splits(&self) -> impl Iterator<Item = (ShardId, &ActiveSplit)> {
        self.splitting.iter().filter_map(|(shard, ())| Some((*shard, self.split_of(*shard)?)))
    }

    /// Returns the shard of `key` in the collection `default`, or `None` before bootstrap.
    pub fn shard_of_key(&self, key: &str) -> Option<ShardId> {
        self.shard_of_key_in(CollectionId::DEFAULT, key)
    }

    /// Returns the shard of `key`, or `None` if there is no such collection.
    pub(crate) fn shard_of_key_in(&self, collection: CollectionId, key: &str) -> Option<ShardId> {
        let (num_shards, separator) = match collection.is_default() {
            true => (self.founded()?.settings.num_shards, None),
            false => self
                .tables
                .collections
                .get(&collection)
                .map(|row| (row.num_shards, row.partition_separator))?,
        };
        let cut_at = |shard, depth| self.cut_at(shard, depth);
        Some(match separator {
            Some(separator) => follow_partitioned_cuts(collection, key, num_shards, separator, cut_at),
            None => follow_cuts_in(collection, key, num_shards, |shard, depth| Some(cut_at(shard, depth)?.0)),
        })
    }

    /// Returns the shards that have the keys of a partition, sorted by id.
    pub(crate) fn shards_of_partition(&self, row: &CollectionRow, partition: PartitionHash) -> Vec<ShardId> {
        shards_of_partition(row.id, partition, row.num_shards, |shard, depth| self.cut_at(shard, depth))
    }

    /// Returns the new shard and the spread partition of the cut that divided `shard` when it had `depth` cuts.
    fn cut_at(&self, shard: ShardId, depth: usize) -> Option<(ShardId, Option<PartitionHash>)> {
        self.tables.splits.get(&shard)?.cuts.get(depth).map(|cut| (cut.into, cut.spread))
    }

    /// Returns the shards that now have the keys which `shard` had after `cut_count` cuts.
    pub(crate) fn parts_of(&self, shard: ShardId, cut_count: usize) -> Vec<ShardId> {
        let cuts = self.cuts_of(shard);
        let later = cuts.iter().zip(1..).skip(cut_count).filter(|(cut, _)| cut.from == shard);
        [shard]
            .into_iter()
            .chain(later.flat_map(|(cut, cut_count)| self.parts_of(cut.into, cut_count)))
            .collect()
    }

    /// Whether a split of `default` was ever queued. From then on, the cluster rejects data nodes that can't split.
    pub(crate) fn requires_splits(&self) -> bool {
        self.tables.last_shard.row().is_some()
    }

    /// Returns a number above the ids of all shards and splits.
    pub(crate) fn shard_id_bound(&self) -> u32 {
        let last = self.tables.last_shard.row().max(self.tables.last_collection_shard.row());
        last.map_or(self.num_shards(), |last| last.0.saturating_add(1))
    }

    /// Whether an earlier generation may have given out `id`.
    pub(super) fn is_id_of_earlier_generation(&self, id: ShardId) -> bool {
        self.founded().is_some_and(|founded| u64::from(id.0) / IDS_PER_GENERATION + 1 < founded.generation)
    }

    /// Returns the id for the next split or collection, unless this generation's ids are used up.
    pub(crate) fn next_shard_id(&self) -> Option<ShardId> {
        self.free_shard_ids().next().map(ShardId)
    }

    /// Returns the ids that this generation has yet to give out.
    pub(crate) fn unused_shard_ids(&self) -> Range<u32> {
        let end = self
            .founded()
            .and_then(|founded| founded.generation.checked_mul(IDS_PER_GENERATION))
            .unwrap_or(0);
        let next = u64::from(self.shard_id_bound()).max(end.saturating_sub(IDS_PER_GENERATION));
        let clamp = |id: u64| u32::try_from(id).unwrap_or(u32::MAX);
        clamp(next)..clamp(end)
    }

    /// Returns the log time before which the leader does not split `shard` by itself.
    pub(crate) fn next_automatic_split_ms(&self, shard: ShardId) -> u64 {
        let ended_ms = self.tables.splits.get(&shard).and_then(|row| row.ended_ms);
        ended_ms
            .map_or(0, |ms| self.timeout_start_ms(ms).saturating_add(self.split_policy_of(shard).interval_ms))
    }

    pub(crate) fn split_policy(&self) -> SplitPolicy {
        self.settings.splits.unwrap_or(SplitPolicy {
            bytes: None,
            hot: false,
            interval_ms: DEFAULT_INTERVAL_MS,
            revision: Revision(0),
        })
    }
}
