//! Tests that nodes which neither hold nor take copies count in no share of the data nodes.

use ruvector_cluster_protocol::ids::Thousandths;

use super::settled;
use super::world::{World, id};
use crate::engine::metadata::Wish;

/// Returns whether the copies of these nodes are rebuilt soon after they crash together.
fn is_rebuilt(world: &mut World, crashed: &[&str]) -> bool {
    crashed.iter().for_each(|name| world.kill(name));
    world.run_ms(100_000);
    crashed.iter().all(|name| world.metadata.copies_of(&id(name)) == 0)
}

#[test]
fn crash_after_a_scale_in_is_no_mass_failure() {
    let ways: [fn(&mut World, &str); 2] =
        [|world, name| world.wish(name, Wish::Drain), |world, name| world.weigh(name, Thousandths(0))];
    for empty in ways {
        let mut world = settled();
        ["d5", "d6"].into_iter().for_each(|name| empty(&mut world, name));
        world.tick_until(|world| world.copies()[4..] == [0, 0]);
        ["d5", "d6"].into_iter().for_each(|name| world.kill(name));
        assert!(is_rebuilt(&mut world, &["d1"]), "{:?} {:?}", world.copies(), world.decided.last());
    }
}

#[test]
fn retired_nodes_hide_no_mass_failure() {
    let mut world = settled();
    for name in ["drained1", "drained2", "drained3", "dead1", "dead2", "dead3"] {
        world.join(name, "");
        if name.starts_with("dead") { world.kill(name) } else { world.wish(name, Wish::Drain) }
    }
    world.run_ms(400_000);
    assert!(!is_rebuilt(&mut world, &["d1", "d4", "d2"]));
}
