//! Tests moves of a shard's only copy. Until the new primary has reported its copy, the source's may be the only one that
//! survives.

use ruvector_cluster_protocol::ids::{Epoch, NodeId, Revision, ShardId};
use ruvector_cluster_protocol::wire::{HeartbeatRequest, HeldShard, MigrationKind, Phase};

use super::super::decide::{Lane, decide};
use super::world::World;
use super::world::deliver;
use crate::engine::leader_view::LeaderView;
use crate::engine::metadata::{Change, Command, NewMigration, ShardRow};

const SHARD: ShardId = ShardId(0);

/// Builds a cluster in which a shard's only copy is being handed over. Also returns the source and the target.
fn handing_over(others: &[&str]) -> (World, NodeId, NodeId) {
    let mut world = World::founded(if others.is_empty() { 1 } else { 2 }, 1);
    ["a", "b"].iter().chain(others).for_each(|node| world.join(node, ""));
    world.settle();
    world.set_policy(|policy| policy.max_migrations = 1);
    let from = shard(&world).primary.clone().unwrap();
    let to = idle(&world);
    request_move(&mut world, SHARD, &to);
    world.tick_until(|world| world.metadata.active_migrations().all(|row| row.phase == Phase::HandingOver));
    assert!(shard(&world).migration.is_some());
    (world, from, to)
}

/// Returns a running node without a copy.
fn idle(world: &World) -> NodeId {
    let is_idle = |node: &&NodeId| world.nodes[*node].runs && world.metadata.roles_of(node).next().is_none();
    world.nodes.keys().find(is_idle).cloned().unwrap()
}

fn request_move(world: &mut World, shard: ShardId, to: &NodeId) {
    let request = NewMigration {
        shard,
        kind: Some(MigrationKind::Move),
        from: None,
        to: Some(to.clone()),
        if_epoch: None,
        reason: "asked".to_owned(),
    };
    world.apply(Command::Migrate { migrations: vec![request], plan: None });
}

fn shard(world: &World) -> &ShardRow {
    world.metadata.shard(SHARD).unwrap()
}

/// The source's report alone must not delete its copy, since the target may have just lost everything.
#[test]
fn source_is_kept_until_the_target_reports() {
    let (mut world, from, to) = handing_over(&[]);
    world.kill(to.as_str());
    world.tick_until(|world| shard(world).primary.as_ref() == Some(&to));
    world.tick_until(|world| {
        assert!(shard(world).in_sync.contains(&from), "{:?}", shard(world));
        !world.metadata.is_alive(&to)
    });
    world.settle();
    assert_eq!(shard(&world).primary.as_ref(), Some(&from));
    assert_eq!(world.refused, Vec::<String>::new());
}

#[test]
fn source_is_deleted_once_the_target_reports() {
    let (mut world, from, to) = handing_over(&[]);
    world.settle();
    assert_eq!(shard(&world).copies().collect::<Vec<_>>(), [&to]);
    assert!(!world.nodes[&from].held.contains(&SHARD));
    assert_eq!(world.refused, Vec::<String>::new());
}

/// Otherwise, with one slot, nothing else could be moved or rebuilt until one of the two nodes returns.
#[test]
fn a_hand_over_whose_nodes_are_down_holds_no_slot() {
    let (mut world, from, to) = handing_over(&["c", "d"]);
    world.kill(from.as_str());
    world.kill(to.as_str());
    world.settle_within(20_000);
    assert!(shard(&world).migration.is_some(), "{:?}", shard(&world));
    let (other, goes_to) = (ShardId(1), idle(&world));
    request_move(&mut world, other, &goes_to);
    world.settle();
    assert_eq!(world.metadata.shard(other).unwrap().copies().collect::<Vec<_>>(), [&goes_to]);
    world.join(from.as_str(), "");
    world.settle();
    assert_eq!(shard(&world).migration, None);
    assert_eq!(world.refused, Vec::<String>::new());
}

/// A primary doesn't count as having its copy if it has listed no copies yet, if its epoch is not on disk, or if only a delayed
/// heartbeat shows the copy.
#[test]
fn primary_must_report_its_copy() {
    let (world, from, _) = handing_over(&[]);
    let now = world.metadata.revision();
    let held = HeldShard { id: SHARD, ..HeldShard::default() };
    let begins = HeldShard { begins: true, ..held };
    let heard = |reported: &[(Revision, bool, &[HeldShard])], idle_ms| {
        let mut leader_view = LeaderView::default();
        for (installed_revision, partial, shards) in reported {
            let mut request =
                HeartbeatRequest::new(world.nodes[&from].incarnation, *installed_revision, shards.to_vec());
            request.partial = *partial;
            leader_view.record_heartbeat(&from, &request, 1, 0);
        }
        leader_view.has_heard_primary(&world.metadata, shard(&world), idle_ms)
    };
    assert!(heard(&[(now, true, &[held])], 0) && heard(&[(now, false, &[held])], 0));
    assert!(!heard(&[(now, true, &[])], 60_000), "it has not listed its copies yet");
    assert!(!heard(&[(now, false, &[])], 0) && heard(&[(now, false, &[])], 60_000), "it may never list any");
    assert!(!heard(&[(now, true, &[begins])], 60_000));
    assert!(heard(&[(now, true, &[begins]), (now, true, &[held])], 0));
    assert!(!heard(&[(now, true, &[begins]), (Revision(1), true, &[held])], 0));
}

#[test]
fn only_a_filled_target_is_trusted_without_listing_copies() {
    let (mut world, from, to) = handing_over(&[]);
    let is_heard = |world: &World, node: &NodeId, listings: &[bool]| {
        let (mut leader_view, incarnation) =
            (LeaderView::default(), world.metadata.node(node).unwrap().incarnation);
        let installed_revision = world.metadata.revision();
        let request = HeartbeatRequest::new(incarnation, installed_revision, Vec::new());
        leader_view.observe_registration(node, incarnation, 0);
        for lists_copies in listings {
            let mut request = request.clone();
            request.shards = lists_copies.then(Vec::new);
            deliver(&world.metadata, &mut leader_view, node, request, world.now());
        }
        leader_view.has_heard_primary(&world.metadata, shard(world), 0)
    };
    assert!(!is_heard(&world, &from, &[false]), "it is not the target");
    world.kill(to.as_str());
    world.tick_until(|world| shard(world).primary.as_ref() == Some(&to));
    assert!(is_heard(&world, &to, &[false]));
    assert!(
        !is_heard(&world, &to, &[true]) && !is_heard(&world, &to, &[true, false]),
        "its copy may be lost"
    );
    world.join(to.as_str(), "");
    assert!(!is_heard(&world, &to, &[false]), "it has restarted");
}

/// Returns whether the unassigned copy of `SHARD` that `node` lists would be deleted.
fn goes(world: &World, node: &NodeId, installed_revision: Revision, epoch: Epoch) -> bool {
    let mut leader_view = world.leader_view.clone();
    leader_view.nodes.remove(node);
    let request = HeartbeatRequest::new(
        world.nodes[node].incarnation,
        installed_revision,
        vec![HeldShard { id: SHARD, epoch, ..HeldShard::default() }],
    );
    leader_view.record_heartbeat(node, &request, 1, 0);
    let decision = decide(&world.metadata, &leader_view, world.now(), &[Lane::Background]);
    let goes = |change: &Change| matches!(change, Change::Retire { node: of, .. } if *of == *node);
    decision.commands.iter().filter_map(Command::changes).flatten().any(goes)
}

/// A heartbeat that was in flight during a deletion must not trigger a second one, which would abort a new move to that node.
#[test]
fn stray_copy_is_retired_unless_the_heartbeat_is_stale() {
    let (mut world, from, _) = handing_over(&[]);
    let (before, epoch) = (world.metadata.revision(), shard(&world).epoch);
    world.settle();
    let now = world.metadata.revision();
    assert!(goes(&world, &from, now, epoch));
    assert!(!goes(&world, &from, before, epoch));
}

/// Data nodes that don't check the cluster id can register with a newly bootstrapped cluster while they hold the old one's only
/// copies.
#[test]
fn copy_with_a_higher_epoch_is_never_deleted() {
    let (mut world, from, _) = handing_over(&[]);
    world.settle();
    let epoch = shard(&world).epoch;
    assert!(!goes(&world, &from, world.metadata.revision(), Epoch(epoch.0 + 1)));
}

/// Otherwise a late duplicate heartbeat could hide a copy from the leader for up to a minute, and stall a move to that node.
#[test]
fn mismatch_with_assignments_requests_a_full_list() {
    let (mut world, from, to) = handing_over(&[]);
    world.settle();
    let held = HeldShard { id: SHARD, epoch: shard(&world).epoch, ..HeldShard::default() };
    let (metadata, now) = (world.metadata.clone(), world.now());
    let mut wants_all = |node: &NodeId, partial: bool, shards: &[HeldShard]| {
        let mut request =
            HeartbeatRequest::new(world.nodes[node].incarnation, metadata.revision(), shards.to_vec());
        request.partial = partial;
        deliver(&metadata, &mut world.leader_view, node, request, now).response.want_all
    };
    assert!(!wants_all(&to, false, &[held]) && !wants_all(&to, true, &[]));
    assert!(wants_all(&to, false, &[]), "without its copy");
    assert!(!wants_all(&to, true, &[held]));
    assert!(wants_all(&to, true, &[HeldShard { begins: true, ..held }]));
    assert!(wants_all(&to, true, &[HeldShard { filling: true, ..held }]), "the shard has it in sync");
    assert!(!wants_all(&from, false, &[]) && wants_all(&from, true, &[held]), "with one that it gave away");
}
