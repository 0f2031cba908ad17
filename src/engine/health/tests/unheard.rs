//! What a new leader reports before it has heard from the nodes.

use super::*;
use crate::engine::health::unheard;

#[test]
fn data_node_is_unheard_until_it_sends_a_heartbeat_or_registers() {
    let (state, mut view) = cluster();
    view.observe_registration(&id("d2"), Incarnation(2), 1);
    let rows: Vec<_> = unheard::data_nodes(&state, &view).collect();
    assert!(
        one(&rendered(unheard::of_data_nodes(&state, &rows)), "nodes_unheard").ends_with("heartbeat: d1, d3")
    );
    beat(&state, &mut view, &[], 10);
    assert_eq!(unheard::data_nodes(&state, &view).count(), 0);
}

#[test]
fn voter_is_unheard_until_it_acknowledges_the_log_or_counts_as_gone() {
    let members = [
        voter("leader", None),
        voter("silent", None),
        voter("without-log", Some(5)),
        voter("gone", Some(9_000)),
        Member { matched: Some(7), ..voter("well", Some(5)) },
        Member { role: MemberRole::Learner, ..voter("joining", Some(5)) },
    ];
    let finding = unheard::of_control_nodes(&id("leader"), &members).unwrap();
    assert_eq!(finding.nodes, [id("silent"), id("without-log")]);
}

#[test]
fn unconfirmed_report_of_a_failing_link_counts_only_for_a_new_leader() {
    let (state, mut view) = cluster();
    let mut cut = ReportedTrouble::default();
    cut.unreachable =
        vec![UnreachableNode { node: id("d2"), addr: "d2:1".to_owned(), detail: String::new() }];
    view.liveness.observe_trouble(&id("d3"), Incarnation(1), cut, 500);
    assert!(
        one(&rendered(unheard::of_links(&state, &view, 500)), "links_broken").ends_with("d3 cannot reach d2")
    );
    assert_eq!(unheard::of_links(&state, &view, 5_000), None);
}
