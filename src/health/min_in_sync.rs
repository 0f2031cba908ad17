//! Reports the shards that refuse writes because of `min_in_sync`, and the nodes that ignore that setting.

use ruvector_cluster_protocol::wire::HealthStatus::{Healthy, Unavailable};
use ruvector_cluster_protocol::wire::Intent;
use ruvector_cluster_protocol::wire::operator::Finding;

use super::Remedy;
use crate::leader_view::LeaderView;
use crate::metadata::{Metadata, ShardRow};
use crate::text::some;

/// Reports the shards that serve only reads. Those without any live copy have another finding.
pub(super) fn below(state: &Metadata) -> Option<Finding> {
    let minimum = state.min_in_sync() as usize;
    if minimum == 1 || state.is_suspended() {
        return None;
    }
    let live = |row: &ShardRow| row.in_sync.iter().filter(|node| state.is_alive(node)).count();
    let serving = state.shards().filter(|row| !row.founding && !row.lost);
    let short: Vec<&ShardRow> = serving.filter(|row| (1..minimum).contains(&live(row))).collect();
    let fewest = short.iter().map(|row| live(row)).min()?;
    let detail = format!(
        "shards that refuse writes, because they have fewer in-sync copies on live nodes than the \
         min_in_sync of {minimum} ({} in total): {}",
        short.len(),
        some(short.iter().map(|row| row.id))
    );
    let advice = format!(
        "Bring their other nodes back, or add data nodes. Writes resume once the copies have caught up. \
         `settings set min_in_sync={fewest}` accepts writes now, on fewer disks. To see the first shard"
    );
    let explain = format!("shards explain {}", short.first()?.id);
    Some(Finding::new(Unavailable, "below_min_in_sync", detail).remedy(&advice, &explain))
}

/// Names the nodes that ignore the setting. This is a notice, since their upgrade waits for `healthy`.
pub(super) fn not_enforced(state: &Metadata, view: &LeaderView) -> Option<Finding> {
    let minimum = Some(state.min_in_sync()).filter(|minimum| *minimum > 1)?;
    let in_use = state.nodes().filter(|row| row.intent != Intent::Drained).map(|row| &row.id);
    let nodes: Vec<_> = in_use.filter(|node| view.liveness.limits_of(node).ignores_min_in_sync).collect();
    nodes.first()?;
    let detail = format!(
        "data nodes that don't enforce min_in_sync, and as primaries may acknowledge a write on fewer than \
         {minimum} copies: {}",
        some(&nodes)
    );
    let advice = "Upgrade or replace them. To see their addresses";
    let finding = Finding::new(Healthy, "min_in_sync_not_enforced", detail).about(nodes);
    Some(finding.remedy(advice, "nodes list -o wide"))
}
