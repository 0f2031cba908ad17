//! Decides when an in-sync copy may be removed. A removal can't be undone, and a node that has just died is still
//! alive in the replicated state. So the copies that stay must first show that they work.

use ruvector_cluster_protocol::ids::NodeId;
use ruvector_cluster_protocol::wire::MigrationKind;

use crate::engine::leader_view::{LeaderView, Need, Now};
use crate::engine::metadata::{Metadata, MigrationRow, ShardRow};

/// Why a queued removal must not start.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Hold {
    /// Too few working copies would stay.
    Needed,
    /// Too few of the copies that stay have sent a heartbeat since the removal was queued, or the primary has not reported its copy.
    Unconfirmed,
}

/// Returns what holds back the queued migration `row`, if it removes a copy that has all rows.
pub(crate) fn hold(
    metadata: &Metadata,
    leader_view: &LeaderView,
    row: &MigrationRow,
    shard: &ShardRow,
    now: Now,
) -> Option<Hold> {
    if row.kind != MigrationKind::Remove {
        return None;
    }
    let from = row.from.as_ref()?;
    if shard.complete_copies().contains(from) {
        return Some(Hold::Needed);
    }
    let conditions = leader_view.conditions(metadata);
    if !shard.in_sync.contains(from) || conditions.refuses(from, shard.id, Need::HoldRows) {
        return None;
    }
    let stands_in = |node: &&NodeId| {
        *node != from
            && shard.in_sync.contains(node)
            && conditions.falls_short(node, from, shard.id).is_none()
    };
    let staying = || shard.full_copies().filter(stands_in);
    // An operator may go below the replication factor, but not stop writes.
    let needed = if row.by_operator {
        metadata.min_in_sync_of(shard.id) as usize
    } else {
        metadata.replication_factor_of(shard.id)
    };
    if staying().count() < needed {
        return Some(Hold::Needed);
    }
    let Some(progress) = leader_view.progress.get(&row.id) else { return Some(Hold::Unconfirmed) };
    let has_reported = |node: &&NodeId| leader_view.liveness.is_heard_after(node, progress.changed_boot_ms);
    let idle_ms = progress.idle_ms(now.boot_ms);
    let is_confirmed = staying().filter(has_reported).count() >= needed
        && leader_view.has_heard_primary(metadata, shard, idle_ms);
    (!is_confirmed).then_some(Hold::Unconfirmed)
}
