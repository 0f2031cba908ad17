//! Describes the result of a what-if plan. It never says that the data fits if a size is unknown.

use std::collections::BTreeSet;

use ruvector_cluster_protocol::ids::{CollectionId, ShardId};
use ruvector_cluster_protocol::wire::{AffectedShards, Forecast, NodeForecast, NodeUsage};

use super::model::{Model, Outcome};
use super::scenario::Change;
use crate::engine::placement::problem::{Blocked, ShardUse};
use crate::engine::text::some;

/// The most shard ids in one list.
const MAX_LISTED: usize = 1_000;

impl Model<'_> {
    pub(super) fn forecast(&self, before: &[NodeUsage], outcome: &Outcome) -> Forecast {
        let metadata = self.source.metadata;
        let mut forecast = Forecast::default();
        forecast.base_revision = metadata.revision();
        (forecast.transfers, forecast.transfer_bytes) = (outcome.transfers, outcome.transfer_bytes);
        forecast.transfer_reasons =
            outcome.reasons.iter().map(|(why, count)| (why.sentence().to_owned(), *count)).collect();
        (forecast.shards_before, forecast.shards_after) = (self.real_shards as u64, self.shards.len() as u64);

        let in_use = (0..self.real_shards).filter(|shard| {
            let row = self.shards[*shard].row;
            !row.founding && metadata.named_collection_of(row.id).is_none_or(|own| !own.is_dropped)
        });
        forecast.unavailable = self.affected(in_use.clone().filter(|shard| self.is_unavailable(*shard)));
        forecast.read_only = self.affected(in_use.filter(|shard| {
            let shard = self.shards[*shard];
            (1..metadata.min_in_sync_of(shard.row.id) as usize).contains(&shard.survivors)
        }));
        let unplaced = outcome.unplaced.iter().filter(|(_, why)| *why != Blocked::Unavailable);
        forecast.unplaced = self.affected(unplaced.clone().map(|(shard, _)| *shard));
        let codes: BTreeSet<&str> = unplaced.map(|(_, why)| why.code()).collect();
        forecast.unplaced_codes = codes.into_iter().map(str::to_owned).collect();

        forecast.nodes = self.node_forecasts(before);
        let remaining = forecast.nodes.iter().filter_map(|node| Some((&node.id, node.after?)));
        // A node that is full of other things doesn't matter if the plan does without it.
        let holders = remaining.filter(|(_, after)| after.copies > 0);
        let fullest =
            holders.clone().rev().max_by_key(|(_, after)| (after.memory.max(after.disk), after.size_bytes));
        forecast.fullest = fullest.map(|(id, _)| id.clone());
        let fits = forecast.unplaced.count == 0 && holders.clone().all(|(_, after)| !after.over_watermark);
        forecast.warnings = self.unknowns(outcome);
        forecast.fits = forecast.warnings.is_empty().then_some(fits);
        forecast.warnings.extend(self.assumptions(&forecast.nodes));
        forecast
    }

    fn is_unavailable(&self, shard: usize) -> bool {
        self.problem.shards[shard].usage == ShardUse::Unavailable
    }

    fn affected(&self, shards: impl Iterator<Item = usize>) -> AffectedShards {
        let metadata = self.source.metadata;
        let ids: BTreeSet<ShardId> = shards.map(|shard| self.shards[shard].row.id).collect();
        let collections: BTreeSet<CollectionId> = ids.iter().map(|id| metadata.collection_of(*id)).collect();
        let rows = collections.into_iter().filter_map(|id| metadata.collection(id));
        let mut affected = AffectedShards::default();
        affected.count = ids.len() as u64;
        affected.shards = ids.into_iter().take(MAX_LISTED).collect();
        affected.collections =
            rows.map(|row| if row.is_dropped { format!("@{}", row.id) } else { row.name.clone() }).collect();
        affected
    }

    fn node_forecasts(&self, before: &[NodeUsage]) -> Vec<NodeForecast> {
        let entries = self.nodes.iter().zip(before).zip(self.node_usage()).map(|((node, before), after)| {
            let mut entry = NodeForecast::new(node.id.clone());
            (entry.zone, entry.rack) = (node.zone.map(str::to_owned), node.rack.map(str::to_owned));
            entry.before = (node.change != Change::Added).then_some(*before);
            entry.after = (node.change != Change::Lost).then_some(after);
            entry
        });
        entries.collect()
    }

    /// Returns the reasons why it is unknown whether the data fits.
    fn unknowns(&self, outcome: &Outcome) -> Vec<String> {
        let remaining = self.nodes.iter().filter(|node| node.change != Change::Lost).map(|node| &node.row.id);
        let silent: BTreeSet<_> =
            remaining.filter(|id| !self.source.leader_view.nodes.contains_key(*id)).collect();
        let serving = self.shards.iter().filter(|shard| shard.survivors > 0 && !shard.row.founding);
        let unmeasured = serving.filter(|shard| shard.vectors.is_none()).map(|shard| shard.row.id);
        let warnings = [
            listing("data nodes that have sent this leader no heartbeat yet", &some(silent)),
            listing("shards whose size no data node has reported", &some(unmeasured)),
            (!outcome.is_complete).then(|| "planning reached its limit, so more copies may move".to_owned()),
        ];
        warnings.into_iter().flatten().collect()
    }

    fn assumptions(&self, nodes: &[NodeForecast]) -> Vec<String> {
        let metadata = self.source.metadata;
        let down = metadata.nodes().filter(|row| row.is_down()).map(|row| &row.id);
        let ending = |test: fn(NodeUsage) -> bool| {
            some(nodes.iter().filter(|node| node.after.is_some_and(test)).map(|node| &node.id))
        };
        let warnings = [
            listing("data nodes that count as lost, since they are down now", &some(down)),
            listing(
                "data nodes whose copies take an unknown amount of memory",
                &ending(|after| after.memory.is_none()),
            ),
            listing("data nodes whose disks count as unlimited", &ending(|after| after.disk.is_none())),
            metadata
                .paused()
                .then(|| "rebalancing is paused, so nothing moves until `rebalance resume`".to_owned()),
            (!self.source.policy.enabled)
                .then(|| "the policy disables balancing, but this plan includes it".to_owned()),
        ];
        warnings.into_iter().flatten().collect()
    }
}

fn listing(subject: &str, names: &str) -> Option<String> {
    (!names.is_empty()).then(|| format!("{subject}: {names}"))
}
