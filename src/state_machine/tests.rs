use std::collections::BTreeMap;

use ruvector_cluster_protocol::ids::{NodeId, Revision};

use super::*;
use crate::engine::metadata::{Command, DayOffset, LogEntry, Outcome, Register, Replayed, Settings};

fn settings() -> Settings {
    Settings {
        num_shards: 4,
        replication_factor: 1,
        failure_timeout_ms: 5_000,
        lease_ms: 4_000,
        heartbeat_interval_ms: 1_000,
    }
}

fn encoded(command: Command) -> Bytes {
    let actor = "client".to_owned();
    encode(&LogEntry { version: COMMAND_VERSION, actor, key: None, command }).unwrap()
}

fn register(node: &str) -> Bytes {
    register_labelled(node, BTreeMap::new())
}

fn register_labelled(node: &str, labels: BTreeMap<String, String>) -> Bytes {
    encoded(Command::Replayed(Replayed::Register(Register {
        node: NodeId::new(node).unwrap(),
        addr: "127.0.0.1:1".into(),
        store_id: format!("s-{node}"),
        zone: None,
        rack: None,
        labels,
        capacity: None,
        capacity_bytes: None,
        accept_data_loss: false,
        lease_over_of: None,
        if_match: None,
    })))
}

fn founded() -> (Machine, watch::Receiver<Arc<Metadata>>, Arc<ChangeLog>) {
    let (mut state_machine, state, changes) = Machine::new(None);
    let found =
        encoded(Command::Bootstrap { cluster_id: "c".into(), settings: settings(), first_tokens: None });
    let outcome = state_machine.apply(1, 10, &found, true).outcome.unwrap().downcast::<Outcome>().unwrap();
    outcome.result.unwrap();
    state_machine.publish(1, 10);
    (state_machine, state, changes)
}

#[test]
fn readers_see_nothing_before_it_is_published() {
    let (mut state_machine, state, _) = founded();
    state_machine.apply(2, 20, &register("a"), true);
    assert_eq!(state.borrow().num_nodes(), 0);
    state_machine.publish(2, 20);
    assert_eq!(state.borrow().num_nodes(), 1);
}

#[test]
fn changes_are_delivered_once_in_order() {
    let (mut state_machine, _, changes) = founded();
    state_machine.apply(2, 20, &register("a"), true);
    state_machine.apply(3, 30, &register("b"), true);
    let delivered = |since, until| -> Vec<u64> {
        let events = changes.after(Revision(since), Revision(until), 10).unwrap();
        events.iter().map(|e| e.revision().0).collect()
    };
    assert_eq!(delivered(1, 3), [2, 3]);
    assert_eq!(delivered(2, 3), [3]);
    assert_eq!(delivered(1, 2), [2], "unpublished changes are not delivered");
    let first = changes.after(Revision(1), Revision(2), 1).unwrap();
    assert!(first[0].json().contains(r#""type":"node","id":"a""#), "{}", first[0].json());
}

/// A node's labels can take 16 KiB, so 100,000 such changes would take 2.5 GiB without a byte limit.
#[test]
fn change_log_is_bounded_by_bytes() {
    const KEPT_BYTES: usize = 200 << 20;
    let long = |turn: u64| (0..64).map(|n| (format!("l{n}"), format!("{turn:0250}"))).collect();
    let (mut state_machine, _, changes) = founded();
    let last = 2 + (KEPT_BYTES / (64 * 250)) as u64;
    for index in 2..=last {
        state_machine.apply(index, index, &register_labelled("a", long(index)), false);
    }
    let known_since = changes.after(Revision(1), Revision(last), 1).unwrap_err().known_since;
    let kept = changes.after(known_since, Revision(last), usize::MAX).unwrap();
    assert_eq!(kept.last().unwrap().revision(), Revision(last));
    assert_eq!(kept.len() as u64, last - known_since.0, "all that came after");
    let texts = |logged: &Arc<Logged>| 64 * 250 + logged.json().len();
    let bytes: usize = kept.iter().map(texts).sum();
    assert!((KEPT_BYTES / 2..KEPT_BYTES).contains(&bytes), "{bytes}");
}

#[test]
fn history_before_a_restore_is_compacted() {
    let (mut state_machine, _, _) = founded();
    state_machine.apply(2, 20, &register("a"), true);
    let rows: Vec<_> = state_machine.rows().collect();
    let (mut other, state, changes) = Machine::new(None);
    other.restore(2, 20, rows.clone()).unwrap();
    other.publish(2, 20);
    assert_eq!(state.borrow().num_nodes(), 1);
    assert_eq!(other.rows().collect::<Vec<_>>(), rows);
    let compacted = changes.after(Revision(1), Revision(2), 10).unwrap_err();
    assert_eq!(compacted.known_since, Revision(2));
    assert!(changes.after(Revision(2), Revision(2), 10).unwrap().is_empty());
}

#[test]
#[should_panic(expected = "run a build whose `command_version` (GET /version) is at least 14")]
fn an_entry_of_a_newer_version_stops_the_process() {
    let (mut state_machine, _, _) = founded();
    let command = Command::SetPaused { paused: true };
    let newer = LogEntry { version: COMMAND_VERSION + 1, actor: "client".into(), key: None, command };
    state_machine.apply(2, 20, &encode(&newer).unwrap(), true);
}

/// The panic must name the version that supports the command, not only the decoding error.
#[test]
#[should_panic(expected = "command version 14")]
fn unknown_command_of_newer_version_reports_the_version() {
    let (mut state_machine, _, _) = founded();
    let newer = serde_json::json!({ "version": 14, "actor": "client", "command": { "type": "levitate" } });
    state_machine.apply(2, 20, &encode(&newer).unwrap(), true);
}

#[test]
#[should_panic(expected = "can't be decoded")]
fn an_unknown_kind_of_command_is_not_skipped() {
    let (mut state_machine, _, _) = founded();
    let unknown = serde_json::json!({ "version": 1, "actor": "client", "command": { "type": "levitate" } });
    state_machine.apply(2, 20, &encode(&unknown).unwrap(), true);
}

/// Ignoring the field would make this replica diverge.
#[test]
#[should_panic(expected = "unknown field `colour`")]
fn an_unknown_field_stops_the_process() {
    let (mut state_machine, _, _) = founded();
    let patch = serde_json::json!({ "rack": "r1", "colour": "red" });
    let command = serde_json::json!({ "type": "patch_node", "node": "a", "if_match": null, "patch": patch });
    let entry = serde_json::json!({ "version": 1, "actor": "client", "command": command });
    state_machine.apply(2, 20, &encode(&entry).unwrap(), true);
}

#[test]
#[should_panic(expected = "declares command version 1, but contains a command of version 3")]
fn entry_with_too_low_version_stops_the_process() {
    let (mut state_machine, _, _) = founded();
    let command = Command::SetDay(DayOffset { from_ms: 1, ahead_ms: 1, uncounted: false });
    assert_eq!(LogEntry::new("client", None, command.clone()).version, 3);
    let entry = LogEntry { version: 1, actor: "client".into(), key: None, command };
    state_machine.apply(2, 20, &encode(&entry).unwrap(), true);
}

/// Builds that support at most version 2 would otherwise continue with their own rules.
#[test]
fn state_of_newer_command_version_is_rejected() {
    let (state_machine, _, _) = founded();
    let rows: Vec<_> = state_machine.rows().collect();
    let version = |format: u8, version: &str| {
        let row = [&[format][..], version.as_bytes()].concat();
        let row = |(key, value): (Vec<u8>, Bytes)| match key.as_slice() {
            b"command_version" => (key, Bytes::from(row.clone())),
            _ => (key, value),
        };
        Machine::new(None).0.restore(2, 20, rows.clone().into_iter().map(row).collect())
    };
    let known = rows.iter().find(|(key, _)| key == b"command_version").unwrap();
    assert_eq!(known.1[0], 2, "a format that those builds refuse");
    version(1, "2").unwrap();
    version(2, "3").unwrap();
    version(2, "4").unwrap();
    version(2, "5").unwrap();
    version(2, "6").unwrap();
    version(2, "7").unwrap();
    version(2, "8").unwrap();
    version(2, "9").unwrap();
    version(2, "10").unwrap();
    version(2, "11").unwrap();
    version(2, "12").unwrap();
    version(2, "13").unwrap();
    let refused = version(2, "14").unwrap_err().to_string();
    assert!(refused.contains("uses command version 14"), "{refused}");
}

/// Rows from an older build or a snapshot would otherwise stay beside the new format, and be loaded again at each start.
#[test]
fn rows_of_an_older_form_are_replaced_at_the_next_entry() {
    let (mut state_machine, _, _) = founded();
    state_machine.apply(2, 20, &register("a"), true);
    let mut stored: BTreeMap<Vec<u8>, Bytes> = state_machine.rows().collect();
    assert!(stored.keys().any(|key| key.starts_with(b"e/")));
    let (mut other, _, _) = Machine::new(None);
    other.restore(2, 20, stored.clone().into_iter().collect()).unwrap();
    for key in other.apply(3, 30, &register("b"), true).rows {
        match other.stored().row(&key) {
            Some(row) => drop(stored.insert(key, row)),
            None => drop(stored.remove(&key)),
        }
    }
    assert_eq!(stored, other.stored().rows().collect());
    assert!(!stored.keys().any(|key| key.starts_with(b"e/")));
}

#[test]
fn only_short_commands_on_a_small_bootstrapped_state_are_quick() {
    let (small, ..) = founded();
    assert!(small.is_quick(&register("d1")));
    let labels = (0..32).map(|n| (format!("key{n}"), "x".repeat(60))).collect();
    assert!(!small.is_quick(&register_labelled("d1", labels)));

    let (mut large, ..) = Machine::new(None);
    let settings = Settings { num_shards: QUICK_SHARDS + 1, ..settings() };
    let found = encoded(Command::Bootstrap { cluster_id: "c".into(), settings, first_tokens: None });
    assert!(!large.is_quick(&found));
    large.apply(1, 0, &found, false);
    assert_eq!(large.state.num_shards(), QUICK_SHARDS + 1);
    assert!(!large.is_quick(&register("d1")));
}
