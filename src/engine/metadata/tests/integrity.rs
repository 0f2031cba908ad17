//! Tests of the record of damage, and of verifications.

use serde_json::{Value, json};

use super::super::*;
use super::script::Runner;

fn cluster() -> Metadata {
    let mut runner = Runner::default();
    ["found shards=2 rf=1", "register a"].iter().for_each(|line| drop(runner.line(line)));
    runner.state
}

/// Applies a command, and returns its events.
fn run(state: &mut Metadata, command: &Value) -> Result<Vec<String>, RejectionCode> {
    let entry = json!({"version": 8, "actor": "client", "extension": {"integrity": command}});
    let before = state.revision();
    let applied = apply_log_entry(state, before.0 + 1, 0, &serde_json::from_value(entry).unwrap());
    applied.outcome.result.map_err(|rejection| rejection.code)?;
    let loaded = Metadata::from_rows(state.to_rows()).unwrap();
    assert_eq!(loaded.tables.integrity.row(), state.tables.integrity.row());
    assert!(loaded.stored_events(before).eq(state.stored_events(before)));
    Ok(state.events(before, 9).map(|event| format!("{}: {}", event.kind, event.detail)).collect())
}

#[test]
fn each_rise_of_a_counter_is_recorded_once() {
    let record = |found: u64, repaired: u64, lost: u64| {
        json!({"record": {"node": "a", "incarnation": 1, "copies": [{
            "shard": 0, "lost_rows": lost, "differing_rows": 0,
            "detail": "bad", "lost_ids": "k", "differing_ids": "",
            "counts": {"found_rows": found, "repaired_rows": repaired, "found_files": 0, "repaired_files": 0},
        }]}})
    };
    let mut state = cluster();
    assert_eq!(run(&mut state, &record(3, 0, 0)).unwrap(), ["damage_found: rows: 3, files: 0; bad"]);
    for shard in [0, 1] {
        run(&mut state, &json!({"verify": {"shard": shard}})).unwrap();
    }
    assert_eq!(
        run(&mut state, &record(3, 2, 1)).unwrap(),
        ["damage_repaired: rows: 2, files: 0", "rows_lost: rows: 1; ids: k"]
    );
    assert_eq!(run(&mut state, &record(3, 2, 1)), Ok(Vec::new()));
    let counts = state.verifications().iter().map(|row| row.counts).chain([state.total_damage()]);
    let counts: Vec<_> = counts.map(|counts| (counts.found_rows, counts.repaired_rows)).collect();
    assert_eq!(counts, [(0, 2), (0, 0), (3, 2)]);
}

#[test]
fn verifications_are_bounded_and_running_ones_are_retained() {
    let (mut state, verify) = (cluster(), json!({"verify": {"shard": null}}));
    assert_eq!(run(&mut state, &json!({"verify": {"shard": 2}})), Err(RejectionCode::NotFound));
    let unresolved = json!({"damaged": 0, "lost": 0, "differing": 0});
    let result = json!({"copies": 1, "verified_copies": 1, "unverified_nodes": [], "unresolved": unresolved});
    for number in 1..=40 {
        run(&mut state, &verify).unwrap();
        let finish = json!({"finish": {"id": state.revision(), "result": result}});
        if number >= 16 {
            assert_eq!(run(&mut state, &verify), Err(RejectionCode::Conflict));
            assert_eq!([(); 2].map(|()| run(&mut state, &finish).unwrap().len()), [1, 0]);
        }
    }
    assert_eq!((state.verifications().len(), state.running_verifications().count()), (32, 15));
}
