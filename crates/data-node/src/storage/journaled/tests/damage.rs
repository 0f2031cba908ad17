//! Damage to the files of one copy, with a database that has no checksums of its own.

use std::fs;

use ruvector_cluster_protocol::causes::with_causes;
use ruvector_cluster_protocol::hashing::Cut;
use ruvector_cluster_protocol::ids::NodeId;

use super::*;
use crate::replica::{Limits, Replica};
use crate::storage::journaled::halves::Division;
use crate::store::content::{Base, Listed, Stage};
use crate::store::row::Row;

/// Returns the file of the copy whose name starts with `prefix`.
pub(super) fn file(dir: &Path, prefix: &str) -> PathBuf {
    let mut files = fs::read_dir(dir.join("7")).unwrap().map(|file| file.unwrap());
    files.find(|file| file.file_name().to_string_lossy().starts_with(prefix)).unwrap().path()
}

/// Changes the stored value of `key` behind the copy's back.
pub(super) fn corrupt(store: &Kept<Plain>, key: &str) {
    while store.tend(Idle::Yes).unwrap() {}
    let copy = store.copy().unwrap();
    let row =
        Row { key: key.into(), position: copy.stamps(&[key.into()])[0].unwrap(), value: "wrong".into() };
    copy.database().unwrap().write(&[row], &[]).unwrap();
}

/// Returns a flushed copy with the keys a, b and c, and a last one that is so long that the manifest needs a
/// file.
fn flushed(dir: &Path) -> Kept<Plain> {
    let store = open(dir);
    store.create().unwrap();
    for (n, key) in (1..).zip(["a", "b", "c", &"z".repeat(40_000)]) {
        store.append(&[write(1, n, key, Some(n))]).unwrap();
    }
    store.close().unwrap();
    store
}

const HARMS: [fn(&Path); 3] = [
    |path| fs::remove_file(path).unwrap(),
    |path| fs::File::options().write(true).open(path).unwrap().set_len(20).unwrap(),
    |path| {
        let mut bytes = fs::read(path).unwrap();
        bytes[30] ^= 1;
        fs::write(path, bytes).unwrap();
    },
];

fn is_salvaged(store: &Kept<Plain>) -> bool {
    Replica::new(NodeId::new("d1").unwrap(), ShardId(7), Limits::default(), store.state().unwrap())
        .is_set_back()
}

#[test]
fn every_reader_detects_a_changed_value() {
    type Reader = fn(Kept<Plain>, &Path) -> Kept<Plain>;
    let readers: [Reader; 5] = [
        |store, _| store.get("b").err().map(|_| store).unwrap(),
        |store, _| store.try_search(&()).err().map(|_| store).unwrap(),
        |store, _| everything(&store).1[1].is_placeholder().then_some(store).unwrap(),
        |_, dir| open(dir),
        |store, _| {
            compaction::compact(&store);
            store
        },
    ];
    for read in readers {
        let dir = tempfile::tempdir().unwrap();
        let store = flushed(dir.path());
        let before = everything(&store);
        corrupt(&store, "b");
        let store = read(store, dir.path());
        assert_eq!(store.integrity().damaged_ids, ["b"]);
        assert!(store.try_search(&()).is_err() && store.failing().is_none());
        assert_eq!(
            store.read_keys(&["a".into(), "b".into()]).unwrap(),
            before.1[..1],
            "an alignment must not delete it"
        );
        store.restore(vec![write(1, 1, "b", Some(2)), write(1, 2, "b", Some(9))]).unwrap();
        assert!(store.get("b").is_err(), "another stamp or value is no repair");
        store.restore(vec![before.1[1].clone()]).unwrap();
        assert!(everything(&open(dir.path())) == before);
        assert!(!dir.path().join("7.damaged").exists());
    }
}

#[test]
fn database_that_fell_back_serves_nothing_old() {
    for has_manifest in [true, false] {
        let dir = tempfile::tempdir().unwrap();
        let store = flushed(dir.path());
        let older = fs::read(file(dir.path(), "database")).unwrap();
        store
            .append(&[write(1, 5, "a", Some(5)), write(1, 6, "b", None), write(1, 7, "d", Some(7))])
            .unwrap();
        store.close().unwrap();
        fs::write(file(dir.path(), "database"), older).unwrap();
        if !has_manifest {
            fs::remove_file(file(dir.path(), "manifest")).unwrap();
            assert!(is_salvaged(&open(dir.path())));
            continue;
        }
        let store = open(dir.path());
        assert_eq!(store.integrity().damaged_ids, ["a", "d"]);
        store.append(&[write(1, 8, "a", Some(8)), write(1, 9, "d", None)]).unwrap();
        store.restore(vec![write(1, 5, "a", Some(5)), write(1, 7, "d", Some(7))]).unwrap();
        assert_eq!(["a", "b", "d"].map(|key| store.get(key).unwrap()), [Some(value(8)), None, None]);
        assert_eq!(store.try_search(&()).unwrap().current.len(), 2);
    }
}

#[test]
fn lost_row_is_named_and_its_file_is_kept() {
    let dir = tempfile::tempdir().unwrap();
    let store = flushed(dir.path());
    corrupt(&store, "b");
    let damaged = file(dir.path(), "database");
    store.get("b").unwrap_err();
    store.give_up(store.next_damaged(&mut None, Stage::Found), Stage::Lost);
    store.tend(Idle::Yes).unwrap();
    store.close().unwrap();
    let (store, kept) = (open(dir.path()), dir.path().join("7.damaged"));
    assert_eq!(store.integrity().lost_ids, ["b"]);
    assert!(store.get("b").is_err() && store.try_search(&()).unwrap().all.len() == 3);
    assert_eq!(fs::read_to_string(kept.join("lost-ids")).unwrap(), "\"b\"\n");
    assert!(!damaged.exists() && kept.join("rows").join(damaged.file_name().unwrap()).exists());
}

#[test]
fn placeholder_keeps_only_a_row_with_its_stamp() {
    let dir = tempfile::tempdir().unwrap();
    let store = flushed(dir.path());
    let writes = vec![write(1, 1, "a", None), write(1, 8, "b", None), write(1, 9, "d", None)];
    store.begin_fill(at(1, 9)).unwrap();
    let chunk = Chunk { after: None, upto: None, at: at(1, 9), writes, total_bytes: None };
    store.fill_range(Epoch(2), at(1, 9), &chunk).unwrap();
    store.end_fill().unwrap();
    for store in [store, open(dir.path())] {
        assert_eq!(store.get("a").unwrap(), Some(value(1)));
        assert_eq!(store.integrity().damaged_ids, ["b", "d"]);
        store.get("b").unwrap_err();
    }
}

#[test]
fn split_carries_a_damaged_row_into_its_half() {
    let dir = tempfile::tempdir().unwrap();
    let open_upper = || Kept::<Plain>::open(dir.path().join("9"), Gate::default());
    let whole = Arc::new(flushed(dir.path()));
    corrupt(&whole, "b");
    let mut division = Division::start(whole, Arc::new(open_upper()), CutRule::default()).unwrap();
    while division.advance(Idle::Yes).unwrap() > 0 {}
    division.cut(Cut::new(ShardId(7), ShardId(9), Epoch(2))).unwrap();
    division.release();
    let half = if Cuts::default().next_moves("b") { open_upper() } else { open(dir.path()) };
    half.get("b").unwrap_err();
    let kept = || ["7.damaged", "9.damaged"].iter().filter(|name| dir.path().join(name).exists()).count();
    assert_eq!(kept(), 1);
    half.restore(vec![write(1, 2, "b", Some(2))]).unwrap();
    assert_eq!(kept(), 0);
    assert_eq!(half.get("b").unwrap(), Some(value(2)));
}

#[test]
fn damaged_journal_or_manifest_of_a_stopped_copy_loses_no_flushed_row() {
    for (name, harm) in
        ["journal", "manifest", "label"].into_iter().flat_map(|name| HARMS.map(|harm| (name, harm)))
    {
        let dir = tempfile::tempdir().unwrap();
        let store = flushed(dir.path());
        store.append(&[write(1, 5, "a", None), write(1, 6, "b", Some(6))]).unwrap();
        store.tend(Idle::Yes).unwrap();
        let (_, rows) = everything(&store);
        harm(&file(dir.path(), name));
        for _restart in 0..2 {
            let store = open(dir.path());
            assert!(everything(&store).1 == rows, "{name}");
            assert_eq!(
                [is_salvaged(&store), dir.path().join("7.damaged/copy").exists()],
                [name == "journal"; 2]
            );
        }
    }
}

#[test]
fn journal_that_is_behind_its_database_is_noticed() {
    // The last write that the journal still has must not replace the later one in the database.
    for (key, earlier) in [("d", Some(5)), ("a", Some(5)), ("a", None)] {
        let dir = tempfile::tempdir().unwrap();
        let store = flushed(dir.path());
        store.append(&[write(1, 5, key, earlier)]).unwrap();
        let older = fs::read(file(dir.path(), "journal")).unwrap();
        store.append(&[write(1, 6, "a", Some(6))]).unwrap();
        store.tend(Idle::Yes).unwrap();
        fs::write(file(dir.path(), "journal"), older).unwrap();
        let store = open(dir.path());
        assert!(is_salvaged(&store) && store.get("a").unwrap() == Some(value(6)), "{key} {earlier:?}");
    }
}

#[test]
fn discarded_write_in_the_database_is_no_sign_of_lost_records() {
    for older in [write(1, 1, "a", Some(1)), write(0, 0, "a", None)] {
        let dir = tempfile::tempdir().unwrap();
        let store = flushed(dir.path());
        store.append(&[write(1, 5, "a", Some(5))]).unwrap();
        store.close().unwrap();
        let (common, writes) = (at(1, 4), vec![older.clone()]);
        store.align(&Alignment { expect: at(1, 5), common, tail: Vec::new(), writes, last: common }).unwrap();
        for _new_journal in 0..3 {
            let store = open(dir.path());
            assert!(!is_salvaged(&store) && store.get("a").unwrap() == older.value);
            store.copy().unwrap().rebase().unwrap();
        }
    }
}

#[test]
fn rows_of_a_lost_database_do_not_replicate_as_deletes() {
    let harms: [fn(&Path); 2] = [HARMS[0], |path| fs::write(path, "{}").unwrap()];
    for harm in harms {
        let (dir, other) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
        flushed(dir.path()).append(&[write(1, 5, "d", Some(5)), write(1, 6, "c", None)]).unwrap();
        harm(&file(dir.path(), "database"));
        assert!(is_salvaged(&open(dir.path())));
        let chunk = open(dir.path()).read_chunk(None, None, u64::MAX).unwrap();
        let behind = flushed(other.path());
        behind.begin_fill(chunk.at).unwrap();
        behind.fill_range(Epoch(2), chunk.at, &chunk).unwrap();
        behind.end_fill().unwrap();
        let values = ["a", "b", "c", "d"].map(|key| behind.get(key).unwrap());
        assert_eq!(values, [Some(1), Some(2), None, Some(5)].map(|x| x.map(value)));
    }
}

#[test]
fn salvage_does_not_list_the_rows_that_a_fill_has_removed() {
    let dir = tempfile::tempdir().unwrap();
    let store = flushed(dir.path());
    let writes = vec![write(1, 9, "d", Some(9))];
    let chunk = Chunk { after: Some("a".into()), upto: None, at: at(1, 9), writes, total_bytes: None };
    store.begin_fill(chunk.at).unwrap();
    store.fill_range(Epoch(2), chunk.at, &chunk).unwrap();
    store.end_fill().unwrap();
    fs::remove_file(file(dir.path(), "database")).unwrap();
    assert_eq!(everything(&open(dir.path())).1, [write(1, 1, "a", None), write(1, 9, "d", Some(9))]);
}

#[test]
fn write_after_the_journal_was_cut_or_deleted_survives_a_kill() {
    for harm in &HARMS[..2] {
        let dir = tempfile::tempdir().unwrap();
        let store = flushed(dir.path());
        harm(&file(dir.path(), "journal"));
        let append = StoreAction::Append(vec![write(1, 5, "d", Some(5)).into()]);
        assert_eq!(store.carry_out_all(&[append]), [StoreResult::Done]);
        assert!(everything(&open(dir.path())) == everything(&store));
    }
}

#[test]
fn kept_database_is_removed_once_its_damaged_row_is_written_or_deleted() {
    for new in [Some(5), None] {
        let dir = tempfile::tempdir().unwrap();
        let store = flushed(dir.path());
        corrupt(&store, "b");
        store.get("b").unwrap_err();
        store.tend(Idle::Yes).unwrap();
        assert!(dir.path().join("7.damaged/rows").exists());
        store.append(&[write(1, 5, "b", new)]).unwrap();
        store.tend(Idle::Yes).unwrap();
        assert!(!dir.path().join("7.damaged").exists());
    }
}

#[test]
fn database_is_not_replaced_without_memory_for_a_second_one() {
    let dir = tempfile::tempdir().unwrap();
    let store = flushed(dir.path());
    let (copy, database) = (store.copy().unwrap(), file(dir.path(), "database"));
    let huge = Listed { position: at(1, 1), bytes: 1 << 31, checksum: None, stage: Some(Stage::Found) };
    (0..1 << 14).for_each(|n| copy.content.write().unwrap().put_listed(format!("huge{n}").into(), huge));
    assert!(with_causes(&store.compact(&copy).unwrap_err()).contains("bytes of free memory"));
    assert!(database.exists() && store.get("b").unwrap() == Some(value(2)));
}

#[test]
fn read_that_panics_costs_only_its_row_until_the_repair() {
    let (dir, mut gate) = (tempfile::tempdir().unwrap(), Gate::default());
    drop(flushed(dir.path()));
    gate.panics = true;
    *gate.corrupt.lock().unwrap() = Some("b");
    let store = open_with(dir.path(), &gate);
    assert_eq!(store.integrity().damaged_ids, ["b"]);
    assert!(store.get("b").is_err() && store.get("a").unwrap() == Some(value(1)));
    store.restore(vec![write(1, 2, "b", Some(2))]).unwrap();
    assert_eq!(store.get("b").unwrap(), Some(value(2)));
}

#[test]
fn running_copy_replaces_its_damaged_files() {
    let own = ["journal", "manifest"].into_iter().flat_map(|name| HARMS.map(|harm| (name, harm)));
    for (name, harm) in own.chain([("database", HARMS[0])]) {
        let dir = tempfile::tempdir().unwrap();
        let store = flushed(dir.path());
        store.verify_files().unwrap();
        harm(&file(dir.path(), name));
        store.verify_files().unwrap();
        store.tend(Idle::No).unwrap();
        assert_eq!((store.integrity().found_files, store.integrity().repaired_files), (1, 1), "{name}");
        let reopened = open(dir.path());
        assert!(everything(&reopened) == everything(&store) && reopened.integrity().found_files == 0);
    }
}

#[test]
fn copy_of_a_released_build_gets_a_manifest() {
    let dir = tempfile::tempdir().unwrap();
    let name = |path: PathBuf| path.file_name().unwrap().to_string_lossy().into_owned();
    let base =
        flushed(dir.path()).inspect(|content| content.base(&name(file(dir.path(), "database")))).unwrap();
    let released = [[Record::Base(Base { sum: None, manifest: None, superseded: None, ..base })]];
    journal::Journal::replace(&file(dir.path(), "journal"), &released).unwrap();
    corrupt(&open(dir.path()), "b");
    assert_eq!(open(dir.path()).integrity().damaged_ids, ["b"]);
}

#[test]
fn unreadable_database_is_not_retried_for_ever() {
    let (dir, gate) = (tempfile::tempdir().unwrap(), Gate::default());
    drop(flushed(dir.path()));
    let store = open_with(dir.path(), &gate);
    *gate.corrupt.lock().unwrap() = Some("");
    store.try_search(&()).unwrap_err();
    assert!((0..20).any(|_| store.tend(Idle::Yes).is_ok()));
    assert_eq!(store.carry_out_all(&[StoreAction::ReadKeys(Vec::new())]), [StoreResult::Failed]);
    assert_eq!(store.failing(), None);
}

#[test]
fn transient_read_error_costs_no_row() {
    let (dir, gate) = (tempfile::tempdir().unwrap(), Gate::default());
    drop(flushed(dir.path()));
    let store = open_with(dir.path(), &gate);
    *gate.corrupt.lock().unwrap() = Some("b");
    store.compact(&store.copy().unwrap()).unwrap_err();
    *gate.corrupt.lock().unwrap() = None;
    store.give_up(store.next_damaged(&mut None, Stage::Found), Stage::Lost);
    assert_eq!(store.try_search(&()).unwrap().all.len(), 4);
}

#[test]
fn database_that_changes_the_form_of_values_loses_none() {
    let dir = tempfile::tempdir().unwrap();
    let store = flushed(dir.path());
    store.append(&[Write { value: Some("  x".into()), ..write(1, 5, "a", None) }]).unwrap();
    store.close().unwrap();
    compaction::compact(&open(dir.path()));
    assert_eq!(open(dir.path()).get("a").unwrap(), Some("x".into()));
}

#[test]
fn database_that_refuses_to_open_is_left_in_place() {
    let dir = tempfile::tempdir().unwrap();
    flushed(dir.path()).append(&[write(1, 5, "d", Some(5))]).unwrap();
    let database = file(dir.path(), "database");
    let intact = fs::read(&database).unwrap();
    fs::write(&database, "[]").unwrap();
    open(dir.path()).state().unwrap_err();
    assert_eq!(fs::read_to_string(dir.path().join("7.damaged/copy/ids")).unwrap().lines().count(), 5);
    fs::write(&database, intact).unwrap();
    let (state, rows) = everything(&open(dir.path()));
    assert!(state.full && rows.len() == 5);
}
