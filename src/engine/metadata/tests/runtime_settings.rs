//! Tests of the setting `without_quorum`: its default, its command, and how it is stored.

use ruvector_cluster_protocol::ids::Revision;
use ruvector_cluster_protocol::wire::WithoutQuorum::{Serve, Stop};
use serde_json::{Value, json};

use super::super::check::check;
use super::super::events::Edit;
use super::super::*;
use super::script::Runner;

const ASSIGNED_AT_VERSION_5: [&str; 4] = ["version 5", "found shards=2 rf=1", "register a", "assign 1 a"];

fn after(lines: &[&str]) -> Metadata {
    let mut runner = Runner::default();
    lines.iter().for_each(|line| drop(runner.line(line)));
    runner.state
}

/// Applies an entry of version 6 whose `field` is `command` or `extension`.
fn run(state: &mut Metadata, field: &str, operation: &Value) -> Effects {
    let entry = serde_json::from_value(json!({"version": 6, "actor": "client", field: operation})).unwrap();
    let applied = apply_log_entry(state, state.revision().0 + 1, 0, &entry);
    assert_eq!(check(state), []);
    applied
}

fn upgrade(state: &mut Metadata) -> Effects {
    run(state, "command", &json!({"type": "coordinate", "changes": []}))
}

fn set(state: &mut Metadata, value: &str, if_match: Option<Revision>) -> Effects {
    run(
        state,
        "extension",
        &json!({"settings": {"set_without_quorum": {"value": value, "if_match": if_match}}}),
    )
}

#[test]
fn new_cluster_starts_with_serve() {
    assert_eq!(after(&["found shards=2 rf=1"]).without_quorum(), Serve);
    let mut state = after(&["version 1", "found shards=2 rf=1", "register a"]);
    assert_eq!(state.without_quorum(), Stop);
    assert!(upgrade(&mut state).rows.contains(&RowId::Table("settings", Vec::new())));
    assert_eq!(state.without_quorum(), Serve);
}

#[test]
fn upgraded_and_restored_clusters_keep_stop() {
    let restored = |lines: &[&str]| after(lines).restored_as("c2").unwrap().unwrap();
    let empty_backup = restored(&ASSIGNED_AT_VERSION_5[..2]);
    for mut state in [after(&ASSIGNED_AT_VERSION_5), restored(&ASSIGNED_AT_VERSION_5), empty_backup] {
        upgrade(&mut state);
        assert_eq!((state.command_version(), state.without_quorum()), (6, Stop));
        assert!(!state.is_without_quorum_set());
        set(&mut state, "stop", None).outcome.result.unwrap();
        assert!(state.is_without_quorum_set());
        assert_eq!(state.settings.quorum.map(|row| row.serve_ended_ms), Some(None));
    }
}

#[test]
fn change_has_an_event_and_disturbs_neither_policy_nor_planner() {
    let mut state = after(&["found shards=2 rf=1", "register a"]);
    let before = state.clone();
    let applied = set(&mut state, "stop", Some(before.settings_revision()));
    let revision = Revision(before.revision().0 + 1);
    assert_eq!(applied.outcome.result, Ok(Answer::Policy { revision }));
    assert_eq!(applied.changes, [Modified::Event(revision, 0)]);
    assert!(applied.rows.contains(&RowId::Table("settings", Vec::new())));
    assert_eq!(state.policy_revision(), before.policy_revision());
    assert_eq!(state.decisive_revision(), before.decisive_revision());
    let event = state.stored_events(before.revision()).next().unwrap();
    assert_eq!(event.row.kind, "settings_changed");
    assert_eq!(event.row.detail, "the cluster settings were changed");
    assert_eq!(event.changes, [Edit("without_quorum".into(), "serve".into(), "stop".into())]);

    assert_eq!(set(&mut state, "stop", None).changes, []);
    let stale = set(&mut state, "serve", Some(before.settings_revision())).outcome.result.unwrap_err();
    assert_eq!((stale.code, state.without_quorum()), (RejectionCode::PreconditionFailed, Stop));
}

#[test]
fn rows_and_restores_keep_the_setting() {
    for (name, value) in [("serve", Serve), ("stop", Stop)] {
        let mut state = after(&ASSIGNED_AT_VERSION_5);
        upgrade(&mut state);
        set(&mut state, name, None);
        for rows in [state.to_rows().collect::<Vec<_>>(), state.local_rows().collect()] {
            assert_eq!(Metadata::from_rows(rows).unwrap().settings, state.settings);
        }
        let restored = state.restored_as("c2").unwrap().unwrap();
        assert_eq!((restored.without_quorum(), restored.is_without_quorum_set()), (value, true));
        assert!(restored.settings_revision() > state.revision(), "an old ETag must not match");
        assert_eq!(check(&restored), []);
    }
}

#[test]
fn command_needs_version_6() {
    let command = Replayed::SetWithoutQuorum { value: Serve, if_match: None };
    assert_eq!(Command::Replayed(command).since(), 6);
}
