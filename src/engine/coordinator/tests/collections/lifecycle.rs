//! The leader purges and splits named collections, and knows when a change has reached their primaries.

use ruvector_cluster_protocol::ids::Revision;
use ruvector_cluster_protocol::wire::HalvesReport;

use super::*;
use crate::engine::coordinator::collections::unsettled_primaries;
use crate::engine::coordinator::decide::{Lane, decide};
use crate::engine::coordinator::routine::Observed;
use crate::engine::load::LONG_MS;
use crate::engine::metadata::{SplitCommand, SplitPolicyChange};
use crate::engine::migration::{Parties, Slots, Turn};
use crate::engine::placement::Urgency;
use crate::engine::placement::{divisible_hot_shards, hotspots};

impl World {
    /// Runs one round, and then applies the routine decisions.
    fn tick_with_routine(&mut self) {
        self.tick();
        for command in
            decide(&self.metadata, &self.leader_view, self.now(), &[Lane::Routine(&Observed::default())])
                .commands
        {
            self.apply(command);
        }
    }

    fn unsettled(&self, collection: CollectionId) -> Vec<String> {
        let row = self.metadata.collection(collection).unwrap();
        unsettled_primaries(&self.metadata, &self.leader_view, &row).iter().map(ToString::to_string).collect()
    }

    /// Keeps the node from reporting any later assignment as installed, or ends that.
    fn set_installed(&mut self, node: &str, revision: Option<Revision>) {
        self.nodes.get_mut(&id(node)).unwrap().installed = revision;
    }

    fn set_splits(&mut self, name: &str, splits: SplitPolicyChange) {
        self.update(name, SettingsChange { splits, ..SettingsChange::default() }, None);
    }
}

#[test]
fn dropped_collection_is_purged_at_its_deadline_and_not_before() {
    let mut world = cluster(3);
    let (docs, other) = (world.create("docs", 3, 2), world.create("other", 3, 2));
    world.converge();
    world.drop_collection("docs", 10_000);
    let deadline_ms = world.now_ms + 10_000;
    while world.now_ms < deadline_ms {
        assert_eq!(world.copies_in(docs), [2; 3]);
        world.tick_with_routine();
    }
    assert!(world.metadata.is_purged(docs) && world.metadata.shard(ShardId(docs.0)).is_none());
    world.converge();
    assert_eq!((world.copies(), world.copies_in(other)), (vec![2; 3], vec![2; 3]));
}

#[test]
fn purge_during_moves_leaves_the_other_collections_balanced() {
    for phase in [Phase::Queued, Phase::Preparing, Phase::Copying] {
        let mut world = cluster(3);
        world.set_policy(|policy| policy.max_bytes_per_s = 1 << 30);
        let collections = ["first", "docs", "last"].map(|name| world.create(name, 4, 2));
        world.converge();
        world.join_named_only("d4");
        world.tick_until(|world| {
            let mut active = world.metadata.active_migrations();
            active.any(|row| row.phase == phase && world.metadata.collection_of(row.shard) == collections[1])
        });
        world.nodes.values_mut().for_each(|node| node.idles = true);
        world.drop_collection("docs", 0);
        assert!(world.metadata.shards_in(collections[1]).any(|row| row.migration.is_some()));
        (0..8).for_each(|_| world.tick_with_routine());
        assert!(world.metadata.is_purged(collections[1]));
        world.nodes.values_mut().for_each(|node| node.idles = false);
        world.converge();
        world.assert_whole();
        assert_eq!(collections.map(|id| world.copies_in(id)), [[2; 4], [0; 4], [2; 4]], "{phase:?}");
        // The purged shard's unknown size must not delay every later transfer.
        let shard = world.metadata.shard(ShardId(collections[0].0)).unwrap();
        let parties = Parties {
            shard,
            kind: MigrationKind::Add,
            to: shard.replicas.first(),
            urgency: Urgency::Rebuild,
            by_operator: false,
        };
        let slots = Slots::wanted(&world.metadata, &world.leader_view, world.now());
        assert_eq!(slots.lacking(parties, Turn::Start { known_ms: 0 }), None);
    }
}

#[test]
fn change_settles_after_a_failover_only_once_the_successor_has_its_assignment() {
    let mut world = cluster(2);
    let docs = world.create("docs", 1, 2);
    world.converge();
    assert_eq!(world.unsettled(docs), [""; 0]);
    let row = world.metadata.shard(ShardId(docs.0)).unwrap();
    let (primary, successor) = (row.primary.clone().unwrap().to_string(), row.replicas[0].to_string());
    world.kill(&primary);
    world.drop_collection("docs", 60_000);
    // The successor installs the drop, but not the failover.
    world.set_installed(&successor, Some(world.revision()));
    while world.metadata.primaries_of(&id(&successor)) == 0 {
        assert_eq!(world.unsettled(docs), [primary.as_str()]);
        world.tick();
    }
    world.run_ms(1_000);
    assert_eq!(world.unsettled(docs), [successor.as_str()]);
    world.set_installed(&successor, None);
    world.tick();
    assert_eq!(world.unsettled(docs), [""; 0]);
}

#[test]
fn named_collection_splits_although_a_node_of_default_cannot() {
    let mut world = World::founded(1, 1);
    world.vectors = 5_000;
    world.join("old", "");
    world.nodes.get_mut(&id("old")).unwrap().can_split = false;
    world.join_named_only("d1");
    let docs = world.create("docs", 1, 1);
    world.converge();
    for name in ["default", "docs"] {
        world.set_splits(name, SplitPolicyChange { bytes: Some(1 << 20), ..SplitPolicyChange::default() });
    }
    world.sizes = [0, docs.0].map(|shard| (ShardId(shard), 2 << 20)).into();
    world.tick();
    let commands = decide(&world.metadata, &world.leader_view, world.now(), &[Lane::Background]).commands;
    assert!(
        matches!(commands[..], [Command::Split(SplitCommand::Queue { shard, .. })] if shard.0 == docs.0),
        "{commands:?}"
    );
    world.apply(commands[0].clone());
    let mut halves = HalvesReport::default();
    halves.into = world.metadata.split_of(ShardId(docs.0)).unwrap().into;
    world.splits.entry(id("d1")).or_default().halves = Some(halves);
    (0..8).for_each(|_| world.tick_with_routine());
    assert_eq!((world.copies_in(docs), world.copies_in(CollectionId::DEFAULT)), (vec![2, 0], vec![0, 1]));
    world.run_ms(10_000);
    assert!(world.metadata.is_alive(&id("old")));
}

#[test]
fn hot_shard_follows_the_split_policy_of_its_collection() {
    let mut world = cluster(3);
    let docs = world.create("docs", 6, 1);
    world.converge();
    let hot = ShardId(docs.0);
    world.load.insert(hot, (1_000_000, 0));
    (0..5).for_each(|_| world.pass_ms(LONG_MS / 5));
    let found = |world: &World| {
        let (metadata, view, now) = (&world.metadata, &world.leader_view, world.now());
        (divisible_hot_shards(metadata, view, now), hotspots(metadata, view, now).shards.remove(0).advice)
    };
    let on = SplitPolicyChange { hot: Some(true), ..SplitPolicyChange::default() };
    world.set_splits("default", on);
    let (divisible, advice) = found(&world);
    assert!(divisible.is_empty() && advice.contains("`collections set docs --split-hot on`"), "{advice}");
    world.set_splits("docs", on);
    let (divisible, advice) = found(&world);
    assert!(divisible == [hot] && advice.contains("split_hot splits it"), "{advice}");
}
