//! A copy saves the rows that a restarted primary lacks, and no others.

use super::power::{Machine, losses};
use super::*;
use crate::disk::sim::Image;
use crate::replica::fork::Fork;
use crate::replica::tail::TailEntry;
use crate::replica::wire::Request;
use crate::storage::journaled::displaced::Reader;

const FORK: Fork = Fork { after: Position { epoch: Epoch(1), n: 1 }, epoch: Epoch(2), id: 0 };

/// Returns the forks that `store` sends as the primary of `epoch`, without their random ids.
fn forks_in(store: &Kept<Plain>, epoch: u64) -> Vec<Fork> {
    store.forks_in(Epoch(epoch)).into_iter().map(|fork| Fork { id: 0, ..fork }).collect()
}

/// Returns a copy with the first `count` writes of epoch 1.
fn with_writes(dir: &Path, count: usize) -> Kept<Plain> {
    let store = open(dir);
    store.create().unwrap();
    store
        .append(&[write(1, 1, "a", Some(1)), write(1, 2, "b", Some(2)), write(1, 3, "a", None)][..count])
        .unwrap();
    store
}

fn restarted(dir: &Path, count: usize) -> Kept<Plain> {
    drop(with_writes(dir, count));
    open(dir)
}

fn adopt(store: &Kept<Plain>, epoch: u64, last: Position, forks: &[Fork]) {
    store.observe_primary(&Request::Adopt { epoch: Epoch(epoch), marks: vec![last] }, forks.to_vec());
    store.adopt(Epoch(epoch)).unwrap();
}

/// Cuts the copy back to the first write, as a primary of epoch 2 with these forks. Returns the displaced rows.
fn cut_back(store: &Kept<Plain>, forks: &[Fork]) -> Vec<Write> {
    let writes = vec![write(1, 1, "a", Some(1)), write(0, 0, "b", None)];
    let alignment =
        Alignment { expect: at(1, 3), common: at(1, 1), tail: Vec::new(), writes, last: at(1, 1) };
    store.observe_primary(&Request::align(Epoch(2), alignment.clone()), forks.to_vec());
    store.align(&alignment).unwrap();
    assert_eq!(store.get("b").unwrap(), None);
    let files = store.repairs.shared.displaced.list();
    files.iter().flat_map(|(path, _)| Reader::open(path).unwrap().next_rows().unwrap()).collect()
}

#[test]
fn failover_to_a_running_replica_displaces_nothing() {
    let dirs = [(); 2].map(|()| tempfile::tempdir().unwrap());
    let primary = restarted(dirs[0].path(), 1);
    adopt(&primary, 1, at(1, 1), &[]);
    let forks = forks_in(&primary, 2);
    assert_eq!(forks, []);
    assert_eq!(cut_back(&with_writes(dirs[1].path(), 3), &forks), []);
}

#[test]
fn restarted_primary_displaces_writes_and_deletes_even_after_another_restart() {
    let dirs = [(); 2].map(|()| tempfile::tempdir().unwrap());
    let primary = restarted(dirs[0].path(), 1);
    assert_eq!(forks_in(&primary, 2), [FORK]);
    primary.append(&[write(2, 2, "c", Some(3))]).unwrap();
    drop(primary);
    let forks = forks_in(&open(dirs[0].path()), 3);
    assert_eq!(forks, [FORK, Fork { after: at(2, 2), epoch: Epoch(3), id: 0 }]);

    let replica = with_writes(dirs[1].path(), 3);
    assert_eq!(cut_back(&replica, &[FORK]), [write(0, 0, "a", None), write(1, 2, "b", Some(2))]);
    assert_eq!(forks_in(&replica, 3), [FORK], "it passes the fork on as the next primary");
}

#[test]
fn copy_with_a_damaged_file_of_forks_opens_and_records_new_ones() {
    let dir = tempfile::tempdir().unwrap();
    let primary = restarted(dir.path(), 1);
    primary.append(&[write(2, 2, "c", Some(3))]).unwrap();
    let file = primary.dir.join("forks.json");
    drop(primary);
    assert!(file.exists());
    std::fs::write(&file, "{").unwrap();

    let primary = open(dir.path());
    assert!(primary.get("c").unwrap().is_some());
    primary.append(&[write(3, 3, "d", Some(4))]).unwrap();
    drop(primary);
    let forks = forks_in(&open(dir.path()), 4);
    assert_eq!(forks.first(), Some(&Fork { after: at(2, 2), epoch: Epoch(3), id: 0 }));
}

#[test]
fn restarted_replica_is_checked_only_once_it_has_caught_up() {
    let dir = tempfile::tempdir().unwrap();
    let replica = restarted(dir.path(), 1);
    adopt(&replica, 1, at(1, 3), &[]);
    replica.append(&[write(1, 2, "b", Some(2))]).unwrap();
    assert_eq!(forks_in(&replica, 2), [Fork { after: at(1, 2), epoch: Epoch(2), id: 0 }]);
    replica.append(&[write(1, 3, "a", None)]).unwrap();
    assert_eq!(forks_in(&replica, 2), []);
}

#[test]
fn primary_that_yields_leaves_no_fork() {
    let dirs = [(); 2].map(|()| tempfile::tempdir().unwrap());
    let yielding = restarted(dirs[0].path(), 1);
    let ahead = with_writes(dirs[1].path(), 2);
    adopt(&ahead, 2, at(1, 1), &forks_in(&yielding, 2));
    assert_eq!(forks_in(&ahead, 3), []);
    assert!(ahead.repairs.shared.displaced.list().is_empty());

    let tail = vec![TailEntry { position: at(1, 2), key: "b".into(), id: None }];
    let writes = vec![write(1, 2, "b", Some(2))];
    let alignment = Alignment { expect: at(1, 1), common: at(1, 1), tail, writes, last: at(1, 2) };
    yielding.observe_primary(&Request::align(Epoch(3), alignment.clone()), Vec::new());
    yielding.align(&alignment).unwrap();
    assert_eq!(forks_in(&yielding, 4), []);
}

#[test]
fn copy_stays_as_it_is_while_its_rows_cannot_be_saved() {
    let dir = tempfile::tempdir().unwrap();
    let replica = with_writes(dir.path(), 3);
    let partial = dir.path().join("7.damaged/displaced-1-3.partial");
    std::fs::create_dir_all(dir.path().join("7.damaged/displaced-1-3.jsonl/file")).unwrap();
    let base = at(2, 9);
    replica
        .observe_primary(&Request::Open { epoch: Epoch(2), base, writers: Default::default() }, vec![FORK]);
    let before = everything(&replica);
    assert_eq!(
        replica.carry_out_all(&[StoreAction::BeginFill { base, writers: Default::default() }]),
        [],
        "the shell retries"
    );
    assert!(replica.failing().is_some() && !partial.exists());
    assert_eq!(everything(&replica), before);

    std::fs::remove_dir_all(dir.path().join("7.damaged")).unwrap();
    assert_eq!(
        replica.carry_out_all(&[StoreAction::BeginFill { base, writers: Default::default() }]),
        [StoreResult::Done]
    );
    assert_eq!(replica.repairs.shared.displaced.list()[0].1.rows, 2);
}

#[test]
pub(super) fn displaced_rows_are_durable_before_the_copy_changes() {
    let name = "7.damaged/displaced-1-2.jsonl";
    let survivors = |image: Image| {
        let machine = Machine::boot(image);
        let saved = Reader::open(&machine.disk.path(name)).and_then(|mut reader| reader.next_rows());
        (machine.lower.last().unwrap(), saved.ok())
    };
    let machine = Machine::with_rows(&["a", "b"]);
    let base = at(2, 9);
    machine
        .lower
        .observe_primary(&Request::Open { epoch: Epoch(2), base, writers: Default::default() }, vec![FORK]);
    machine.disk.record();
    machine.lower.begin_fill(base).unwrap();
    for image in machine.disk.take_history() {
        for loss in losses() {
            let (last, saved) = survivors(image.after_power_failure(loss));
            assert!(
                last == at(1, 2) || saved == Some(vec![write(1, 2, "b", Some(1))]),
                "{loss:?}: {saved:?}"
            );
        }
    }
    machine.lower.repairs.shared.displaced.remove(&machine.disk.path(name)).unwrap();
    for loss in losses() {
        assert_eq!(survivors(machine.disk.image().after_power_failure(loss)), (base, None), "{loss:?}");
    }
}
