//! Tests which reports the leader believes, on random clusters with one or more faults and on the rule's motivating cases.

use proptest::prelude::*;

use super::*;

const INTERVAL_MS: u64 = 1_000;

fn id(node: usize) -> NodeId {
    NodeId::new(&format!("d{node:02}")).unwrap()
}

fn found(reports: &[(usize, usize)]) -> Vec<usize> {
    let names: Vec<(NodeId, NodeId)> = reports.iter().map(|(by, of)| (id(*by), id(*of))).collect();
    let found = unreachable(names.iter().map(|(by, of)| (by, of)));
    found.into_iter().map(|node| node.as_str()[1..].parse().unwrap()).collect()
}

/// Returns the reports of `nodes` data nodes, each of which contacts the next three. `is_deaf` nodes are unreachable, and
/// `is_mute` nodes reach nobody.
fn reports(
    nodes: usize,
    is_deaf: impl Fn(usize) -> bool,
    is_mute: impl Fn(usize) -> bool,
) -> Vec<(usize, usize)> {
    let tried = |by: usize| (1..=3.min(nodes - 1)).map(move |step| (by, (by + step) % nodes));
    (0..nodes).flat_map(tried).filter(|(by, of)| is_deaf(*of) || is_mute(*by)).collect()
}

#[test]
fn of_two_data_nodes_one_is_believed_unless_each_reports_the_other() {
    assert_eq!(found(&[(1, 2)]), [2]);
    assert_eq!(found(&[(1, 2), (2, 1)]), [0; 0]);
}

#[test]
fn a_reporter_that_others_report_is_not_believed_alone() {
    assert_eq!(found(&[(1, 2), (3, 1)]), [1]);
    assert_eq!(found(&[(1, 2), (3, 1), (4, 1), (5, 2)]), [1, 2], "another one confirms it");
}

#[test]
fn symmetric_partition_blames_no_node() {
    let across = |by: usize| [2, 3].map(|of| [(by, of), (of, by)]);
    let reports: Vec<(usize, usize)> = [0, 1].into_iter().flat_map(across).flatten().collect();
    assert_eq!(found(&reports), [0; 0]);
}

proptest! {
    #[test]
    fn a_node_that_cannot_be_reached_is_found_and_no_other(nodes in 2..40_usize, deaf in 0..40_usize) {
        let deaf = deaf % nodes;
        prop_assert_eq!(found(&reports(nodes, |node| node == deaf, |_| false)), [deaf]);
    }

    #[test]
    fn node_that_reaches_no_peer_gets_no_peer_blamed(nodes in 3..40_usize, mute in 0..40_usize) {
        let mute = mute % nodes;
        prop_assert_eq!(found(&reports(nodes, |_| false, |node| node == mute)), [0; 0]);
    }

    #[test]
    fn a_node_that_is_cut_off_both_ways_is_found_and_no_other(nodes in 3..40_usize, cut in 0..40_usize) {
        let cut = cut % nodes;
        prop_assert_eq!(found(&reports(nodes, |node| node == cut, |node| node == cut)), [cut]);
    }

    #[test]
    fn unreported_node_is_never_blamed(links in prop::collection::vec((0..9_usize, 0..9_usize), 0..30)) {
        let reported: BTreeSet<usize> = links.iter().filter(|(by, of)| by != of).map(|(_, of)| *of).collect();
        prop_assert!(found(&links).iter().all(|node| reported.contains(node)));
    }

    #[test]
    fn result_is_independent_of_names_and_order(
        links in prop::collection::vec((0..9_usize, 0..9_usize), 0..30),
        turn in 1..9_usize,
    ) {
        let turned = |node: usize| (node + turn) % 9;
        let mut renamed: Vec<(usize, usize)> = links.iter().map(|(by, of)| (turned(*by), turned(*of))).collect();
        renamed.reverse();
        let mut expected: Vec<usize> = found(&links).into_iter().map(turned).collect();
        expected.sort_unstable();
        prop_assert_eq!(found(&renamed), expected);
    }
}

/// Evaluates a report of `d02` by `d01`, if `is_reported`. The last heartbeats arrived at `heard_ms`.
fn observe(reach: &mut Reach, boot_ms: u64, heard_ms: u64, is_reported: bool) {
    let complaint = Complaint { of: id(2), by: id(1), detail: "no answer".to_owned() };
    let heard = |_: &NodeId| Some(LastContact { incarnation: Incarnation(1), heard_ms });
    let complaints = if is_reported { vec![complaint] } else { Vec::new() };
    reach.observe(complaints, heard, (boot_ms, INTERVAL_MS));
}

fn is_certain(reach: &Reach) -> Option<bool> {
    reach.get(&id(2)).map(Unreached::is_certain)
}

#[test]
fn unreachability_is_confirmed_after_two_intervals() {
    let mut reach = Reach::default();
    observe(&mut reach, 10_000, 9_900, true);
    assert_eq!(is_certain(&reach), Some(false));
    observe(&mut reach, 11_999, 11_900, true);
    assert_eq!(is_certain(&reach), Some(false));
    observe(&mut reach, 12_100, 12_000, true);
    assert_eq!(is_certain(&reach), Some(true));
}

#[test]
fn a_process_that_died_is_left_to_its_lease() {
    let mut reach = Reach::default();
    for boot_ms in (10_000..30_000).step_by(500) {
        observe(&mut reach, boot_ms, 9_900, true);
        assert_eq!(is_certain(&reach), Some(false));
    }
}

#[test]
fn flapping_link_keeps_the_node_doubtful_and_confirmed() {
    let mut reach = Reach::default();
    for boot_ms in [10_000, 11_000, 12_000] {
        observe(&mut reach, boot_ms, boot_ms, true);
    }
    for round in 0..20 {
        let boot_ms = 13_000 + round * 9_000;
        observe(&mut reach, boot_ms, boot_ms, false);
        assert_eq!(is_certain(&reach), Some(false));
        observe(&mut reach, boot_ms + 8_000, boot_ms + 8_000, true);
        assert_eq!(is_certain(&reach), Some(true));
    }
    observe(&mut reach, 201_999 - 1_000, 201_000, false);
    assert!(is_certain(&reach).is_some());
    observe(&mut reach, 203_000, 203_000, false);
    assert!(reach.is_empty(), "nothing is left of it: {reach:?}");
}

#[test]
fn new_incarnation_clears_the_reports() {
    let mut reach = Reach::default();
    for boot_ms in [10_000, 11_000, 12_000] {
        observe(&mut reach, boot_ms, boot_ms, true);
    }
    let heard = |_: &NodeId| Some(LastContact { incarnation: Incarnation(2), heard_ms: 12_500 });
    reach.observe(Vec::new(), heard, (12_500, INTERVAL_MS));
    assert!(reach.is_empty());
}

#[test]
fn every_link_of_a_split_between_zones_is_known() {
    let pairs = (0..5).flat_map(|near| (5..10).flat_map(move |far| [(near, far), (far, near)]));
    let complaint = |(by, of)| Complaint { by: id(by), of: id(of), detail: String::new() };
    let mut reach = Reach::default();
    for boot_ms in [0, CONFIRMED_INTERVALS * INTERVAL_MS] {
        let heard = |_: &NodeId| Some(LastContact { incarnation: Incarnation(1), heard_ms: boot_ms });
        reach.observe(pairs.clone().map(complaint).collect(), heard, (boot_ms, INTERVAL_MS));
        assert!(pairs.clone().all(|(by, of)| reach.is_disputed(&id(by), &id(of)) == (boot_ms > 0)));
    }
    assert_eq!(reach.disputed_ends()[&id(9)], (0..5).map(id).collect());
    assert!(!reach.is_disputed(&id(0), &id(1)));
}
