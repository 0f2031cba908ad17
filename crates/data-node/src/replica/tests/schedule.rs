//! Tests with random schedules. Any message may be delayed, lost or duplicated. Any node may crash between two steps, and any
//! store may fail temporarily. Meanwhile the coordinator fails over and migrates. Seeds make each run repeatable.

use ruvector_cluster_effort::quick_or_full;
use ruvector_cluster_protocol::wire::MigrationKind;

use super::world::*;

/// SplitMix64 (Steele, Lea and Flood, 2014).
pub(super) struct Random(pub(super) u64);

impl Random {
    fn next(&mut self) -> u64 {
        self.0 = self.0.wrapping_add(0x9E37_79B9_7F4A_7C15);
        let z = (self.0 ^ (self.0 >> 30)).wrapping_mul(0xBF58_476D_1CE4_E5B9);
        let z = (z ^ (z >> 27)).wrapping_mul(0x94D0_49BB_1331_11EB);
        z ^ (z >> 31)
    }

    pub(super) fn below(&mut self, bound: usize) -> usize {
        (self.next() % bound as u64) as usize
    }

    fn pick<'a, T>(&mut self, from: &'a [T]) -> &'a T {
        &from[self.below(from.len())]
    }
}

fn act(world: &mut World, random: &mut Random, counter: &mut u64) {
    let names = world.names();
    let name = random.pick(&names).clone();
    match random.below(100) {
        0..45 => deliver_any(world, random),
        45..65 => world.complete_store(&name),
        65..73 => world.install(&name),
        73..83 => {
            *counter += 1;
            let near = if random.below(4) == 0 { name } else { world.coordinator.primary.clone() };
            let i = random.below(4);
            match random.below(6) {
                0 => drop(world.read(&near, &format!("k{i}"))),
                1 => drop(world.delete(&near, &format!("d{i}"))),
                2 => drop(world.put(&near, &format!("d{i}"), &format!("{counter}"))),
                _ => drop(world.put(&near, &format!("k{i}"), &format!("{counter}"))),
            }
        }
        83..90 => world.tick(random.below(60) as u64),
        90..96 => world.heartbeat(&name),
        96 => world.expire(&name),
        97 if random.below(8) == 0 => {
            let stored = random.below(3);
            world.crash(&name, stored);
        }
        97 if random.below(6) == 0 => {
            if world.stuck.contains(&name) {
                world.repair_store(&name)
            } else {
                world.fail_store(&name)
            }
        }
        98 => world.restart(&name),
        99 if random.below(4) == 0 => migrate(world, random),
        _ => {}
    }
}

fn deliver_any(world: &mut World, random: &mut Random) {
    if world.messages.is_empty() {
        return;
    }
    // Usually deliver the oldest message, so that the run makes progress.
    let bound = if random.below(3) == 0 { world.messages.len() } else { 1 };
    let message = world.messages.remove(random.below(bound));
    match random.below(30) {
        0 => world.lose(message),
        1 => {
            if matches!(message, Message::Request { .. }) {
                world.messages.push(message.clone());
            }
            world.deliver(message);
        }
        2 => {
            // It arrives, but its sender sees only a broken connection.
            world.deliver(message.clone());
            if !matches!(message, Message::Failed { .. }) {
                world.lose(message);
            }
        }
        _ => world.deliver(message),
    }
}

fn migrate(world: &mut World, random: &mut Random) {
    let coordinator = &world.coordinator;
    if coordinator.founding {
        return;
    }
    if coordinator.migration.is_some() {
        let cancellable = coordinator
            .migration
            .as_ref()
            .is_some_and(|m| m.phase != ruvector_cluster_protocol::wire::Phase::HandingOver);
        if cancellable && random.below(10) == 0 {
            world.coordinator.abort();
        }
        return;
    }
    let names = world.names();
    let target = random.pick(&names).clone();
    let coordinator = &mut world.coordinator;
    let free = target != coordinator.primary
        && !coordinator.replicas.contains(&target)
        && !coordinator.retiring.contains(&target)
        && !coordinator.down.contains(&target);
    let promotable = target != coordinator.primary && coordinator.in_sync.contains(&target);
    let primary = coordinator.primary.clone();
    if free {
        let copies = coordinator.replicas.len();
        let from = if random.below(2) == 0 { Some(primary) } else { coordinator.replicas.first().cloned() };
        if copies >= 2 {
            coordinator.migrate(MigrationKind::Move, &target, from.as_ref());
        } else {
            coordinator.migrate(MigrationKind::Add, &target, None);
        }
    } else if promotable && !coordinator.down.contains(&target) {
        coordinator.migrate(MigrationKind::Promote, &target, None);
    }
}

fn explore(seed: u64, steps: usize) -> (usize, usize, u64) {
    let mut world = World::new(4, 3);
    world.coordinator.knows_yields = !seed.is_multiple_of(3);
    let mut random = Random(seed);
    let mut counter = 0;
    for step in 0..steps {
        act(&mut world, &mut random, &mut counter);
        if step % 16 == 0 {
            world.check();
        }
    }
    // Heal all faults. Then no acknowledged write may be lost, one primary must serve, and the copies must be equal.
    for name in world.names() {
        world.restart(&name);
        world.repair_store(&name);
    }
    world.run(30_000);
    assert_eq!(world.serving().len(), 1, "seed {seed}: {:?}", world.coordinator);
    world.check();
    assert_eq!(world.contents().len(), 1, "seed {seed}");
    let live = world.coordinator.replicas.len() + 1 + world.coordinator.learners.len();
    assert_eq!(world.coordinator.in_sync.len(), live, "seed {seed}: {:?}", world.coordinator);
    let primary = world.coordinator.primary.clone();
    let ticket = world.put(&primary, "k0", "last");
    world.run(0);
    assert!(matches!(world.reply(ticket), Some(super::Reply::Written { .. })), "seed {seed}");
    (world.acknowledged, world.reads, world.coordinator.epoch)
}

#[test]
fn random_schedules_lose_no_data_and_have_one_primary() {
    let (mut acknowledged, mut reads, mut epochs) = (0, 0, 0);
    for seed in 0..quick_or_full(25, 150) {
        let (a, r, e) = explore(seed, 3_000);
        acknowledged += a;
        reads += r;
        epochs += e;
    }
    // The schedules prove something only if they make enough progress.
    let least = quick_or_full((200, 30, 30), (2_000, 300, 300));
    assert!(acknowledged > least.0 && reads > least.1 && epochs > least.2, "{acknowledged} {reads} {epochs}");
}
