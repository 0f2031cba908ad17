//! Tests of copies on real full disks, and with other temporary faults.

use std::fs::File;
use std::io::Write as _;
use std::path::PathBuf;
use std::process::Command;

use ruvector_cluster_protocol::wire::CopyFault;

use super::*;

/// A small dedicated file system.
struct SmallDisk(tempfile::TempDir);

impl SmallDisk {
    /// Mounts the file system. That requires root; without it, reports the test as skipped and returns `None`.
    fn mount() -> Option<Self> {
        let dir = tempfile::tempdir().unwrap();
        let mounted =
            Command::new("mount").args(["-t", "tmpfs", "-o", "size=16m", "none"]).arg(dir.path()).output();
        if mounted.is_ok_and(|done| done.status.success()) {
            return Some(Self(dir));
        }
        ruvector_cluster_local::skip::for_lack_of("the right to mount a file system");
        None
    }

    fn ballast(&self) -> PathBuf {
        self.0.path().join("ballast")
    }

    fn fill(&self) {
        let mut file = File::create(self.ballast()).unwrap();
        for piece in [64 << 10, 4 << 10, 1] {
            while file.write_all(&vec![1; piece]).is_ok() {}
        }
    }

    fn empty(&self) {
        // A process that another test is starting holds this one's descriptors until its `exec`. Unlinking alone would free the
        // space only then.
        File::create(self.ballast()).unwrap();
        std::fs::remove_file(self.ballast()).unwrap();
    }
}

impl Drop for SmallDisk {
    fn drop(&mut self) {
        Command::new("umount").arg("-l").arg(self.0.path()).status().ok();
    }
}

fn large(n: u64) -> StoreAction {
    let value = Some(Value::from(vec![7; 1 << 20]));
    StoreAction::Append(vec![Write { position: at(1, n), key: format!("k{n}").into(), value }.into()])
}

fn cause(store: &Kept<Plain>) -> Option<CopyFault> {
    store.failing().map(|failing| failing.cause())
}

#[test]
fn compaction_runs_with_the_free_space_that_it_reports() {
    let Some(disk) = SmallDisk::mount() else { return };
    let store = open(disk.0.path());
    store.create().unwrap();
    store.append(&(1..=400).map(|n| write(1, n, &format!("k{n}"), Some(n))).collect::<Vec<_>>()).unwrap();
    store.tend(Idle::Yes).unwrap();
    store.append(&(1..=300).map(|n| write(1, 400 + n, &format!("k{n}"), None)).collect::<Vec<_>>()).unwrap();
    let needed = store.compaction_bytes().unwrap();
    for (free, still_needed) in [(needed / 2, Some(needed)), (needed + 4_096, None)] {
        std::fs::write(disk.ballast(), vec![1; (store.available_bytes().unwrap() - free) as usize]).unwrap();
        while store.tend(Idle::Yes).unwrap() {}
        assert_eq!(store.compaction_bytes(), still_needed);
        disk.empty();
    }
}

#[test]
fn write_on_full_disk_succeeds_once_space_is_free() {
    let Some(disk) = SmallDisk::mount() else { return };
    let store = open(disk.0.path());
    store.create().unwrap();
    store.append(&[write(1, 1, "a", Some(1))]).unwrap();
    let before = everything(&store);
    disk.fill();
    let actions = [large(2), large(3)];
    assert_eq!(store.carry_out_all(&actions), []);
    let failing = store.failing().unwrap();
    assert_eq!(failing.cause(), CopyFault::DiskFull);
    assert!(failing.detail().contains(&*disk.0.path().to_string_lossy()), "{failing:?}");
    assert_eq!(everything(&store), before, "what it has is read");
    disk.empty();
    assert_eq!(store.carry_out_all(&actions), [StoreResult::Done, StoreResult::Done]);
    assert_eq!(store.failing(), None);
    let after = everything(&store);
    drop(store);
    assert_eq!(everything(&open(disk.0.path())), after);
}

#[test]
fn database_is_reopened_after_full_disk() {
    let Some(disk) = SmallDisk::mount() else { return };
    let store = open(disk.0.path());
    store.create().unwrap();
    store.append(&[write(1, 1, "a", Some(1))]).unwrap();
    store.tend(Idle::Yes).unwrap();
    store.append(&[write(1, 2, "a", Some(2)), write(1, 3, "b", Some(3))]).unwrap();
    disk.fill();
    assert!(store.tend(Idle::Yes).is_err());
    assert!(store.tend(Idle::Yes).is_err(), "there is still no room");
    assert_eq!(cause(&store), Some(CopyFault::DiskFull));
    assert_eq!(store.last(), Some(at(1, 3)), "the copy is not lost");
    disk.empty();
    while store.tend(Idle::Yes).unwrap() {}
    assert_eq!(cause(&store), None);
    let found = store.try_search(&()).unwrap();
    assert_eq!((found.current, found.outdated), (vec!["a".to_owned(), "b".to_owned()], 0));
    assert_eq!(store.get("a").unwrap(), Some(value(2)));
}

#[test]
fn deleting_copy_frees_space_for_the_next() {
    let Some(disk) = SmallDisk::mount() else { return };
    let store = open(disk.0.path());
    store.create().unwrap();
    assert_eq!(store.carry_out_all(&[large(1), large(2), large(3)]).len(), 3);
    disk.fill();
    let results = store.carry_out_all(&[StoreAction::Delete, StoreAction::Create, large(1)]);
    assert_eq!(results, [StoreResult::Done, StoreResult::Done, StoreResult::Done]);
    assert_eq!(store.failing(), None);
}

#[test]
fn full_disk_is_reported_before_a_write() {
    let Some(disk) = SmallDisk::mount() else { return };
    let store = open(disk.0.path());
    store.create().unwrap();
    assert_eq!(store.failing(), None);
    // The node measures the space once a second.
    disk.fill();
    store.observe_disk();
    assert_eq!(cause(&store), Some(CopyFault::DiskFull));
    disk.empty();
    store.observe_disk();
    assert_eq!(store.failing(), None);
}

/// The copy is temporarily inaccessible, as when no file descriptor is free.
#[test]
fn failed_open_is_retried() {
    let dir = tempfile::tempdir().unwrap();
    let store = open(dir.path());
    store.create().unwrap();
    store.append(&[write(1, 1, "a", Some(1))]).unwrap();
    let before = everything(&store);
    drop(store);
    let (journal, aside) = (dir.path().join("7/journal"), dir.path().join("aside"));
    std::fs::rename(&journal, &aside).unwrap();
    std::os::unix::fs::symlink(&journal, &journal).unwrap();
    let store = open(dir.path());
    assert!(matches!(store.state(), Err(StoreError::Unreachable(_))));
    assert_eq!(cause(&store), Some(CopyFault::Store));
    std::fs::rename(&aside, &journal).unwrap();
    assert_eq!(everything(&store), before);
    assert_eq!(cause(&store), None);
}

#[test]
fn new_journal_holds_any_amount_of_unflushed_data() {
    let dir = tempfile::tempdir().unwrap();
    let store = open(dir.path());
    store.create().unwrap();
    let value = Value::from(vec![7; 8 << 20]);
    let writes = (1..=4).map(|n| Write {
        position: at(1, n),
        key: format!("k{n}").into(),
        value: Some(value.clone()),
    });
    for write in writes {
        store.append(&[write]).unwrap();
    }
    let before = everything(&store);
    store.copy().unwrap().rebase().unwrap();
    store.append(&[write(1, 5, "last", Some(1))]).unwrap();
    drop(store);
    let store = open(dir.path());
    assert_eq!(store.last(), Some(at(1, 5)));
    assert_eq!(everything(&store).1[..4], before.1[..]);
}

/// A corrupt database must be reported like a system error. Otherwise its node would stay primary, and health would not show it.
#[test]
fn unreadable_database_fails_copy_but_one_bad_row_does_not() {
    let reads: [fn(&Kept<Plain>) -> bool; 2] =
        [|store| store.read(ShardId(7), &"k1".into()).is_ok(), |store| store.try_search(&()).is_ok()];
    for is_read in reads {
        let (dir, gate) = (tempfile::tempdir().unwrap(), Gate::default());
        let store = open_with(dir.path(), &gate);
        store.create().unwrap();
        store.append(&[write(1, 1, "k1", Some(1)), write(1, 2, "k2", Some(2))]).unwrap();
        store.tend(Idle::Yes).unwrap();
        *gate.corrupt.lock().unwrap() = Some("k1");
        assert_eq!((is_read(&store), cause(&store)), (false, None));
        *gate.corrupt.lock().unwrap() = Some("k");
        assert_eq!((is_read(&store), cause(&store)), (false, Some(CopyFault::Store)));
        store.tend(Idle::Yes).unwrap_err();
        assert!(store.failing().unwrap().detail().contains("checksum mismatch"), "reopening it did not help");
        *gate.corrupt.lock().unwrap() = None;
        store.tend(Idle::Yes).unwrap();
        assert_eq!((is_read(&store), cause(&store)), (true, None));
    }
}
