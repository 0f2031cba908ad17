mod attached;
mod bounds;
mod collections;
mod control_faults;
mod disks;
mod drain_causes;
mod fencing;
mod indexes;
mod links;
mod node_sets;
mod other_builds;
mod pools;
mod preferences;
mod security;
mod shard_status;
mod slow_nodes;
mod time_left;
mod unheard;
mod unused_default;
mod vector_count;

use std::collections::BTreeMap;

use ruvector_cluster_protocol::ids::{Incarnation, NodeId, ShardId, Thousandths};
use ruvector_cluster_protocol::wire::operator::{Finding, HealthReport};
use ruvector_cluster_protocol::wire::{
    CopyFault, FailingCopy, HealthStatus, HeartbeatRequest, HeldShard, Member, MemberRole,
    Trouble as ReportedTrouble, UnreachableNode,
};

use super::cluster::{ControlCluster, LeaderReport};
use super::data_nodes;
use super::issue::{Assessment, Issue};
use super::targets::Targets;
use crate::engine::coordinator::tests::world::deliver;
use crate::engine::leader_view::{HeardOf, LeaderView};
use crate::engine::metadata::{
    COMMAND_VERSION, Change, Command, LogEntry, Metadata, Register, Replayed, Settings, apply_log_entry,
};

fn id(name: &str) -> NodeId {
    NodeId::new(name).unwrap()
}

/// Builds a cluster of three registered nodes, and a new leader's view of it.
fn cluster() -> (Metadata, LeaderView) {
    let (mut state, mut index) = (Metadata::new(), 0);
    let mut run = |state: &mut Metadata, command: Command| {
        index += 1;
        let entry = LogEntry { version: COMMAND_VERSION, actor: "test".to_owned(), key: None, command };
        apply_log_entry(state, index, 0, &entry).outcome.result.unwrap();
    };
    let settings = Settings {
        num_shards: 12,
        replication_factor: 3,
        failure_timeout_ms: 5_000,
        lease_ms: 4_000,
        heartbeat_interval_ms: 1_000,
    };
    run(&mut state, Command::Bootstrap { cluster_id: "c".to_owned(), settings, first_tokens: None });
    for name in ["d1", "d2", "d3"] {
        run(
            &mut state,
            Command::Replayed(Replayed::Register(Register {
                node: id(name),
                addr: format!("{name}:1"),
                store_id: format!("store-{name}"),
                zone: None,
                rack: None,
                labels: BTreeMap::new(),
                capacity: Some(Thousandths(1_000)),
                capacity_bytes: Some(100),
                accept_data_loss: false,
                lease_over_of: None,
                if_match: None,
            })),
        );
    }
    let mut leader_view = LeaderView::default();
    let nodes = state.nodes().map(|row| (&row.id, row.incarnation));
    leader_view.liveness.begin_leading(0, 4_000, 1_000, nodes);
    (state, leader_view)
}

/// Sends heartbeats from all nodes for three seconds, with these faults.
fn beat(
    state: &Metadata,
    leader_view: &mut LeaderView,
    findings: &[(&str, ReportedTrouble)],
    size_bytes: u64,
) {
    for now_ms in [1_000, 2_000, 3_000, 4_000] {
        for row in state.nodes() {
            let mut request = HeartbeatRequest::new(
                Incarnation(1),
                state.revision(),
                vec![HeldShard { size_bytes, ..HeldShard::default() }],
            );
            let now = crate::engine::leader_view::Now { boot_ms: now_ms, wall_ms: now_ms };
            let reported = findings.iter().find(|(node, _)| *node == row.id.as_str());
            request.trouble = reported.map(|(_, reported)| reported.clone()).unwrap_or_default();
            deliver(state, leader_view, &row.id, request, now);
        }
        leader_view.observe_state(state, now_ms);
    }
}

fn rendered(issues: impl IntoIterator<Item = Issue>) -> Vec<Finding> {
    issues.into_iter().map(|issue| issue.render()).collect()
}

fn findings(state: &Metadata, leader_view: &LeaderView) -> Vec<Finding> {
    rendered(data_nodes::findings(state, leader_view))
}

/// Assesses a cluster that `a` leads.
fn assess(state: &Metadata, members: &[Member], from_leader: LeaderReport, log_ms: u64) -> Assessment {
    let (links, tls) = (Default::default(), BTreeMap::new());
    let control = ControlCluster { leader: Ok(id("a")), members, links: &links, tls: &tls, findings: &[] };
    super::cluster::assess(state, control, from_leader, HeardOf::default(), log_ms)
}

fn one(findings: &[Finding], code: &str) -> String {
    let found: Vec<&Finding> = findings.iter().filter(|one| one.code == code).collect();
    assert_eq!(found.len(), 1, "{code}: {findings:?}");
    assert_eq!(found[0].status, HealthStatus::Degraded);
    found[0].detail.clone()
}

#[test]
fn each_fault_is_reported_with_node_cause_and_remedy() {
    let (state, mut leader_view) = cluster();
    let mut full = ReportedTrouble::default();
    let copy = |shard| FailingCopy {
        shard: ShardId(shard),
        cause: CopyFault::DiskFull,
        detail: "No space left on device".to_owned(),
    };
    full.failing = (0..12).map(copy).collect();
    let mut cut = ReportedTrouble::default();
    let report = UnreachableNode { node: id("d2"), addr: "d2:1".to_owned(), detail: "no answer".to_owned() };
    cut.unreachable = vec![report];
    beat(&state, &mut leader_view, &[("d1", full), ("d3", cut)], 10);
    let findings = findings(&state, &leader_view);
    let failing = one(&findings, "copies_failing");
    for part in ["d1", "0, 1, 2", "and 4 more", "No space left on device", "free disk space"] {
        assert!(failing.contains(part), "{part} is missing in {failing}");
    }
    let unreachable = one(&findings, "nodes_unreachable");
    for part in ["d2 at d2:1", "d3: no answer", "check the address"] {
        assert!(unreachable.contains(part), "{part} is missing in {unreachable}");
    }
    assert_eq!(findings.len(), 2);
}

#[test]
fn a_node_over_its_disk_watermark_is_named() {
    let (state, mut leader_view) = cluster();
    beat(&state, &mut leader_view, &[], 95);
    let [Finding { code, status, detail, .. }] = &findings(&state, &leader_view)[..] else {
        panic!("not one")
    };
    assert_eq!((code.as_str(), *status), ("disk_watermark", HealthStatus::Healthy));
    assert!(detail.contains("d1 (95% of 100 B capacity_bytes)"), "{detail}");
}

#[test]
fn remedy_for_a_dead_node_first_unblocks_its_rebuild() {
    let first_remedy = |paused: bool, targets: usize, size_bytes: u64| {
        let (mut state, mut leader_view) = cluster();
        beat(&state, &mut leader_view, &[], size_bytes);
        let (shard, primary, replicas) = (ShardId(0), id("d1"), vec![id("d2"), id("d3")]);
        let assign = Change::Assign { shard, if_epoch: Default::default(), primary, replicas };
        let changes = vec![assign, Change::Down { node: id("d3"), incarnation: Incarnation(1) }];
        for (index, command) in (10..).zip([Command::coordinate(changes), Command::SetPaused { paused }]) {
            apply_log_entry(&mut state, index, 0, &LogEntry::new("test".to_owned(), None, command))
                .outcome
                .result
                .unwrap();
        }
        let findings = data_nodes::findings(&state, &leader_view);
        let from_leader =
            LeaderReport { findings, eligible_targets: Some(targets), ..LeaderReport::default() };
        let health = assess(&state, &[], from_leader, 0).render();
        health.reasons.into_iter().find(|reason| reason.code == "nodes_down").unwrap().remedy
    };
    assert_eq!(first_remedy(false, 3, 10), "ruvector-cluster nodes drain --wait d3");
    assert_eq!(first_remedy(true, 3, 10), "ruvector-cluster rebalance resume");
    assert_eq!(first_remedy(false, 2, 10), "ruvector-cluster health --wait healthy");
    assert_eq!(first_remedy(false, 1, 95), "ruvector-cluster rebalance policy set disk_watermark=0.99");
}

#[test]
fn a_down_node_that_sends_an_old_revision_is_named() {
    let (mut state, mut leader_view) = cluster();
    beat(&state, &mut leader_view, &[], 10);
    for (index, primary) in [(10, "d1"), (11, "d2")] {
        let (shard, if_epoch) = (ShardId(0), state.shard(ShardId(0)).unwrap().epoch);
        let assign = Change::Assign { shard, if_epoch, primary: id(primary), replicas: Vec::new() };
        let changes = vec![assign, Change::Down { node: id("d1"), incarnation: Incarnation(1) }];
        apply_log_entry(
            &mut state,
            index,
            0,
            &LogEntry::new("test".to_owned(), None, Command::coordinate(changes)),
        );
    }
    let behind = |log_ms| rendered(data_nodes::behind(&state, &leader_view, log_ms));
    assert!(one(&behind(4_500), "nodes_behind").ends_with(": d1 (revision 4 of 11)"));
    assert_eq!(behind(9_000), [], "a silent node is only down");
}

#[test]
fn healthy_nodes_have_no_findings() {
    let (state, mut leader_view) = cluster();
    beat(&state, &mut leader_view, &[], 10);
    assert_eq!(findings(&state, &leader_view), []);
}

#[test]
fn findings_are_sorted_by_severity() {
    let mut health = HealthReport::default();
    let all = [
        (HealthStatus::Degraded, "nodes_down"),
        (HealthStatus::Degraded, "c"),
        (HealthStatus::Unavailable, "a"),
    ];
    health.extend(all.map(|(status, code)| Finding::new(status, code, String::new())));
    assert_eq!(health.status, HealthStatus::Unavailable);
    let codes: Vec<&str> = health.reasons.iter().map(|reason| reason.code.as_str()).collect();
    assert_eq!(codes, ["a", "nodes_down", "c"]);
}

#[test]
fn stopped_node_is_reported_until_it_registers_again() {
    let (state, mut leader_view) = cluster();
    beat(&state, &mut leader_view, &[], 10);
    let mut stopped = ReportedTrouble::default();
    stopped.stopped = true;
    leader_view.liveness.observe_trouble(&id("d2"), Incarnation(1), stopped, 4_001);
    let reason = one(&findings(&state, &leader_view), "nodes_stopped");
    assert!(reason.contains("d2; start them again"), "{reason}");
    // Gossip still reports it as alive for a while.
    let heard_of: HeardOf = [(id("d2"), "store-d2".to_owned())].into_iter().collect();
    let row = state.node(&id("d2")).unwrap();
    assert!(heard_of.has(row) && !heard_of.without(&data_nodes::stopped(&state, &leader_view)).has(row));
    leader_view.liveness.observe_registration(&id("d2"), Incarnation(2), 5_000);
    assert_eq!(findings(&state, &leader_view), []);
}

fn voter(name: &str, last_contact_ms: Option<u64>) -> Member {
    Member {
        id: NodeId::new(name).unwrap(),
        raft_id: 1,
        role: MemberRole::Voter,
        client_url: String::new(),
        peer_url: String::new(),
        zone: None,
        matched: None,
        last_contact_ms,
    }
}

#[test]
fn silent_voter_lowers_failures_tolerated() {
    let all = [voter("a", None), voter("b", Some(20)), voter("c", Some(30))];
    assert_eq!(assess(&Metadata::new(), &all, LeaderReport::default(), 0).summary.failures_tolerated, 1);
    let less = [voter("a", None), voter("b", Some(20)), voter("c", Some(60_000))];
    let health = assess(&Metadata::new(), &less, LeaderReport::default(), 0).render();
    assert_eq!(health.failures_tolerated, 0);
    assert!(health.reasons.iter().any(|r| r.code == "control_nodes_gone" && r.detail.contains('c')));
}

#[test]
fn silent_learner_is_reported_but_keeps_failures_tolerated() {
    let learner = Member { role: MemberRole::Learner, ..voter("d", Some(60_000)) };
    let members = [voter("a", None), voter("b", Some(20)), voter("c", Some(30)), learner];
    let health = assess(&Metadata::new(), &members, LeaderReport::default(), 0).render();
    assert_eq!(health.failures_tolerated, 1);
    assert!(health.reasons.iter().any(|reason| reason.detail.contains("d (a learner)")));
}

#[test]
fn cluster_is_unavailable_before_bootstrap() {
    let health = assess(&Metadata::new(), &[], LeaderReport::default(), 0).render();
    assert_eq!(health.status, HealthStatus::Unavailable);
    assert_eq!(health.reasons[0].code, "not_founded");
}

#[test]
fn running_control_node_is_never_to_be_started() {
    let members = [voter("a", Some(0)), voter("b", Some(5)), voter("c", Some(9_000))];
    let [a, b, c] = members.each_ref().map(|member| member.id.clone());
    let advice = |reached_by_b: &NodeId| {
        let reports = [(a.clone(), [].into()), (b.clone(), [(reached_by_b.clone(), None)].into())];
        let links = super::control_links::ControlLinks(reports.into());
        let no_leader = super::control_nodes::no_leader(&Metadata::new(), "", &members, &links);
        let gone = super::control_nodes::gone(&[&members[2]], &links).next().unwrap();
        [no_leader, gone].map(|finding| finding.advice.to_lowercase())
    };
    assert!(advice(&c).iter().all(|advice| !advice.contains("start")), "{:?}", advice(&c));
    assert!(advice(&a).iter().all(|advice| advice.contains("if they have stopped")), "{:?}", advice(&a));
}
