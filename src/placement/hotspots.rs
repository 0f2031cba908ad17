//! Finds the shards and nodes that carry more than their share of the request load. Also predicts what the coordinator will do
//! about them.
//!
//! The prediction comes from the plan that load balancing would make now, so it can't contradict the real moves.

use ruvector_cluster_protocol::ids::{NodeId, ShardId, Thousandths};
use ruvector_cluster_protocol::wire::{HotNode, HotShard, Hotspots, MigrationKind};

use super::build::{Built, Source, place_of};
use super::layout::Layout;
use super::loads::{COOL_DOWN_MS, Loads, NodeLoads, counts};
use super::plan::by_policy;
use super::problem::{Action, NodeIndex, Step, Tolerance, Why};
use super::solve::{Balancing, OnLoad, solve_with_load};
use crate::leader_view::{LeaderView, Now};
use crate::load::SUSTAINED_MS;
use crate::metadata::{Metadata, MigrationRow};

/// Maximum number of shards reported, and of nodes.
const MAX_REPORTED: usize = 1_000;

/// A shard with less than one request per second is never hot, whatever the load of the others.
const LEAST_LOAD: u64 = 1_000;

/// Returns the current hotspots. Pure: the same state gives the same result.
pub fn hotspots(metadata: &Metadata, leader_view: &LeaderView, now: Now) -> Hotspots {
    let policy = metadata.policy();
    let now_ms = now.wall_ms.max(metadata.log_time_ms());
    let built = Built::of(Source { metadata, leader_view, policy, now_ms, assume_draining: None }, None);
    let loads = Loads::of(&built.problem, &built.nodes, &built.shards, leader_view);
    let layout = Layout::new(&built.problem);
    let Some(loads) = loads.map(|loads| loads.resting(metadata, &built.shards, now_ms)) else {
        return Hotspots::default();
    };
    let Some(nodes) = NodeLoads::of(&layout, &loads) else { return Hotspots::default() };
    let within = Tolerance {
        upto_thousandths: policy.stop_imbalance.min(policy.start_imbalance).0.clamp(1_000, 2_000),
    };
    let start = Tolerance { upto_thousandths: policy.start_imbalance.0.clamp(1_000, 2_000) };
    let by = by_policy(policy, &loads, within);
    let solution =
        solve_with_load(&built.problem, Some(Balancing::between(start, within)), OnLoad::Balance(by));
    let steps = solution.steps.into_iter().filter(|step| step.why == Why::BalanceLoad).collect();
    let view = View {
        metadata,
        leader_view,
        built: &built,
        loads: &loads,
        nodes: &nodes,
        steps,
        waits: waits(metadata, leader_view, now),
    };
    Hotspots { shards: view.shards(policy.hot_factor.0), nodes: view.nodes(by.start) }
}

/// Returns the shards that `split_hot` applies to, and that alone have more load than any node's share. Omits a shard if its last
/// split did not divide the load.
pub(crate) fn divisible_hot_shards(metadata: &Metadata, leader_view: &LeaderView, now: Now) -> Vec<ShardId> {
    let (policy, now_ms) = (metadata.policy(), now.wall_ms.max(metadata.log_time_ms()));
    let built = Built::of(Source { metadata, leader_view, policy, now_ms, assume_draining: None }, None);
    let Some(loads) = Loads::of(&built.problem, &built.nodes, &built.shards, leader_view) else {
        return Vec::new();
    };
    let Some(nodes) = NodeLoads::of(&Layout::new(&built.problem), &loads) else { return Vec::new() };
    let view = View {
        metadata,
        leader_view,
        built: &built,
        loads: &loads,
        nodes: &nodes,
        steps: Vec::new(),
        waits: String::new(),
    };
    let is_hot =
        |place: &usize| loads.of_copy(*place, true) >= LEAST_LOAD && view.is_more_than_a_node(*place);
    let hot = (0..built.shards.len()).filter(is_hot).map(|place| built.shards[place]);
    hot.filter(|id| metadata.split_policy_of(*id).hot && !view.has_kept_its_load(*id)).collect()
}

/// Returns a clause on what currently delays load balancing, to append to a planned move.
fn waits(metadata: &Metadata, leader_view: &LeaderView, now: Now) -> String {
    if !metadata.policy().enabled {
        ", once the policy's `enabled` is true or an operator runs `rebalance run`".to_owned()
    } else if metadata.paused() {
        ", once balancing is resumed by `rebalance resume`".to_owned()
    } else if !leader_view.load_watch.may_level(now.boot_ms) {
        format!(", once load has been uneven for {} s; `rebalance run` does not wait", SUSTAINED_MS / 1_000)
    } else {
        String::new()
    }
}

struct View<'a> {
    metadata: &'a Metadata,
    leader_view: &'a LeaderView,
    built: &'a Built,
    loads: &'a Loads,
    nodes: &'a NodeLoads,
    /// The steps that load balancing would take next.
    steps: Vec<Step>,
    waits: String,
}

impl View<'_> {
    fn shards(&self, hot_factor: u64) -> Vec<HotShard> {
        let specs = &self.built.problem.shards;
        let load = |place: usize| self.loads.of_copy(place, true);
        let all: u128 = (0..specs.len()).map(|place| u128::from(load(place))).sum();
        let factor = |place: usize| {
            let over_mean = u128::from(load(place)) * 1_000 * specs.len() as u128 / all.max(1);
            u64::try_from(over_mean).unwrap_or(u64::MAX)
        };
        let is_hot = |place: &usize| load(*place) >= LEAST_LOAD && factor(*place) >= hot_factor;
        let mut hot: Vec<usize> = (0..specs.len()).filter(is_hot).collect();
        hot.sort_by_key(|place| (std::cmp::Reverse(load(*place)), *place));
        hot.truncate(MAX_REPORTED);
        let to_wire = |place: usize| HotShard {
            id: self.built.shards[place],
            primary: self.metadata.shard(self.built.shards[place]).and_then(|row| row.primary.clone()),
            load: Thousandths(load(place)),
            factor: Thousandths(factor(place)),
            advice: self.of_shard(place),
        };
        hot.into_iter().map(to_wire).collect()
    }

    fn nodes(&self, start: u64) -> Vec<HotNode> {
        let specs = &self.built.problem.nodes;
        let is_hot = |node: &NodeIndex| {
            counts(&self.built.problem, *node) && self.nodes.factor(*node) >= start.max(1_001)
        };
        let mut hot: Vec<NodeIndex> = (0..specs.len()).filter(is_hot).collect();
        hot.sort_by_key(|node| (std::cmp::Reverse(self.nodes.factor(*node)), *node));
        hot.truncate(MAX_REPORTED);
        let to_wire = |node: NodeIndex| HotNode {
            id: self.built.nodes[node].clone(),
            load: Thousandths(self.nodes.raw_load(node)),
            factor: Thousandths(self.nodes.factor(node)),
            advice: self.of_node(node),
        };
        hot.into_iter().map(to_wire).collect()
    }

    fn name(&self, node: NodeIndex) -> &NodeId {
        &self.built.nodes[node]
    }

    fn of_shard(&self, place: usize) -> String {
        let id = self.built.shards[place];
        let row = self.metadata.shard(id);
        if let Some(migration) = row.and_then(|row| row.migration).and_then(|id| self.metadata.migration(id))
        {
            return in_flight(migration);
        }
        if let Some(split) = self.metadata.split_of(id) {
            return format!("it is splitting off shard {}, because {}", split.into, split.reason);
        }
        if self.is_more_than_a_node(place) {
            return format!("this shard alone {}", self.overload_advice(id));
        }
        let waits = &self.waits;
        if let Some(step) = self.steps.iter().find(|step| step.shard == place) {
            return match step.action {
                Action::Promote { to, .. } => {
                    format!("its primary role will move to {}{waits}", self.name(to))
                }
                Action::Move { from, to } => {
                    format!("its copy on {} will move to {}{waits}", self.name(from), self.name(to))
                }
                Action::Add { .. } | Action::Remove { .. } => format!("its copies will change{waits}"),
            };
        }
        let spec = &self.built.problem.shards[place];
        let Some(primary) = spec.copies.first().map(|copy| copy.node) else {
            return "it has no copy".to_owned();
        };
        let (name, carries) = (self.name(primary), Thousandths(self.nodes.factor(primary)));
        if self.leaves(primary).next().is_some() {
            return format!("other shards will move off {name}{waits}");
        }
        if carries.0 <= self.metadata.policy().start_imbalance.0 {
            return format!(
                "{name} carries {carries} times its share, which is within start_imbalance: nothing needs to be done"
            );
        }
        if self.loads.rests[place] {
            return format!("it moved less than {} s ago, and is in its cool-down", COOL_DOWN_MS / 1_000);
        }
        format!("{name} carries {carries} times its share, and {}", NO_MOVE)
    }

    fn of_node(&self, node: NodeIndex) -> String {
        let active = self.metadata.active_migrations();
        let own = active.filter(|row| row.from.as_ref() == Some(self.name(node))).count();
        let next = self.leaves(node).count();
        if own > 0 {
            return format!("migrations in flight move {own} of its copies and primary roles to other nodes");
        }
        if next > 0 {
            return format!("{next} of its copies and primary roles will move to other nodes{}", self.waits);
        }
        let specs = self.built.problem.shards.iter().enumerate();
        let led = specs.filter(|(_, spec)| spec.copies.first().is_some_and(|copy| copy.node == node));
        let hottest = led.map(|(place, _)| place).max_by_key(|place| self.loads.of_copy(*place, true));
        match hottest.filter(|place| self.is_more_than_a_node(*place)) {
            Some(place) => format!(
                "shard {} alone {}",
                self.built.shards[place],
                self.overload_advice(self.built.shards[place])
            ),
            None => NO_MOVE.to_owned(),
        }
    }

    /// Describes a shard that no move can relieve, as a phrase without a subject.
    fn overload_advice(&self, id: ShardId) -> String {
        let otherwise = "serve reads from replicas, or give its node more capacity";
        let advice = if self.metadata.attached_storage().is_some() {
            "attached servers can't split it, so give its server more capacity".to_owned()
        } else if self.metadata.split_of(id).is_some() {
            "it is splitting".to_owned()
        } else if self.has_kept_its_load(id) {
            let unit = if self.metadata.separator_of(id).is_some() { "key or partition" } else { "key" };
            format!("its last split did not divide the load, so one {unit} is probably hot; {otherwise}")
        } else if self.metadata.split_policy_of(id).hot {
            format!("split_hot splits it if it has enough keys; `shards explain {id}` shows what delays that")
        } else if let Some(collection) = self.metadata.named_collection_of(id) {
            // A dropped collection has no name, and a name may look like an option.
            let has_name = !collection.is_dropped && !collection.name.starts_with('-');
            let name = if has_name { collection.name.clone() } else { format!("@{}", collection.id) };
            format!(
                "split it with `shards split {id}` or `collections set {name} --split-hot on`, {otherwise}"
            )
        } else {
            format!("split it with `shards split {id}` or `settings set split_hot=on`, {otherwise}")
        };
        format!("has more load than any node's share: {advice}")
    }

    /// Whether the shard has 9/10 of the load of both halves of its last cut. That load is probably on one key.
    fn has_kept_its_load(&self, id: ShardId) -> bool {
        // Cuts that kept a partition whole say nothing about the load of its keys.
        let row = self.metadata.shard(id);
        if row.is_some_and(|row| self.leader_view.has_unspread_partition(self.metadata, row)) {
            return false;
        }
        let load = |id| {
            place_of(&self.built.shards, id).map_or(0, |place| u128::from(self.loads.of_copy(place, true)))
        };
        let cuts = self.metadata.cuts_of(id);
        cuts.last().is_some_and(|cut| {
            let both: u128 = self.metadata.parts_of(cut.from, cuts.len() - 1).into_iter().map(load).sum();
            load(id) * 10 >= both * 9
        })
    }

    /// Returns the steps in which `node` is the source.
    fn leaves(&self, node: NodeIndex) -> impl Iterator<Item = &Step> {
        self.steps.iter().filter(move |step| match step.action {
            Action::Move { from, .. } | Action::Promote { from, .. } | Action::Remove { from } => {
                from == node
            }
            Action::Add { .. } => false,
        })
    }

    /// Returns whether the load of the shard's primary alone exceeds the share of the biggest node.
    fn is_more_than_a_node(&self, place: usize) -> bool {
        let nodes = self.nodes.weight.iter().enumerate();
        let biggest =
            nodes.filter(|(node, _)| counts(&self.built.problem, *node)).map(|(_, weight)| *weight).max();
        biggest.is_some_and(|weight| self.nodes.fraction(self.loads.of_copy(place, true)) > weight)
    }
}

const NO_MOVE: &str = "no move that respects racks, free space and copy counts is worth its cost now: add a node, \
    or raise the capacity of nodes that can handle more load";

fn in_flight(row: &MigrationRow) -> String {
    let name = |node: &Option<NodeId>| node.as_ref().map_or_else(String::new, ToString::to_string);
    let (from, to, id) = (name(&row.from), name(&row.to), row.id);
    match row.kind {
        MigrationKind::Promote => format!("its primary role is moving to {to} (migration {id})"),
        MigrationKind::Move => format!("its copy on {from} is moving to {to} (migration {id})"),
        MigrationKind::Add => format!("a copy is being created on {to} (migration {id})"),
        MigrationKind::Remove => format!("its copy on {from} is being removed (migration {id})"),
    }
}
