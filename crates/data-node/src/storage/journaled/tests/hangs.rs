//! A call that hangs blocks nothing that a heartbeat needs, and nothing overtakes it.

use std::sync::mpsc;
use std::time::Duration;

use super::power::{Machine, put};
use super::*;
use crate::disk::sim::{Fault, SimDisk};
use crate::disk::{CallKind, has_waited_for_calls};
use crate::replica::fork::Fork;
use crate::storage::journaled::evidence;

pub(super) const ALL_CALLS: [CallKind; 6] =
    [CallKind::Read, CallKind::Write, CallKind::Sync, CallKind::Lookup, CallKind::Change, CallKind::Remove];

fn until(condition: impl Fn() -> bool) {
    while !condition() {
        std::thread::yield_now();
    }
}

/// Heals the disk even if the test fails, so that its threads end.
struct Healing<'a>(&'a SimDisk);

impl Drop for Healing<'_> {
    fn drop(&mut self) {
        self.0.heal();
    }
}

#[test]
fn hung_read_blocks_neither_writes_nor_heartbeats() {
    let Machine { disk, lower: store, .. } = &Machine::with_rows(&["a"]);
    disk.inject(Fault::hanging("database", &[CallKind::Read]));
    std::thread::scope(|scope| {
        let (_healing, (done, finished)) = (Healing(disk), mpsc::channel());
        let reads = (scope.spawn(|| store.get("a").unwrap()), scope.spawn(|| store.try_search(&()).unwrap()));
        until(|| disk.hung_calls() == 2);
        scope.spawn(move || {
            put(store, "a", Some(2));
            disk.inject(Fault::hanging("", &ALL_CALLS));
            done.send((store.size(), store.failing(), store.compaction_bytes(), store.integrity().kept))
                .unwrap();
        });
        let reported = finished.recv_timeout(Duration::from_secs(60)).unwrap();
        assert_eq!(reported, (Some(CopySize { vectors: 1, bytes: 2 }), None, None, None));
        disk.heal();
        assert_eq!((reads.0.join().unwrap(), reads.1.join().unwrap()), (Some(value(2)), 1));
    });
}

#[test]
fn copy_is_not_recreated_while_a_call_on_its_files_is_outstanding() {
    let Machine { disk, lower: store, .. } = &Machine::with_rows(&["a"]);
    disk.inject(Fault::hanging("database", &[CallKind::Read]));
    std::thread::scope(|scope| {
        let _healing = Healing(disk);
        scope.spawn(|| store.get("a"));
        until(|| disk.hung_calls() == 1);
        let (changes, creating) = (disk.image().changes(), scope.spawn(|| store.create().unwrap()));
        until(|| has_waited_for_calls(&store.dir) || creating.is_finished());
        assert!(store.last().is_none());
        assert!(!creating.is_finished() && disk.image().changes() == changes);
    });
    assert_eq!(store.size(), Some(CopySize::default()));
}

/// Regression: maintenance removed the new, empty directory. The copy then counted as damaged, and its rows were not saved.
#[test]
fn rows_are_displaced_although_maintenance_removes_their_empty_directory() {
    for (files, kind) in [("displaced", CallKind::Lookup), ("", CallKind::Sync)] {
        let Machine { disk, lower: store, .. } = &Machine::with_rows(&["a", "b"]);
        disk.inject(Fault::hanging(files, &[kind]));
        std::thread::scope(|scope| {
            let _healing = Healing(disk);
            let saving = scope.spawn(|| store.displace(&[Fork { after: at(1, 1), epoch: Epoch(2), id: 0 }]));
            until(|| disk.hung_calls() == 1);
            evidence::release_databases(&store.dir);
            disk.heal();
            saving.join().unwrap().unwrap();
        });
        assert_eq!(store.repairs.shared.displaced.list()[0].1.rows, 1);
    }
}
