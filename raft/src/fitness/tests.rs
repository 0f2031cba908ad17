//! Node 1 of three voters judges itself and the other two.

use super::*;

fn node() -> Fitness {
    let mut fitness = Fitness::new(1);
    fitness.set_members([1, 2, 3].into(), &[1, 2, 3].into());
    fitness
}

/// Lets both peers answer `probes` probes.
fn respond(fitness: &mut Fitness, probes: u32, report: impl Fn(u64) -> Option<Report>) {
    for peer in (0..probes).flat_map(|_| [2, 3]) {
        fitness.observe_response(peer, Some(Response { report: report(peer), is_disk_full: false }));
    }
}

fn own_fault(fitness: &Fitness) -> Option<MemberFault> {
    fitness.report(Duration::ZERO, None).fault()
}

#[test]
fn peers_without_reports_show_a_blocked_port_by_their_missing_probes() {
    let mut fitness = node();
    respond(&mut fitness, 100, |_| None);
    assert_eq!((own_fault(&fitness), fitness.expects_probes()), (None, false), "they have never probed");
    fitness.observe_probe_from(2);
    fitness.observe_probe_from(3);
    respond(&mut fitness, UNRETURNED_PROBES - 1, |_| None);
    assert_eq!((own_fault(&fitness), fitness.expects_probes()), (None, true));
    respond(&mut fitness, 1, |_| None);
    assert_eq!(
        (own_fault(&fitness), fitness.successors(MemberFault::PeerPortBlocked)),
        (Some(MemberFault::PeerPortBlocked), [2, 3].into())
    );
    fitness.observe_probe_from(2);
    assert_eq!(own_fault(&fitness), None, "one broken link is not this node's fault");
}

#[test]
fn peers_that_reach_nobody_neither_accuse_nor_succeed() {
    let mut fitness = node();
    respond(&mut fitness, 100, |_| Some(Report::default()));
    assert_eq!((own_fault(&fitness), fitness.successors(MemberFault::PeerPortBlocked)), (None, [].into()));
}

#[test]
fn voter_with_a_blocked_client_port_helps_to_replace_only_a_worse_leader() {
    let mut fitness = node();
    respond(&mut fitness, 1, |peer| {
        let blocked = (peer == 2).then_some(Port::Client);
        Some(Report { blocked, responding: [1, 5 - peer].into(), ..Report::default() })
    });
    assert_eq!(fitness.successors(MemberFault::DiskStalled), [3].into());
    assert_eq!(fitness.successors(MemberFault::ClientPortBlocked), [].into());
}

#[test]
fn closed_port_of_a_stopping_node_is_no_fault() {
    let mut fitness = node();
    respond(&mut fitness, CLOSED_REPORTS, |peer| {
        Some(Report {
            closed: [(1, Port::Client)].into(),
            responding: [1, 5 - peer].into(),
            ..Report::default()
        })
    });
    assert_eq!(own_fault(&fitness), Some(MemberFault::ClientPortBlocked));
    fitness.observe_stop();
    assert_eq!(own_fault(&fitness), None);
}

#[test]
fn log_is_stalled_unless_it_advances_or_waits_for_a_snapshot() {
    let mut fitness = node();
    respond(&mut fitness, 1, |_| None);
    let mut fault_after = |replication: fn(u64) -> Replication| {
        (0..1_000).for_each(|interval| fitness.observe_replication(2, replication(interval)));
        fitness.faults().get(&2).copied()
    };
    assert_eq!(fault_after(|interval| Replication::Behind { matched: interval / 20 }), None);
    assert_eq!(fault_after(|_| Replication::BehindSnapshot { matched: 60 }), None);
    assert_eq!(fault_after(|_| Replication::Behind { matched: 70 }), Some(MemberFault::LogStalled));
    assert_eq!(fault_after(|_| Replication::BehindSnapshot { matched: 70 }), Some(MemberFault::LogStalled));
    assert_eq!(fault_after(|_| Replication::Current), None);
}

#[test]
fn slow_disk_counts_only_if_the_quorum_needs_it() {
    let (mut fitness, ms) = (node(), Duration::from_millis);
    respond(&mut fitness, 1, |peer| {
        Some(Report { disk_ms: if peer == 2 { 2 } else { 900 }, ..Report::default() })
    });
    assert_eq!(fitness.quorum_disk_latency(ms(1)), ms(2));
    fitness.observe_response(2, None);
    assert_eq!(fitness.quorum_disk_latency(ms(1)), ms(900));
}

#[test]
fn report_keeps_its_json() {
    let json = r#"{"disk_ms":7,"blocked":"client","led_term":4,"responding":[2],"closed":[[3,"peer"]]}"#;
    let report: Report = serde_json::from_str(json).unwrap();
    assert_eq!(report.fault(), Some(MemberFault::ClientPortBlocked));
    assert_eq!(serde_json::to_string(&report).unwrap(), json);
}
