//! Tests that storage stays equal to the state when it writes only the rows that each entry names, in both
//! layouts of tables and across the upgrade between them.

use std::collections::{BTreeMap, BTreeSet};

use super::super::rows::Layout;
use super::super::rows::table_rows::table_names;
use super::super::*;
use super::frozen::{Line, log_of, replay, replay_log};

type Storage = BTreeMap<Vec<u8>, Vec<u8>>;

fn apply_and_store(
    state: &mut Metadata,
    storage: &mut Storage,
    (index, time_ms): (u64, u64),
    entry: &LogEntry,
) {
    for key in apply_log_entry(state, index, time_ms, entry).rows.iter().map(RowId::bytes) {
        storage.remove(&key);
        storage.extend(state.local_row(&key).map(|row| (key, row)));
    }
    assert!(*storage == state.local_rows().collect(), "storage differs from the state after {entry:?}");
}

fn tables_in(storage: &Storage) -> impl Iterator<Item = &'static str> {
    storage
        .keys()
        .filter_map(|key| if let RowId::Table(name, _) = RowId::parse(key)? { Some(name) } else { None })
}

/// Upgrades at every position of the released logs, each time with the entry that is next.
#[test]
fn upgrade_moves_tables_into_their_own_rows() {
    let (mut storage, mut moved) = (Storage::new(), BTreeSet::new());
    replay_log(&[1, 2, 7].map(log_of).concat(), |state, line, at| match line {
        Line::Reset => storage = state.local_rows().collect(),
        Line::Entry { index, time_ms, json } => {
            let entry: LogEntry = serde_json::from_str(json).unwrap();
            // Older logs have no tables.
            if state.command_version() >= 5 {
                let (mut upgraded, mut storage) = (state.clone(), storage.clone());
                let first = LogEntry { version: COMMAND_VERSION, ..entry.clone() };
                apply_and_store(&mut upgraded, &mut storage, (index, time_ms), &first);
                moved.extend(tables_in(&storage));
                let loaded = Metadata::from_rows(storage).unwrap();
                assert!(
                    loaded.local_rows_in(Layout::Combined).eq(upgraded.local_rows_in(Layout::Combined)),
                    "{at}"
                );
                assert!(loaded.active_splits().eq(upgraded.active_splits()), "{at}");
            }
            apply_and_store(state, &mut storage, (index, time_ms), &entry);
            assert_eq!(tables_in(&storage).next(), None, "{at}: a release can't load this row");
        }
        Line::Outcome(_) | Line::Digest(_) => {}
    });
    // An upgrading entry that deletes a node creates a row of `removed_store`, and one about maintenance creates its rows.
    // One that precedes the first assignment marks the stores as new.
    assert_eq!(
        Vec::from_iter(moved),
        [
            "checkpoint",
            "fenced",
            "last_shard",
            "maintenance_end",
            "maintenance_queue",
            "members",
            "new_store",
            "removed_store",
            "settings",
            "split",
            "store"
        ]
    );
}

#[test]
fn each_released_command_stores_the_tables_that_it_changes() {
    let mut storage = Storage::new();
    replay(|state, line, _| match line {
        Line::Reset => storage = state.local_rows().collect(),
        Line::Entry { index, time_ms, json } => {
            let entry = LogEntry { version: COMMAND_VERSION, ..serde_json::from_str(json).unwrap() };
            apply_and_store(state, &mut storage, (index, time_ms), &entry);
        }
        Line::Outcome(_) | Line::Digest(_) => {}
    });
}

#[test]
fn table_names_collide_with_no_other_row() {
    assert_eq!(BTreeSet::from_iter(table_names()).len(), table_names().count());
    for name in table_names() {
        // The older rows have prefixes of one letter.
        assert!(name.len() > 1 && !name.contains('/'), "{name}");
        let id = RowId::Table(name, b"key".to_vec());
        assert_eq!(RowId::parse(&id.bytes()), Some(id));
    }
}

#[test]
fn unknown_table_or_bad_key_is_refused() {
    for key in [&b"colours/"[..], b"checkpoint/1", b"settings/x", b"kind/"] {
        assert!(matches!(Metadata::from_rows([(key, b"\x01{}")]), Err(RowsError::Key { .. })), "{key:?}");
    }
    assert!(matches!(Metadata::from_rows([(b"settings/", b"\x01[")]), Err(RowsError::Malformed { .. })));
}
