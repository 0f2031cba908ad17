//! Tests that storage stays equal to the state when it writes only the rows that each entry names, also if it
//! begins with the combined layout.

use std::collections::{BTreeMap, BTreeSet};

use super::super::rows::table_rows::table_names;
use super::super::*;
use super::combined::combine;
use super::frozen::{Line, log_of, replay, replay_log};

type Storage = BTreeMap<Vec<u8>, Vec<u8>>;

/// A control node that has loaded its state from storage.
struct Started {
    state: Metadata,
    /// The keys that it has yet to write.
    unwritten: BTreeSet<Vec<u8>>,
}

impl Started {
    fn load(storage: &Storage) -> Self {
        let rows = Vec::from_iter(storage.clone());
        Self { unwritten: outdated_keys(&rows), state: Metadata::from_rows(rows).unwrap() }
    }

    fn apply(&mut self, index: u64, time_ms: u64, entry: &LogEntry) {
        let effects = apply_log_entry(&mut self.state, index, time_ms, entry);
        self.unwritten.extend(effects.rows.iter().map(RowId::bytes));
    }
}

fn store(state: &Metadata, storage: &mut Storage, keys: impl IntoIterator<Item = Vec<u8>>) {
    for key in keys {
        storage.remove(&key);
        storage.extend(state.local_row(&key).map(|row| (key, row)));
    }
}

/// Passes each entry of the logs up to version 7 to `visit`, with its index and time, and the state before it.
fn for_each_old_entry(mut visit: impl FnMut(&Metadata, u64, u64, &LogEntry)) {
    replay_log(&[1, 2, 7].map(log_of).concat(), |state, line, _| {
        if let Line::Entry { index, time_ms, json } = line {
            let entry: LogEntry = serde_json::from_str(json).unwrap();
            // Older states have no tables.
            if state.command_version() >= 5 {
                visit(state, index, time_ms, &entry);
            }
            apply_log_entry(state, index, time_ms, &entry);
        }
    });
}

fn tables_in(storage: &Storage) -> impl Iterator<Item = &'static str> {
    storage
        .keys()
        .filter_map(|key| if let RowId::Table(name, _) = RowId::parse(key)? { Some(name) } else { None })
}

/// Starts at every position of the released logs. The next entry either raises the command version, or leaves it.
#[test]
fn first_entry_moves_tables_into_their_own_rows() {
    let mut moved = BTreeSet::new();
    for_each_old_entry(|before, index, time_ms, entry| {
        for version in [entry.version, COMMAND_VERSION] {
            let entry = LogEntry { version, ..entry.clone() };
            let mut expected = before.clone();
            apply_log_entry(&mut expected, index, time_ms, &entry);

            let mut storage = Storage::from_iter(combine(before.local_rows()));
            let mut node = Started::load(&storage);
            node.apply(index, time_ms, &entry);
            store(&node.state, &mut storage, node.unwritten);
            assert!(storage == expected.local_rows().collect(), "storage differs after {entry:?}");
            moved.extend(tables_in(&storage));

            let restarted = Started::load(&storage);
            assert!(restarted.unwritten.is_empty(), "rows are rewritten a second time after {entry:?}");
            assert!(restarted.state.to_rows().eq(expected.to_rows()), "{entry:?}");
            assert!(restarted.state.active_splits().eq(expected.active_splits()), "{entry:?}");
        }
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

/// Storage takes a rewrite whole or not at all. A kill therefore leaves the combined rows, beside a log that has raised the version.
#[test]
fn rewrite_is_repeated_after_a_kill() {
    let mut rewrites = 0;
    for_each_old_entry(|before, index, time_ms, entry| {
        let raise = LogEntry { version: COMMAND_VERSION, ..entry.clone() };
        let pause = LogEntry::new("client", None, Command::SetPaused { paused: true });
        let mut storage = Storage::from_iter(combine(before.local_rows()));

        let mut killed = Started::load(&storage);
        rewrites += usize::from(!killed.unwritten.is_empty());
        killed.apply(index, time_ms, &raise);
        killed.apply(index + 1, time_ms, &pause);

        // The node replays the log, and this time it stores its rows between the two entries.
        let mut node = Started::load(&storage);
        node.apply(index, time_ms, &raise);
        store(&node.state, &mut storage, node.unwritten);

        let mut node = Started::load(&storage);
        node.apply(index + 1, time_ms, &pause);
        store(&node.state, &mut storage, node.unwritten);
        assert!(storage == killed.state.local_rows().collect(), "storage differs after {raise:?}");
    });
    assert!(rewrites > 0);
}

#[test]
fn each_released_command_stores_the_tables_that_it_changes() {
    let mut storage = Storage::new();
    replay(|state, line, _| match line {
        Line::Reset => storage = state.local_rows().collect(),
        Line::Entry { index, time_ms, json } => {
            let entry = LogEntry { version: COMMAND_VERSION, ..serde_json::from_str(json).unwrap() };
            let effects = apply_log_entry(state, index, time_ms, &entry);
            store(state, &mut storage, effects.rows.iter().map(RowId::bytes));
            assert!(
                storage == state.local_rows().collect(),
                "storage differs from the state after {entry:?}"
            );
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
