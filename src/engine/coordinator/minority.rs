//! Decides whether a primary's proposal to shrink its in-sync set to a minority has to wait.
//!
//! A primary can't tell whether its replicas have failed, or whether it is cut off from them. If it is cut off and drops
//! them, no copy that other nodes reach can take over. So the leader holds such a proposal until the reports of all nodes
//! show which side is at fault (`liveness/suspicion.rs`). If it is the primary, a failover ends its epoch, and the state
//! machine rejects the proposal. If the network has split so that no single node is at fault, the side with the shard's
//! majority takes over. Otherwise, or if the reports stay inconclusive, the proposal goes ahead.
//!
//! The leader only delays the proposal, as the network could. So this needs no rule in the log, and nothing of the
//! data nodes.

use std::collections::BTreeSet;

use ruvector_cluster_protocol::ids::NodeId;
use ruvector_cluster_protocol::wire::Report;

use crate::engine::leader_view::{LeaderView, Need};
use crate::engine::liveness::{IN_FLIGHT_MS, Suspicions};
use crate::engine::metadata::{Metadata, ShardRow};

/// A primary that drops an unresponsive replica sends a heartbeat about it, which arrives within this time of the proposal.
const REPORT_LAG_MS: u64 = 600;
/// The same if the links between the control nodes are slow. The leader records a heartbeat only after a round with its quorum,
/// and the primary may have had to wait for the response to its previous heartbeat.
const SLOW_REPORT_LAG_MS: u64 = 1_500;
/// The longest wait, whatever the heartbeat interval. It is half of the deadline of a client's request.
const MAX_WAIT_MS: u64 = 5_000;

/// Returns whether the report of `node` has to wait. Both times are of the leader's boot clock.
pub(crate) fn must_wait(
    metadata: &Metadata,
    leader_view: &LeaderView,
    (node, report): (&NodeId, &Report),
    (arrived_ms, boot_ms): (u64, u64),
) -> bool {
    // A report with an error yields the primary role, and drops no copy.
    let Some(proposal) = report.in_sync_set.as_ref().filter(|_| report.error.is_none()) else { return false };
    let (Some(shard), Some(founded)) = (metadata.shard(report.shard), metadata.founded()) else {
        return false;
    };
    let is_current = shard.primary.as_ref() == Some(node)
        && (shard.epoch, shard.in_sync_version) == (report.epoch, proposal.if_version);
    let keeps_majority = 2 * proposal.members.len() > shard.full_copies().count();
    let may_fail_over = !shard.founding && metadata.is_fenced_by_copies(node);
    let waited_ms = boot_ms.saturating_sub(arrived_ms);
    if !is_current || keeps_majority || !may_fail_over || waited_ms >= MAX_WAIT_MS {
        return false;
    }
    let (suspicions, conditions) = (leader_view.liveness.suspicions(), leader_view.conditions(metadata));
    let decides_within_ms = Suspicions::decides_within_ms(founded.settings.heartbeat_interval_ms);
    // A copy that is known to be at fault is dropped at once. The leader keeps no reports about nodes that only a lease fences.
    let could_take_over = |other: &&NodeId| {
        metadata.is_alive(other)
            && metadata.is_fenced_by_copies(other)
            && !suspicions.is_suspected_without(node, other)
            && !conditions.refuses(other, shard.id, Need::KeepPrimary)
    };
    // A new leader has no reports until the primary's first heartbeat.
    let may_yet_report = !leader_view.nodes.contains_key(node)
        || match leader_view.liveness.is_heard_after(node, arrived_ms.saturating_add(IN_FLIGHT_MS)) {
            true => waited_ms < REPORT_LAG_MS,
            false => waited_ms < SLOW_REPORT_LAG_MS,
        };
    let dropped =
        shard.in_sync.iter().filter(|other| proposal.members.iter().all(|kept| kept.node != **other));
    dropped.filter(could_take_over).any(|other| {
        match suspicions.reported_since_ms(node, other) {
            // The failover is about to be committed.
            _ if conditions.is_suspected(node) && !conditions.is_suspected(other) => true,
            // Counted from the report, since the primary may time out and send the proposal again.
            // A late leader finds nothing out.
            Some(since_ms) => {
                let timely_ms = boot_ms.saturating_sub(since_ms.max(suspicions.late_until_ms()));
                timely_ms < decides_within_ms && boot_ms.saturating_sub(since_ms) < MAX_WAIT_MS
            }
            // Without a report, the link works, and the copy is dropped for its own fault, such as a slow disk.
            None => may_yet_report,
        }
    })
}

/// Returns the copies among `unreached`, the nodes that the shard's primary can't reach, if they could serve without
/// it: they are a majority, and reach each other. The primary may have dropped some from the in-sync set already, since
/// only the proposal that leaves a minority has to wait.
pub(super) fn majority_among<'a>(
    metadata: &Metadata,
    leader_view: &LeaderView,
    shard: &'a ShardRow,
    unreached: &BTreeSet<NodeId>,
) -> Option<Vec<&'a NodeId>> {
    let suspicions = leader_view.liveness.suspicions();
    let is_fit = |node: &&NodeId| !leader_view.conditions(metadata).refuses(node, shard.id, Need::Promote);
    let copies: Vec<_> =
        shard.full_copies().filter(|node| unreached.contains(*node)).filter(is_fit).collect();
    let reaches_all = |by: &&NodeId| copies.iter().all(|of| suspicions.reported_since_ms(by, of).is_none());
    let is_majority = 2 * copies.len() > shard.full_copies().count() && copies.iter().all(reaches_all);
    is_majority.then_some(copies)
}
