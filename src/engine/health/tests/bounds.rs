//! Tests that the size of a health report does not grow with the number of nodes.

use super::*;
use crate::engine::coordinator::tests::world::World;
use crate::engine::health::code::Code;

fn health(world: &World, findings: Vec<Issue>) -> HealthReport {
    assess(&world.metadata, &[], LeaderReport { findings, ..LeaderReport::default() }, world.now_ms).render()
}

fn declare_down(world: &mut World, names: &[String]) {
    let down = |name: &String| Change::Down { node: id(name), incarnation: Incarnation(1) };
    world.apply(Command::coordinate(names.iter().map(down).collect()));
}

#[test]
fn many_dead_nodes_are_counted_and_those_with_copies_come_first() {
    let mut world = World::founded(1, 1);
    world.join("z", "");
    world.settle();
    let names: Vec<String> = (0..150).map(|number| format!("d{number}")).collect();
    names.iter().for_each(|name| world.join(name, ""));
    declare_down(&mut world, &names);
    let nodes_down = |world: &World| {
        health(world, Vec::new()).reasons.into_iter().find(|one| one.code == "nodes_down").unwrap()
    };
    let Finding { detail, nodes, remedy, .. } = nodes_down(&world);
    assert!(detail.ends_with(" and 142 more"), "{detail}");
    assert_eq!((nodes.len(), remedy.as_str()), (100, "ruvector-cluster nodes remove --dead"));
    declare_down(&mut world, &["z".to_owned()]);
    assert_eq!(nodes_down(&world).nodes[0], id("z"));
}

#[test]
fn empty_node_in_maintenance_is_awaited_and_not_removed() {
    let mut world = World::founded(1, 1);
    world.join("z", "");
    world.settle();
    world.join("empty", "");
    world.wish("empty", crate::engine::metadata::Wish::Maintain { duration_ms: 60_000 });
    declare_down(&mut world, &["empty".to_owned()]);
    let down = health(&world, Vec::new()).reasons.into_iter().find(|one| one.code == "nodes_down");
    assert_eq!(down.unwrap().remedy, "ruvector-cluster health --wait healthy");
}

#[test]
fn reasons_with_one_code_are_bounded() {
    let stalled = |number| Issue::new(Code::DrainStalled, HealthStatus::Healthy, format!("d{number}"));
    let mut reasons = health(&World::founded(1, 1), (0..50).map(stalled).collect()).reasons;
    reasons.retain(|one| one.code == "drain_stalled");
    assert_eq!(reasons.len(), 16);
    assert!(reasons[15].detail.ends_with("not listed: 34"), "{reasons:?}");
}
