//! Finds health problems that affect TLS in a secure cluster. There are three kinds: the nodes' clocks disagree, the nodes' CAs
//! differ, or the nodes reject each other's certificates.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::RangeInclusive;

use ruvector_cluster_protocol::ids::NodeId;
use ruvector_cluster_protocol::wire::HealthStatus::{Degraded, Healthy};
use ruvector_cluster_protocol::wire::security::{Digest, MAX_SKEW_MS};
use ruvector_cluster_protocol::wire::{Member, MemberRole};
use serde::{Deserialize, Serialize};

use super::Remedy;
use super::code::Code;
use super::issue::Issue;
use crate::engine::text::{duration, some};

/// A control node's report about its certificates.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct TlsReport {
    /// Its wall-clock time.
    pub(crate) clock_ms: u64,
    /// The generation of the CA that it signs with, or 0 if it uses only an external CA.
    pub(crate) ca_generation: u32,
    pub(crate) ca_sha256: Digest,
    /// The control nodes with which a new TLS handshake fails, on either side, and why.
    pub(crate) refusals: BTreeMap<NodeId, String>,
}

/// Compares the reports of control nodes. Returns the findings, and the members that an election could not count on.
pub(crate) fn compare<'a>(
    members: &'a [Member],
    leader: Option<&NodeId>,
    reports: &BTreeMap<&NodeId, &TlsReport>,
) -> (Vec<Issue>, Vec<&'a Member>) {
    let skews = skews(leader, reports);
    let mut links = BTreeMap::new();
    for (&id, report) in reports {
        for (other, why) in
            report.refusals.iter().filter(|(other, _)| members.iter().any(|m| m.id == **other))
        {
            links.entry((id.min(other), id.max(other))).or_insert(why);
        }
    }
    let advice = if reports.values().any(|report| report.ca_generation == 0) {
        "Correct the wrong clock. If all clocks are right, replace the certificate files that the reason refers to. Then"
    } else {
        "Correct the wrong clock; the node then renews its certificate automatically. If all clocks are right, copy one \
         security directory to all control nodes. Then"
    };
    let (mut findings, mut refused) = (Vec::new(), Vec::new());
    // Each round blames the member with the most refused links. The members that remain all accept each other.
    loop {
        let suspicion = |member: &&Member| {
            let id = &member.id;
            let count = links.keys().filter(|(a, b)| *a == id || *b == id).count();
            (count, skews.contains_key(id), member.role == MemberRole::Learner, Some(id) != leader)
        };
        let Some(member) = members.iter().max_by_key(suspicion) else { break };
        let id = &member.id;
        let own: Vec<_> = links.extract_if(.., |(a, b), _| *a == id || *b == id).collect();
        let Some((_, why)) = own.first() else { break };
        let others = some(own.iter().map(|((a, b), _)| if *a == id { b } else { a }));
        let skew = skews.get(id).map(|skew| format!("{skew}; ")).unwrap_or_default();
        let detail = format!(
            "{skew}new connections between control node {id} and {others} are refused, which can block an election: {why}"
        );
        findings.push(
            Issue::new(Code::CertificateRefused, Degraded, detail)
                .about([id])
                .remedy(advice, Remedy::WaitUntilHealthy),
        );
        refused.push(member);
    }
    let tolerated = skews.into_iter().filter(|(id, _)| refused.iter().all(|member| member.id != **id));
    findings.extend(tolerated.map(|(id, skew)| clock_differs(id, skew)));
    findings.extend(different_cas(reports));
    (findings, refused)
}

/// Describes each node whose wall clock differs from the time that most control nodes agree on.
fn skews<'a>(
    leader: Option<&NodeId>,
    reports: &BTreeMap<&'a NodeId, &TlsReport>,
) -> BTreeMap<&'a NodeId, String> {
    let agreeing = |clock_ms: u64| {
        reports.values().filter(|other| other.clock_ms.abs_diff(clock_ms) <= MAX_SKEW_MS).count()
    };
    let reference =
        reports.iter().max_by_key(|(id, report)| (agreeing(report.clock_ms), Some(**id) == leader));
    let Some((name, reference)) = reference else { return BTreeMap::new() };
    let describe = |(&id, report): (&&'a NodeId, &&TlsReport)| {
        Some((id, skew(&format!("control node {id}"), report.clock_ms, name.as_str(), reference.clock_ms)?))
    };
    reports.iter().filter_map(describe).collect()
}

fn skew(node: &str, clock_ms: u64, reference: &str, reference_ms: u64) -> Option<String> {
    let skew_ms = Some(clock_ms.abs_diff(reference_ms)).filter(|skew_ms| *skew_ms > MAX_SKEW_MS)?;
    let direction = if clock_ms > reference_ms { "ahead of" } else { "behind" };
    // Round to hours, to hide the delay between two reports.
    let amount = duration(skew_ms.saturating_add(1_800_000) / 3_600_000 * 3_600_000);
    Some(format!("the clock of {node} is {amount} {direction} that of control node {reference}"))
}

fn clock_differs(node: &NodeId, skew: String) -> Issue {
    Issue::new(Code::ClockDiffers, Healthy, skew).about([node]).remedy(
        "Correct the wrong clock: with a skew of more than a day, new certificates are rejected. Then check",
        Remedy::ShowSecurity,
    )
}

/// Compares a data node's wall clock with that of the leader, whose certificate is valid during `valid_ms`.
pub(crate) fn data_node_clock(
    (node, clock_ms): (&NodeId, u64),
    (leader, leader_ms): (&str, u64),
    valid_ms: RangeInclusive<u64>,
) -> Option<Issue> {
    let skew = skew(&format!("data node {node}"), clock_ms, leader, leader_ms)?;
    if valid_ms.contains(&clock_ms) {
        return Some(clock_differs(node, skew));
    }
    let detail = format!(
        "{skew}; the data node rejects the leader's certificate, and will stop serving when it needs a new connection"
    );
    let finding = Issue::new(Code::CertificateRefused, Degraded, detail).about([node]);
    Some(finding.remedy("Correct the wrong clock. Then", Remedy::WaitUntilHealthy))
}

/// Detects that `security rotate` was run in more than one copy of the directory.
fn different_cas(reports: &BTreeMap<&NodeId, &TlsReport>) -> Option<Issue> {
    let generation = reports.values().map(|report| report.ca_generation).max()?;
    // An external CA may have several roots in use at once.
    if generation == 0 {
        return None;
    }
    let newest = reports.iter().filter(|(_, report)| report.ca_generation == generation);
    let keys: BTreeSet<String> = newest.clone().map(|(_, report)| report.ca_sha256.into()).collect();
    let nodes = newest.map(|(id, _)| *id);
    (keys.len() > 1).then(|| {
        let detail = format!(
            "control nodes {} have {} different CAs of generation {generation}: `security rotate` was run in more \
             than one copy of the security directory",
            some(nodes.clone()),
            keys.len()
        );
        Issue::new(Code::CasDiffer, Healthy, detail).about(nodes).remedy(
            "Copy the security directory of one of them to all control nodes, and continue the rotation with that one. Then check",
            Remedy::ShowSecurity,
        )
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    const DAY_MS: u64 = 86_400_000;

    fn id(number: usize) -> NodeId {
        format!("n{number}").parse().unwrap()
    }

    fn report(day: u64, refusals: &[usize]) -> TlsReport {
        let refusals = refusals.iter().map(|other| (id(*other), "why".to_owned())).collect();
        TlsReport { clock_ms: day * DAY_MS, ca_generation: 1, ca_sha256: Digest::of(b"ca"), refusals }
    }

    /// Compares three voters with n1 as leader. `reports` are those of the first members. Returns each finding as a line, and the
    /// rejected members.
    fn compared(reports: &[TlsReport]) -> (Vec<String>, Vec<NodeId>) {
        let members = [1, 2, 3].map(|number| Member {
            id: id(number),
            raft_id: number as u64,
            role: MemberRole::Voter,
            client_url: String::new(),
            peer_url: String::new(),
            zone: None,
            matched: None,
            last_contact_ms: None,
        });
        let reports = members.iter().map(|member| &member.id).zip(reports).collect();
        let (findings, refused) = compare(&members, Some(&id(1)), &reports);
        let lines = findings.iter().map(|finding| format!("{}: {}", finding.code.as_str(), &*finding.detail));
        (lines.collect(), refused.iter().map(|member| member.id.clone()).collect())
    }

    #[test]
    fn the_node_with_the_wrong_clock_is_blamed_even_if_it_leads() {
        let (lines, refused) = compared(&[report(170, &[2, 3]), report(100, &[1]), report(100, &[1])]);
        assert_eq!((lines.len(), refused), (1, vec![id(1)]));
        assert!(lines[0].starts_with("certificate_refused: the clock of control node n1 is 70d00h ahead of"));
        assert!(lines[0].contains("between control node n1 and n2, n3"), "{lines:?}");
        // Only one link is refused so far.
        assert_eq!(compared(&[report(97, &[]), report(100, &[1]), report(100, &[])]).1, [id(1)]);
    }

    #[test]
    fn a_silent_node_is_blamed_by_the_reports_of_the_others() {
        assert_eq!(compared(&[report(100, &[3]), report(100, &[3])]).1, [id(3)]);
    }

    #[test]
    fn one_of_three_mutually_rejecting_nodes_is_not_blamed() {
        assert_eq!(compared(&[report(1, &[2, 3]), report(1, &[1, 3]), report(1, &[1, 2])]).1, [id(3), id(2)]);
    }

    #[test]
    fn a_wrong_clock_is_a_notice_before_anything_is_refused() {
        assert_eq!(compared(&[report(100, &[]), report(100, &[9]), report(100, &[])]), (vec![], vec![]));
        let line = "clock_differs: the clock of control node n2 is 20d00h behind that of control node n1";
        assert_eq!(compared(&[report(100, &[]), report(80, &[])]), (vec![line.to_owned()], vec![]));
    }

    #[test]
    fn different_cas_are_reported_only_within_one_generation() {
        let with_ca = |ca_generation, key: &[u8]| TlsReport {
            ca_generation,
            ca_sha256: Digest::of(key),
            ..report(1, &[])
        };
        assert!(compared(&[with_ca(1, b"a"), with_ca(2, b"b"), with_ca(2, b"b")]).0.is_empty());
        assert!(compared(&[with_ca(0, b"a"), with_ca(0, b"b")]).0.is_empty(), "two external roots");
        let (lines, _) = compared(&[with_ca(1, b"a"), with_ca(2, b"b"), with_ca(2, b"c")]);
        assert!(lines[0].starts_with("cas_differ: control nodes n2, n3 have 2 different CAs"), "{lines:?}");
    }

    #[test]
    fn a_data_node_degrades_health_once_it_would_refuse_the_leader() {
        let status = |day| {
            data_node_clock((&id(7), day * DAY_MS), ("n1", 100 * DAY_MS), 99 * DAY_MS..=189 * DAY_MS)
                .map(|it| it.status)
        };
        assert_eq!([97, 100, 170, 190].map(status), [Some(Degraded), None, Some(Healthy), Some(Degraded)]);
    }
}
