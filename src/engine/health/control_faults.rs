//! Describes control nodes that run and respond, but have a stalled disk, a stalled log or a blocked port.
//!
//! Each node reports its own fault, and the leader those of all members. Equal findings are listed once, so their text
//! must not depend on who reports them, or when.

use ruvector_cluster_protocol::ids::NodeId;
use ruvector_cluster_protocol::wire::HealthStatus::{Degraded, Unavailable};
use ruvector_cluster_protocol::wire::{Member, MemberRole};

use super::Remedy;
use super::code::Code;
use super::issue::Issue;
use crate::engine::text::some;

fn finding(code: Code, node: &NodeId, detail: String, advice: &str) -> Issue {
    Issue::new(code, Degraded, detail)
        .about([node])
        .remedy(&format!("{advice}. It recovers automatically"), Remedy::WaitUntilHealthy)
}

pub(crate) fn disk_stalled(node: &NodeId) -> Issue {
    let detail = format!("the disk of control node {node} hangs, or is too slow to store its log");
    finding(
        Code::ControlDiskStalled,
        node,
        detail,
        "Stop no other control node. Check this one's volume and kernel log",
    )
}

pub(crate) fn log_stalled(node: &NodeId) -> Issue {
    let detail = format!("control node {node} responds, but its log does not advance");
    let advice =
        "Stop no other control node. Check this one's disk, and that large packets from the leader reach it";
    finding(Code::ControlLogStalled, node, detail, advice)
}

pub(crate) fn peer_port_blocked(node: &NodeId) -> Issue {
    let detail = format!("most voters cannot connect to the peer port of control node {node}");
    finding(
        Code::ControlPeerPortBlocked,
        node,
        detail,
        "Check its firewall, and the peer address that it advertises",
    )
}

pub(crate) fn client_port_blocked(node: &NodeId) -> Issue {
    let detail = format!("most voters cannot connect to the client port of control node {node}");
    finding(
        Code::ControlClientPortBlocked,
        node,
        detail,
        "Check its firewall, and the client address that it advertises",
    )
}

fn is_named(member: &Member, findings: &[Issue], codes: &[Code]) -> bool {
    findings.iter().any(|finding| finding.code.is_in(codes) && finding.nodes.contains(&member.id))
}

/// Returns the members that count as failed. A blocked client port keeps no member from voting.
pub(super) fn failed<'a>(members: &'a [Member], findings: &[Issue]) -> Vec<&'a Member> {
    let codes = [
        Code::ControlDiskStalled,
        Code::ControlLogStalled,
        Code::ControlPeerPortBlocked,
        Code::ControlNodesUnheard,
    ];
    members.iter().filter(|member| is_named(member, findings, &codes)).collect()
}

/// Returns a finding if too few voters store entries. The leader then still confirms reads, so `no_leader` doesn't
/// apply.
pub(super) fn quorum_stalled(members: &[Member], gone: &[&Member], findings: &[Issue]) -> Option<Issue> {
    let voters = || members.iter().filter(|member| member.role == MemberRole::Voter);
    let is_stalled =
        |member: &&Member| is_named(member, findings, &[Code::ControlDiskStalled, Code::ControlLogStalled]);
    voters().find(is_stalled)?;
    let (lost, working): (Vec<_>, Vec<_>) =
        voters().partition(|member| is_stalled(member) || gone.contains(member));
    if working.len() > lost.len() {
        return None;
    }
    let names = some(lost.iter().map(|member| member.id.to_string()));
    let detail =
        format!("changes and failovers cannot commit, because too many voters are stalled or gone: {names}");
    let finding = Issue::new(Code::ControlQuorumStalled, Unavailable, detail)
        .about(lost.iter().map(|member| &member.id));
    Some(
        finding
            .remedy("Repair them as the other findings say; no data is lost. Then", Remedy::WaitUntilHealthy),
    )
}
