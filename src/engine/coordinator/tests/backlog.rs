//! The repairs of one plan start as slots become free, without another plan, unless the cluster has changed.

use super::super::decide::{Lane, decide, decide_backlog};
use super::super::moves::Backlog;
use super::settled;
use super::world::{World, id};
use crate::engine::metadata::{Answer, Command};

/// Loses d1, and starts the first repairs of a plan. Returns the rest of it.
fn rebuilding() -> (World, Backlog) {
    let mut world = settled();
    world.set_policy(|policy| policy.max_migrations = 2);
    world.kill("d1");
    for _ in 0..200 {
        world.tick_in(&[Lane::Urgent]);
    }
    let decision = decide(&world.metadata, &world.leader_view, world.now(), &[Lane::Background]);
    decision.commands.into_iter().for_each(|command| _ = world.apply(command));
    assert_eq!(world.metadata.live_migrations().count(), 2);
    (world, decision.backlog.unwrap())
}

/// Continues the backlog until it is empty and its migrations have ended. Returns how many it started.
fn work_off(world: &mut World, mut backlog: Backlog) -> usize {
    let mut started = 0;
    for _ in 0..1_000 {
        let decision = decide_backlog(&world.metadata, &world.leader_view, world.now(), backlog);
        backlog = decision.backlog.unwrap();
        for command in decision.commands {
            let Answer::Coordinated { changes } = world.apply(command) else { panic!("it answers so") };
            assert!(changes.iter().all(Result::is_ok), "{changes:?}");
            started += changes.len();
        }
        assert!(world.metadata.live_migrations().count() <= 2, "the policy's slots apply");
        world.tick_in(&[Lane::Urgent]);
    }
    assert!(backlog.is_empty());
    started
}

#[test]
fn one_plan_rebuilds_a_whole_node() {
    let (mut world, backlog) = rebuilding();
    assert_eq!(work_off(&mut world, backlog), 30);
    assert_eq!(world.metadata.copies_of(&id("d1")), 0);
    world.assert_whole();
}

#[test]
fn backlog_ends_when_a_node_returns_or_an_operator_pauses_or_it_is_old() {
    let returns: fn(&mut World) = |world| world.join("d1", "r1");
    let pauses: fn(&mut World) = |world| _ = world.apply(Command::SetPaused { paused: true });
    let ages: fn(&mut World) = |world| (0..121).for_each(|_| _ = world.tick_in(&[Lane::Urgent]));
    for change in [returns, pauses, ages] {
        let (mut world, backlog) = rebuilding();
        change(&mut world);
        assert_eq!(work_off(&mut world, backlog), 0);
    }
}
