//! Describes a collection with what the leader has observed of it.

use ruvector_cluster_protocol::wire::Collection;

use crate::coordinator::collections::{CollectionReports, unsettled_primaries};
use crate::leader_view::LeaderView;
use crate::metadata::collections::CollectionRow;
use crate::metadata::{Metadata, ShardRow, view};

/// Returns a collection. Its soft fields are null without `leader_view`.
pub(crate) fn describe(
    state: &Metadata,
    leader_view: Option<&LeaderView>,
    reports: &CollectionReports,
    row: &CollectionRow,
) -> Collection {
    let mut collection = Collection::default();
    collection.record = view::collections::record(state, row);
    let is_unused = row.id.is_default() && state.is_default_unused();
    collection.shards = if is_unused { 0 } else { state.shard_counts_in(row.id).total };
    let Some(leader_view) = leader_view else { return collection };
    let vectors = |shard: &ShardRow| {
        let primary = shard.primary.as_ref().filter(|node| !shard.lost && state.is_alive(node))?;
        leader_view.held(primary, shard.id).filter(|held| !held.filling).map(|held| held.vectors)
    };
    let mut shards = state.shards_in(row.id).take_while(|_| !is_unused);
    collection.vectors = shards.try_fold(0_u64, |sum, shard| Some(sum.saturating_add(vectors(shard)?)));
    collection.error = reports.errors(state, row.id).next().map(|(node, cause)| format!("{node}: {cause}"));
    collection.waiting_for = Some(unsettled_primaries(state, leader_view, row));
    collection
}
