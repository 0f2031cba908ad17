//! Checks each scenario's initial state, and runs a small exploration of each.

#![allow(clippy::unwrap_used, reason = "a test that meets an error has failed")]

mod splits;

use crate::actions::{Action, FencingAction};
use crate::key::KEY;
use crate::node::SHARD;
use crate::run::{Extent, explore};
use crate::scenario::{ALL, named};
use crate::world::World;

#[test]
fn every_initial_state_is_safe_and_live() {
    for scenario in ALL {
        let world = World::initial(scenario)
            .unwrap_or_else(|world| panic!("{} begins:\n{}", scenario.name, world.describe()));
        assert!(world.ghost.violation.is_none(), "{}: {}", scenario.name, world.describe());
        assert!(world.is_live(), "{}: {}", scenario.name, world.describe());
    }
}

#[test]
fn short_explorations_find_no_violation() {
    for scenario in ALL {
        let extent = Extent { states: Some(600), depth: Some(5), threads: 1 };
        let explored = explore(scenario, extent).unwrap();
        assert!(explored.unique > 50, "{}: {explored:?}", scenario.name);
        assert!(explored.violation.is_none(), "{}: {:?}", scenario.name, explored.violation);
    }
}

#[test]
fn in_sync_replica_that_was_declared_down_serves_again_during_outage() {
    let mut world = World::initial(named("outage").unwrap()).ok().unwrap();
    let replica = world.control.metadata.shard(SHARD).unwrap().replicas[0].clone();
    let crash = Action::Crash(world.number_of(&replica).unwrap(), false);
    for action in [crash, Action::Tick, Action::Tick, Action::Fencing(FencingAction::Outage)] {
        world = world.after(action).unwrap();
    }
    let metadata = &world.control.metadata;
    assert!(!metadata.is_alive(&replica) && metadata.shard(SHARD).unwrap().in_sync.contains(&replica));
    assert!(world.primary_without_control(KEY).is_some());
    assert!(world.can_serve_in_outage(), "{}", world.describe());
}

#[test]
fn exploration_is_deterministic() {
    let extent = Extent { states: Some(600), depth: Some(5), threads: 1 };
    let counted = || {
        let explored = explore(&ALL[0], extent).unwrap();
        (explored.generated, explored.unique, explored.depth)
    };
    assert_eq!(counted(), counted());
}
