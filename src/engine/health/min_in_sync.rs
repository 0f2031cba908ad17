//! Reports the shards that refuse writes because of `min_in_sync`, and the nodes that ignore that setting.

use ruvector_cluster_protocol::wire::HealthStatus::{Healthy, Unavailable};
use ruvector_cluster_protocol::wire::Intent;

use super::Remedy;
use super::code::Code;
use super::collections::{argument, has_named, in_use, is_active, naming};
use super::issue::Issue;
use crate::engine::leader_view::LeaderView;
use crate::engine::metadata::{Metadata, NodeRow, ShardRow};
use crate::engine::text::some;

/// Reports the shards that serve only reads. Those without any live copy have another finding.
pub(super) fn below(state: &Metadata) -> Option<Issue> {
    if state.is_suspended() || in_use(state).all(|row| row.settings.min_in_sync == 1) {
        return None;
    }
    let live = |row: &ShardRow| row.in_sync.iter().filter(|node| state.is_alive(node)).count();
    let serving =
        state.incomplete_shards().filter(|row| !row.founding && !row.lost && is_active(state, row.id));
    let short: Vec<&ShardRow> =
        serving.filter(|row| (1..state.min_in_sync_of(row.id) as usize).contains(&live(row))).collect();
    let first = short.first()?.id;
    let collection = state.collection(state.collection_of(first))?;
    let fewest =
        short.iter().filter(|row| state.collection_of(row.id) == collection.id).map(|row| live(row)).min()?;
    let (minimum, lower) = if has_named(state) {
        (
            "their collection".to_owned(),
            format!("collections set {} --min-in-sync {fewest}", argument(&collection)),
        )
    } else {
        (state.min_in_sync().to_string(), format!("settings set min_in_sync={fewest}"))
    };
    let detail = format!(
        "shards that refuse writes, because they have fewer in-sync copies on live nodes than the \
         min_in_sync of {minimum} ({} in total): {}{}",
        short.len(),
        some(short.iter().map(|row| row.id)),
        naming(state, short.iter().map(|row| row.id))
    );
    let advice = format!(
        "Bring their other nodes back, or add data nodes. Writes resume once the copies have caught up. \
         `{lower}` accepts writes now, on fewer disks. To see the first shard"
    );
    let explain = Remedy::ExplainShard(first);
    Some(Issue::new(Code::BelowMinInSync, Unavailable, detail).remedy(&advice, explain))
}

/// Names the nodes that ignore the setting. This is a notice, since their upgrade waits for `healthy`.
pub(super) fn not_enforced(state: &Metadata, view: &LeaderView) -> Option<Issue> {
    let strict: Vec<_> =
        in_use(state).filter(|row| !row.is_dropped && row.settings.min_in_sync > 1).collect();
    let minimum_on = |node: &NodeRow| {
        let eligible = strict.iter().filter(|row| state.exclusion(row.id, node).is_none());
        eligible.map(|row| row.settings.min_in_sync).max()
    };
    let undrained = state.nodes().filter(|row| row.intent != Intent::Drained);
    let ignoring = undrained.filter(|row| view.report(&row.id).limits.ignores_min_in_sync);
    let (nodes, minimums): (Vec<_>, Vec<u32>) =
        ignoring.filter_map(|row| Some((&row.id, minimum_on(row)?))).unzip();
    let minimum = minimums.into_iter().max()?;
    let detail = format!(
        "data nodes that don't enforce min_in_sync, and as primaries may acknowledge a write on fewer than \
         {minimum} copies: {}",
        some(&nodes)
    );
    let advice = "Upgrade or replace them. To see their addresses";
    let finding = Issue::new(Code::MinInSyncNotEnforced, Healthy, detail).about(nodes);
    Some(finding.remedy(advice, Remedy::ListNodesWide))
}
