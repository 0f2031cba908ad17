mod compaction;
mod damage;
mod direct;
mod forks;
mod full_disk;
mod halves;
mod hangs;
mod log;
mod lost_rows;
mod node_files;
mod partitions;
mod plain;
mod power;
mod read_errors;
mod repair;
mod stalls;

use std::path::Path;

use plain::{Gate, Plain, REFUSED};

use ruvector_cluster_protocol::write_id::WriteId;

use super::*;
use crate::replica::memory::MemoryStore;
use crate::replica::partitioning::CutRule;
use crate::store::content::Content;

fn at(epoch: u64, n: u64) -> Position {
    Position { epoch: Epoch(epoch), n }
}

fn value(x: u64) -> Value {
    Value::from(format!("{x}"))
}

fn write(epoch: u64, n: u64, key: &str, x: Option<u64>) -> Write {
    Write { position: at(epoch, n), key: key.into(), value: x.map(value) }
}

fn open(dir: &Path) -> Kept<Plain> {
    open_with(dir, &Gate::default())
}

fn open_with(dir: &Path, gate: &Gate) -> Kept<Plain> {
    Kept::open(dir.join("7"), gate.clone())
}

/// Runs `act` while a flush to the database is in progress.
fn during_flush<T>(store: &Kept<Plain>, gate: &Gate, act: impl FnOnce() -> T) -> T {
    during(gate, || _ = store.tend(Idle::Yes).unwrap(), act)
}

/// Runs `act` while `work` writes to a database.
fn during<T>(gate: &Gate, work: impl FnOnce() + Send, act: impl FnOnce() -> T) -> T {
    let closed = gate.close();
    std::thread::scope(|scope| {
        let working = scope.spawn(work);
        while !gate.is_wanted() {
            assert!(!working.is_finished(), "there is something to write");
            std::thread::yield_now();
        }
        let done = act();
        drop(closed);
        working.join().unwrap();
        done
    })
}

fn everything(store: &dyn ReplicaStore) -> (StoreState, Vec<Write>) {
    (store.state().unwrap().unwrap(), store.read_chunk(None, None, u64::MAX).unwrap().writes)
}

/// A value that every database rejects must not make all copies of its shard count as lost.
#[test]
fn rejected_value_does_not_lose_copy() {
    let dir = tempfile::tempdir().unwrap();
    let store = open(dir.path());
    store.create().unwrap();
    let refused = |n, key: &str| Write { value: Some(REFUSED.into()), ..write(1, n, key, None) };
    store.append(&[refused(1, "a")]).unwrap();
    assert!(!store.tend(Idle::Yes).unwrap(), "the first of all");
    store.append(&[write(1, 2, "b", Some(2)), refused(3, "c"), write(1, 4, "d", Some(4))]).unwrap();
    assert!(!store.tend(Idle::Yes).unwrap(), "there is no more to do");
    let before = everything(&store);
    assert_eq!(before.1.len(), 4);
    assert_eq!(store.try_search(&()).unwrap().fresh, ["a", "c"]);
    store.close().unwrap();
    drop(store);
    let store = open(dir.path());
    assert_eq!(everything(&store), before);
    store.append(&[write(1, 5, "a", Some(1)), write(1, 6, "c", None)]).unwrap();
    assert!(!store.tend(Idle::Yes).unwrap());
    let seen = store.try_search(&()).unwrap();
    assert_eq!((seen.fresh.len(), seen.current), (0, ["a", "b", "d"].map(String::from).to_vec()));
}

#[test]
fn writes_survive_crash_whether_flushed_or_not() {
    let dir = tempfile::tempdir().unwrap();
    let store = open(dir.path());
    assert_eq!(store.state().unwrap(), None);
    store.create().unwrap();
    store.adopt(Epoch(4)).unwrap();
    store.append(&[write(4, 1, "a", Some(1)), write(4, 2, "b", Some(2)), write(4, 3, "c", Some(3))]).unwrap();
    store.tend(Idle::Yes).unwrap();
    store.append(&[write(4, 4, "b", None), write(4, 5, "a", Some(9)), write(4, 6, "d", Some(4))]).unwrap();
    let before = everything(&store);
    // No close: as after a crash, the journal is ahead of the database.
    drop(store);
    let store = open(dir.path());
    assert_eq!(everything(&store), before);
    assert_eq!(store.state().unwrap().unwrap().adopted, Epoch(4));
    assert_eq!(store.last(), Some(at(4, 6)));
    assert_eq!(store.size().unwrap().vectors, 3);
    assert_eq!(store.get("b").unwrap(), None);
    assert_eq!(store.get("a").unwrap(), Some(value(9)));
    store.close().unwrap();
    drop(store);
    assert_eq!(everything(&open(dir.path())), before);
}

#[test]
fn fill_ends_with_its_rows_in_the_database() {
    let dir = tempfile::tempdir().unwrap();
    let store = open(dir.path());
    store.create().unwrap();
    // Too many rows to bypass the journal.
    let base = at(1, 1_100);
    let writes = (1..=1_100).map(|n| write(1, n, &format!("{n:04}"), Some(n))).collect();
    let chunk = Chunk { after: None, upto: None, at: base, writes, total_bytes: None };
    let fill = [
        StoreAction::BeginFill { base, writers: Default::default() },
        StoreAction::FillRange { epoch: Epoch(1), base, chunk },
    ];
    assert_eq!(store.carry_out_all(&fill), [StoreResult::Done, StoreResult::Done]);
    assert_eq!(store.try_search(&()).unwrap().fresh.len(), 1_100);

    assert_eq!(store.carry_out_all(&[StoreAction::EndFill]), [StoreResult::Done]);
    let seen = store.try_search(&()).unwrap();
    assert!(seen.fresh.len() < 256, "{} rows are not flushed", seen.fresh.len());
    assert_eq!(seen.all.len(), 1_100);
    let before = everything(&store);
    assert!(before.0.full);
    drop(store);
    assert_eq!(everything(&open(dir.path())), before);
}

#[test]
fn search_sees_unflushed_and_outdated_rows() {
    let dir = tempfile::tempdir().unwrap();
    let store = open(dir.path());
    store.create().unwrap();
    store.append(&[write(1, 1, "a", Some(1)), write(1, 2, "b", Some(2)), write(1, 3, "c", Some(3))]).unwrap();
    store.tend(Idle::Yes).unwrap();
    store.append(&[write(1, 4, "a", Some(9)), write(1, 5, "b", None), write(1, 6, "d", Some(4))]).unwrap();
    let found = store.try_search(&()).unwrap();
    assert_eq!(found.current, ["c"]);
    assert_eq!(found.fresh, ["a", "d"]);
    assert_eq!(found.all, ["a", "c", "d"]);
    assert_eq!(found.outdated, 3);
}

#[test]
fn write_during_flush_is_kept() {
    for then in ["crash", "go on"] {
        let (dir, gate) = (tempfile::tempdir().unwrap(), Gate::default());
        let store = open_with(dir.path(), &gate);
        store.create().unwrap();
        let writes =
            ["over", "gone", "back", "kept"].iter().zip(1..).map(|(key, n)| write(1, n, key, Some(n)));
        store.append(&writes.collect::<Vec<_>>()).unwrap();
        during_flush(&store, &gate, || {
            store.append(&[write(1, 5, "over", Some(50)), write(1, 6, "gone", None)]).unwrap();
            store.append(&[write(1, 7, "back", None), write(1, 8, "back", Some(80))]).unwrap();
        });
        let before = everything(&store);
        let found = store.try_search(&()).unwrap();
        assert_eq!(
            (found.current, found.fresh),
            (vec!["kept".to_owned()], vec!["back".to_owned(), "over".to_owned()])
        );
        let store = match then {
            "crash" => {
                drop(store);
                open(dir.path())
            }
            _ => store,
        };
        assert_eq!(everything(&store), before, "{then}");
        store.tend(Idle::Yes).unwrap();
        let found = store.try_search(&()).unwrap();
        assert_eq!((found.current.len(), found.outdated, found.all.len()), (3, 0, 3), "{then}: {found:?}");
        assert_eq!(everything(&store), before, "{then}");
    }
}

#[test]
fn key_deleted_during_flush_is_not_found() {
    let (dir, gate) = (tempfile::tempdir().unwrap(), Gate::default());
    let store = open_with(dir.path(), &gate);
    store.create().unwrap();
    store.append(&[write(1, 1, "a", Some(1))]).unwrap();
    during_flush(&store, &gate, || {
        store.append(&[write(1, 2, "a", None)]).unwrap();
        let is_current = store.copy().unwrap().view(None, |view| view.is_current("a")).unwrap();
        assert!(!is_current, "the database may have it by now");
    });
    assert!(store.try_search(&()).unwrap().current.is_empty());
}

#[test]
fn long_journal_is_rotated_with_unflushed_rows() {
    let (dir, gate) = (tempfile::tempdir().unwrap(), Gate::default());
    let store = open_with(dir.path(), &gate);
    store.create().unwrap();
    let large = Value::from(vec![7; 1 << 20]);
    let large_write =
        |n: u64| Write { position: at(1, n), key: format!("k{n}").into(), value: Some(large.clone()) };
    for n in 1..=8 {
        store.append(&[large_write(n)]).unwrap();
    }
    let length = || std::fs::metadata(dir.path().join("7/journal")).unwrap().len();
    assert!(length() >= 8 << 20);
    let before = everything(&store);
    store.tend(Idle::No).unwrap();
    assert!(length() < 12 << 20, "{}", length());
    store.append(&[large_write(9)]).unwrap();
    drop(store);
    let store = open(dir.path());
    assert_eq!(store.last(), Some(at(1, 9)));
    assert_eq!(everything(&store).1[..8], before.1[..]);
}

/// Journals of older builds have no `fresh`, `doomed` or `stored_rows` in their base, and must stay readable.
#[test]
fn old_base_record_has_no_unflushed_changes() {
    let base = Content::default().base("database-1");
    let mut json = serde_json::to_value(Record::Base(base)).unwrap();
    for field in ["fresh", "doomed", "stored_rows"] {
        assert!(json["base"].as_object_mut().unwrap().remove(field).is_some());
    }
    let Record::Base(read) = serde_json::from_value(json).unwrap() else { panic!("another record") };
    assert!(read.fresh.is_empty() && read.pending_deletes.is_empty());
}

#[test]
fn failed_file_removal_is_an_error_and_retried() {
    let disk = disk::sim::SimDisk::new();
    let store = open(&disk.path(""));
    store.create().unwrap();
    store.delete().unwrap();
    disk.inject(disk::sim::Fault::failing("7.gone", &[disk::CallKind::Remove]));
    assert!(store.tend(Idle::Yes).is_err(), "else it would be tried again at once, for ever");
    disk.heal();
    assert!(!store.tend(Idle::Yes).unwrap());
}

#[test]
fn create_removes_files_of_previous_copy() {
    let dir = tempfile::tempdir().unwrap();
    let store = open(dir.path());
    store.create().unwrap();
    store.append(&[write(1, 1, "a", Some(1))]).unwrap();
    store.create().unwrap();
    let names = std::fs::read_dir(dir.path()).unwrap().map(|entry| entry.unwrap().file_name());
    assert_eq!(names.collect::<Vec<_>>(), ["7"]);
}

#[test]
fn a_torn_tail_loses_only_what_was_not_acknowledged() {
    let dir = tempfile::tempdir().unwrap();
    let store = open(dir.path());
    store.create().unwrap();
    store.append(&[write(1, 1, "a", Some(1))]).unwrap();
    let acknowledged = everything(&store);
    store.append(&[write(1, 2, "b", Some(2)), write(1, 3, "c", Some(3))]).unwrap();
    drop(store);
    let path = dir.path().join("7/journal");
    let bytes = std::fs::read(&path).unwrap();
    let end = bytes.iter().rposition(|byte| *byte != 0).unwrap();
    std::fs::write(&path, &bytes[..end - 6]).unwrap();
    let store = open(dir.path());
    assert_eq!(everything(&store), acknowledged, "the group was torn, so all of it is gone");
    store.append(&[write(2, 2, "b", Some(5))]).unwrap();
    drop(store);
    assert_eq!(open(dir.path()).last(), Some(at(2, 2)));
}

#[test]
fn damaged_copy_keeps_its_journaled_rows_but_is_not_full() {
    for harm in ["journal", "database"] {
        let dir = tempfile::tempdir().unwrap();
        let store = open(dir.path());
        store.create().unwrap();
        store.append(&[write(1, 1, "a", Some(1))]).unwrap();
        store.append(&[write(1, 2, "b", Some(1))]).unwrap();
        drop(store);
        let copy = dir.path().join("7");
        if harm == "journal" {
            let mut bytes = std::fs::read(copy.join("journal")).unwrap();
            bytes[40] ^= 1;
            std::fs::write(copy.join("journal"), bytes).unwrap();
        } else {
            std::fs::remove_file(damage::file(dir.path(), "database")).unwrap();
        }
        let store = open(dir.path());
        let (state, rows) = everything(&store);
        assert!(!state.full && rows.len() == 2, "{harm}");
        store.create().unwrap();
        assert_eq!(store.last(), Some(Position::default()));
    }
}

#[test]
fn deleted_copy_is_removed_and_can_be_recreated() {
    let dir = tempfile::tempdir().unwrap();
    let store = open(dir.path());
    store.create().unwrap();
    store.append(&[write(1, 1, "a", Some(1))]).unwrap();
    store.tend(Idle::Yes).unwrap();
    store.delete().unwrap();
    assert!(matches!(store.get("a"), Err(StoreError::Missing)));
    assert!(store.tend(Idle::No).unwrap(), "its files go once nobody waits");
    assert!(!store.tend(Idle::Yes).unwrap());
    assert_eq!(std::fs::read_dir(dir.path()).unwrap().count(), 0);
    store.create().unwrap();
    assert_eq!(store.get("a").unwrap(), None);
    assert!(store.try_search(&()).unwrap().current.is_empty());
}

#[test]
fn a_batch_of_actions_has_a_result_for_each_and_refuses_gaps() {
    let dir = tempfile::tempdir().unwrap();
    let store = open(dir.path());
    let actions = [
        StoreAction::Create,
        StoreAction::Adopt(Epoch(3)),
        StoreAction::Append(vec![write(3, 1, "a", Some(1)).into()]),
        StoreAction::Append(vec![write(3, 2, "b", Some(2)).into()]),
        StoreAction::ReadKeys(vec!["a".into(), "none".into()]),
        StoreAction::Append(vec![write(3, 9, "c", Some(2)).into()]),
    ];
    let results = store.carry_out_all(&actions);
    assert_eq!(results.len(), 6);
    assert!(results[..4].iter().all(|result| *result == StoreResult::Done));
    let StoreResult::Writes(writes) = &results[4] else { panic!("{:?}", results[4]) };
    assert_eq!(writes[0], write(3, 1, "a", Some(1)));
    assert_eq!((writes[1].position, &writes[1].value), (Position::default(), &None));
    assert_eq!(results[5], StoreResult::Failed);
    assert_eq!(store.last(), Some(at(3, 2)));
}

fn alive(copy: &dyn ReplicaStore) -> (StoreState, Vec<Write>) {
    let (state, writes) = everything(copy);
    (state, writes.into_iter().filter(|write| write.value.is_some()).collect())
}

/// Returns the mutating action for `choice`, if it is valid in the current state.
fn drawn(
    choice: u64,
    random: &mut dyn FnMut(u64) -> u64,
    model: &MemoryStore,
    epoch: &mut u64,
    base: &mut Position,
) -> Option<StoreAction> {
    let state = model.state().unwrap().unwrap();
    let last = state.tail.last();
    Some(match choice {
        0..=5 => {
            let writes: Vec<Write> = (1..=1 + random(4))
                .map(|i| {
                    let x = (random(4) > 0).then(|| random(100));
                    write(*epoch, last.n + i, &format!("k{:02}", random(15)), x)
                })
                .collect();
            // The ids must survive whatever the writes survive.
            let entry = |write: Write| LogEntry {
                id: Some(WriteId::new(write.position.n % 5, write.position.n, 1)),
                write,
            };
            StoreAction::Append(writes.into_iter().map(entry).collect())
        }
        6 => {
            *epoch += 1;
            StoreAction::Adopt(Epoch(*epoch))
        }
        7 => {
            *base = last;
            StoreAction::BeginFill { base: last, writers: state.tail.writers.clone() }
        }
        8 if !state.full => {
            let mut keys: Vec<u64> = (0..random(6)).map(|_| random(15)).collect();
            keys.sort_unstable();
            keys.dedup();
            let upto = keys.last().filter(|_| random(2) == 0).map(|key| format!("k{key:02}").into());
            let writes =
                keys.iter().map(|key| write(*epoch, random(base.n + 1), &format!("k{key:02}"), Some(7)));
            let chunk = Chunk { after: None, upto, at: *base, writes: writes.collect(), total_bytes: None };
            StoreAction::FillRange { epoch: Epoch(*epoch), base: *base, chunk }
        }
        9 => StoreAction::EndFill,
        _ => return None,
    })
}

/// The disk store and the model execute the same random actions, and must agree after each, despite random crashes and flushes.
#[test]
fn random_actions_match_the_model() {
    let mut seed = 0x9e37_79b9_7f4a_7c15_u64;
    let mut random = move |below: u64| {
        seed = seed.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1_442_695_040_888_963_407);
        (seed >> 33) % below
    };
    let (dir, gate) = (tempfile::tempdir().unwrap(), Gate::default());
    let (mut store, model) = (open_with(dir.path(), &gate), MemoryStore::default());
    for copy in [&store as &dyn ReplicaStore, &model] {
        copy.create().unwrap();
    }
    let mut epoch = 1;
    let mut base = at(0, 0);
    for step in 0..600 {
        let choice = random(12);
        if choice == 10 {
            drop(std::mem::replace(&mut store, Kept::open(dir.path().join("none"), Gate::default())));
            store = open_with(dir.path(), &gate);
            continue;
        }
        let Some(action) = drawn(choice, &mut random, &model, &mut epoch, &mut base) else {
            match random(2) {
                0 => compaction::compact(&store),
                _ => _ = store.tend(Idle::Yes).unwrap(),
            }
            continue;
        };
        let carry_out = || {
            assert_eq!(store.carry_out_all(std::slice::from_ref(&action)), [StoreResult::Done], "{action:?}")
        };
        let moves = random(6) == 0
            && store.copy().unwrap().view(None, |view| view.rows().count() > view.fresh().len()).unwrap();
        if moves {
            compaction::during_renewal(&store, &gate, carry_out);
        } else if random(3) == 0 && store.copy().unwrap().is_behind() {
            during_flush(&store, &gate, carry_out);
        } else {
            carry_out();
        }
        model.carry_out(&action).unwrap();
        assert_eq!(alive(&store), alive(&model), "step {step}: {action:?}");
        let (after, until): (Key, Key) =
            (format!("k{}", random(15)).into(), format!("k{}", random(15)).into());
        let bytes = random(60);
        let part = |copy: &dyn ReplicaStore| copy.read_chunk(Some(&after), Some(&until), bytes).unwrap();
        assert_eq!(part(&store), part(&model), "step {step}: {after} to {until}");
    }
}

/// Range comparison covers values, so the source resends a locally corrupted value with the stamp that is already here.
#[test]
fn fill_replaces_corrupt_value_with_same_stamp() {
    let dir = tempfile::tempdir().unwrap();
    let store = open(dir.path());
    store.create().unwrap();
    store.append(&[write(1, 1, "a", Some(1)), write(1, 2, "b", Some(2))]).unwrap();
    store.tend(Idle::Yes).unwrap();
    store.begin_fill(at(1, 2)).unwrap();
    let writes = vec![write(1, 1, "a", Some(9))];
    let chunk = Chunk { after: None, upto: Some("a".into()), at: at(1, 2), writes, total_bytes: None };
    store.fill_range(Epoch(2), at(1, 2), &chunk).unwrap();
    store.end_fill().unwrap();
    assert_eq!((store.get("a").unwrap(), store.get("b").unwrap()), (Some(value(9)), Some(value(2))));
    drop(store);
    let store = open(dir.path());
    assert_eq!(store.get("a").unwrap(), Some(value(9)));
}

#[test]
fn inaccessible_journal_is_an_error_and_not_removed() {
    let dir = tempfile::tempdir().unwrap();
    let journal = dir.path().join("7").join("journal");
    std::fs::create_dir(journal.parent().unwrap()).unwrap();
    std::os::unix::fs::symlink(&journal, &journal).unwrap();
    assert!(open(dir.path()).state().is_err());
    assert!(std::fs::symlink_metadata(&journal).is_ok());
}

#[test]
fn failed_journal_replacement_blocks_writes() {
    let dir = tempfile::tempdir().unwrap();
    let store = open(dir.path());
    store.create().unwrap();
    store.append(&[write(1, 1, "a", Some(1))]).unwrap();
    let journal = dir.path().join("7").join("journal");
    std::fs::remove_file(&journal).unwrap();
    std::fs::create_dir_all(journal.join("in-the-way")).unwrap();
    assert!(store.close().is_err());
    // The open journal is unlinked, so anything appended to it would be lost.
    let action = StoreAction::Append(vec![write(1, 2, "b", Some(1)).into()]);
    assert_eq!(store.carry_out_all(std::slice::from_ref(&action)), []);
    assert!(store.failing().is_some());
    std::fs::remove_dir_all(&journal).unwrap();
    assert_eq!(store.carry_out_all(&[action]), [StoreResult::Done]);
    assert_eq!(store.failing(), None);
    drop(store);
    assert_eq!(open(dir.path()).last(), Some(at(1, 2)));
}
