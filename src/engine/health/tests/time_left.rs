//! Tests the estimate of the time left.

use ruvector_cluster_protocol::wire::{Phase, Report};

use crate::engine::coordinator::decide::{Lane, decide};
use crate::engine::coordinator::tests::world::{World, id};
use crate::engine::coordinator::waiting::PlannedTransfers;
use crate::engine::health::drains;
use crate::engine::health::time_left::Outlook;
use crate::engine::metadata::{Command, ShardRow, Wish};

const MIB: u64 = 1 << 20;

impl World {
    fn planned_transfers(&self) -> PlannedTransfers {
        decide(&self.metadata, &self.leader_view, self.now(), &[Lane::Background])
            .transfers
            .unwrap_or_default()
    }

    /// Lets each running transfer report that it has copied `bytes`.
    fn report_copied(&mut self, bytes: u64) {
        for row in self.metadata.live_migrations().filter(|row| row.phase != Phase::Queued) {
            let report = Report {
                migration: Some(row.id),
                bytes_done: Some(bytes),
                ..Report::new(row.shard, row.epoch)
            };
            self.leader_view.observe_report(row.to.as_ref().unwrap(), &report, self.now_ms);
        }
    }
}

/// The new node receives 12 copies of 2,048 MiB, two at a time, and each at 10 MiB/s.
#[test]
fn time_left_covers_the_transfers_that_wait() {
    let mut world = World::with_large_shards(3, 16);
    world.hold_transfers(true);
    world.join("new", "");
    world.tick_until(|world| world.metadata.live_migrations().any(|row| row.has_begun()));
    let planned = world.planned_transfers();
    let moving =
        |world: &World| Outlook::of(&world.metadata, &world.leader_view, &planned, world.now()).moving();
    assert_eq!((moving(&world).migrations, moving(&world).waiting, moving(&world).eta_ms), (2, 10, None));
    let next = world.metadata.shard(moving(&world).next_shard.unwrap()).unwrap();
    assert!(next.migration.and_then(|id| world.metadata.migration(id)).is_none_or(|row| !row.has_begun()));

    world.run_ms(10_000);
    world.report_copied(100 * MIB);
    let left_mib = 12 * 2_048 - 200;
    assert_eq!(moving(&world).bytes_left, Some(left_mib * MIB));
    assert_eq!(moving(&world).eta_ms.map(|ms| ms / 1_000), Some(left_mib / 20));

    world.set_policy(|policy| policy.max_bytes_per_s = MIB);
    assert_eq!(moving(&world).eta_ms.map(|ms| ms / 1_000), Some(left_mib));

    world.apply(Command::SetPaused { paused: true });
    assert_eq!((moving(&world).migrations, moving(&world).waiting), (2, 0));
}

#[test]
fn drain_has_the_time_of_its_own_transfers() {
    let mut world = World::with_large_shards(4, 16);
    world.hold_transfers(true);
    world.wish("d0", Wish::Drain);
    world.run_ms(10_000);
    world.report_copied(100 * MIB);
    let planned = world.planned_transfers();
    let outlook = Outlook::of(&world.metadata, &world.leader_view, &planned, world.now());
    assert!(outlook.moving().eta_ms > Some(300_000), "{:?}", outlook.moving());
    assert_eq!(outlook.time_left_ms(Some(&id("d0"))), outlook.moving().eta_ms);
    assert_eq!(outlook.time_left_ms(Some(&id("d1"))), None);
}

#[test]
fn throttled_drain_is_not_stalled_by_an_uneven_load() {
    let mut world = World::with_large_shards(4, 16);
    let is_busy = |row: &&ShardRow| row.primary == Some(id("d1"));
    world.load = world.metadata.shards().filter(is_busy).map(|row| (row.id, (900_000, 0))).collect();
    world.set_policy(|policy| policy.max_bytes_per_s = MIB);
    world.wish("d0", Wish::Drain);
    world.run_ms(30_000);
    assert!(world.metadata.copies_of(&id("d0")) > 3);
    assert_eq!(drains::blocked(&world.metadata, &world.leader_view, &id("d0"), world.now(), 16), []);
}
