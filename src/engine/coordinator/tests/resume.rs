//! Tests restoring from a backup, the suspension, and resuming from the data nodes' copies.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use ruvector_cluster_protocol::ids::{Epoch, Incarnation, NodeId, ShardId};
use ruvector_cluster_protocol::wire::{HeldShard, ShardStatus};

use super::super::{ResumePlan, explain, plan_resume};
use super::settled;
use super::world::{World, id};
use crate::engine::leader_view::{LastHeartbeat, LeaderView};
use crate::engine::metadata::{
    COMMAND_VERSION, Choice, Command, HeardNode, LogEntry, Metadata, RESTORE_STEP, RaiseCheckpoints,
    RejectionCode, RequestKey, Resume, Wish, apply_log_entry,
};

fn resume(world: &mut World, without: &[&str]) {
    let without: BTreeSet<NodeId> = without.iter().map(|name| id(name)).collect();
    let plan = plan_resume(&world.metadata, &world.leader_view, &without);
    assert_eq!((plan.missing.len(), plan.unheld.len()), (0, 0), "{plan:?}");
    let ResumePlan { heard, without, choices, .. } = plan;
    world.apply(Command::Resume(Resume { heard, without, accept_data_loss: false, choices, last: true }));
}

#[test]
fn copies_moved_after_the_backup_are_reused() {
    let mut world = settled();
    let backup = world.metadata.clone();
    world.join("d7", "r1");
    world.wish("d1", Wish::Drain);
    world.settle();
    let held: BTreeMap<NodeId, BTreeSet<ShardId>> =
        world.nodes.iter().map(|(node, data)| (node.clone(), data.held.clone())).collect();
    assert!(held[&id("d1")].is_empty() && !held[&id("d7")].is_empty());
    world.restore(&backup);
    world.decided.clear();
    world.run_ms(60_000);
    assert_eq!(world.decided, [], "nothing is decided, however long it takes");
    let restored = explain(&world.metadata, Some(&world.leader_view), world.now(), ShardId(0)).unwrap();
    assert_eq!(restored.waits.first().map(|wait| wait.code.as_str()), Some("suspended"), "{restored:?}");
    let now = world.nodes.iter().map(|(node, data)| (node.clone(), data.held.clone()));
    assert_eq!(now.collect::<BTreeMap<_, _>>(), held, "and nothing is deleted or made");
    // The backup predates d1's drain, so d1 would get copies again.
    world.apply(Command::SetPaused { paused: true });
    resume(&mut world, &[]);
    assert!(world.metadata.shards().all(|row| row.in_sync.len() == 1 && row.replicas.len() == 2));
    world.settle();
    world.assert_whole();
    for row in world.metadata.shards() {
        assert!(row.full_copies().all(|node| held[node].contains(&row.id)), "{row:?}");
    }
}

#[test]
fn excluded_node_is_down_and_its_copies_are_rebuilt() {
    let mut world = settled();
    let backup = world.metadata.clone();
    world.kill("d2");
    world.restore(&backup);
    world.run_ms(2_000);
    let plan = plan_resume(&world.metadata, &world.leader_view, &BTreeSet::new());
    assert_eq!(plan.missing, [id("d2")]);
    resume(&mut world, &["d2"]);
    assert!(!world.metadata.is_alive(&id("d2")));
    assert!(world.metadata.shards().all(|row| row.primary != Some(id("d2"))));
    world.settle();
    let counts = world.metadata.shard_counts();
    assert_eq!(counts.active, counts.total, "{counts:?}");
    // It returns after all, and is treated like any other node.
    world.join("d2", "r2");
    world.run_ms(2_000);
    assert!(world.metadata.is_alive(&id("d2")));
    world.settle();
}

/// It may have returned after the backup, and acknowledged writes that no other node has.
#[test]
fn a_node_that_was_down_and_empty_in_the_backup_is_waited_for_too() {
    let mut world = settled();
    world.apply(Command::SetPaused { paused: true });
    world.join("d7", "r1");
    world.kill("d7");
    world.run_ms(60_000);
    let backup = world.metadata.clone();
    let row = backup.node(&id("d7")).unwrap();
    assert!(row.is_down() && backup.roles_of(&id("d7")).next().is_none(), "{row:?}");
    // It returns and takes over copies, but is absent when the cluster is restored.
    world.apply(Command::SetPaused { paused: false });
    world.join("d7", "r1");
    world.wish("d1", Wish::Drain);
    world.settle();
    assert!(world.metadata.primaries_of(&id("d7")) > 0);
    world.kill("d7");
    world.restore(&backup);
    world.run_ms(2_000);
    let plan = plan_resume(&world.metadata, &world.leader_view, &BTreeSet::new());
    assert_eq!(plan.missing, [id("d7")]);
    let ResumePlan { heard, choices, .. } = plan;
    let alone = Resume { heard, without: Vec::new(), accept_data_loss: false, choices, last: true };
    let refused = world.refuses(Command::Resume(alone));
    assert_eq!(refused.code, RejectionCode::NodesMissing, "{refused}");
    let plan = plan_resume(&world.metadata, &world.leader_view, &BTreeSet::from([id("d7"), id("unknown")]));
    assert_eq!((plan.missing, plan.without), (vec![], vec![id("d7")]));
}

#[test]
fn resume_command_is_at_most_256_kib() {
    let name = |n: u32| NodeId::new(&format!("{n:0>64}")).unwrap();
    let lead = |shard| Choice::Lead {
        shard: ShardId(shard),
        if_epoch: Epoch(u64::MAX),
        primary: name(shard),
        replicas: (0..6).map(name).collect(),
    };
    let mut plan = ResumePlan {
        heard: (0..900).map(|n| HeardNode { node: name(n), incarnation: Incarnation(u64::MAX) }).collect(),
        without: (900..1_000).map(name).collect(),
        choices: (0..3_000).map(|n| lead(u32::MAX - n)).collect(),
        ..ResumePlan::default()
    };
    let bytes = |plan: &ResumePlan, choices: &[Choice]| {
        let (heard, without, choices) = (plan.heard.clone(), plan.without.clone(), choices.to_vec());
        let command =
            Command::Resume(Resume { heard, without, accept_data_loss: false, choices, last: false });
        let key = Some(RequestKey { key: "k".repeat(256), fingerprint: "f".repeat(16) });
        let entry = LogEntry { version: COMMAND_VERSION, actor: "client".to_owned(), key, command };
        serde_json::to_vec(&entry).unwrap().len()
    };
    let batches = plan.batches();
    assert_eq!(batches.concat(), plan.choices);
    let sizes: Vec<usize> = batches.iter().map(|choices| bytes(&plan, choices)).collect();
    assert!(sizes.iter().all(|size| *size <= 256 * 1024), "{sizes:?}");
    assert!(sizes.len() > 3 && sizes[0] > 200 * 1024, "{sizes:?}");
    // Small choices are split by count.
    plan.choices = (0..1_500).map(|n| Choice::Found { shard: ShardId(n), if_epoch: Epoch(1) }).collect();
    plan.heard.clear();
    assert_eq!(plan.batches().iter().map(|choices| choices.len()).collect::<Vec<_>>(), [1_000, 500]);
    plan.choices.clear();
    assert_eq!(plan.batches(), [&[]], "also with nothing to choose there is a last command");
}

#[test]
fn uninitialized_shards_are_assigned_normally_after_a_resume() {
    let mut world = World::founded(8, 2);
    let backup = world.metadata.clone();
    world.restore(&backup);
    for name in ["d1", "d2"] {
        world.join(name, "");
    }
    world.run_ms(15_000);
    assert_eq!(world.metadata.shard_counts().unassigned, 8);
    resume(&mut world, &[]);
    world.settle();
    world.assert_whole();
    assert!(world.metadata.shards().all(|row| row.epoch > Epoch(RESTORE_STEP)));
}

/// A restored cluster of three shards on a, b and c, and the nodes' reports.
struct Restored {
    metadata: Metadata,
    leader_view: LeaderView,
}

impl Restored {
    fn new() -> Self {
        let mut world = World::founded(3, 3);
        for name in ["a", "b", "c"] {
            world.join(name, "");
        }
        world.settle();
        let backup = world.metadata.clone();
        world.restore(&backup);
        Self { metadata: world.metadata, leader_view: LeaderView::default() }
    }

    fn say(&mut self, node: &str, held: &[(u32, u64, u64, bool)]) {
        let held = held.iter().map(|&(shard, epoch, position, filling)| {
            let (id, epoch) = (ShardId(shard), Epoch(epoch));
            (id, HeldShard { id, epoch, position, filling, ..HeldShard::default() })
        });
        let reported = LastHeartbeat {
            load: Default::default(),
            incarnation: self.metadata.node(&id(node)).unwrap().incarnation,
            last_heartbeat_wall_ms: 0,
            installed_revision: Default::default(),
            disk_free_bytes: None,
            held: held.collect(),
            complete: true,
        };
        self.leader_view.nodes.insert(id(node), Arc::new(reported));
    }

    fn leader(&self, shard: u32) -> (NodeId, Vec<NodeId>) {
        let plan = plan_resume(&self.metadata, &self.leader_view, &BTreeSet::new());
        let choice = plan.choices.into_iter().find(|choice| choice.shard() == ShardId(shard)).unwrap();
        let Choice::Lead { primary, replicas, .. } = choice else { panic!("{choice:?}") };
        (primary, replicas)
    }
}

#[test]
fn primary_is_the_full_copy_with_the_highest_epoch_and_position() {
    let mut restored = Restored::new();
    restored.say("a", &[(0, 5, 900, false), (1, 5, 100, false), (2, 0, 0, true)]);
    restored.say("b", &[(0, 6, 10, false), (1, 5, 101, false), (2, 0, 0, false)]);
    restored.say("c", &[(0, 6, 9, false), (1, 5, 101, true), (2, 0, 0, true)]);
    assert_eq!(restored.leader(0), (id("b"), vec![id("c"), id("a")]));
    assert_eq!(restored.leader(1), (id("b"), vec![id("a"), id("c")]));
    assert_eq!(restored.leader(2).0, id("b"));
}

#[test]
fn stale_or_partial_reports_are_ignored() {
    let mut restored = Restored::new();
    for node in ["a", "b", "c"] {
        restored.say(node, &[(0, 5, 1, false), (1, 5, 1, false), (2, 5, 1, false)]);
    }
    let missing = |restored: &Restored| {
        plan_resume(&restored.metadata, &restored.leader_view, &BTreeSet::new()).missing
    };
    assert_eq!(missing(&restored), []);
    let change = |restored: &mut Restored, change: fn(&mut LastHeartbeat)| {
        change(Arc::make_mut(restored.leader_view.nodes.get_mut(&id("b")).unwrap()));
    };
    change(&mut restored, |reported| reported.incarnation.0 -= 1);
    assert_eq!(missing(&restored), [id("b")]);
    change(&mut restored, |reported| reported.incarnation.0 += 1);
    change(&mut restored, |reported| reported.complete = false);
    assert_eq!(missing(&restored), [id("b")]);
}

#[test]
fn shard_without_a_full_copy_is_reported_as_unheld() {
    let mut restored = Restored::new();
    restored.say("a", &[(0, 5, 1, false), (2, 0, 0, true)]);
    restored.say("b", &[(0, 5, 1, false)]);
    restored.say("c", &[(0, 5, 1, false)]);
    let plan = plan_resume(&restored.metadata, &restored.leader_view, &BTreeSet::new());
    assert_eq!(plan.unheld, [ShardId(1), ShardId(2)]);
    assert!(matches!(plan.choices[1], Choice::Found { .. }));
    // A partial copy is better than none, if the operator accepts the loss.
    assert_eq!(restored.leader(2).0, id("a"));
    let shard = restored.metadata.shard(ShardId(1)).unwrap();
    assert_eq!(restored.metadata.shard_status(shard), ShardStatus::Unavailable);
}

#[test]
fn copies_behind_the_backups_checkpoint_do_not_count() {
    let mut world = settled();
    let mut backup = world.metadata.clone();
    let (shard, index) = (ShardId(0), backup.revision().0 + 1);
    let shards = vec![(shard, backup.shard(shard).unwrap().epoch, u64::MAX)];
    let raise = Command::RaiseCheckpoints(RaiseCheckpoints { shards, ..RaiseCheckpoints::default() });
    apply_log_entry(&mut backup, index, 0, &LogEntry::new("test", None, raise)).outcome.result.unwrap();
    world.restore(&backup);
    world.run_ms(2_000);
    let ResumePlan { heard, without, choices, unheld, .. } =
        plan_resume(&world.metadata, &world.leader_view, &BTreeSet::new());
    assert_eq!(unheld, [shard]);
    world.apply(Command::Resume(Resume { heard, without, accept_data_loss: true, choices, last: true }));
    assert_eq!(world.metadata.backup_checkpoint(shard), None, "the loss is accepted once");
}
