//! Tests of the command that changes the replication factor.

use ruvector_cluster_protocol::wire::WithoutQuorum::{Serve, Stop};
use serde_json::{Value, json};

use super::super::check::check;
use super::super::events::Edit;
use super::super::*;
use super::script::Runner;

fn three_nodes(found: &str) -> Metadata {
    let mut runner = Runner::default();
    for line in [found, "register a", "register b", "register c"] {
        drop(runner.line(line));
    }
    runner.state
}

fn set(state: &mut Metadata, settings: &Value) -> Effects {
    let entry = json!({"version": 7, "actor": "client", "extension": {"settings": {"set": settings}}});
    let entry: LogEntry = serde_json::from_value(entry).unwrap();
    assert_eq!(entry.command.since(), 7);
    let applied = apply_log_entry(state, state.revision().0 + 1, 0, &entry);
    assert_eq!(check(state), []);
    applied
}

#[test]
fn change_has_an_event_and_wakes_the_planner() {
    let mut state = three_nodes("found shards=2 rf=2");
    let before = state.clone();
    let applied = set(&mut state, &json!({"replication_factor": 3, "without_quorum": "stop"}));
    assert_eq!((state.replication_factor(), state.without_quorum()), (3, Stop));
    assert_eq!(applied.outcome.result, Ok(Answer::Policy { revision: state.revision() }));
    assert_eq!(
        (state.decisive_revision(), state.policy_revision()),
        (state.revision(), before.policy_revision())
    );
    let event = state.stored_events(before.revision()).next().unwrap();
    assert_eq!(event.changes, [Edit("replication_factor".into(), "2".into(), "3".into())]);
    assert_eq!(set(&mut state, &json!({"replication_factor": 3})).changes, []);
}

#[test]
fn rejected_factor_changes_no_setting() {
    let mut state = three_nodes("found shards=2 rf=2");
    for (factor, why) in [(0, "from 1 to 7"), (8, "from 1 to 7"), (4, "the cluster has 3")] {
        let applied = set(&mut state, &json!({"replication_factor": factor, "without_quorum": "stop"}));
        let rejection = applied.outcome.result.unwrap_err();
        assert!(rejection.code == RejectionCode::Invalid && rejection.detail.contains(why), "{rejection:?}");
        assert_eq!((state.replication_factor(), state.without_quorum()), (2, Serve));
    }
}

#[test]
fn lowering_needs_no_nodes() {
    let mut state = three_nodes("found shards=2 rf=7");
    set(&mut state, &json!({"replication_factor": 5}));
    assert_eq!(state.replication_factor(), 5);
}

#[test]
fn rows_and_restores_keep_the_factor() {
    let mut state = three_nodes("found shards=2 rf=2");
    assert!(
        set(&mut state, &json!({"replication_factor": 3}))
            .rows
            .contains(&RowId::Table("settings", Vec::new()))
    );
    for rows in [state.to_rows().collect::<Vec<_>>(), state.local_rows().collect()] {
        assert_eq!(Metadata::from_rows(rows).unwrap().replication_factor(), 3);
    }
    let mut restored = state.restored_as("c2").unwrap().unwrap();
    assert!(restored.replication_changed_at() > Some(state.revision()));
    let rejection = set(&mut restored, &json!({"replication_factor": 1})).outcome.result.unwrap_err();
    assert_eq!((rejection.code, restored.replication_factor()), (RejectionCode::Suspended, 3));
    set(&mut restored, &json!({"replication_factor": 5}));
    assert_eq!(restored.replication_factor(), 5);
}
