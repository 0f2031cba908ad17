//! Replays logs that the releases wrote. Released commands must keep their encoding, outcomes and effect on the state, so that
//! different builds can run in one cluster.
//!
//! The files in `tests/golden/log/` are never regenerated. Commit 1089ecb applied versions 1 and 2, commit 296cfed
//! version 7, commit ed5a948 versions 8 and 9, commit 12ee7d1 version 10, commit 4d09a5e version 11, and commit 8619dec
//! version 12.
//! `properties/record.rs` records a new one.
//!
//! `begin` starts a new log, `restored as` restores its state under a cluster id, and `index` gives the next entry's
//! index. Each entry has its log time and command, then its outcome after `->`, and a hash of all rows after `==`.

use std::collections::BTreeSet;
use std::hash::Hasher;

use serde_json::Value;
use twox_hash::XxHash64;

use super::super::*;
use super::combined::{LAST_COMBINED, combine};
use super::properties::Coverage;

/// The highest command version of each log.
const VERSIONS: [u32; 8] = [1, 2, 7, 8, 9, 10, 11, 12];

pub(super) fn path_of(version: u32) -> String {
    format!("{}/tests/golden/log/version-{version}.log", env!("CARGO_MANIFEST_DIR"))
}

pub(super) fn log_of(version: u32) -> String {
    std::fs::read_to_string(path_of(version)).unwrap()
}

/// Returns the hash of the rows that a release of the state's command version wrote for it.
pub(super) fn digest(state: &Metadata) -> String {
    let is_combined = state.command_version() <= LAST_COMBINED;
    let rows = if is_combined { combine(state.to_rows()) } else { state.to_rows().collect() };
    let mut hash = XxHash64::with_seed(0);
    for part in rows.into_iter().flat_map(|(key, value)| [key, value]) {
        hash.write(&(part.len() as u64).to_le_bytes());
        hash.write(&part);
    }
    format!("{:016x}", hash.finish())
}

/// Returns the encoded commands of a log.
fn entries(log: &str) -> impl Iterator<Item = &str> {
    log.lines()
        .filter_map(|line| line.split_once(' '))
        .filter(|(_, rest)| rest.starts_with('{'))
        .filter_map(|(time, entry)| time.parse::<u64>().ok().map(|_| entry))
}

/// A step in the replay of a log.
pub(super) enum Line<'a> {
    /// The state was replaced, by a new log or by a restore.
    Reset,
    /// An entry to apply.
    Entry {
        index: u64,
        time_ms: u64,
        json: &'a str,
    },
    Outcome(&'a str),
    Digest(&'a str),
}

/// Passes each line of all logs to `visit`, with the state and a description of the position.
pub(super) fn replay(visit: impl FnMut(&mut Metadata, Line<'_>, &str)) {
    replay_log(&VERSIONS.map(log_of).concat(), visit);
}

/// Like [`replay`], for the given text.
pub(super) fn replay_log(log: &str, mut visit: impl FnMut(&mut Metadata, Line<'_>, &str)) {
    let (mut state, mut index, mut about) = (Metadata::new(), 0, "");
    for line in log.lines().filter(|line| !line.is_empty()) {
        let line = match line.split_once(' ').unwrap() {
            ("begin", rest) => {
                (state, index, about) = (Metadata::new(), 0, rest);
                Line::Reset
            }
            ("restored", rest) => {
                state = state.restored_as(rest.strip_prefix("as ").unwrap()).unwrap().unwrap();
                index = state.revision().0;
                Line::Reset
            }
            ("index", rest) => {
                index = rest.parse::<u64>().unwrap() - 1;
                continue;
            }
            ("->", rest) => Line::Outcome(rest),
            ("==", rest) => Line::Digest(rest),
            (time_ms, json) => {
                index += 1;
                Line::Entry { index, time_ms: time_ms.parse().unwrap(), json }
            }
        };
        visit(&mut state, line, &format!("{about}, entry {index}"));
    }
}

#[test]
fn released_log_replays_to_same_outcomes_and_states() {
    assert_replays(&VERSIONS.map(log_of).concat());
}

pub(super) fn assert_replays(log: &str) {
    let mut outcome = String::new();
    replay_log(log, |state, line, at| match line {
        Line::Reset => {}
        Line::Outcome(expected) => assert_eq!(outcome, expected, "{at}"),
        Line::Digest(expected) => assert_eq!(digest(state), expected, "{at}"),
        Line::Entry { index, time_ms, json } => {
            let entry: LogEntry = serde_json::from_str(json).unwrap();
            assert_eq!(serde_json::to_string(&entry).unwrap(), json, "{at}");
            assert!(entry.command.since() <= entry.version, "{at}");
            outcome = serde_json::to_string(&apply_log_entry(state, index, time_ms, &entry).outcome).unwrap();
        }
    });
}

#[test]
fn states_of_released_log_round_trip_through_rows() {
    let mut state = Metadata::new();
    for (index, entry) in (1..).zip(entries(log_of(2).rsplit_once("begin ").unwrap().1)) {
        apply_log_entry(&mut state, index, index, &serde_json::from_str(entry).unwrap());
        let again = Metadata::from_rows(state.to_rows()).unwrap();
        assert_eq!(digest(&again), digest(&state));
        let stored = Metadata::from_rows(state.local_rows()).unwrap();
        assert_eq!(digest(&stored), digest(&state));
    }
}

/// Collects the paths of all objects within a value, except labels, whose keys the operator chooses.
fn objects(value: &Value, path: &str, found: &mut Vec<String>) {
    match value {
        Value::Object(fields) => {
            found.push(path.to_owned());
            let fields = fields.iter().filter(|(name, _)| *name != "labels");
            fields.for_each(|(name, value)| objects(value, &format!("{path}/{name}"), found));
        }
        Value::Array(items) => {
            items.iter().enumerate().for_each(|(at, item)| objects(item, &format!("{path}/{at}"), found));
        }
        Value::Null | Value::Bool(_) | Value::Number(_) | Value::String(_) => {}
    }
}

/// A build that ignored the field would diverge from the others.
#[test]
fn unknown_field_at_any_depth_is_rejected() {
    let (mut seen, mut tried) = (BTreeSet::new(), 0);
    for entry in entries(&VERSIONS.map(log_of).concat()) {
        let whole: Value = serde_json::from_str(entry).unwrap();
        let mut paths = Vec::new();
        objects(&whole, "", &mut paths);
        for path in paths {
            let mut changed = whole.clone();
            let object = changed.pointer_mut(&path).and_then(Value::as_object_mut).unwrap();
            let names: Vec<String> = object.keys().cloned().collect();
            let kind = ["type", "change", "step", "choice"].map(|tag| object.get(tag).cloned());
            let place: String = path.chars().filter(|letter| !letter.is_ascii_digit()).collect();
            if seen.insert((place, names, format!("{kind:?}"))) {
                object.insert("unheard_of".to_owned(), Value::from(1));
                let refused = serde_json::from_value::<LogEntry>(changed);
                assert!(refused.is_err(), "an unknown field at {path:?} of {entry} was ignored");
                tried += 1;
            }
        }
    }
    assert!(tried > 50, "only {tried} places");
}

/// The complete list for versions 1 and 2. Don't extend it: newer commands go into `since.rs` with their version.
#[test]
fn logs_cover_every_command_of_versions_1_and_2() {
    let names = [
        "found",
        "register",
        "patch_node",
        "delete_node",
        "set_intent",
        "coordinate",
        "reports",
        "migrate",
        "cancel_migration",
        "force_primary",
        "set_policy",
        "set_paused",
        "resume",
        "refuse",
        "down",
        "alive",
        "failover",
        "assign",
        "step",
        "retire",
        "drained",
        "maintenance_over",
        "start",
        "cut_over",
        "take_back",
        "abort",
        "lead",
    ];
    for log in [1, 2].map(log_of) {
        let missing: Vec<&str> =
            names.into_iter().filter(|name| !log.contains(&format!("\":\"{name}\""))).collect();
        assert!(missing.is_empty(), "{missing:?}");
        for wish in [r#"{"maintain":{"#, r#""drain""#, r#""end_drain""#, r#""end_maintenance""#] {
            assert!(log.contains(&format!(r#""wish":{wish}"#)), "{wish}");
        }
    }
}

#[test]
fn log_covers_every_command_of_versions_3_to_7() {
    let names = "found_secure secure set_day record_members raise_checkpoints set_without_quorum set queue start requeue cut \
                 cancel restore raise_generation epoch_seen adopt await store_kept roster_seen compare_roster";
    let log = log_of(7);
    let missing: Vec<&str> = names.split(' ').filter(|name| !log.contains(&format!("\"{name}\""))).collect();
    assert!(missing.is_empty(), "{missing:?}");
}

#[test]
fn every_kind_of_command_takes_effect_in_each_log_from_version_8() {
    for version in VERSIONS.into_iter().filter(|version| *version >= 8) {
        let mut coverage = Coverage::of_version(version);
        replay_log(&log_of(version), |state, line, _| {
            if let Line::Entry { index, time_ms, json } = line {
                let entry: LogEntry = serde_json::from_str(json).unwrap();
                assert!(entry.version <= version, "{json}");
                coverage.note(&entry.command, &apply_log_entry(state, index, time_ms, &entry));
            }
        });
        assert_eq!(coverage.missing(), 0, "version {version}: {coverage:?}");
    }
}
