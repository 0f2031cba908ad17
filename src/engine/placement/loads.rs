//! Collects the shards' load from the leader's averages (`load.rs`), and what has moved recently.

use ruvector_cluster_protocol::ids::NodeId;
use ruvector_cluster_protocol::wire::Phase;

use super::build::{Built, place_of};
use super::goal::Recent;
use super::objective::Loads;
use super::problem::Why;
use crate::engine::leader_view::LeaderView;
use crate::engine::load::READ_US;
use crate::engine::metadata::Metadata;

/// After a migration, automatic balancing of resources leaves the shard alone for this long. Its rates are measured again
/// meanwhile, which prevents oscillation.
pub const COOL_DOWN_MS: u64 = 300_000;

/// The unit of load.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum LoadUnit {
    /// Thousandths of a request per second.
    Requests,
    /// Microseconds of work per second.
    Time,
}

impl LoadUnit {
    /// Returns the unit that load is balanced in.
    pub(super) fn of(metadata: &Metadata, leader_view: &LeaderView) -> Self {
        if leader_view.load_is_time(metadata) { Self::Time } else { Self::Requests }
    }

    /// Collects the reported load of the problem's shards. Returns `None` if no shard has any.
    pub(super) fn loads(self, built: &Built, leader_view: &LeaderView) -> Option<Loads> {
        if leader_view.nodes.values().all(|reported| reported.load.shards.is_empty()) {
            return None;
        }
        let none = || vec![0; built.shards.len()];
        let least = if self == Self::Time { READ_US } else { 1_000 };
        let (mut loads, mut is_primarys) =
            (Loads { reads: none(), writes: none(), least }, vec![false; built.shards.len()]);
        for (id, reported) in &leader_view.nodes {
            let Ok(node) = built.nodes.binary_search(id) else { continue };
            for (shard, load) in &reported.load.shards {
                let Some(place) = place_of(&built.shards, *shard) else { continue };
                let is_own = built.problem.shards[place].copies.first().is_some_and(|copy| copy.node == node);
                // Use an old primary's averages until the new primary reports.
                if is_own || !is_primarys[place] {
                    (loads.reads[place], loads.writes[place]) = match self {
                        Self::Requests => (load.reads.steady(), load.writes.steady()),
                        Self::Time => load.time_us(),
                    };
                    is_primarys[place] |= is_own;
                }
            }
        }
        Some(loads)
    }
}

/// Collects the migrations that are in flight, or were done less than [`COOL_DOWN_MS`] ago.
pub(super) fn recent(metadata: &Metadata, built: &Built, now_ms: u64) -> Recent {
    let mut recent = Recent::default();
    for row in metadata.migrations() {
        let rests = row.phase == Phase::Done
            && now_ms < metadata.timeout_start_ms(row.updated_ms).saturating_add(COOL_DOWN_MS);
        if !rests && row.phase.is_ended() {
            continue;
        }
        let Some(shard) = place_of(&built.shards, row.shard) else { continue };
        recent.resting.extend(rests.then_some(shard));
        let party = |node: &Option<NodeId>, why: Why| {
            let node = node.as_ref().filter(|_| row.reason == why.sentence())?;
            Some((shard, built.nodes.binary_search(node).ok()?))
        };
        recent.arrivals.extend(party(&row.to, Why::Balance));
        recent.shed.extend(party(&row.from, Why::ShedDisk));
    }
    recent
}
