//! The hypothetical cluster of a what-if plan: the planner's problem, which the plan's steps are applied to.

use ruvector_cluster_protocol::ids::{NodeId, ShardId};
use ruvector_cluster_protocol::wire::{NodeUsage, RebalancePolicy};

use super::scenario::{Change, Node};
use super::usage::{Resources, disk_ratio};
use crate::leader_view::{self, Effect, MemoryRatios};
use crate::metadata::ShardRow;
use crate::placement::build::{Built, Source, number_racks};
use crate::placement::forced::Unplaced;
use crate::placement::hashed::Orders;
use crate::placement::loads::Loads;
use crate::placement::plan::{LoadMoves, PlanOptions, Purpose};
use crate::placement::problem::{
    Access, Action, Copy, NodeIndex, NodeSpec, NodeUse, Problem, ShardUse, Step, Why,
};
use crate::placement::solve::{OnLoad, Solution, solve_all, solve_by_orders};
use crate::placement::space::Size;

/// Most plans need three rounds: one for repairs and copies, one for bytes, and one that finds nothing.
const MAX_ROUNDS: usize = 16;

/// What the problem doesn't say about a shard.
#[derive(Clone, Copy)]
pub(super) struct Shard<'a> {
    /// The real shard that it is, or that it was split off from.
    pub(super) row: &'a ShardRow,
    /// `None` if no node has reported its size.
    pub(super) vectors: Option<u64>,
    /// The number of its in-sync copies that survive the loss.
    pub(super) survivors: usize,
}

/// The totals of all rounds.
#[derive(Default)]
pub(super) struct Outcome {
    pub(super) transfers: u64,
    pub(super) transfer_bytes: u64,
    pub(super) unplaced: Unplaced,
    /// Whether the last round had nothing to do.
    pub(super) is_complete: bool,
}

/// All vectors are indexed like the problem's. Added nodes and split-off shards follow the real ones.
pub(super) struct Model<'a> {
    pub(super) source: Source<'a>,
    pub(super) problem: Problem,
    pub(super) nodes: Vec<Node<'a>>,
    pub(super) shards: Vec<Shard<'a>>,
    pub(super) real_shards: usize,
    ratios: MemoryRatios,
    resources: Vec<Resources>,
}

impl<'a> Model<'a> {
    /// Builds the cluster as it is just after the nodes have joined and failed.
    pub(super) fn new(source: Source<'a>, nodes: Vec<Node<'a>>) -> Self {
        let Built { problem, nodes: ids, shards, .. } = Built::of(source, None);
        let ratios = source.leader_view.memory_ratios(source.metadata);
        let disk_ratio = disk_ratio(source.leader_view);
        let resources =
            source.metadata.nodes().map(|row| Resources::of(source, row, &ratios, disk_ratio)).collect();
        let mut model =
            Self { source, problem, nodes, shards: Vec::new(), real_shards: shards.len(), ratios, resources };
        model.change_nodes(&ids);
        let mut primaries: Vec<u64> = ids.iter().map(|id| source.metadata.primaries_of(id)).collect();
        for row in source.metadata.shards_at(&shards) {
            model.push_shard(row, &ids, &mut primaries);
        }
        model
    }

    fn change_nodes(&mut self, ids: &[NodeId]) {
        let problem = &mut self.problem;
        // Only exclusions last. A new collection's waiver of the watermarks, for example, says nothing about what fits.
        let accesses = problem.classes.iter_mut().flat_map(|class| &mut class.access);
        accesses.filter(|access| **access != Access::Excluded).for_each(|access| *access = Access::Usual);
        for node in &self.nodes {
            let real = ids.partition_point(|id| *id < node.row.id);
            match node.change {
                Change::Kept => {}
                Change::Lost => problem.nodes[real].usage = NodeUse::Dead,
                Change::Added => {
                    problem.nodes.push(NodeSpec { usage: NodeUse::Open, ..problem.nodes[real] });
                    self.resources.push(self.resources[real]);
                    for class in &mut problem.classes {
                        class.access.extend(class.access.get(real).copied());
                    }
                }
            }
        }
        let racks;
        (racks, problem.zone_of_rack, problem.zones) =
            number_racks(self.nodes.iter().map(|node| (node.zone, node.rack)));
        for (spec, node) in problem.nodes.iter_mut().zip(&self.nodes) {
            spec.rack = racks[&(node.zone, node.rack)];
        }
    }

    /// Describes the next shard, after its failover. Its migration is left out, since the loss may abort that. The planner
    /// makes the move again if it is still needed.
    fn push_shard(&mut self, row: &'a ShardRow, ids: &[NodeId], primaries: &mut [u64]) {
        let (view, conditions) = (self.source.leader_view, self.source.conditions());
        let (spec, nodes) = (&mut self.problem.shards[self.shards.len()], &self.problem.nodes);
        let index = |id: &NodeId| ids.binary_search(id).ok();
        let works = |id: &&NodeId| !row.lost && !conditions.has_failed(id, row.id);
        let working = row.in_sync.iter().filter(works).filter_map(index);
        let survivors: Vec<NodeIndex> =
            working.filter(|node| self.nodes[*node].change == Change::Kept).collect();
        let primary = row.primary.as_ref().and_then(index);
        let candidates = survivors.iter().copied().filter(|node| nodes[*node].usage.is_up());
        let successor = candidates.min_by_key(|node| (Some(*node) != primary, primaries[*node], *node));
        if let Some(promoted) = successor.filter(|_| successor != primary) {
            primaries[promoted] += 1;
        }
        let others = row.full_copies().filter_map(index).filter(|node| Some(*node) != successor);
        // A copy that is behind catches up, if its node is up.
        let copy = |node: NodeIndex| Copy { node, in_sync: nodes[node].usage.is_up() };
        spec.copies = successor.into_iter().chain(others).map(copy).collect();
        spec.usage = match successor {
            Some(_) => ShardUse::Open,
            None if primary.is_none() || row.founding => {
                spec.copies.clear();
                ShardUse::Unassigned
            }
            None if survivors.is_empty() => ShardUse::Unavailable,
            None => ShardUse::Pinned,
        };
        (spec.has_primary, spec.idle, spec.barred) = (!spec.copies.is_empty(), Vec::new(), Vec::new());
        let held = row.primary.iter().chain(&row.in_sync).find_map(|id| view.held(id, row.id));
        self.shards.push(Shard { row, vectors: held.map(|held| held.vectors), survivors: survivors.len() });
        self.resize(self.shards.len() - 1, held.map_or(0, |held| held.size_bytes));
    }

    pub(super) fn resize(&mut self, shard: usize, bytes: u64) {
        let collection = self.source.metadata.collection_of(self.shards[shard].row.id);
        let spec = &mut self.problem.shards[shard];
        (spec.bytes, spec.memory_bytes) = (bytes, self.ratios.memory_bytes(collection, bytes));
    }

    /// Returns the number and the size of each node's copies.
    fn held(&self) -> Vec<(u64, Size)> {
        let mut held = vec![(0, Size::default()); self.nodes.len()];
        for shard in &self.problem.shards {
            for copy in &shard.copies {
                let (count, size) = held[copy.node];
                held[copy.node] = (count + 1, size.plus(shard.size()));
            }
        }
        held
    }

    pub(super) fn node_usage(&self) -> Vec<NodeUsage> {
        self.resources
            .iter()
            .zip(self.held())
            .map(|(node, (copies, size))| node.usage(copies, size))
            .collect()
    }

    /// Plans and applies steps until there are no more.
    pub(super) fn settle(&mut self, is_late: &dyn Fn() -> bool) -> Outcome {
        let (view, mut outcome) = (self.source.leader_view, Outcome::default());
        let mut purpose =
            Purpose::Automatic { levelling: view.levelling, levelling_bytes: view.load_watch.levels_bytes() };
        for _ in 0..MAX_ROUNDS {
            self.update_space();
            let Solution { steps, assigned, unplaced, .. } = self.solve(purpose);
            (outcome.unplaced, outcome.is_complete) = (unplaced, steps.is_empty() && assigned.is_empty());
            for (shard, nodes) in assigned {
                let spec = &mut self.problem.shards[shard];
                spec.copies = nodes.into_iter().map(|node| Copy { node, in_sync: true }).collect();
                (spec.usage, spec.has_primary) = (ShardUse::Open, true);
            }
            steps.iter().for_each(|step| self.apply(step, &mut outcome));
            if outcome.is_complete || is_late() {
                break;
            }
            purpose = Purpose::Automatic {
                levelling: steps.iter().any(|step| !step.why.is_forced() && !step.why.is_for_load()),
                levelling_bytes: steps.iter().any(|step| step.why == Why::BalanceBytes),
            };
        }
        outcome
    }

    /// Does what the nodes' next heartbeats would do.
    fn update_space(&mut self) {
        for (index, (_, size)) in self.held().into_iter().enumerate() {
            let spec = &mut self.problem.nodes[index];
            spec.space = self.resources[index].space(size);
            if matches!(spec.usage, NodeUse::Open | NodeUse::Full) {
                let (node, scope) = (&self.nodes[index], leader_view::Scope::Node);
                let judgement =
                    self.source.conditions().check(&node.row.id, scope, leader_view::Purpose::Receive);
                let is_impaired = node.change == Change::Kept && judgement.effect != Effect::Allow;
                let is_full = spec.weight == 0 || spec.space.least() == Some(0) || is_impaired;
                spec.usage = if is_full { NodeUse::Full } else { NodeUse::Open };
            }
        }
    }

    fn solve(&self, purpose: Purpose) -> Solution {
        let policy = RebalancePolicy { enabled: true, ..self.source.policy.clone() };
        let names: Vec<NodeId> = self.nodes.iter().map(|node| node.id.clone()).collect();
        let joined_ms =
            |node: &Node<'_>| if node.change == Change::Added { u64::MAX } else { node.row.joined_ms };
        let joined_ms: Vec<u64> = self.nodes.iter().map(joined_ms).collect();
        let real = self.shards[..self.real_shards].iter().map(|shard| shard.row.id);
        let unused = self.source.metadata.unused_shard_ids().map(ShardId);
        let ids: Vec<ShardId> = real.chain(unused).take(self.shards.len()).collect();
        if let Some(orders) = Orders::of(&self.problem, &names, &joined_ms, &ids, policy.strategy) {
            return solve_by_orders(&self.problem, &orders);
        }
        let options = PlanOptions {
            purpose,
            load: LoadMoves::Watched,
            ..PlanOptions::for_operator(self.source.now_ms, &policy)
        };
        let balancing = options.balancing(&policy);
        // The coordinator balances bytes only while every primary is up.
        let has_primaries = self.problem.shards.iter().all(|shard| shard.usage != ShardUse::Unavailable);
        let bytes = Loads::of_bytes(&self.problem).filter(|_| has_primaries);
        let on_bytes =
            balancing.map_or(OnLoad::Nothing, |of| options.on_bytes(&policy, (bytes.as_ref(), None), of));
        solve_all(&self.problem, balancing, OnLoad::Idle, on_bytes)
    }

    fn apply(&mut self, step: &Step, outcome: &mut Outcome) {
        let spec = &mut self.problem.shards[step.shard];
        match step.action {
            Action::Move { from, to } => {
                let moved = spec.copies.iter_mut().filter(|copy| copy.node == from);
                moved.for_each(|copy| *copy = Copy { node: to, in_sync: true });
            }
            Action::Add { to } => spec.copies.push(Copy { node: to, in_sync: true }),
            Action::Remove { from } => spec.copies.retain(|copy| copy.node != from),
            Action::Promote { to, .. } => spec.copies.sort_by_key(|copy| copy.node != to),
        }
        if matches!(step.action, Action::Move { .. } | Action::Add { .. }) {
            outcome.transfers += 1;
            outcome.transfer_bytes = outcome.transfer_bytes.saturating_add(spec.bytes);
        }
    }
}
