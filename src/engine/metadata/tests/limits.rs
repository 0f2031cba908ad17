//! Tests of the settings `min_in_sync` and `memory_watermark`.

use serde_json::{Value, json};

use super::super::check::check;
use super::super::*;
use super::script::Runner;

fn cluster() -> Metadata {
    let mut runner = Runner::default();
    for line in ["found shards=2 rf=2", "register a", "register b", "register c"] {
        drop(runner.line(line));
    }
    runner.state
}

fn entry(settings: &Value) -> LogEntry {
    let extension = json!({"settings": {"set": settings}});
    serde_json::from_value(json!({"version": 8, "actor": "client", "extension": extension})).unwrap()
}

fn set(state: &mut Metadata, settings: &Value) -> Result<Answer, Rejection> {
    let applied = apply_log_entry(state, state.revision().0 + 1, 0, &entry(settings));
    assert_eq!(check(state), []);
    applied.outcome.result
}

#[test]
fn only_the_new_settings_need_version_8() {
    for (setting, version) in [("min_in_sync", 8), ("memory_watermark", 8), ("replication_factor", 7)] {
        assert_eq!(entry(&json!({setting: 1})).command.since(), version);
    }
}

#[test]
fn minimum_never_exceeds_the_factor() {
    let mut state = cluster();
    set(&mut state, &json!({"min_in_sync": 2})).unwrap();
    let revision = state.revision();
    for invalid in [
        json!({"min_in_sync": 0}),
        json!({"min_in_sync": 3}),
        json!({"replication_factor": 1}),
        json!({"replication_factor": 3, "min_in_sync": 4}),
        json!({"min_in_sync": 1, "memory_watermark": 0}),
        json!({"memory_watermark": 1.001}),
    ] {
        assert_eq!(set(&mut state, &invalid).unwrap_err().code, RejectionCode::Invalid, "{invalid}");
        assert_eq!(state.revision(), revision);
    }
    for both in [3, 1] {
        set(&mut state, &json!({"replication_factor": both, "min_in_sync": both})).unwrap();
        assert_eq!((state.replication_setting(), state.min_in_sync()), (both, both));
    }
}

#[test]
fn change_reaches_assignments_rows_and_restores() {
    let mut state = cluster();
    set(&mut state, &json!({"min_in_sync": 2, "memory_watermark": 0.8})).unwrap();
    for row in state.nodes() {
        assert_eq!(row.assignments_revision, state.revision());
        let assigned = view::full_assignments(&state, &row.id).unwrap();
        assert_eq!(assigned.min_in_sync, Some(2));
    }
    let restored = state.restored_as("c2").unwrap().unwrap();
    assert!(restored.settings_revision() > state.revision());
    for other in [Metadata::from_rows(state.local_rows()).unwrap(), restored] {
        assert_eq!((other.min_in_sync(), other.memory_watermark().0), (2, 800));
    }
}
