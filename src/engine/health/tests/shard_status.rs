//! Tests that a shard's status, the counts, the findings and the explanation agree.

use ruvector_cluster_protocol::ids::{CollectionId, NodeId, ShardId};
use ruvector_cluster_protocol::unstable::AttachedStorage::Shared;
use ruvector_cluster_protocol::wire::ShardStatus::{self, Active, Degraded, Unavailable};
use ruvector_cluster_protocol::wire::{CopyFault, FailingCopy, HealthStatus, Shard, ShardCounts};

use crate::engine::coordinator::explain;
use crate::engine::coordinator::tests::world::{World, id};
use crate::engine::health::collections::assessment::Assessor;
use crate::engine::health::newest_copy;
use crate::engine::leader_view::{Lowered, Service};
use crate::engine::metadata::counts_of;

const SHARD: ShardId = ShardId(0);

/// Returns the status of the first shard. Asserts that all views agree on each shard's status.
fn status(world: &World) -> ShardStatus {
    let (state, view) = (&world.metadata, &world.leader_view);
    let service = Service::new(state, view);
    let sent = serde_json::to_string(&service.lowered()).unwrap();
    let lowered: Lowered = serde_json::from_str(&sent).unwrap();
    let mut counts = ShardCounts::default();
    for row in state.shards() {
        let status = service.status(row);
        assert_eq!(lowered.status(CollectionId::DEFAULT, row.id, state.shard_status(row)), status);
        let summary = explain(state, Some(view), world.now(), row.id).unwrap().summary;
        assert_eq!(summary.contains("is unavailable"), status == Unavailable, "{summary}");
        counts.total += 1;
        *counts_of(&mut counts, status) += 1;
    }
    assert_eq!(lowered.counts(state), counts);
    let collection = Assessor::new(state, view).assess(&state.collection(CollectionId::DEFAULT).unwrap());
    assert_eq!(collection.shards, counts);
    let is_reported = super::findings(state, view).iter().any(|one| one.status == HealthStatus::Unavailable);
    assert_eq!(is_reported, counts.unavailable > state.shard_counts().unavailable);
    service.status(state.shard(SHARD).unwrap())
}

fn two_copies() -> World {
    let mut world = World::founded(4, 2);
    world.join("a", "");
    world.join("b", "");
    world.settle();
    world
}

/// Lets the node report that its index fails. The leader decides nothing meanwhile.
fn fail_index(world: &mut World, node: &NodeId) {
    let copy = FailingCopy { shard: SHARD, cause: CopyFault::Index, detail: String::new() };
    world.nodes.get_mut(node).unwrap().trouble.failing = vec![copy];
    for _ in 0..100 {
        world.tick_in(&[]);
    }
    assert!(world.leader_view.conditions(&world.metadata).has_failed(node, SHARD));
}

#[test]
fn shard_that_is_still_opening_is_unavailable_in_every_view() {
    let mut world = World::of_servers(Shared, 4, 1, &["a", "b"]);
    assert_eq!(status(&world), Active);
    let primary = world.holders().swap_remove(0);
    world.serving(&primary).opening = vec![SHARD];
    world.tick();
    assert_eq!(status(&world), Unavailable);
    world.serving(&primary).opening.clear();
    world.tick();
    assert_eq!(status(&world), Active);
}

#[test]
fn failing_copies_lower_the_status_of_a_shard_that_is_in_sync() {
    let mut world = two_copies();
    let holders = world.holders();
    fail_index(&mut world, &holders[0]);
    assert_eq!(status(&world), Degraded, "the replica takes over");
    fail_index(&mut world, &holders[1]);
    assert_eq!(status(&world), Unavailable);
}

#[test]
fn lowered_status_of_an_earlier_revision_hides_no_outage() {
    let mut world = two_copies();
    fail_index(&mut world, &id("a"));
    let lowered = Service::new(&world.metadata, &world.leader_view).lowered();
    assert_eq!(lowered.counts(&world.metadata).degraded, 1);
    world.kill("a");
    world.kill("b");
    world.tick_until(|world| world.metadata.shard_counts().unavailable == 4);
    assert_eq!(lowered.counts(&world.metadata), world.metadata.shard_counts());
}

#[test]
fn explanation_of_an_unavailable_shard_gives_its_cause_once() {
    let mut world = two_copies();
    world.kill("a");
    world.kill("b");
    world.tick_until(|world| world.metadata.shard_counts().unavailable == 4);
    let explained = explain(&world.metadata, Some(&world.leader_view), world.now(), SHARD).unwrap();
    let copies = explained.copies.iter().map(|copy| &copy.detail);
    let texts = copies.chain([&explained.summary]);
    assert_eq!(texts.filter(|text| text.contains("no in-sync copy is reachable")).count(), 1);
}

#[test]
fn copy_that_only_fails_to_serve_is_not_called_empty() {
    let in_sync = vec![id("a")];
    let shard = Shard { status: Unavailable, not_serving: in_sync.clone(), in_sync, ..Shard::default() };
    assert!(!newest_copy::content_of(&shard, &id("a")).contains("EMPTY"));
}
