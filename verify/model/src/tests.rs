//! Checks each scenario's initial state, and runs a small exploration of each.

#![allow(clippy::unwrap_used, reason = "a test that meets an error has failed")]

use crate::run::{Extent, explore};
use crate::scenario::ALL;
use crate::world::World;

#[test]
fn every_initial_state_is_safe_and_live() {
    for scenario in ALL {
        let world = World::begin_of(scenario)
            .unwrap_or_else(|world| panic!("{} begins:\n{}", scenario.name, world.describe()));
        assert!(world.ghost.broken.is_none(), "{}: {}", scenario.name, world.describe());
        assert!(world.can_do_good(), "{}: {}", scenario.name, world.describe());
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
fn exploration_is_deterministic() {
    let extent = Extent { states: Some(600), depth: Some(5), threads: 1 };
    let counted = || {
        let explored = explore(&ALL[0], extent).unwrap();
        (explored.generated, explored.unique, explored.depth)
    };
    assert_eq!(counted(), counted());
}
