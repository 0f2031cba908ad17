//! Tests that the checks after each input detect a broken state.

use std::panic::{AssertUnwindSafe, catch_unwind};

use super::*;

/// Returns a primary with one acknowledged write, and two that the other copies lack.
fn busy_primary() -> Replica {
    let (mut world, n1) = (opened(3, 3), node("n1"));
    world.put(&n1, "a", "v");
    world.run(0);
    world.put(&n1, "b", "v");
    world.put(&n1, "c", "v");
    world.nodes[&n1].replica.clone().unwrap()
}

fn lead(replica: &mut Replica) -> &mut Lead {
    replica.lead.as_mut().unwrap()
}

fn copy(replica: &mut Replica) -> &mut CopyState {
    replica.copy.as_mut().unwrap()
}

#[test]
#[cfg(debug_assertions)]
#[should_panic(expected = "violates invariant 2")]
fn next_input_detects_a_broken_state() {
    let mut replica = busy_primary();
    copy(&mut replica).adopted = Epoch(9);
    replica.handle(0, Input::Tick);
}

#[test]
fn faulty_steps_violate_their_invariants() {
    type Step = fn(&mut Replica);
    let steps: [(u8, Step); 12] = [
        (1, |replica| copy(replica).adopted = Epoch(0)),
        (2, |replica| replica.assignment = None),
        (3, |replica| lead(replica).adopted = false),
        (4, |replica| copy(replica).durable = position(1, 2)),
        (5, |replica| (copy(replica).tail, copy(replica).durable) = Default::default()),
        (6, |replica| lead(replica).assigned = position(1, 0)),
        (8, |replica| lead(replica).pending.swap(0, 1)),
        (8, |replica| lead(replica).pending.clear()),
        (9, |replica| replica.out.reply(Ticket(0), Reply::Written { position: position(1, 2) })),
        (10, |replica| lead(replica).peers.clear()),
        (11, |replica| {
            let write = wire::Write { position: position(1, 2), key: "b".into(), value: None };
            replica.store(StoreAction::Append(vec![write.into()]), Then::Nothing);
        }),
        (12, |replica| replica.begin_fill(copy::Stream { epoch: Epoch(1), base: position(1, 1) })),
    ];
    let intact = busy_primary();
    let before = intact.progress();
    intact.assert_invariants(&before);
    for (invariant, step) in steps {
        let mut replica = intact.clone();
        step(&mut replica);
        let panic = catch_unwind(AssertUnwindSafe(|| replica.assert_invariants(&before))).unwrap_err();
        let message = panic.downcast_ref::<String>().unwrap();
        assert!(message.contains(&format!("violates invariant {invariant}:")), "{invariant}: {message}");
    }
}
