//! Tests the bounds on the work of one decision and one command when nodes with many shards fail.

use ruvector_cluster_protocol::ids::{Epoch, Incarnation, ShardId};
use ruvector_cluster_protocol::wire::Trouble;

use super::world::{World, id};
use crate::engine::coordinator::batches::MAX_VERDICT_COPIES;
use crate::engine::coordinator::decide::{Decision, Lane, decide};
use crate::engine::coordinator::verdicts::MAX_FAILOVERS;
use crate::engine::metadata::{Answer, Change, Command, MAX_BATCH};

/// Assigns each shard to the nodes that `copies` names, primary first. Then `a` and `b` stop, and `c` survives.
fn after_failure(shards: usize, copies: impl Fn(usize) -> [&'static str; 2]) -> World {
    let mut world = World::founded(shards as u32, 2);
    for name in ["a", "b", "c"] {
        world.join(name, name);
    }
    let assign = |shard| {
        let [primary, replica] = copies(shard).map(id);
        Change::Assign { shard: ShardId(shard as u32), if_epoch: Epoch(0), primary, replicas: vec![replica] }
    };
    for changes in (0..shards).map(assign).collect::<Vec<_>>().chunks(MAX_BATCH) {
        world.apply(Command::coordinate(changes.to_vec()));
    }
    world.lead();
    for name in ["a", "b"] {
        let mut trouble = Trouble::default();
        trouble.stopped = true;
        world.leader_view.liveness.observe_trouble(&id(name), Incarnation(1), trouble, world.now_ms);
    }
    world
}

fn alternating(shard: usize) -> [&'static str; 2] {
    [["a", "b"][shard % 2], "c"]
}

/// Makes and applies one urgent decision.
fn round(world: &mut World) -> Decision {
    let decision = decide(&world.metadata, &world.leader_view, world.now(), &[Lane::Urgent]);
    for command in &decision.commands {
        let Answer::Coordinated { changes } = world.apply(command.clone()) else {
            panic!("{command:?} is no batch")
        };
        assert_eq!(changes.into_iter().find_map(Result::err), None);
    }
    decision
}

fn failed_over(decision: &Decision) -> Vec<ShardId> {
    let shard_of =
        |change: &Change| if let Change::Failover { shard, .. } = change { Some(*shard) } else { None };
    decision.commands.iter().filter_map(Command::changes).flatten().filter_map(shard_of).collect()
}

fn verdicts_per_command(decision: &Decision) -> Vec<usize> {
    let count =
        |changes: &[Change]| changes.iter().filter(|change| matches!(change, Change::Down { .. })).count();
    decision.commands.iter().filter_map(Command::changes).map(count).collect()
}

#[test]
fn small_failure_takes_one_command() {
    let decision = round(&mut after_failure(64, alternating));
    assert_eq!(verdicts_per_command(&decision), [2]);
    assert_eq!(failed_over(&decision).len(), 64);
}

#[test]
fn large_failure_takes_bounded_commands_and_decisions() {
    let shards = MAX_FAILOVERS.max(MAX_VERDICT_COPIES as usize) + 10;
    let mut world = after_failure(shards, alternating);

    let first = round(&mut world);
    assert_eq!(verdicts_per_command(&first)[..3], [1, 1, 0]);
    assert_eq!(failed_over(&first).len(), MAX_FAILOVERS);
    assert!(failed_over(&first).is_sorted());
    assert!(first.is_partial());

    assert!(!round(&mut world).is_partial());
    assert_eq!(world.metadata.primaries_of(&id("c")), shards as u64);
}

#[test]
fn shards_without_a_candidate_do_not_count_towards_the_limit() {
    let copies = |shard| if shard < MAX_FAILOVERS { ["a", "b"] } else { ["a", "c"] };
    let decision = round(&mut after_failure(MAX_FAILOVERS + 1, copies));
    assert_eq!(failed_over(&decision), [ShardId(MAX_FAILOVERS as u32)]);
    assert!(!decision.is_partial());
}
