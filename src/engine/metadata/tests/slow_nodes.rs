//! Tests of setting slow data nodes aside in the replicated state.

use ruvector_cluster_protocol::ids::{NodeId, Revision};
use serde_json::{Value, json};

use super::super::check::check;
use super::super::messages::AsideObstacle;
use super::super::*;
use super::script::Runner;

/// Returns a cluster with shard 0 on `a`, `b` and `c`, and shard 1 on `d`, `e` and `f`. Then runs `lines`.
fn cluster(lines: &[&str]) -> Metadata {
    let mut runner = Runner::default();
    runner.line("found shards=2 rf=3");
    "abcdefg".chars().for_each(|name| drop(runner.line(&format!("register {name}"))));
    let setup = ["assign 0 a b c", "assign 1 d e f", "report a 0 set=a,b,c", "report d 1 set=d,e,f"];
    setup.iter().chain(lines).for_each(|line| drop(runner.line(line)));
    runner.state
}

fn run(state: &mut Metadata, time_ms: u64, operation: &Value) -> Result<(), String> {
    let entry = json!({"version": 11, "actor": "coordinator", "extension": operation});
    let effects =
        apply_log_entry(state, state.revision().0 + 1, time_ms, &serde_json::from_value(entry).unwrap());
    assert_eq!(check(state), []);
    effects.outcome.result.map(drop).map_err(|rejection| rejection.detail)
}

fn set_aside(state: &mut Metadata, node: &str, time_ms: u64) -> Result<(), String> {
    run(state, time_ms, &json!({"slow_node": {"set_aside": {"node": node, "incarnation": 1}}}))
}

fn readmit(state: &mut Metadata, node: &str, obstacle: &Value) {
    run(state, 0, &json!({"slow_node": {"readmit": {"node": node, "obstacle": obstacle}}})).unwrap();
}

fn last_event(state: &Metadata) -> String {
    state
        .events(Revision(0), usize::MAX)
        .last()
        .map(|event| format!("{}: {}", event.kind, event.detail))
        .unwrap()
}

#[test]
fn one_node_at_a_time_is_set_aside_and_repeats_change_nothing() {
    let state = &mut cluster(&[]);
    set_aside(state, "c", 0).unwrap();
    assert!(last_event(state).starts_with("node_set_aside: c is slow"));
    let revision = state.revision();
    set_aside(state, "c", 0).unwrap();
    readmit(state, "f", &Value::Null);
    assert_eq!(set_aside(state, "f", 0).unwrap_err(), "f can't be set aside: c is slow too");
    assert_eq!(state.revision(), revision);
    readmit(state, "c", &Value::Null);
    assert_eq!(
        last_event(state),
        "node_readmitted: c is no longer set aside, because no primary waits for it any more"
    );
    assert!(set_aside(state, "c", 0).unwrap_err().ends_with("it was just readmitted"));
    set_aside(state, "f", 0).unwrap();
}

#[test]
fn node_is_set_aside_only_while_all_others_are_well() {
    for (line, why) in [
        ("down b", "b is down"),
        ("down f", "f is down"),
        ("down c", "it has failed"),
        ("register c", "register again"),
        ("report a 0 set=a,c", "b is down, or has a copy that is failing or out of sync"),
        ("maintain e 1000", "e has requested maintenance"),
    ] {
        let refusal = set_aside(&mut cluster(&[line]), "c", 0).unwrap_err();
        assert!(refusal.contains(why), "{line}: {refusal}");
    }
    // A node without copies doesn't matter, and a slow node in maintenance still delays its shards.
    set_aside(&mut cluster(&["down g", "maintain c 1000"]), "c", 0).unwrap();
}

#[test]
fn settings_can_rule_out_setting_aside() {
    for (setting, why) in [
        (json!({"min_in_sync": 3}), "none of its shards has a copy to spare"),
        (json!({"set_aside_slow_nodes": false}), "set_aside_slow_nodes is off"),
    ] {
        let state = &mut cluster(&[]);
        run(state, 0, &json!({"settings": {"set": setting}})).unwrap();
        assert_eq!(state.settings_revision(), state.revision());
        assert!(set_aside(state, "c", 0).unwrap_err().ends_with(why));
    }
}

#[test]
fn only_a_node_that_shares_a_shard_ends_the_setting_aside() {
    let c = NodeId::new("c").unwrap();
    let obstacle = |line| cluster(&[line]).obstacle_to_staying_aside(&c, |_, _| false);
    assert_eq!((obstacle("down f"), obstacle("maintain f 1000")), (None, None));
    assert_eq!(obstacle("maintain b 1000"), Some(AsideObstacle::Maintenance(NodeId::new("b").unwrap())));
}

#[test]
fn wait_doubles_with_each_relapse_until_the_node_was_well_for_an_hour() {
    let state = &mut cluster(&[]);
    let mut wait_s = |after_ms: u64, obstacle: Value| {
        let time_ms = state.log_time_ms() + after_ms;
        set_aside(state, "c", time_ms).unwrap();
        let wait_ms = state.set_aside().unwrap().1.wait_ms;
        readmit(state, "c", &obstacle);
        wait_ms / 1_000
    };
    assert_eq!(wait_s(20_000, json!({"impaired": "b"})), 20, "being needed is no recovery");
    let waits: Vec<u64> = (0..8).map(|_| wait_s(20_000, Value::Null)).collect();
    assert_eq!(waits, [20, 40, 80, 160, 320, 640, 1_280, 1_280]);
    assert_eq!(wait_s(3_600_000, Value::Null), 20);
}
