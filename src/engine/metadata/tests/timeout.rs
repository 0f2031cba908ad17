//! Tests of the failure timeout in the replicated state.

use ruvector_cluster_protocol::ids::{Incarnation, NodeId, Revision};
use serde_json::{Value, json};

use super::super::check::check;
use super::super::*;
use super::script::Runner;

/// Returns a cluster with the node `a`, and a failure timeout of 20 s.
fn cluster() -> Runner {
    let mut runner = Runner::default();
    ["found shards=2 rf=1", "register a"].iter().for_each(|line| drop(runner.line(line)));
    set(&mut runner.state, 20_000).unwrap();
    runner
}

fn run(state: &mut Metadata, operation: &Value) -> Result<Answer, Rejection> {
    let entry = json!({"version": 11, "actor": "client", "extension": operation});
    let effects = apply_log_entry(state, state.revision().0 + 1, 0, &serde_json::from_value(entry).unwrap());
    assert_eq!(check(state), []);
    effects.outcome.result
}

fn set(state: &mut Metadata, timeout_ms: u64) -> Result<Answer, Rejection> {
    run(state, &json!({"settings": {"set": {"failure_timeout_ms": timeout_ms}}}))
}

fn settle(state: &mut Metadata, set_at: Revision, following: &[(&str, u64)]) -> Result<Answer, Rejection> {
    run(state, &json!({"settle_timeout": {"set_at": set_at, "following": following}}))
}

/// Returns the granted and the waited lease length.
fn leases(state: &Metadata) -> (u64, u64) {
    (state.timeout().granted_lease_ms, state.timeout().waited_lease_ms)
}

#[test]
fn raising_changes_both_lengths_and_lowering_only_the_granted_one() {
    let state = &mut cluster().state;
    assert_eq!((leases(state), state.longest_timeout_ms()), ((16_000, 16_000), 20_000));
    assert_eq!(state.settings_revision(), state.revision());
    set(state, 10_000).unwrap();
    assert_eq!((leases(state), state.longest_timeout_ms()), ((8_000, 16_000), 20_000));
    set(state, 15_000).unwrap();
    assert_eq!(leases(state), (12_000, 16_000));

    let set_at = state.settings_revision();
    settle(state, set_at, &[("a", 1)]).unwrap();
    assert_eq!((leases(state), state.longest_timeout_ms()), ((12_000, 12_000), 15_000));
    assert_eq!(state.settings_revision(), set_at, "an operator's ETag outlasts the leader's command");
}

#[test]
fn wait_is_not_shortened_after_another_change() {
    let state = &mut cluster().state;
    set(state, 10_000).unwrap();
    let set_at = state.settings_revision();
    set(state, 60_000).unwrap();
    set(state, 10_000).unwrap();
    assert_eq!(settle(state, set_at, &[]).unwrap_err().code, RejectionCode::PreconditionFailed);
    assert_eq!(leases(state), (8_000, 48_000));
}

#[test]
fn node_keeps_its_longest_lease_until_it_registers_again() {
    let state = &mut cluster().state;
    for timeout_ms in [10_000, 5_000] {
        set(state, timeout_ms).unwrap();
        settle(state, state.settings_revision(), &[("a", 2), ("unknown", 1)]).unwrap();
    }
    let node = NodeId::new("a").unwrap();
    assert_eq!(state.registered_leases().collect::<Vec<_>>(), [(&node, Incarnation(1), 16_000)]);
    assert_eq!((leases(state), state.longest_timeout_ms()), ((4_000, 4_000), 20_000));

    let row = state.node(&node).unwrap();
    let register = json!({"type": "register", "node": "a", "addr": row.addr, "store_id": row.store_id,
        "labels": {}, "accept_data_loss": false});
    let entry = serde_json::from_value(json!({"version": 11, "actor": "client", "command": register}));
    apply_log_entry(state, state.revision().0 + 1, 0, &entry.unwrap()).outcome.result.unwrap();
    assert_eq!((state.registered_leases().count(), state.longest_timeout_ms()), (0, 5_000));
}

#[test]
fn lease_must_span_two_heartbeats() {
    let state = &mut cluster().state;
    let shortest_ms = state.founded().unwrap().settings.heartbeat_interval_ms * 5 / 2;
    for timeout_ms in [0, shortest_ms - 1, 3_600_001, u64::MAX] {
        assert_eq!(set(state, timeout_ms).unwrap_err().code, RejectionCode::Invalid);
    }
    assert_eq!(state.timeout().timeout_ms, 20_000);
    set(state, shortest_ms).unwrap();
}

#[test]
fn restored_cluster_still_waits_out_a_lowering() {
    let state = &mut cluster().state;
    set(state, 10_000).unwrap();
    let restored = state.restored_as("c2").unwrap().unwrap();
    assert_eq!((leases(&restored), check(&restored)), ((8_000, 16_000), Vec::new()));
    assert!(restored.settings_revision() > state.revision(), "an old ETag must not match");
}
