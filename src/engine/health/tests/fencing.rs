//! What health and `explain` say about data nodes that are fenced by copies.

use ruvector_cluster_protocol::wire::{NodeAddr, SuspectedNode, Symptom};
use serde_json::{Value, json};

use super::*;
use crate::engine::coordinator::explain;
use crate::engine::health::{control_nodes, must_stop};
use crate::engine::leader_view::Now;
use crate::engine::metadata::tests::decode_command;
use crate::engine::metadata::{Command, LogEntry, apply_log_entry};

const SHARD: ShardId = ShardId(0);

fn run(state: &mut Metadata, now_ms: u64, entry: LogEntry) {
    apply_log_entry(state, state.revision().0 + 1, now_ms, &entry).outcome.result.unwrap();
}

fn extend(state: &mut Metadata, extension: Value) {
    run(state, 0, LogEntry::new("test", None, decode_command(&extension)));
}

fn change(state: &mut Metadata, now_ms: u64, change: Change) {
    run(state, now_ms, LogEntry::new("test", None, Command::coordinate(vec![change])));
}

fn fence(state: &mut Metadata, name: &str) {
    extend(state, json!({"raise_checkpoints": {"shards": [], "stores": [], "fenced": [[name, 1]]}}));
}

fn set(state: &mut Metadata, value: &str) {
    extend(state, json!({"settings": {"set_without_quorum": {"value": value}}}));
}

fn down(state: &mut Metadata, now_ms: u64, name: &str) {
    change(state, now_ms, Change::Down { node: id(name), incarnation: Incarnation(1) });
}

/// Builds a cluster in which shard 0 is initialized, with its primary on d1. Only d1 is fenced by copies.
fn with_shard(replicas: &[&str]) -> (Metadata, LeaderView) {
    let (mut state, mut leader_view) = cluster();
    let members = ["d1"].iter().chain(replicas).map(|name| json!({"node": name, "incarnation": 1}));
    let set = json!({"if_version": 1, "members": members.collect::<Value>()});
    let report = serde_json::from_value(json!({"shard": 0, "epoch": 1, "in_sync_set": set})).unwrap();
    let replicas = replicas.iter().copied().map(id).collect();
    change(
        &mut state,
        0,
        Change::Assign { shard: SHARD, if_epoch: Default::default(), primary: id("d1"), replicas },
    );
    let reports = Command::Reports { node: id("d1"), incarnation: Incarnation(1), reports: vec![report] };
    run(&mut state, 0, LogEntry::new("test", None, reports));
    fence(&mut state, "d1");
    beat(&state, &mut leader_view, &[], 10);
    (state, leader_view)
}

/// Replaces the reports of d2 and d3: they say that `names` refuse connections.
fn suspect(state: &Metadata, leader_view: &mut LeaderView, names: &[&str]) {
    let at = |name: &&str| NodeAddr { node: id(name), addr: format!("{name}:1") };
    let mut trouble = ReportedTrouble::default();
    trouble.suspected = names.iter().map(|name| SuspectedNode::new(at(name), Symptom::Refused)).collect();
    for reporter in ["d2", "d3"] {
        leader_view.liveness.observe_trouble(&id(reporter), Incarnation(1), trouble.clone(), 4_200);
    }
    leader_view.observe_state(state, 4_200);
}

fn reason(state: &Metadata, code: &str) -> Option<Finding> {
    let health = assess(state, &[], LeaderReport::default(), 0).render();
    health.reasons.into_iter().find(|reason| reason.code == code)
}

#[test]
fn suspected_primary_is_unavailable_only_without_a_successor() {
    let codes = |replicas: &[&str]| {
        let (state, mut leader_view) = with_shard(replicas);
        suspect(&state, &mut leader_view, &["d1"]);
        let findings = findings(&state, &leader_view);
        assert!(one(&findings, "nodes_suspected").ends_with("d1 at d1:1"));
        findings.into_iter().map(|finding| finding.code).collect::<Vec<_>>()
    };
    assert_eq!(codes(&["d2"]), ["nodes_suspected"]);
    assert_eq!(codes(&[]), ["shards_not_served", "nodes_suspected"]);
}

#[test]
fn explain_shows_suspicion_then_cooldown_then_down() {
    let (mut state, mut leader_view) = with_shard(&["d2", "d3"]);
    let explained = |state: &Metadata, leader_view: &LeaderView| {
        let all = explain(state, Some(leader_view), Now { boot_ms: 4_200, wall_ms: 4_200 }, SHARD).unwrap();
        (all.summary, all.copies.into_iter().find(|copy| copy.node == id("d1")).unwrap())
    };
    suspect(&state, &mut leader_view, &["d1"]);
    let (summary, _) = explained(&state, &leader_view);
    assert!(summary.contains("d1 is the primary but does not respond"), "{summary}");

    let if_epoch = state.shard(SHARD).unwrap().epoch;
    change(&mut state, 4_200, Change::Failover { shard: SHARD, if_epoch, to: id("d2") });
    suspect(&state, &mut leader_view, &[]);
    let (_, copy) = explained(&state, &leader_view);
    assert_eq!(copy.code, "recently_failed");
    assert!(copy.detail.contains("10 s of its cooldown left, so it is not chosen as a primary"), "{copy:?}");
    assert_eq!(findings(&state, &leader_view), []);

    down(&mut state, 4_200, "d1");
    assert_eq!(explained(&state, &leader_view).1.code, "down");
}

#[test]
fn upgraded_cluster_has_a_notice_until_an_operator_chooses() {
    let (new, _) = with_shard(&[]);
    assert_eq!(reason(&new, "without_quorum_unset"), None);
    // An upgraded cluster differs only in that it has no settings.
    let mut state =
        Metadata::from_rows(cluster().0.to_rows().filter(|(key, _)| key != b"settings/")).unwrap();
    assert_eq!(reason(&state, "without_quorum_unset"), None, "the setting affects no node");
    fence(&mut state, "d1");
    let notice = reason(&state, "without_quorum_unset").unwrap();
    assert_eq!(notice.status, HealthStatus::Healthy);
    assert_eq!(notice.remedy, "ruvector-cluster settings set without_quorum=serve");
    set(&mut state, "stop");
    assert_eq!(reason(&state, "without_quorum_unset"), None);
}

#[test]
fn only_down_nodes_that_may_still_serve_must_be_stopped() {
    let to_stop = |state: &Metadata| must_stop::for_shard(state, state.shard(SHARD).unwrap());
    let (mut state, _) = with_shard(&["d2"]);
    down(&mut state, 0, "d1");
    assert_eq!(to_stop(&state), [], "d2 can be promoted");
    down(&mut state, 0, "d2");
    assert_eq!(to_stop(&state), [id("d1")], "d2 stops with its lease");
    assert!(reason(&state, "shards_unavailable").unwrap().advice.contains("stop d1."));
    set(&mut state, "stop");
    assert_eq!(to_stop(&state), [id("d1")], "d1 has not learned of the change");

    let (mut state, _) = with_shard(&[]);
    set(&mut state, "stop");
    down(&mut state, 60_000, "d1");
    assert_eq!(to_stop(&state), []);
}

/// A backup can't say which nodes still serve. A resume therefore names all absent nodes, and does not use this list.
#[test]
fn restore_from_an_old_backup_names_a_node_only_once_it_is_fenced_again() {
    let to_stop = |state: &Metadata| must_stop::for_shard(state, state.shard(SHARD).unwrap());
    let (mut backup, _) = with_shard(&[]);
    down(&mut backup, 0, "d1");
    assert_eq!(to_stop(&backup), [id("d1")]);

    let mut state = backup.restored_as("restored").unwrap().unwrap();
    fence(&mut state, "d1");
    assert_eq!(to_stop(&state), [], "the incarnation in the backup has ended");
    let incarnation = state.node(&id("d1")).unwrap().incarnation;
    extend(
        &mut state,
        json!({"raise_checkpoints": {"shards": [], "stores": [], "fenced": [["d1", incarnation]]}}),
    );
    assert_eq!(to_stop(&state), [id("d1")], "without_quorum=serve was restored");
}

#[test]
fn no_leader_says_whether_data_nodes_serve() {
    let detail = |state: &Metadata| {
        control_nodes::no_leader(state, "no leader", &[], &Default::default()).render().detail
    };
    let (mut state, _) = cluster();
    assert!(detail(&state).contains("data nodes stop serving"));
    fence(&mut state, "d1");
    assert!(detail(&state).contains("that depend on leases stop serving"));
    ["d2", "d3"].into_iter().for_each(|name| fence(&mut state, name));
    assert!(!detail(&state).contains("stop serving"));
    set(&mut state, "stop");
    assert!(detail(&state).contains("data nodes stop serving"));
}
