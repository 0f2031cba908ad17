//! Explains a shard's splits: the past ones, the one in progress, and why the settings start none.

use std::collections::BTreeSet;

use ruvector_cluster_protocol::hashing::MAX_CUTS;
use ruvector_cluster_protocol::wire::SplitPhase;

use super::{Case, at};
use crate::engine::coordinator::splits::{
    describe_wait, failed_splits, needs_all_nodes, unable_nodes, waits_for, wanted_splits,
};
use crate::engine::leader_view::{Divisibility, MAX_FUTILE_CUTS, MIN_KEYS, SplitLimits};
use crate::engine::metadata::ActiveSplit;
use crate::engine::text::{bytes, bytes_needed, some};

impl Case<'_> {
    /// Returns sentences for the summary.
    pub(super) fn splits(&self) -> Vec<String> {
        let (id, cuts) = (self.row.id, self.metadata.cuts_of(self.row.id));
        let mut sentences =
            Vec::from_iter(cuts.parent_of(id).map(|from| format!("It was split off from shard {from}.")));
        match &cuts.iter().filter(|cut| cut.from == id).map(|cut| cut.into).collect::<Vec<_>>()[..] {
            [] => {}
            [one] => sentences.push(format!("Shard {one} was split off from it.")),
            many => sentences.push(format!("Shards {} were split off from it.", some(many))),
        }
        sentences.extend(self.spread_partitions());
        sentences.extend(self.dominant_partition());
        sentences.extend(match self.metadata.split_of(id) {
            Some(split) => Some(self.split_in_progress(split)),
            None => self.automatic_split(),
        });
        if let Some(last) = failed_splits(self.metadata).get(&id).and_then(|failed| failed.last()) {
            sentences.push(format!("Its last split was cancelled: {}.", last.detail));
        }
        sentences
    }

    fn spread_partitions(&self) -> Option<String> {
        let (id, collection) = (self.row.id, self.metadata.named_collection_of(self.row.id)?);
        let spread: BTreeSet<_> = self.metadata.cuts_of(id).iter().filter_map(|cut| cut.spread).collect();
        // A later cut may have moved this shard's part of the partition away.
        let present = spread.into_iter().filter_map(|hash| {
            let shards = self.metadata.shards_of_partition(collection, hash);
            shards.contains(&id).then(|| format!("{hash} (in {} shards)", shards.len()))
        });
        let present: Vec<String> = present.collect();
        (!present.is_empty()).then(|| {
            format!("It has a part of each partition that was spread for having over half of a shard's bytes: {}.", some(present))
        })
    }

    /// The reason of a split in progress already says what it spreads.
    fn dominant_partition(&self) -> Option<String> {
        let hash = self.view.dominant_partition(self.metadata, self.row)?.partition?;
        let sentence =
            format!("The partition {hash} has more than half of its bytes, so a split would spread it.");
        self.metadata.split_of(self.row.id).is_none().then_some(sentence)
    }

    fn split_in_progress(&self, split: &ActiveSplit) -> String {
        let sentence = format!("It is splitting off shard {}, because {}.", split.into, split.reason);
        // Without heartbeats, as on a follower, the progress is unknown.
        if self.view.nodes.is_empty() {
            return sentence;
        }
        let awaited = describe_wait(self.metadata, self.view, self.row, split);
        format!("{sentence} The split waits for {awaited}.")
    }

    /// Returns `None` unless the shard is large or hot enough to split, or has `split_auto`.
    fn automatic_split(&self) -> Option<String> {
        let Self { metadata, view, row, .. } = self;
        if let Some((_, why)) =
            wanted_splits(metadata, view, self.now).iter().find(|(shard, _)| shard.id == row.id)
        {
            return Some(match self.split_obstacle() {
                Some(obstacle) => format!("It should split ({why}), but {obstacle}."),
                None => format!(
                    "It will split once its nodes divide no other shard, and few other nodes do: {why}."
                ),
            });
        }
        let held = view.held(row.primary.as_ref()?, row.id)?;
        let limit = SplitLimits::new(metadata, view).of(row.id)?;
        if held.size_bytes <= limit.bytes {
            // No setting shows this limit.
            let is_auto = metadata.named_collection_of(row.id)?.settings.split_auto;
            return (is_auto && limit.bytes < u64::MAX)
                .then(|| format!("With split_auto, it splits above {}.", bytes(limit.bytes)));
        }
        let obstacle = if view.has_heard_primary(metadata, row, 0) {
            format!("it has too few keys ({}) for an automatic split, which needs {MIN_KEYS}", held.vectors)
        } else {
            "its primary has not reported a size since the shard's last change".to_owned()
        };
        Some(format!(
            "It has {}, and {} is {}, but {obstacle}.",
            bytes_needed(held.size_bytes),
            limit.name,
            bytes(limit.bytes)
        ))
    }

    fn split_obstacle(&self) -> Option<String> {
        let Self { metadata, view, row, .. } = self;
        let Some(into) = metadata.next_shard_id() else {
            return Some("the cluster has used all its shard ids".to_owned());
        };
        let (unable, due_ms) = (unable_nodes(metadata, view), metadata.next_automatic_split_ms(row.id));
        let divisibility = view.divisibility(metadata, row);
        Some(if metadata.cuts_of(row.id).len() >= MAX_CUTS {
            format!("it results from {MAX_CUTS} splits, which is the limit")
        } else if metadata.is_suspended() {
            "the cluster is suspended".to_owned()
        } else if metadata.paused() {
            "automatic splits are paused until `rebalance resume`".to_owned()
        } else if !unable.is_empty() && needs_all_nodes(metadata, row.id) {
            format!("these data nodes have not reported that they can split: {}", some(unable))
        } else if divisibility == Divisibility::Unknown {
            "it waits for heartbeats that show how its partitions can be divided".to_owned()
        } else if divisibility == Divisibility::Futile {
            format!(
                "its last {MAX_FUTILE_CUTS} splits moved almost no keys, and no partition is large enough to be spread; \
                 `shards split {}` tries again",
                row.id
            )
        } else if self.log_ms < due_ms {
            format!(
                "its last split ended recently, so it waits until {} (split_interval_ms)",
                at(metadata, due_ms)
            )
        } else {
            let queued = ActiveSplit {
                into,
                is_automatic: true,
                phase: SplitPhase::Queued,
                since_ms: self.log_ms,
                reason: String::new(),
                spread: None,
            };
            format!("it waits for {}", waits_for(metadata, view, row, &queued)?)
        })
    }
}
