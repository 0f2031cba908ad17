//! Tests of a replica behind a slow link.

use super::large;
use super::world::*;
use super::*;

/// The link's bandwidth.
const BYTES_PER_MS: u64 = 100;
/// A message whose answer takes longer counts as unanswered.
const TRANSPORT_WAIT_MS: u64 = 3_000;

/// The messages in flight to the node, in order, with the time at which each arrives or times out.
#[derive(Default)]
struct Link {
    under_way: VecDeque<(u64, bool, Message)>,
}

impl Link {
    fn send(&mut self, now_ms: u64, message: Message) {
        let bytes = match &message {
            Message::Request { request, .. } => serde_json::to_string(request).unwrap().len(),
            Message::Answer { answer, .. } => serde_json::to_string(answer).unwrap().len(),
            _ => 0,
        };
        let begins_ms = self.under_way.back().map_or(now_ms, |(ends_ms, ..)| (*ends_ms).max(now_ms));
        let ends_ms = begins_ms + bytes as u64 / BYTES_PER_MS;
        let arrives = ends_ms <= now_ms + TRANSPORT_WAIT_MS;
        self.under_way.push_back((ends_ms.min(now_ms + TRANSPORT_WAIT_MS), arrives, message));
    }

    fn arrived(&mut self, now_ms: u64) -> Option<(bool, Message)> {
        let (_, arrives, message) = self.under_way.pop_front_if(|(ends_ms, ..)| *ends_ms <= now_ms)?;
        Some((arrives, message))
    }
}

fn is_to(message: &Message, name: &NodeId) -> bool {
    match message {
        Message::Request { to, .. } | Message::Answer { to, .. } => to == name,
        Message::Failed { .. } | Message::Report { .. } | Message::Outcome { .. } => false,
    }
}

/// Lets 50 ms pass.
fn pass(world: &mut World, link: &mut Link, slow: &NodeId) {
    while let Some((arrives, message)) = link.arrived(world.now_ms) {
        if arrives { world.deliver(message) } else { world.lose(message) }
    }
    for _ in 0..20 {
        while !world.messages.is_empty() {
            let message = world.messages.remove(0);
            if is_to(&message, slow) { link.send(world.now_ms, message) } else { world.deliver(message) }
        }
        world.names().iter().for_each(|name| world.install(name));
        (0..20).for_each(|_| world.names().iter().for_each(|name| world.complete_store(name)));
    }
    world.names().iter().for_each(|name| world.heartbeat(name));
    world.tick(50);
}

#[test]
fn slow_replica_catches_up_without_blocking_writes() {
    let mut world = large::world();
    let (n1, n3) = (node("n1"), node("n3"));
    world.crash(&n3, 0);
    world.put(&n1, "k", "v");
    world.run(3_000);
    assert!(!world.coordinator.in_sync.contains(&n3));
    // As a single message, the missed writes would take 13 s.
    for i in 0..100 {
        world.put(&n1, &format!("k{i:02}"), &"v".repeat(10_000));
        world.run(0);
    }
    world.restart(&n3);
    let mut link = Link::default();
    let mut waiting = VecDeque::new();
    for i in 0..1_000 {
        pass(&mut world, &mut link, &n3);
        if i % 4 == 0 {
            waiting.push_back((world.now_ms, world.put(&n1, &format!("l{}", i % 16), &"w".repeat(2_000))));
        }
        while let Some((begun_ms, ticket)) = waiting.front() {
            if world.reply(*ticket).is_none() {
                assert!(world.now_ms - begun_ms < 1_500, "a write waits for the slow link");
                break;
            }
            assert!(
                matches!(world.reply(*ticket), Some(Reply::Written { .. })),
                "{:?}",
                world.reply(*ticket)
            );
            waiting.pop_front();
        }
    }
    assert!(world.coordinator.in_sync.contains(&n3), "{:?}", world.coordinator);
    world.run(500);
    assert_eq!(world.contents().len(), 1);
}
