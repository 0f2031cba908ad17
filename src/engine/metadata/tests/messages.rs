//! Tests that coded events and rejections keep their wording out of the replicated state.

use ruvector_cluster_protocol::ids::Revision;
use serde_json::{Value, json};

use super::super::*;
use super::script::Runner;
use crate::engine::metadata::tests::decode_command;

fn run(state: &mut Metadata, key: &str, command: Value) -> Outcome {
    let key = RequestKey { key: key.to_owned(), fingerprint: "f".to_owned() };
    let entry = LogEntry::new("client", Some(key), decode_command(&command));
    apply_log_entry(state, state.revision().0 + 100, 0, &entry).outcome
}

fn cluster() -> Metadata {
    let mut runner = Runner::default();
    runner.line("found shards=2 rf=2");
    runner.state
}

fn stores(state: &Metadata, text: &str) -> bool {
    state.to_rows().chain(state.local_rows()).any(|(_, row)| String::from_utf8_lossy(&row).contains(text))
}

#[test]
fn event_is_stored_as_a_code_and_read_as_a_sentence() {
    let mut state = cluster();
    let Outcome { revision, .. } = run(&mut state, "k", json!({"integrity": {"verify": {"shard": 1}}}));
    assert!(stores(&state, &format!(r#""message":{{"verification_started":{{"id":{revision}}}}}"#)));
    let sentence = format!("verification {revision}");
    assert!(!stores(&state, &sentence));
    for state in [Metadata::from_rows(state.to_rows()).unwrap(), state] {
        let event = state.events(Revision(0), usize::MAX).last().unwrap();
        assert_eq!((event.kind.as_str(), &event.detail), ("verification_started", &sentence));
    }
}

#[test]
fn rejection_is_cached_as_a_code_and_returned_as_a_sentence() {
    let (mut state, too_high) = (cluster(), json!({"settings": {"set": {"min_in_sync": 3}}}));
    let first = run(&mut state, "k", too_high.clone());
    let rejection = first.result.clone().unwrap_err();
    assert_eq!(rejection.code, RejectionCode::Invalid);
    assert!(rejection.detail.starts_with("min_in_sync 3 would exceed replication_factor 2"), "{rejection}");
    assert!(stores(&state, "min_in_sync_above_factor") && !stores(&state, "would exceed"));
    assert_eq!(run(&mut Metadata::from_rows(state.to_rows()).unwrap(), "k", too_high), first);
}
