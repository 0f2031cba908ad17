//! What the leader knows about the partitions of a shard, and whether a split would divide it.
//!
//! A cut divides only a *dominant* partition by key, and moves each other partition as a whole. So it may move nothing: all
//! partitions of a shard can have the same next bit in their hashes. The leader knows no partition's name or size, and can only
//! see what earlier cuts achieved.

use ruvector_cluster_protocol::wire::DominantPartition;

use super::LeaderView;
use crate::engine::metadata::{Metadata, ShardRow};

/// Automatic splits stop once this many cuts in a row have moved almost nothing. For a shard of three partitions, that happens
/// by chance once in 1,024 times.
pub(crate) const MAX_FUTILE_CUTS: usize = 5;
/// Cuts were futile if the shard has more than this many keys for each one that they separated from it.
const KEPT_PER_SEPARATED: u64 = 100;

/// Whether an automatic split of a shard is worthwhile.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Divisibility {
    Divisible,
    /// A heartbeat is missing.
    Unknown,
    /// No partition is dominant, and the last [`MAX_FUTILE_CUTS`] cuts did not separate the partitions.
    Futile,
}

impl LeaderView {
    /// Returns the primary's report, unless it precedes the shard's last cut, or the primary's last start or assignment.
    pub(crate) fn dominant_partition(&self, state: &Metadata, shard: &ShardRow) -> Option<DominantPartition> {
        let entry = self.report(shard.primary.as_ref()?).splits.as_ref()?.dominant(shard.id)?;
        let is_current = entry.cuts as usize == state.cuts_of(shard.id).len();
        (is_current && self.has_heard_primary(state, shard, 0)).then_some(entry)
    }

    /// Whether the next cut would spread a partition that all earlier cuts of the shard kept whole.
    pub(crate) fn has_unspread_partition(&self, state: &Metadata, shard: &ShardRow) -> bool {
        let dominant = self.dominant_partition(state, shard).and_then(|entry| entry.partition);
        dominant.is_some() && state.cuts_of(shard.id).iter().all(|cut| cut.spread != dominant)
    }

    pub(crate) fn divisibility(&self, state: &Metadata, shard: &ShardRow) -> Divisibility {
        if state.separator_of(shard.id).is_none() {
            return Divisibility::Divisible;
        }
        match self.dominant_partition(state, shard) {
            None => Divisibility::Unknown,
            Some(entry) if entry.partition.is_some() => Divisibility::Divisible,
            Some(_) => self.divisibility_by_last_cuts(state, shard),
        }
    }

    fn divisibility_by_last_cuts(&self, state: &Metadata, shard: &ShardRow) -> Divisibility {
        let cuts = state.cuts_of(shard.id);
        let Some(first) = cuts.len().checked_sub(MAX_FUTILE_CUTS) else { return Divisibility::Divisible };
        let keys = |row: &ShardRow| {
            let held = self.held(row.primary.as_ref()?, row.id)?;
            // An older heartbeat may have the number from before a cut.
            self.has_heard_primary(state, row, 0).then_some(held.vectors)
        };
        let Some(kept) = keys(shard) else { return Divisibility::Unknown };
        let others = state.parts_of(cuts[first].from, first).into_iter().filter(|id| *id != shard.id);
        let separated: Vec<Option<u64>> = others.map(|id| keys(state.shard(id)?)).collect();
        let known = separated.iter().flatten().copied().fold(0, u64::saturating_add);
        if known.saturating_mul(KEPT_PER_SEPARATED) >= kept {
            Divisibility::Divisible
        } else if separated.contains(&None) {
            Divisibility::Unknown
        } else {
            Divisibility::Futile
        }
    }
}
