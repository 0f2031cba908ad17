//! Cuts the power after every change to the disk, and opens what is left.

use ruvector_cluster_effort::quick_or_full;
use ruvector_cluster_protocol::hashing::Cut;

use super::log::Log;
use super::*;
use crate::disk::sim::{Fault, Image, Loss, SimDisk, assert_syncs_are_needed};
use crate::disk::{CallKind, File, Mode};
use crate::storage::journaled::halves::Division;
use crate::store::content::Stage;

/// The state and the rows of a copy, if there is one.
type Seen = Option<(StoreState, Cuts, Vec<Write>)>;

/// A shard, and the one that a split makes of it.
pub(super) struct Machine {
    pub(super) disk: SimDisk,
    pub(super) lower: Arc<Kept<Log>>,
    pub(super) upper: Arc<Kept<Log>>,
}

pub(super) fn losses() -> impl Iterator<Item = Loss> {
    Loss::kinds(quick_or_full(1, 6))
}

impl Machine {
    pub(super) fn boot(image: Image) -> Self {
        let disk = SimDisk::with_image(image);
        let [lower, upper] = ["7", "9"].map(|name| Arc::new(Kept::open(disk.path(name), ())));
        Self { disk, lower, upper }
    }

    /// Returns a machine with a flushed copy that has these keys.
    pub(super) fn with_rows(keys: &[&str]) -> Self {
        let machine = Self::boot(Image::default());
        machine.lower.create().unwrap();
        keys.iter().for_each(|key| put(&machine.lower, key, Some(1)));
        machine.lower.close().unwrap();
        machine
    }

    /// Makes the disk fail to read the row of `key`, and lets the copy find that out.
    pub(super) fn fail_to_read(&self, key: &str) {
        let copy = self.lower.copy().unwrap();
        let name = copy.database_path().file_name().unwrap().to_string_lossy().into_owned();
        self.disk.inject(Fault::unreadable(&name, copy.database().unwrap().offsets_of(key)));
        assert!(self.lower.get(key).is_err());
    }

    pub(super) fn split(&self) {
        let mut division =
            Division::start(self.lower.clone(), self.upper.clone(), CutRule::default()).unwrap();
        while division.advance(Idle::No).unwrap() > 0 {}
        division.cut(Cut::new(ShardId(7), ShardId(9), Epoch(2))).unwrap();
        division.release();
    }

    /// Returns what the copies serve, once they have searched their kept files.
    fn seen(&self) -> [Seen; 2] {
        [&self.lower, &self.upper].map(|store| {
            let state = store.state().unwrap()?;
            store.search_files();
            let findings = store.integrity();
            assert_eq!(findings.found_files > 0, findings.found_rows > 0, "{findings:?}");
            Some((state, store.cuts(), store.read_chunk(None, None, u64::MAX).unwrap().writes))
        })
    }

    /// Runs `act`. After a power failure or a kill at any time, each copy must be as before or as after. Once `act` has returned, it
    /// must be as after.
    fn step(&self, act: impl FnOnce(&Self)) {
        let before = Self::boot(self.disk.image()).seen();
        self.disk.record();
        act(self);
        let (history, after) = (self.disk.take_history(), Self::boot(self.disk.image()).seen());
        for (store, seen) in [&self.lower, &self.upper].into_iter().zip(&after) {
            assert_eq!(store.state().unwrap().as_ref(), seen.as_ref().map(|(state, ..)| state));
            let rows = seen.iter().flat_map(|(.., rows)| rows);
            assert_eq!(
                rows.filter(|row| row.value.is_some()).count() as u64,
                store.size().map_or(0, |size| size.vectors)
            );
        }
        for (at, image) in history.iter().enumerate().skip(1) {
            let check = |seen: &[Seen; 2], why: &str| {
                let is_running = at + 1 < history.len();
                // A range of a fill need not be atomic.
                let is_filling = |seen: &Seen| seen.as_ref().is_some_and(|(state, ..)| !state.full);
                for shard in 0..2 {
                    let (seen, before, after) = (&seen[shard], &before[shard], &after[shard]);
                    let is_allowed = seen == after
                        || is_running
                            && (seen == before || [seen, before, after].into_iter().all(is_filling));
                    assert!(is_allowed, "{why} after change {at} of {}: {seen:?}", history.len() - 1);
                }
                let is_cut = seen[0].as_ref().is_some_and(|(_, cuts, _)| !cuts.is_empty());
                assert!(!is_cut || seen[1].is_some(), "{why} after change {at}: the upper half is gone");
            };
            for loss in losses() {
                check(&Self::boot(image.after_power_failure(loss)).seen(), &format!("{loss:?}"));
            }
            // After a kill, the node serves what is not on disk yet. So it has to sync that first.
            let restarted = Self::boot(image.clone());
            let served = restarted.seen();
            check(&served, "a kill");
            let left = Self::boot(restarted.disk.image().after_power_failure(Loss::All)).seen();
            // A deleted copy may return. It is then deleted again, like that of a node which was down.
            assert!(
                served.iter().zip(&left).all(|(served, left)| served.is_none() || served == left),
                "a kill after change {at}"
            );
        }
    }

    /// Requires that a file has `content` after any power failure.
    fn assert_durable(&self, name: &str, content: &[u8]) {
        for loss in losses() {
            let disk = SimDisk::with_image(self.disk.image().after_power_failure(loss));
            assert_eq!(disk::read(&disk.path(name)).ok().as_deref(), Some(content), "{name}, {loss:?}");
        }
    }
}

pub(super) fn put(store: &Kept<Log>, key: &str, x: Option<u64>) {
    store.append(&[write(1, store.last().unwrap().n + 1, key, x)]).unwrap();
}

fn flush(store: &Kept<Log>) {
    while store.tend(Idle::Yes).unwrap() {}
}

#[test]
fn appends_and_flushes() {
    let machine = Machine::boot(Image::default());
    machine.step(|m| m.lower.create().unwrap());
    machine.step(|m| m.lower.adopt(Epoch(1)).unwrap());
    // It has several sectors, so it can be torn.
    let long = Write { value: Some("x".repeat(1_500).into()), ..write(1, 2, "b", None) };
    machine.step(|m| m.lower.append(&[write(1, 1, "a", Some(1)), long]).unwrap());
    machine.step(|m| flush(&m.lower));
    machine.step(|m| put(&m.lower, "b", None));
    machine.step(|m| m.lower.close().unwrap());
    machine.step(|m| put(&m.lower, "a", Some(2)));
    machine.step(|m| m.lower.delete().unwrap());
    machine.step(|m| m.lower.create().unwrap());
}

#[test]
fn manifest_in_a_file() {
    let machine = Machine::with_rows(&["a"]);
    for letter in ["y", "z"] {
        put(&machine.lower, &letter.repeat(33_000), Some(1));
        machine.step(|m| m.lower.close().unwrap());
    }
}

#[test]
fn compaction() {
    let machine = Machine::with_rows(&["a", "b", "c"]);
    put(&machine.lower, "b", None);
    machine.step(|m| assert!(m.lower.compact(&m.lower.copy().unwrap()).unwrap()));
    machine.step(|m| put(&m.lower, "d", Some(4)));
}

#[test]
fn fill_that_bypasses_the_journal() {
    let (machine, base) = (Machine::boot(Image::default()), at(1, 9));
    machine.lower.create().unwrap();
    machine.step(|m| m.lower.begin_fill(base).unwrap());
    let writes =
        (1..4).map(|n| Write { value: Some("x".repeat(200).into()), ..write(1, n, &format!("k{n}"), None) });
    let chunk = Chunk { after: None, upto: None, at: base, writes: writes.collect(), total_bytes: None };
    machine.step(|m| m.lower.fill_range(Epoch(1), base, &chunk).unwrap());
    assert!(machine.lower.copy().unwrap().has_unlisted_rows());
    machine.step(|m| m.lower.end_fill().unwrap());
}

pub(super) const KEYS: [&str; 4] = ["vector-74", "vector-28", "vector-297", "vector-123"];

#[test]
fn split() {
    let machine = Machine::with_rows(&KEYS);
    put(&machine.lower, KEYS[0], Some(2));
    machine.step(Machine::split);
    machine.step(|m| put(&m.upper, KEYS[3], Some(3)));
}

#[test]
fn split_with_an_unreadable_row() {
    let machine = Machine::with_rows(&KEYS);
    machine.fail_to_read(KEYS[3]);
    machine.step(Machine::split);
}

#[test]
fn repair() {
    for has_links in [true, false] {
        let machine = Machine::with_rows(&["a", "b", "c"]);
        machine.fail_to_read("b");
        if !has_links {
            // A copy of the file has to read all of it.
            machine.disk.refuse_links();
            machine.disk.heal();
            machine.step(|m| m.lower.copy().unwrap().keep_for(&m.lower.copy().unwrap()).unwrap());
            machine.fail_to_read("b");
        }
        machine.step(|m| flush(&m.lower));
        assert_eq!(machine.lower.integrity().repaired_files, 1);
        machine.lower.give_up(machine.lower.missing_rows(None).unwrap().1, Stage::Lost);
        machine.assert_durable("7.damaged/lost-ids", b"\"b\"\n");
        machine.disk.heal();
        machine.step(|m| assert_eq!(m.lower.search_files(), FileSearch::Exhausted));
        assert_eq!(machine.lower.get("b").unwrap(), Some(value(1)));
    }
}

#[test]
fn salvage() {
    let machine = Machine::with_rows(&["a", "b"]);
    let journal = File::open(&machine.disk.path("7/journal"), Mode::Write).unwrap();
    journal.write_at(b"damage", 20).and_then(|()| journal.sync_all()).unwrap();
    let damaged = disk::read(&machine.disk.path("7/journal")).unwrap();
    let restarted = Machine::boot(machine.disk.image().after_power_failure(Loss::Nothing));
    restarted.assert_durable("7.damaged/copy/journal", &damaged);
    for loss in losses() {
        assert_eq!(
            Machine::boot(restarted.disk.image().after_power_failure(loss)).lower.size().unwrap().vectors,
            2
        );
    }
}

#[test]
fn directory_that_was_deleted_while_open() {
    let machine = Machine::with_rows(&["a"]);
    disk::remove(&machine.disk.path("7")).and_then(|()| disk::sync_parent(&machine.disk.path("7"))).unwrap();
    machine.lower.check_files().unwrap();
    flush(&machine.lower);
    machine.step(|m| put(&m.lower, "b", Some(2)));
}

#[test]
fn directory_that_an_operator_has_just_moved_into_place() {
    let disk = Machine::with_rows(&["a"]).disk;
    let (place, aside) = (disk.path("7"), disk.path("aside"));
    disk::rename(&place, &aside).and_then(|()| disk::sync_parent(&place)).unwrap();
    disk::rename(&aside, &place).unwrap();
    Machine::boot(disk.image()).step(|m| put(&m.lower, "b", Some(2)));
}

/// The kernel drops the pages of a failed sync, so repeating only the sync would acknowledge a write that is not on disk.
#[test]
fn failed_syncs() {
    let machine = Machine::with_rows(&["a"]);
    let append = [StoreAction::Append(vec![write(1, 2, "b", Some(2)).into()])];
    machine.step(|m| {
        m.disk.inject(Fault::failing("", &[CallKind::Sync]));
        assert_eq!(m.lower.carry_out_all(&append), []);
        m.disk.heal();
        assert_eq!(m.lower.carry_out_all(&append), [StoreResult::Done]);
    });
}

#[test]
fn each_sync_is_needed() {
    assert_syncs_are_needed(
        "crates/data-node/src",
        &[
            node_files::identity_and_age,
            node_files::collections,
            salvage,
            directory_that_an_operator_has_just_moved_into_place,
            directory_that_was_deleted_while_open,
            appends_and_flushes,
            compaction,
            split,
            repair,
            manifest_in_a_file,
            super::forks::displaced_rows_are_durable_before_the_copy_changes,
        ],
    );
}
