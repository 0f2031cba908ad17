//! Reports the nodes that the leader knows nothing recent about.
//!
//! A leader starts with no memory of failures. So a node counts as healthy only once this leader has heard from it. Otherwise
//! each election would hide a dead node, and a rolling restart would stop the next one. A data node also counts as unheard during
//! the rest of a long failure timeout.

use mutants::{Mutant, is_on};
use ruvector_cluster_protocol::ids::NodeId;
use ruvector_cluster_protocol::wire::HealthStatus::{Degraded, Healthy};
use ruvector_cluster_protocol::wire::{Intent, Member, MemberRole};

use super::code::Code;
use super::issue::Issue;
use super::{Remedy, control_nodes};
use crate::engine::leader_view::{Cause, LeaderView};
use crate::engine::metadata::{Metadata, NodeRow};
use crate::engine::text::{duration, some};

/// A new leader has judged the reports of unreachable nodes after this many heartbeat intervals: one for them to arrive, two
/// for them to persist, one for the heartbeat that confirms them, and one for delays.
const LINKS_JUDGED_INTERVALS: u64 = 5;

/// Returns the data nodes that count as alive only because an earlier leader found them so, or their failure timeout is long.
pub(crate) fn data_nodes<'a>(state: &'a Metadata, view: &'a LeaderView) -> impl Iterator<Item = &'a NodeRow> {
    // A suspended cluster reports its missing nodes itself.
    state.nodes().filter(|row| !state.is_suspended() && !row.is_down() && view.liveness.is_unheard(&row.id))
}

pub(super) fn of_data_nodes(state: &Metadata, rows: &[&NodeRow]) -> Option<Issue> {
    rows.first()?;
    let status = if rows.iter().all(|row| row.intent == Intent::Drained) { Healthy } else { Degraded };
    let names = || rows.iter().map(|row| &row.id);
    let detail = format!("data nodes that have sent this leader no recent heartbeat: {}", some(names()));
    let advice = format!(
        "Stop no other node, and check that these are running. They are declared down after at most {} of silence. To wait",
        duration(state.longest_timeout_ms())
    );
    Some(
        Issue::new(Code::NodesUnheard, status, detail)
            .about(names())
            .remedy(&advice, Remedy::WaitUntilHealthy),
    )
}

/// Reports the members that `leader` has no contact with, and doesn't count as gone yet. Also reports the voters whose log it
/// knows nothing about. `members` must come from the leader.
pub(crate) fn of_control_nodes(leader: &NodeId, members: &[Member]) -> Option<Issue> {
    let gone = control_nodes::out_of_contact(Some(leader), members);
    let is_unheard = |member: &&Member| {
        member.last_contact_ms.is_none() || (member.role == MemberRole::Voter && member.matched.is_none())
    };
    let others = members.iter().filter(|member| member.id != *leader && !gone.contains(member));
    let names: Vec<&NodeId> = others.filter(is_unheard).map(|member| &member.id).collect();
    names.first().filter(|_| !is_on(Mutant::UnheardVoterIsHealthy))?;
    let detail =
        format!("control nodes that have not acknowledged the new leader's log yet: {}", some(&names));
    let advice = "Stop no other control node. If this lasts, see their logs. To wait";
    Some(
        Issue::new(Code::ControlNodesUnheard, Degraded, detail)
            .about(names)
            .remedy(advice, Remedy::WaitUntilHealthy),
    )
}

/// Reports the failing links that a leader of this age can't have judged yet. An older leader ignores such reports until they
/// persist, but these may have persisted under its predecessor.
pub(crate) fn of_links(state: &Metadata, view: &LeaderView, led_for_ms: u64) -> Option<Issue> {
    let judged_ms = state.founded()?.settings.heartbeat_interval_ms.saturating_mul(LINKS_JUDGED_INTERVALS);
    let is_open = |(by, of): &(&NodeId, &NodeId)| {
        state.is_alive(by) && state.is_alive(of) && !view.conditions(state).is(of, Cause::Unreachable)
    };
    let mut links = view.liveness.failing_links().filter(is_open).peekable();
    links.peek().filter(|_| led_for_ms < judged_ms)?;
    let links = some(links.map(|(by, of)| format!("{by} cannot reach {of}")));
    let detail = format!("the new leader is still checking reports of failing links: {links}");
    Some(
        Issue::new(Code::LinksBroken, Degraded, detail)
            .remedy("That takes seconds. To wait", Remedy::WaitUntilHealthy),
    )
}
