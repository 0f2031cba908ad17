//! Tests that the released forms still describe every log and every state.

use std::collections::BTreeMap;

use serde_json::json;

use super::*;
use crate::engine::metadata::tests::frozen::{Line, digest, rejects_unknown_fields, replay};
use crate::engine::metadata::{COMMAND_VERSION, Command, RequestKey};

#[test]
fn released_forms_replay_the_released_logs() {
    replay(|state, line, at| match line {
        Line::Entry { index, time_ms, json } => {
            let entry: Entry = serde_json::from_str(json).unwrap();
            assert_eq!(serde_json::to_string(&entry).unwrap(), json, "{at}");
            if entry.operation.as_command().is_none() {
                apply_entry(state, index, time_ms, &entry);
                return;
            }
            let envelope: Envelope = serde_json::from_str(json).unwrap();
            assert_eq!(serde_json::to_string(&envelope).unwrap(), json, "{at}");
            assert!(envelope.is_of_its_version());
            apply(state, index, time_ms, &envelope);
        }
        Line::Digest(expected) => assert_eq!(digest(state), expected, "{at}"),
        Line::Reset | Line::Outcome(_) => {}
    });
    rejects_unknown_fields::<Entry>();
    rejects_unknown_fields::<Envelope>();
}

#[test]
fn entry_with_a_command_is_encoded_as_its_envelope() {
    for key in [None, Some(RequestKey { key: "k".to_owned(), fingerprint: "f".to_owned() })] {
        let envelope = Envelope::new("client", key, Command::SetPaused { paused: true });
        let (json, entry) = (serde_json::to_string(&envelope).unwrap(), Entry::from(envelope));
        assert_eq!(serde_json::to_string(&entry).unwrap(), json);
        assert_eq!(serde_json::from_str::<Entry>(&json).unwrap(), entry);
    }
}

fn can_verify(state: &Metadata, index: u64) -> bool {
    let verify = serde_json::from_value::<Extension>(json!({"integrity": {"verify": {"shard": 0}}})).unwrap();
    apply_entry(&mut state.clone(), index, 0, &Entry::new("client", None, verify)).outcome.result.is_ok()
}

/// Such a program follows the log of a current cluster, and stores the rows that `Applied` names.
#[test]
fn released_row_keys_reach_all_state_of_the_current_version() {
    let (mut storage, mut last) = (BTreeMap::new(), Metadata::new());
    let apply_and_store = |state: &mut Metadata, storage: &mut BTreeMap<_, _>, index, entry: &Entry| {
        for key in apply_entry(state, index, 0, entry).rows.iter().map(RowKey::bytes) {
            storage.remove(&key);
            storage.extend(state.stored_row(&key).map(|row| (key, row)));
        }
    };
    replay(|state, line, _| match line {
        Line::Reset => storage = state.to_stored_rows().collect(),
        Line::Entry { index, json, .. } => {
            let entry = Entry { version: COMMAND_VERSION, ..serde_json::from_str(json).unwrap() };
            apply_and_store(state, &mut storage, index, &entry);
            if state.requires_splits() && !state.is_suspended() {
                assert_eq!(digest(&Metadata::from_rows(&storage).unwrap()), digest(state));
                if can_verify(state, index + 1) {
                    last = state.clone();
                }
            }
        }
        Line::Outcome(_) | Line::Digest(_) => {}
    });
    // It starts from a snapshot, and replaces the rows that are superseded.
    let verifications = last.verifications().len();
    let homes = last.to_rows().map(|(key, _)| superseded(&key).map_or(key, |home| home.bytes()));
    let mut storage = homes.map(|key| (key.clone(), last.stored_row(&key).unwrap())).collect();
    for extension in [
        json!({"integrity": {"verify": {"shard": 0}}}),
        json!({"settings": {"set": {"memory_watermark": 0.5}}}),
    ] {
        let entry = Entry::new("client", None, serde_json::from_value::<Extension>(extension).unwrap());
        let index = last.revision().0 + 1;
        apply_and_store(&mut last, &mut storage, index, &entry);
    }
    let loaded = Metadata::from_rows(storage).unwrap();
    assert_eq!((loaded.verifications().len(), loaded.memory_watermark().0), (verifications + 1, 500));
    assert_eq!(digest(&loaded), digest(&last));
}
