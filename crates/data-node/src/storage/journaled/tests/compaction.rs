//! Tests of compaction, which moves a copy into a new database without the deleted rows.

use super::*;

pub(super) fn compact(store: &Kept<Plain>) {
    let _maintenance = store.maintenance.lock().unwrap();
    store.compact(&store.copy().unwrap()).unwrap();
}

/// Runs `act` during a compaction.
pub(super) fn during_renewal(store: &Kept<Plain>, gate: &Gate, act: impl FnOnce()) {
    during(gate, || compact(store), act);
}

fn databases(dir: &Path) -> Vec<String> {
    let names = std::fs::read_dir(dir.join("7")).unwrap().map(|entry| entry.unwrap().file_name());
    names.filter_map(|name| name.into_string().ok()).filter(|name| name.starts_with("database-")).collect()
}

/// Deleted rows must not keep their space, on disk or in memory, until a restart.
#[test]
fn space_of_deleted_rows_is_reclaimed() {
    let dir = tempfile::tempdir().unwrap();
    let store = open(dir.path());
    store.create().unwrap();
    let writes: Vec<Write> = (1..=600).map(|n| write(1, n, &format!("k{n}"), Some(n))).collect();
    store.append(&writes).unwrap();
    while store.tend(Idle::Yes).unwrap() {}
    let before = databases(dir.path());
    let deletes: Vec<Write> = (1..=599).map(|n| write(1, 600 + n, &format!("k{n}"), None)).collect();
    store.append(&deletes).unwrap();
    // Other tests' copies may be compacted first.
    while store.tend(Idle::Yes).unwrap() {}
    let after = databases(dir.path());
    assert!(after.len() == 1 && after != before, "{before:?} {after:?}");
    let found = store.try_search(&()).unwrap();
    assert_eq!((found.current, found.outdated), (vec!["k600".to_owned()], 0));
    let held = everything(&store);
    drop(store);
    assert_eq!(everything(&open(dir.path())), held);
}

#[test]
fn deletes_before_a_restart_count_towards_compaction() {
    let dir = tempfile::tempdir().unwrap();
    let store = open(dir.path());
    store.create().unwrap();
    store.append(&(1..=500).map(|n| write(1, n, &format!("k{n}"), Some(n))).collect::<Vec<_>>()).unwrap();
    store.close().unwrap();
    drop(store);
    let before = databases(dir.path());
    for (numbers, is_compacted) in [(1..=100, false), (101..=300, true)] {
        let store = open(dir.path());
        store
            .append(&numbers.map(|n| write(1, 500 + n, &format!("k{n}"), None)).collect::<Vec<_>>())
            .unwrap();
        while store.tend(Idle::Yes).unwrap() {}
        assert_eq!(databases(dir.path()) != before, is_compacted);
    }
    assert_eq!(open(dir.path()).compaction_bytes(), None);
}

#[test]
fn write_during_compaction_is_kept() {
    for then in ["crash", "go on"] {
        let (dir, gate) = (tempfile::tempdir().unwrap(), Gate::default());
        let store = open_with(dir.path(), &gate);
        store.create().unwrap();
        let keys = ["over", "gone", "back", "kept", "dead", "undead"];
        store
            .append(&keys.iter().zip(1..).map(|(key, n)| write(1, n, key, Some(n))).collect::<Vec<_>>())
            .unwrap();
        store.tend(Idle::Yes).unwrap();
        store.append(&[write(1, 7, "dead", None), write(1, 8, "undead", None)]).unwrap();
        during_renewal(&store, &gate, || {
            store.append(&[write(1, 9, "over", Some(50)), write(1, 10, "gone", None)]).unwrap();
            store.append(&[write(1, 11, "back", None), write(1, 12, "back", Some(80))]).unwrap();
            store.append(&[write(1, 13, "undead", Some(9)), write(1, 14, "undead", None)]).unwrap();
        });
        let before = everything(&store);
        assert_eq!(store.try_search(&()).unwrap().current, ["kept"]);
        let store = match then {
            "crash" => {
                drop(store);
                open(dir.path())
            }
            _ => store,
        };
        assert_eq!(everything(&store), before, "{then}");
        while store.tend(Idle::Yes).unwrap() {}
        let found = store.try_search(&()).unwrap();
        assert_eq!((found.current, found.outdated), (["back", "kept", "over"].map(String::from).into(), 0));
        assert_eq!(everything(&store), before, "{then}");
    }
}

#[test]
fn search_is_unaffected_by_compaction() {
    let dir = tempfile::tempdir().unwrap();
    let store = open(dir.path());
    store.create().unwrap();
    store.append(&[write(1, 1, "a", Some(1)), write(1, 2, "b", Some(2)), write(1, 3, "c", Some(3))]).unwrap();
    store.tend(Idle::Yes).unwrap();
    store.append(&[write(1, 4, "a", None)]).unwrap();
    let copy = store.copy().unwrap();
    copy.view(None, |view| {
        compact(&store);
        store.append(&[write(1, 5, "b", Some(9)), write(1, 6, "d", Some(4))]).unwrap();
        store.tend(Idle::Yes).unwrap();
        assert!(!view.is_current("a") && view.is_current("c"));
        let rows: Vec<_> = view.rows().map(|row| row.unwrap()).map(|row| (row.key, row.value)).collect();
        assert_eq!(rows, [("b".into(), value(9)), ("c".into(), value(3)), ("d".into(), value(4))]);
    })
    .unwrap();
    assert_eq!(databases(dir.path()).len(), 2, "it was read until now");
    while store.tend(Idle::Yes).unwrap() {}
    assert_eq!(databases(dir.path()).len(), 1);
    assert_eq!(store.try_search(&()).unwrap().current, ["b", "c", "d"]);
}

#[test]
fn crash_during_compaction_keeps_only_old_database() {
    let dir = tempfile::tempdir().unwrap();
    let store = open(dir.path());
    store.create().unwrap();
    store.append(&[write(1, 1, "a", Some(1))]).unwrap();
    store.tend(Idle::Yes).unwrap();
    let (before, used) = (everything(&store), databases(dir.path()));
    let moved = store.copy().unwrap().compact(&Gate::default()).unwrap();
    assert!(moved.is_some() && databases(dir.path()).len() == 2);
    drop((moved, store));
    let store = open(dir.path());
    assert_eq!((everything(&store), databases(dir.path())), (before, used));
}

#[test]
fn close_or_delete_aborts_compaction() {
    let dir = tempfile::tempdir().unwrap();
    let store = open(dir.path());
    store.create().unwrap();
    store.append(&[write(1, 1, "a", Some(1))]).unwrap();
    store.tend(Idle::Yes).unwrap();
    let used = databases(dir.path());
    let copy = store.copy().unwrap();
    let awaited = copy.awaited();
    compact(&store);
    assert_eq!(databases(dir.path()), used);
    drop(awaited);
    compact(&store);
    assert_ne!(databases(dir.path()), used);
}

/// SQLite keeps commits in a separate file until a checkpoint. Opening the copy must not remove that file.
#[test]
fn database_sidecar_files_are_kept() {
    let dir = tempfile::tempdir().unwrap();
    open(dir.path()).create().unwrap();
    let used = databases(dir.path()).remove(0);
    let other = format!("{}0", &used[..used.len() - 1]).replace("database-", "database-f");
    for name in [format!("{used}-wal"), format!("{other}-wal")] {
        std::fs::write(dir.path().join("7").join(name), "commits").unwrap();
    }
    drop(open(dir.path()));
    let mut left = databases(dir.path());
    left.sort();
    assert_eq!(left, [used.clone(), format!("{used}-wal")]);
}

/// A write that arrives after a failed journal replacement must not be appended to the old, unlinked journal.
#[test]
fn write_after_failed_replacement_uses_new_journal() {
    let dir = tempfile::tempdir().unwrap();
    let store = open(dir.path());
    store.create().unwrap();
    store.append(&[write(1, 1, "a", Some(1))]).unwrap();
    let journal = dir.path().join("7/journal");
    std::fs::remove_file(&journal).unwrap();
    std::fs::create_dir(&journal).unwrap();
    assert!(store.compact(&store.copy().unwrap()).is_err());
    let late = [write(1, 2, "b", Some(2))];
    assert!(store.append(&late).is_err());
    std::fs::remove_dir(&journal).unwrap();
    assert_eq!(
        store.carry_out_all(&[StoreAction::Append(late.iter().cloned().map(Into::into).collect())]),
        [StoreResult::Done]
    );
    let held = everything(&store);
    drop(store);
    assert_eq!(everything(&open(dir.path())), held);
}

/// Whether a file below `dir` has `text`.
fn is_in_files(dir: &Path, text: &str) -> bool {
    std::fs::read_dir(dir).unwrap().map(|entry| entry.unwrap().path()).any(|path| {
        if path.is_dir() {
            is_in_files(&path, text)
        } else {
            String::from_utf8_lossy(&std::fs::read(path).unwrap()).contains(text)
        }
    })
}

#[test]
fn erasure_leaves_a_deleted_row_in_no_file() {
    let dir = tempfile::tempdir().unwrap();
    let store = open(dir.path());
    store.create().unwrap();
    let others = |numbers: std::ops::Range<u64>| {
        numbers.map(|n| write(1, n, &format!("a-row-that-stays-{n}"), Some(n))).collect::<Vec<_>>()
    };
    store.append(&[write(1, 1, "erased-key", Some(1))]).unwrap();
    // So many rows give the manifest a file.
    store.append(&others(2..2_000)).unwrap();
    store.close().unwrap();
    store.append(&[write(1, 2_000, "erased-key", None)]).unwrap();
    // These push the delete out of the log's tail.
    store.append(&others(2_001..3_100)).unwrap();
    while store.tend(Idle::Yes).unwrap() {}
    assert!(is_in_files(dir.path(), "erased-key"));
    let before = everything(&store);
    // Other tests' copies may be compacted first.
    while !store.erase_deleted().unwrap() {}
    assert!(!is_in_files(dir.path(), "erased-key"));
    drop(store);
    assert_eq!(everything(&open(dir.path())), before);
}

#[test]
fn erasure_is_not_claimed_while_other_files_may_have_the_rows() {
    let dir = tempfile::tempdir().unwrap();
    let store = open(dir.path());
    store.create().unwrap();
    store.append(&[write(1, 1, "a", Some(1)), write(1, 2, "a", None)]).unwrap();
    let copy = store.copy().unwrap();
    assert!(!copy.view(None, |_| store.erase_deleted()).unwrap().unwrap(), "a search reads the old database");
    copy.take_changed();
    assert!(!store.erase_deleted().unwrap(), "a split is running");
    copy.stop_tracking();

    evidence::keep_copy(&dir.path().join("7")).unwrap();
    let mut results = std::iter::repeat_with(|| store.erase_deleted());
    let error = results.find(|result| !matches!(result, Ok(false))).unwrap().unwrap_err();
    assert!(ruvector_cluster_protocol::causes::with_causes(&error).contains("7.damaged"), "{error:?}");
    std::fs::remove_dir_all(dir.path().join("7.damaged")).unwrap();
    while !store.erase_deleted().unwrap() {}
}

#[test]
fn index_fetch_that_overlaps_an_erasure_is_refused() {
    let dir = tempfile::tempdir().unwrap();
    let store = open(dir.path());
    store.create().unwrap();
    let reaches_database = |begun_ms: u64| {
        let error = store.import_index(&store.receive_index(0, begun_ms).unwrap()).unwrap_err().to_string();
        assert!(error.contains("cannot import an index") || error.contains("being erased"), "{error}");
        error.contains("cannot import an index")
    };
    let shared = &store.repairs.shared;
    shared.end_erasure(10);
    assert!(reaches_database(5), "no erasure has run");
    shared.begin_erasure();
    assert!(!reaches_database(5) && !reaches_database(15));
    shared.end_erasure(20);
    shared.end_erasure(30);
    assert!(!reaches_database(15), "the source may have offered the file before its compaction");
    assert!(reaches_database(25));
}
