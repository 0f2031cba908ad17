//! Replays schedules of splits that are too long for a short exploration. They also show that the scenarios reach these states.

use ruvector_cluster_protocol::hashing::hash_of_key;
use ruvector_cluster_protocol::ids::ShardId;
use ruvector_cluster_protocol::wire::Role;

use crate::actions::{Action, FencingAction, SplitAction};
use crate::copy::CopyId;
use crate::key::{KEY, Key};
use crate::node::SHARD;
use crate::scenario::named;
use crate::world::World;

const SPLIT_OFF: ShardId = ShardId(1);
/// A key that every cut leaves in its shard.
const STAYING: Key = Key(1);

/// Returns the scenario's initial state, and the primary and the replica of the bootstrap shard.
fn begin(name: &str) -> (World, CopyId, CopyId) {
    let world = World::initial(named(name).unwrap()).ok().unwrap();
    let row = world.control.metadata.shard(SHARD).unwrap();
    let [primary, replica] = [row.primary.as_ref().unwrap(), &row.replicas[0]]
        .map(|name| CopyId { node: world.number_of(name).unwrap(), shard: SHARD });
    (world, primary, replica)
}

/// Runs actions that the scenario must enable.
fn run(world: &mut World, actions: &[Action]) {
    for action in actions {
        let mut enabled = Vec::new();
        world.actions(&mut enabled);
        let next = enabled.contains(action).then(|| world.after(*action)).flatten();
        *world = next.unwrap_or_else(|| panic!("{action:?} is not enabled:\n{}", world.describe()));
        assert!(world.ghost.violation.is_none(), "{}", world.describe());
    }
}

/// Returns the three steps in which the copy's node makes a cut.
fn cut(copy: CopyId) -> [Action; 3] {
    [Action::Split(SplitAction::Splitter(copy.node)); 3]
}

#[test]
fn keys_cover_every_shard_of_two_cuts() {
    for (key, bits) in (0..).map(Key).zip([0b11, 0b00, 0b01, 0b10]) {
        assert_eq!([key.name(), key.probe()].map(|name| hash_of_key(name) & 0b11), [bits; 2]);
    }
}

#[test]
fn repeated_cut_keeps_newer_writes_of_split_off_copy() {
    let (mut world, primary, replica) = begin("split-half-cut");
    let before = world[replica].found(KEY);
    run(&mut world, &cut(primary)[1..]);
    run(&mut world, &[Action::Write(primary.sibling(SPLIT_OFF), KEY)]);
    let written = world.ghost.keys[KEY.0].seen.clone();
    assert!(written != before && world[replica].cuts.is_empty(), "{}", world.describe());
    run(&mut world, &cut(replica));
    assert_eq!(world[replica.sibling(SPLIT_OFF)].found(KEY), written);
}

#[test]
fn undivided_copy_is_cut_before_either_half_retires() {
    for (moved, key, other) in [(SHARD, STAYING, SPLIT_OFF), (SPLIT_OFF, KEY, SHARD)] {
        let (mut world, primary, replica) = begin("split-moves");
        let source = primary.sibling(moved);
        run(&mut world, &[Action::Fencing(FencingAction::Promote(replica.sibling(moved)))]);
        run(&mut world, &cut(replica));
        run(&mut world, &[Action::Fencing(FencingAction::Suspect(replica.node, primary.node))]);
        run(&mut world, &[Action::Split(SplitAction::MoveAway(source))]);
        // The response to this write shows the primary that the target is full.
        run(&mut world, &[Action::Write(replica.sibling(moved), key)]);
        let role = world[source].held_back.as_ref().map(|held_back| held_back.assignment.role);
        assert_eq!(role, Some(Role::Retiring), "{}", world.describe());
        run(&mut world, &cut(primary));
        assert!(world[source].disk.is_none() && world[primary.sibling(other)].disk.is_some());
        assert!(world.is_live(), "{}", world.describe());
    }
}

#[test]
fn outage_stops_the_shard_only_while_some_copies_know_of_the_cut() {
    for (informed, serves) in [(0, true), (1, false), (2, true)] {
        let (mut world, primary, replica) = begin("split-outage");
        run(&mut world, &[Action::Split(SplitAction::CommitCut(SHARD))]);
        run(&mut world, &[Action::Install(primary.node), Action::Install(replica.node)][..informed]);
        run(&mut world, &[Action::Fencing(FencingAction::Outage)]);
        for key in [KEY, STAYING] {
            let copy = primary.sibling(if informed == 0 { SHARD } else { world.shard_of(key) });
            assert_eq!(world.primary_without_control(key), serves.then_some(copy));
            assert_eq!(world.serves_in_outage(copy, key), serves, "{}", world.describe());
        }
        assert!(world.is_live(), "{}", world.describe());
    }
}
