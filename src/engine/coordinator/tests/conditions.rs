//! Tests the decisions beside an impaired node, for every cause in the table of conditions.

use std::collections::BTreeSet;

use proptest::prelude::*;
use ruvector_cluster_effort::quick_or_full;
use ruvector_cluster_protocol::ids::{CollectionId, NodeId, ShardId};
use ruvector_cluster_protocol::wire::operator::StopSafety;
use ruvector_cluster_protocol::wire::{
    CopyFault, FailingCopy, IndexBacklog, Intent, MemoryReport, MigrationKind, NodeAddr, Phase, SlowPeer,
    SplitPhase, SuspectedNode, Symptom, UnreachableNode,
};
use serde_json::json;

use super::super::collections::CollectionReports;
use super::super::maintenance::{plan_grants, stop_safety};
use super::super::splits::{describe_wait, plan_split_steps};
use super::super::{explain, slow_nodes};
use super::world::{World, id};
#[cfg(test)]
use crate::engine::health::collections::describe;
use crate::engine::leader_view::Cause;
use crate::engine::metadata::{Change, Command, NewMigration, SplitCommand, Wish};
use crate::engine::migration::removal::{Hold, hold};

fn suspected(node: &NodeId, symptom: Symptom) -> SuspectedNode {
    SuspectedNode::new(NodeAddr { node: node.clone(), addr: format!("{node}:1") }, symptom)
}

pub(super) fn unreachable(node: &NodeId) -> Vec<UnreachableNode> {
    vec![UnreachableNode { node: node.clone(), addr: format!("{node}:1"), detail: String::new() }]
}

/// Returns those of `shards` that have no migration.
fn at_rest(world: &World, shards: &BTreeSet<ShardId>) -> Vec<ShardId> {
    let rows = shards.iter().filter_map(|shard| world.metadata.shard(*shard));
    rows.filter(|row| row.migration.is_none()).map(|row| row.id).collect()
}

/// A cluster with the collection "docs", and the nodes that have a fault.
struct Scene {
    world: World,
    docs: CollectionId,
    impaired: Vec<(NodeId, Cause)>,
}

impl Scene {
    fn new(nodes: usize, shards: u32, factor: u32) -> Self {
        let mut world = World::founded(1, factor);
        for name in (1..=nodes).map(|number| format!("d{number}")) {
            world.join_named_only(&name);
            world.fence(&name);
            world.slow_peers.insert(id(&name), Vec::new());
        }
        world.set_policy(|policy| (policy.phase_timeout_ms, policy.down_grace_ms) = (5_000, 10_000));
        world.set_policy(|policy| policy.mass_failure_hold_ms = 20_000);
        let docs = world.create("docs", shards, factor);
        world.settle();
        world.decided.clear();
        Self { world, docs, impaired: Vec::new() }
    }

    fn first_shard(&self) -> ShardId {
        ShardId(self.docs.0)
    }

    /// Returns the nodes of the first shard, the primary first.
    fn holders(&self) -> Vec<NodeId> {
        self.world.metadata.shard(self.first_shard()).unwrap().full_copies().cloned().collect()
    }

    fn others(&self, node: &NodeId) -> Vec<NodeId> {
        self.world.nodes.keys().filter(|other| *other != node).cloned().collect()
    }

    fn has(&self, node: &NodeId, cause: Cause) -> bool {
        let conditions = self.world.leader_view.conditions(&self.world.metadata);
        self.world.metadata.shards().any(|shard| conditions.confirmed(node, shard.id, cause).is_some())
    }

    /// Gives the node a lasting fault, and waits until the leader knows it.
    fn impair(&mut self, node: &NodeId, cause: Cause) {
        match cause {
            Cause::Down | Cause::Suspected => self.world.kill(node.as_str()),
            Cause::Leaving => self.world.wish(node.as_str(), Wish::Maintain { duration_ms: 36_000_000 }),
            Cause::Cooldown => {
                self.impair(node, Cause::Suspected);
                self.until("the failover", |scene| scene.world.metadata.primaries_of(node) == 0);
                self.impaired.pop();
                self.world
                    .nodes
                    .values_mut()
                    .for_each(|data| (data.runs, data.trouble) = (true, Default::default()));
            }
            _ => {}
        }
        self.impaired.push((node.clone(), cause));
        // A silent fault shows only once a transfer has failed.
        if cause != Cause::FailedTransfer {
            self.until("the condition", |scene| scene.has(node, cause));
        }
    }

    /// Makes the next heartbeats show the fault, also for the copies that the node got since.
    fn show(&mut self, node: &NodeId, cause: Cause) {
        let others = self.others(node);
        let world = &mut self.world;
        let held = world.nodes[node].held.clone();
        let failing = |cause| {
            held.iter().map(|shard| FailingCopy { shard: *shard, cause, detail: String::new() }).collect()
        };
        let mut own = world.nodes[node].clone();
        let peers =
            world.nodes.iter_mut().filter(|(other, _)| *other != node).map(|(_, data)| &mut data.trouble);
        match cause {
            Cause::Down | Cause::Cooldown | Cause::Leaving => {}
            Cause::Suspected => {
                peers.for_each(|peer| peer.suspected = vec![suspected(node, Symptom::Refused)])
            }
            Cause::CutOff => {
                own.trouble.suspected = others.iter().map(|of| suspected(of, Symptom::Silent)).collect()
            }
            Cause::Unreachable => peers.for_each(|peer| peer.unreachable = unreachable(node)),
            Cause::Stalled => world.stall(node.as_str()),
            Cause::Shortage => own.trouble.failing = failing(CopyFault::DiskFull),
            Cause::Storage => own.trouble.failing = failing(CopyFault::Store),
            Cause::Index | Cause::FailingCopies => own.trouble.failing = failing(CopyFault::Index),
            Cause::Unusable => {
                let ids: BTreeSet<_> =
                    held.iter().map(|shard| world.metadata.collection_of(*shard)).collect();
                let errors: Vec<_> =
                    ids.iter().map(|id| json!({"id": id, "detail": "unknown metric"})).collect();
                own.collections = Some(serde_json::from_value(json!({"errors": errors})).unwrap());
            }
            Cause::Paused => own.serving.get_or_insert_default().paused = Some("silent".to_owned()),
            Cause::FailedOpen => own.serving.get_or_insert_default().open_error = Some("denied".to_owned()),
            // A new primary has to begin, or its move would never end.
            Cause::Opening => own.serving.get_or_insert_default().opening = at_rest(world, &held),
            Cause::Damaged => {
                let copies: Vec<_> =
                    held.iter().map(|shard| json!({"shard": shard, "damaged_rows": 1})).collect();
                own.integrity = Some(serde_json::from_value(json!({"copies": copies})).unwrap());
            }
            Cause::FailedTransfer => {
                own.idles = world
                    .metadata
                    .live_migrations()
                    .any(|row| row.to.as_ref() == Some(node) && row.kind != MigrationKind::Promote)
            }
            Cause::BrokenLink => {
                let peer = others.iter().max_by_key(|other| world.metadata.primaries_of(other)).unwrap();
                let peer = own.trouble.unreachable.first().map_or(peer, |known| &known.node).clone();
                own.trouble.unreachable = unreachable(&peer);
                world.nodes.get_mut(&peer).unwrap().trouble.unreachable = unreachable(node);
            }
            Cause::SetAside | Cause::Slow => {
                world
                    .slow_peers
                    .extend(others.into_iter().map(|by| (by, vec![SlowPeer::new(node.clone(), 30)])));
            }
            Cause::SlowDisk => world.report_disk(node.as_str(), 3_000, false),
            Cause::Cold => {
                world
                    .indexes
                    .insert(node.clone(), held.iter().map(|shard| IndexBacklog::new(*shard, 9)).collect());
            }
        }
        if matches!(
            cause,
            Cause::CutOff | Cause::Unreachable | Cause::Shortage | Cause::Storage | Cause::Unusable
        ) {
            (own.idles, own.is_broken) = (true, true);
        }
        world.nodes.insert(node.clone(), own);
    }

    fn tick(&mut self) {
        for (node, cause) in self.impaired.clone() {
            self.show(&node, cause);
            let world = &mut self.world;
            if let Some(command) = slow_nodes::due(&world.metadata, &world.leader_view, world.now())
                .filter(|_| cause == Cause::SetAside)
            {
                world.apply(Command::SlowNode(command));
            }
        }
        self.world.tick();
        self.world.check_lists_of_conditions();
    }

    fn until(&mut self, what: &str, holds: impl Fn(&Self) -> bool) {
        let began_ms = self.world.now_ms;
        while !holds(self) {
            let (impaired, last) = (&self.impaired, self.world.decided.last());
            assert!(self.world.now_ms < began_ms + 300_000, "{impaired:?} blocks {what}: {last:?}");
            self.tick();
        }
    }

    fn stop(&self, node: &NodeId) -> StopSafety {
        let World { metadata, leader_view, .. } = &self.world;
        stop_safety(metadata, Some(leader_view), metadata.node(node).unwrap(), self.world.now()).unwrap()
    }

    fn drain(&mut self, node: &NodeId) {
        self.world.wish(node.as_str(), Wish::Drain);
        self.until("the moves of the drain", |scene| scene.stop(node).safe);
        assert_eq!(self.world.metadata.copies_of(node), 0);
        if self.has(node, Cause::Stalled) {
            // A drained node has deleted its copies, or is down.
            self.world.kill(node.as_str());
        }
        self.until("the drain", |scene| scene.world.metadata.node(node).unwrap().intent == Intent::Drained);
    }

    fn error_of(&self, collection: CollectionId) -> Option<String> {
        let World { metadata, leader_view, .. } = &self.world;
        let reports = CollectionReports::new(metadata, leader_view);
        describe(metadata, Some(leader_view), &reports, &metadata.collection(collection).unwrap()).error
    }

    /// Creates a collection as a client does, which gives up at an error.
    fn create(&mut self, name: &str, shards: u32, factor: u32) {
        let new = self.world.create(name, shards, factor);
        self.until("the creation", |scene| {
            let shards = || scene.world.metadata.shards_in(new);
            let is_active = shards().all(|shard| shard.was_opened());
            assert_eq!(scene.error_of(new).filter(|_| !is_active), None, "{:?}", scene.impaired);
            is_active && shards().all(|shard| shard.in_sync.len() >= factor.min(2) as usize)
        });
    }

    /// Counts the copies that the leader has tried to put on the node, by shard.
    fn attempts(&self, node: &NodeId) -> Vec<usize> {
        let is_for = |change: &&Change, id: ShardId| match change {
            Change::Migrate(new) => {
                new.shard == id && new.kind != Some(MigrationKind::Promote) && new.to.as_ref() == Some(node)
            }
            Change::Assign { shard, primary, replicas, .. } => {
                *shard == id && (primary == node || replicas.contains(node))
            }
            _ => false,
        };
        let count = |id| self.world.decided.iter().filter(|change| is_for(change, id)).count();
        self.world.metadata.shards().map(|shard| count(shard.id)).collect()
    }

    fn primary(&self) -> NodeId {
        self.holders().swap_remove(0)
    }
}

/// Drains a node, loses another, and creates a collection. That leaves just enough good nodes for each copy.
fn work_beside(cause: Cause, spare: usize, shards: u32, factor: u32, drains_itself: bool) {
    let mut scene = Scene::new(factor as usize + 3 + spare, shards, factor);
    let bad = scene.primary();
    // With two copies, no node is set aside.
    scene.impair(&bad, if cause == Cause::SetAside && factor == 2 { Cause::Slow } else { cause });
    scene.world.decided.clear();
    // The other end of a broken link is impaired too, so it is the one to be drained.
    let mut others = scene.others(&bad);
    others.sort_by_key(|other| scene.world.nodes[other].trouble.unreachable.is_empty());
    scene.drain(if drains_itself { &bad } else { &others[0] });

    // With two copies, a second fault could leave no source.
    if factor > 2 {
        scene.world.kill(others[1].as_str());
        scene.until("the rebuild", |scene| scene.world.metadata.copies_of(&others[1]) == 0);
    }
    scene.create("new", shards, factor);
    scene.create("single", shards, 1);

    let most = scene.attempts(&bad).into_iter().max().unwrap();
    let allowed = match cause {
        // These don't affect a target, or only for some shards.
        Cause::Opening | Cause::Damaged | Cause::BrokenLink | Cause::Cooldown | Cause::SlowDisk => usize::MAX,
        // Nothing shows these before a shard's first copy, or its second failed transfer.
        Cause::Unusable => 1,
        Cause::FailedTransfer | Cause::Cold => 2,
        _ => 0,
    };
    assert!(most <= allowed, "{cause:?}: {most} attempts to give {bad} one shard");
}

proptest! {
    #![proptest_config(ProptestConfig {
        cases: quick_or_full(2, 24), max_shrink_iters: 8, failure_persistence: None, ..ProptestConfig::default()
    })]

    #[test]
    fn drains_rebuilds_and_creations_finish_beside_any_impaired_node(
        spare in 0..3_usize,
        shards in 8..16_u32,
        factor in 2..=3_u32,
        drains_itself in prop::bool::weighted(0.25),
    ) {
        Cause::all().for_each(|cause| work_beside(cause, spare, shards, factor, drains_itself));
    }
}

#[test]
fn creation_finishes_beside_a_fault_that_only_the_new_copies_show() {
    for cause in [Cause::Stalled, Cause::Shortage, Cause::Storage, Cause::Unusable] {
        for factor in 1..=3 {
            let mut scene = Scene::new(4, 1, 1);
            let empty = scene.others(&scene.primary()).swap_remove(0);
            scene.impaired.push((empty, cause));
            scene.create("new", 8, factor);
            assert_eq!(scene.world.refused, Vec::<String>::new());
        }
    }
}

#[test]
fn config_that_all_nodes_refuse_ends_the_creation_after_at_most_two_attempts() {
    for (nodes, factor, attempts) in [(1, 1, 1), (6, 1, 2), (6, 3, 1)] {
        let mut scene = Scene::new(nodes, 1, 1);
        scene.impaired = scene.world.nodes.keys().map(|node| (node.clone(), Cause::Unusable)).collect();
        let bad = scene.world.create("bad", 1, factor);
        (0..40).for_each(|_| scene.tick());
        assert!(scene.error_of(bad).unwrap().ends_with("unknown metric"));
        let assignments = scene.world.decided.iter().filter(|change| matches!(change, Change::Assign { .. }));
        assert_eq!(assignments.count(), attempts);
    }
}

#[test]
fn error_ends_the_creation_if_the_other_nodes_are_full() {
    let mut scene = Scene::new(2, 1, 1);
    scene.world.memory.insert(id("d2"), MemoryReport::new(1, 1_000));
    scene.impaired.push((id("d1"), Cause::Unusable));
    let new = scene.world.create("new", 1, 1);
    scene.until("the error", |scene| scene.error_of(new).is_some());
    assert_eq!(scene.attempts(&id("d2")).last(), Some(&0));
}

#[test]
fn failover_and_handover_prefer_a_copy_without_a_condition() {
    for fault in [Cause::Down, Cause::Storage, Cause::Unusable] {
        for cause in [Cause::Index, Cause::Damaged, Cause::Slow, Cause::SlowDisk, Cause::Cold, Cause::Leaving]
        {
            for bad in [1, 2] {
                let mut scene = Scene::new(3, 1, 3);
                let nodes = scene.holders();
                scene.impair(&nodes[bad], cause);
                scene.impair(&nodes[0], fault);
                scene.until("the new primary", |scene| scene.primary() != nodes[0]);
                assert_eq!(scene.primary(), nodes[3 - bad], "{fault:?} beside {cause:?}");
            }
        }
    }
}

#[test]
fn impaired_node_takes_the_copy_that_no_other_node_can() {
    let mut scene = Scene::new(3, 6, 2);
    let (bad, drained) = (id("d1"), id("d2"));
    scene.impair(&bad, Cause::Index);
    let lacking = scene
        .world
        .metadata
        .shards()
        .find(|shard| shard.primary.is_some() && shard.role_of(&bad).is_none())
        .unwrap()
        .id;
    let explained =
        explain(&scene.world.metadata, Some(&scene.world.leader_view), scene.world.now(), lacking);
    let expected = "d1 has failing copies, and gets only copies that no other node can take";
    assert!(json!(explained.unwrap()).to_string().contains(expected));
    scene.drain(&drained);
    assert_eq!(scene.world.copies(), [6, 0, 6]);
}

#[test]
fn failed_target_is_tried_again_if_there_is_no_other() {
    let mut scene = Scene::new(3, 1, 2);
    let holders = scene.holders();
    let spare = scene.world.nodes.keys().find(|node| !holders.contains(node)).unwrap().clone();
    scene.impair(&spare, Cause::FailedTransfer);
    scene.world.wish(holders[1].as_str(), Wish::Drain);
    scene.until("the third attempt", |scene| scene.world.ended(Phase::Aborted).len() == 3);
    assert!(scene.has(&spare, Cause::FailedTransfer));
    scene.impaired.clear();
    scene.world.nodes.get_mut(&spare).unwrap().idles = false;
    scene.drain(&holders[1]);
    assert!(!scene.has(&spare, Cause::FailedTransfer));
}

#[test]
fn target_that_keeps_failing_comes_after_other_impaired_nodes() {
    let mut scene = Scene::new(4, 1, 2);
    let holders = scene.holders();
    let spare: Vec<_> = scene.world.nodes.keys().filter(|node| !holders.contains(node)).cloned().collect();
    // The timeout exceeds the time for which a failure is remembered.
    scene.world.set_policy(|policy| policy.phase_timeout_ms = 700_000);
    scene.impair(&spare[0], Cause::FailedTransfer);
    scene.impair(&spare[1], Cause::Slow);
    scene.world.wish(holders[1].as_str(), Wish::Drain);
    for _ in 0..2 {
        scene.until("a transfer", |scene| scene.world.metadata.copies_of(&spare[0]) == 1);
        scene.tick();
        scene.world.pass_ms(700_000);
    }
    scene.drain(&holders[1]);
    assert_eq!(scene.world.ended(Phase::Aborted).len(), 2);
}

#[test]
fn row_that_fails_on_all_copies_counts_against_no_node() {
    let mut scene = Scene::new(3, 1, 2);
    let holders = scene.holders();
    scene.impair(&holders[0], Cause::Index);
    assert!(scene.has(&holders[0], Cause::FailingCopies));
    scene.impair(&holders[1], Cause::Index);
    assert!(holders.iter().all(|node| !scene.has(node, Cause::FailingCopies)));
}

#[test]
fn only_copy_counts_against_its_node_if_most_copies_there_fail() {
    let (mut scene, node) = (Scene::new(2, 8, 1), id("d1"));
    scene.impair(&node, Cause::Index);
    assert!(scene.has(&node, Cause::FailingCopies));
    scene.world.nodes.get_mut(&node).unwrap().trouble.failing.truncate(1);
    scene.world.tick();
    assert!(scene.has(&node, Cause::Index) && !scene.has(&node, Cause::FailingCopies));
}

#[test]
fn copy_with_intact_rows_is_not_removed_for_worse_ones() {
    for (of_removed, of_staying, is_needed) in [
        (Cause::Index, Cause::Storage, true),
        (Cause::Index, Cause::Damaged, true),
        (Cause::Cold, Cause::Index, true),
        (Cause::Index, Cause::Index, false),
        (Cause::Storage, Cause::Damaged, false),
    ] {
        let mut scene = Scene::new(2, 1, 2);
        let (shard, holders) = (scene.first_shard(), scene.holders());
        scene.impair(&holders[1], of_removed);
        // Without a candidate, the primary keeps its role.
        scene.world.nodes.values_mut().for_each(|data| data.idles = true);
        let (kind, from) = (Some(MigrationKind::Remove), Some(holders[1].clone()));
        let removal = NewMigration { shard, kind, from, to: None, if_epoch: None, reason: String::new() };
        scene.world.apply(Command::Migrate { migrations: vec![removal], plan: None });
        scene.show(&holders[0], of_staying);
        scene.world.tick_in(&[]);
        let World { metadata, leader_view, .. } = &scene.world;
        let row = metadata.active_migrations().next().unwrap();
        let held = hold(metadata, leader_view, row, metadata.shard(shard).unwrap(), scene.world.now());
        assert_eq!(held == Some(Hold::Needed), is_needed, "{of_removed:?} for {of_staying:?}");
    }
}

#[test]
fn only_a_fault_that_the_stopping_copy_lacks_blocks_its_maintenance() {
    for (failing, is_granted) in [(1..2, false), (1..3, false), (0..3, true)] {
        let mut scene = Scene::new(3, 1, 3);
        let mut holders = scene.holders();
        holders.reverse();
        holders[failing].iter().for_each(|node| scene.impair(node, Cause::Index));
        scene.impair(&holders[0], Cause::Leaving);
        let World { metadata, leader_view, .. } = &scene.world;
        let may_go = metadata.is_granted(&holders[0])
            || !plan_grants(metadata, leader_view, &[], scene.world.now()).is_empty();
        assert_eq!(may_go, is_granted);
    }
}

#[test]
fn primary_may_stop_if_all_copies_share_its_fault() {
    let mut scene = Scene::new(3, 1, 3);
    let holders = scene.holders();
    // The primary fails last, so that it has no copy to hand over to.
    holders.iter().rev().for_each(|node| scene.impair(node, Cause::Index));
    scene.impair(&holders[0], Cause::Leaving);
    for grant in plan_grants(&scene.world.metadata, &scene.world.leader_view, &[], scene.world.now()) {
        scene.world.apply(grant);
    }
    assert!(scene.stop(&holders[0]).safe);
    assert_eq!(scene.primary(), holders[0]);
}

#[test]
fn draining_node_that_cannot_delete_its_copies_is_safe_to_stop() {
    let mut scene = Scene::new(3, 2, 2);
    let node = scene.primary();
    scene.impair(&node, Cause::Stalled);
    scene.drain(&node);
    assert_eq!(scene.stop(&node).detail, format!("{node} is drained"));
}

#[test]
fn only_copy_is_an_obstacle_that_no_wait_removes() {
    let mut scene = Scene::new(2, 1, 1);
    let node = scene.primary();
    scene.impair(&node, Cause::Leaving);
    let stop = scene.stop(&node);
    assert!(
        stop.code == "no_spare_copy" && stop.detail.contains("Raise the collection's replication_factor"),
        "{stop:?}"
    );
}

#[test]
fn split_waits_for_an_impaired_node() {
    for (cause, expected) in [
        (Cause::Unreachable, "is unreachable"),
        (Cause::Storage, "can't read or write its copy"),
        (Cause::Unusable, "has an error (unknown metric)"),
        (Cause::Damaged, "has damaged rows"),
    ] {
        let mut scene = Scene::new(3, 1, 3);
        let (shard, replica) = (scene.first_shard(), scene.holders().swap_remove(1));
        let queue = SplitCommand::Queue { shard, if_epoch: None, reason: String::new(), is_automatic: false };
        scene.world.apply(Command::Split(queue));
        let steps = |world: &World| plan_split_steps(&world.metadata, &world.leader_view, world.now()).len();
        assert_eq!(steps(&scene.world), 1);
        scene.impair(&replica, cause);
        let World { metadata, leader_view, .. } = &scene.world;
        let (_, split) = metadata.active_splits().next().unwrap();
        assert_eq!((split.phase, steps(&scene.world)), (SplitPhase::Queued, 0));
        let wait = describe_wait(metadata, leader_view, metadata.shard(shard).unwrap(), split);
        assert!(wait.starts_with(&format!("{replica}, which {expected}")), "{wait}");
    }
}
