//! Formats the planner's results as text. The text covers the names of nodes, zones and racks, times, and the reasons why a copy
//! can't be placed.
//!
//! If a copy can't be placed, the cause is reported as a message and a machine-readable code. The codes must stay stable. The
//! messages are for an operator on call, so they include node names and numbers. Long lists are truncated.

use std::collections::BTreeSet;
use std::fmt::Write;

use ruvector_cluster_protocol::ids::{NodeId, ShardId};
use ruvector_cluster_protocol::wire::{Infeasible, Intent, RebalancePolicy};

use super::build::{Built, is_mass_failure};
use super::caps::is_usable;
use super::eligibility::{Eligibility, eligibility, must_leave, places};
use super::free_space::Room;
use super::layout::{Counting, Crowd, Layout};
use super::problem::{Action, Blocked, Copy, NodeIndex, NodeUse};
use super::solve::Solution;
use crate::engine::leader_view::{Cause, Condition, Conditions, Effect, LeaderView, Need, Scope};
use crate::engine::metadata::view::time;
use crate::engine::metadata::{Metadata, NodeRow, Verdict};
use crate::engine::text::{bytes, bytes_needed, share, start_progress};

/// The maximum number of nodes that a sentence names. The rest are only counted.
const MAX_NAMED: usize = 4;

/// The code for a node that is down although other nodes still have contact with it.
pub(super) const HEARD_BY_OTHERS: &str = "heard_by_others";

/// The consequence of that state.
const SEEN_BY_GOSSIP_EFFECT: &str =
    "its copies are not rebuilt while it is seen; drain or delete the node to rebuild them";

/// The code for a node that is not eligible for the shard's collection.
const EXCLUDED: &str = "excluded";

/// A code and its explanation.
pub(super) type CodedText = (&'static str, String);

/// The context needed to describe a problem.
#[derive(Clone, Copy, Debug)]
pub(super) struct Describer<'a> {
    pub(super) metadata: &'a Metadata,
    pub(super) leader_view: &'a LeaderView,
    pub(super) policy: &'a RebalancePolicy,
    pub(super) now_ms: u64,
    pub(super) built: &'a Built,
}

/// Formats a wall-clock time to the second.
pub(super) fn at(ms: u64) -> String {
    time(ms).format("%Y-%m-%dT%H:%M:%SZ").to_string()
}

/// Formats a count with its singular or plural noun.
pub(super) fn counted(count: u64, one: &str, many: &str) -> String {
    if count == 1 { format!("1 {one}") } else { format!("{count} {many}") }
}

/// Returns when rebuilding resumes, if a mass failure currently holds it back.
pub(super) fn held_until_ms(metadata: &Metadata, policy: &RebalancePolicy, now_ms: u64) -> Option<u64> {
    if !is_mass_failure(metadata, policy, now_ms) {
        return None;
    }
    let end = |node: &NodeRow| match node.verdict {
        Verdict::Down { since_ms } => {
            Some(metadata.timeout_start_ms(since_ms).saturating_add(policy.mass_failure_hold_ms))
        }
        Verdict::Alive => None,
    };
    let mut ends: Vec<u64> = metadata.nodes().filter_map(end).filter(|end_ms| *end_ms > now_ms).collect();
    ends.sort_unstable();
    // Fewer nodes count as time passes, so the predicate is monotonic.
    let first = ends.partition_point(|end_ms| is_mass_failure(metadata, policy, *end_ms));
    ends.get(first).copied()
}

impl<'a> Describer<'a> {
    pub(super) fn conditions(&self) -> Conditions<'a> {
        self.leader_view.conditions(self.metadata)
    }

    /// Returns what keeps a live node's copy from serving.
    pub(super) fn fault(&self, node: &NodeId, shard: ShardId) -> Option<Condition<'a>> {
        self.conditions().obstacle(node, shard, Need::Serve).filter(|fault| fault.cause != Cause::Down)
    }

    /// Describes the condition that keeps new copies off a live node.
    pub(super) fn impairment(&self, node: &NodeId) -> Option<CodedText> {
        let judgement = self.conditions().check(node, Scope::Node, Need::Receive);
        let condition = judgement.condition?;
        let consequence = match condition.cause {
            Cause::Down => return None,
            Cause::Unreachable if condition.is_confirmed => "",
            Cause::Unreachable => ", and gets no new copies until that is resolved",
            _ if judgement.effect == Effect::Avoid => ", and gets only copies that no other node can take",
            _ => ", and accepts no new copies",
        };
        Some((condition.code(), format!("{}{consequence}", condition.sentence())))
    }

    pub(super) fn name(&self, node: NodeIndex) -> &'a NodeId {
        &self.built.nodes[node]
    }

    pub(super) fn row(&self, node: NodeIndex) -> Option<&'a NodeRow> {
        self.metadata.node(self.name(node))
    }

    /// Formats a truncated list of node names.
    pub(super) fn names(&self, nodes: &[NodeIndex]) -> String {
        let named: Vec<&str> = nodes.iter().take(MAX_NAMED).map(|node| self.name(*node).as_str()).collect();
        let others = nodes.len() - named.len();
        match named.split_last() {
            None => "none".to_owned(),
            Some(_) if others > 0 => format!("{} and {others} more", named.join(", ")),
            Some((last, [])) => (*last).to_owned(),
            Some((last, first)) => format!("{} and {last}", first.join(", ")),
        }
    }

    /// The node's rack, with its zone where there are several.
    pub(super) fn rack(&self, node: NodeIndex) -> String {
        let Some(row) = self.row(node) else { return "its rack".to_owned() };
        let rack =
            row.rack.as_ref().map_or("the nodes without a rack".to_owned(), |rack| format!("rack {rack}"));
        if self.built.problem.zones > 1 { format!("{rack} of {}", self.zone(node)) } else { rack }
    }

    /// The node's zone.
    pub(super) fn zone(&self, node: NodeIndex) -> String {
        let zone = self.row(node).and_then(|row| row.zone.as_ref());
        zone.map_or("the nodes without a zone".to_owned(), |zone| format!("zone {zone}"))
    }

    /// Returns the log time from which the copies of a down, unreachable or stalled node may be replaced. Returns `None` if time
    /// alone does not decide that: in maintenance, while other nodes have contact with a down node, and while unreachability is
    /// uncertain.
    pub(super) fn replaced_from_ms(&self, row: &NodeRow) -> Option<u64> {
        let since_ms = match row.verdict {
            Verdict::Down { since_ms } => self.metadata.timeout_start_ms(since_ms),
            Verdict::Alive => {
                let age_ms = self.conditions().refusal(&row.id, Scope::Node, Need::HoldRows)?.age_ms?;
                self.now_ms.saturating_sub(age_ms)
            }
        };
        let grace_over_ms = since_ms.saturating_add(self.policy.down_grace_ms);
        let held_until_ms = held_until_ms(self.metadata, self.policy, self.now_ms).unwrap_or(0);
        let is_by_time = row.intent != Intent::Maintenance && !self.leader_view.is_heard_by_others(row);
        is_by_time.then_some(grace_over_ms.max(held_until_ms))
    }

    /// Describes the node's state, unless it is simply open.
    pub(super) fn use_of(&self, node: NodeIndex) -> Option<CodedText> {
        let spec = &self.built.problem.nodes[node];
        let row = self.row(node)?;
        let down = match row.verdict {
            Verdict::Down { since_ms } => {
                let start = self.metadata.starting(row, self.now_ms);
                let start =
                    start.map(|start| format!("is starting ({}), and ", start_progress(&start.progress)));
                format!(
                    "{}has been down since {}",
                    start.unwrap_or_default(),
                    at(self.metadata.day_ms(since_ms))
                )
            }
            Verdict::Alive => String::new(),
        };
        let until_day = |until_ms| format!(" until {}", at(self.metadata.day_ms(until_ms)));
        let until = row.maintenance_until_ms.map_or(String::new(), until_day);
        let awaited_until_ms = self.metadata.awaited_until_ms(row, self.policy);
        Some(match spec.usage {
            // This occurs only in a plan for a later time.
            NodeUse::Dead if self.replaced_from_ms(row).max(awaited_until_ms) > Some(self.now_ms) => {
                ("down", down)
            }
            NodeUse::Dead => ("down", format!("{down}, which is longer than the grace period")),
            NodeUse::Away
                if row.intent != Intent::Maintenance && self.leader_view.is_heard_by_others(row) =>
            {
                (
                    HEARD_BY_OTHERS,
                    format!("{down}, but other nodes still see it by gossip: {SEEN_BY_GOSSIP_EFFECT}"),
                )
            }
            NodeUse::Away if !row.is_down() => self.impairment(&row.id)?,
            NodeUse::CutOff | NodeUse::Stalled => self.impairment(&row.id)?,
            NodeUse::Away if row.intent == Intent::Maintenance => {
                ("away", format!("{down}, in maintenance{until}"))
            }
            NodeUse::Away => ("down", down),
            NodeUse::Maintenance => ("away", format!("is in maintenance{until}")),
            NodeUse::Draining if row.intent == Intent::Drained => ("draining", "is drained".to_owned()),
            NodeUse::Draining => {
                let assumed = self.impairment(&row.id).filter(|_| row.intent == Intent::Schedulable);
                assumed.unwrap_or_else(|| ("draining", "is being drained".to_owned()))
            }
            NodeUse::Open | NodeUse::Closed if spec.capacity == 0 => {
                ("no_capacity", "has capacity 0".to_owned())
            }
            NodeUse::Closed => {
                // A watermark keeps more copies away than a condition that is only avoided.
                let is_over = spec.space.least() == Some(0)
                    && self.conditions().allows(&row.id, Scope::Node, Need::Receive);
                self.impairment(&row.id).filter(|_| !is_over).unwrap_or_else(|| {
                    match self.memory_limit(row) {
                        Some(limit) => ("low_memory", format!("accepts no new copies: {limit}")),
                        None => ("full", self.full(row)),
                    }
                })
            }
            NodeUse::Open => return None,
        })
    }

    /// Like [`Describer::use_of`], but names the rule if that is what keeps the shard's collection off the node.
    pub(super) fn use_for(&self, shard: usize, node: NodeIndex) -> Option<CodedText> {
        let problem = &self.built.problem;
        if let Some(error) =
            self.conditions().confirmed(self.name(node), self.built.shards[shard], Cause::Unusable)
        {
            return self.use_of(node).or_else(|| Some((error.code(), error.sentence())));
        }
        if !problem.excludes(shard, node) || !problem.nodes[node].usage.keeps() {
            return self.use_of(node);
        }
        let collection = self.metadata.collection_of(self.built.shards[shard]);
        Some((EXCLUDED, self.metadata.exclusion(collection, self.row(node)?)?.to_string()))
    }

    /// Describes the node's memory, if that limits the node more than its disk does.
    fn memory_limit(&self, row: &NodeRow) -> Option<String> {
        let room = Room::of_reports(self.metadata, self.leader_view, self.policy);
        room.is_bound_by_memory(row).then(|| self.memory(row))
    }

    fn memory(&self, row: &NodeRow) -> String {
        let used = Room::of_reports(self.metadata, self.leader_view, self.policy).describe_memory(&row.id);
        format!(
            "its memory is at {used}, and memory_watermark is {}",
            share(self.metadata.memory_watermark().0)
        )
    }

    fn full(&self, row: &NodeRow) -> String {
        let usage = Room::fullest(row, self.leader_view, self.policy).map(|limit| format!("is at {limit}"));
        let watermark = share(self.policy.disk_watermark.0);
        format!(
            "{}, and accepts no new copies at {watermark} or above (disk_watermark)",
            usage.as_deref().unwrap_or("is full")
        )
    }

    /// Describes what keeps `node` from taking a copy of `shard`, ignoring zones and racks. Returns `None` if nothing does.
    pub(super) fn closed(&self, layout: &Layout<'_>, shard: usize, node: NodeIndex) -> Option<CodedText> {
        match eligibility(layout, shard, node) {
            Eligibility::Closed => self.use_for(shard, node),
            Eligibility::Barred if self.metadata.keeps_brought(self.built.shards[shard], self.name(node)) => {
                Some((
                    "brought_copy",
                    "brought its own copy of this shard along, which is never overwritten".to_owned(),
                ))
            }
            Eligibility::Barred => {
                let judgement =
                    self.conditions().check(self.name(node), self.built.shards[shard], Need::Receive);
                if let Some(condition) = judgement.condition {
                    return Some((condition.code(), condition.sentence()));
                }
                Some(("deleting_copy", "is still deleting an earlier copy of this shard".to_owned()))
            }
            Eligibility::NoSpace => {
                let (space, size) = (layout.space()[node], self.built.problem.shards[shard].size);
                let sizes = |left: Option<i64>, needed| {
                    format!(
                        "has {} available and the copy needs {}",
                        bytes(left.unwrap_or(0).max(0).unsigned_abs()),
                        bytes_needed(needed)
                    )
                };
                Some(match self.row(node).filter(|_| space.lacks_memory_for(size)) {
                    Some(row) => {
                        ("low_memory", format!("{}: {}", sizes(space.memory, size.memory), self.memory(row)))
                    }
                    None if space.lacking(size).stored > space.lacking(size).disk => {
                        ("no_room", sizes(space.stored, size.stored))
                    }
                    None => ("no_room", sizes(space.disk, size.disk)),
                })
            }
            Eligibility::Holds
            | Eligibility::Idle
            | Eligibility::Crowded(_)
            | Eligibility::NoSource
            | Eligibility::Fits(_) => None,
        }
    }

    /// Describes the copies that fill the rack or zone of `node`, except one that is leaving.
    pub(super) fn crowd(
        &self,
        layout: &Layout<'_>,
        shard: usize,
        node: NodeIndex,
        (crowd, leaving): (Crowd, Option<NodeIndex>),
    ) -> String {
        let problem = layout.problem;
        let rack = |node: NodeIndex| problem.nodes[node].rack;
        let is_there = |other: &NodeIndex| match crowd {
            Crowd::Rack => rack(*other) == rack(node),
            Crowd::Zone => problem.zone_of_rack[rack(*other)] == problem.zone_of_rack[rack(node)],
        };
        let there: Vec<NodeIndex> =
            layout.copies[shard].iter().map(|copy| copy.node).filter(is_there).collect();
        let there: Vec<NodeIndex> = there.into_iter().filter(|other| Some(*other) != leaving).collect();
        let (place, most) = match crowd {
            Crowd::Rack => (self.rack(node), layout.caps(shard).rack),
            Crowd::Zone => (self.zone(node), layout.caps(shard).zone),
        };
        let copies = counted(most as u64, "copy", "copies");
        let is_at_its = if place.starts_with("the nodes ") { "are at their" } else { "is at its" };
        format!("{place} {is_at_its} limit of {copies}, on {}", self.names(&there))
    }

    /// Describes the first `most` shards that still violate a rule.
    pub(super) fn infeasible(&self, solution: &Solution, most: usize) -> Vec<Infeasible> {
        let unplaced = &solution.unplaced[..most.min(solution.unplaced.len())];
        self.stuck(solution, unplaced)
    }

    /// Explains why copies of these shards can't be placed, and what would help.
    pub(super) fn stuck(&self, solution: &Solution, unplaced: &[(usize, Blocked)]) -> Vec<Infeasible> {
        if unplaced.is_empty() {
            return Vec::new();
        }
        // Apply the plan's steps for these shards, then examine what remains. `space_left` already reflects the plan.
        let mut layout = Layout::with_free_space(&self.built.problem, &solution.space_left);
        let shards: BTreeSet<usize> = unplaced.iter().map(|(shard, _)| *shard).collect();
        for step in solution.steps.iter().filter(|step| shards.contains(&step.shard)) {
            let copies = &mut layout.copies[step.shard];
            match step.action {
                Action::Move { from, to } => {
                    let moved = |copy: &mut Copy| copy.node = if copy.node == from { to } else { copy.node };
                    copies.iter_mut().for_each(moved);
                }
                Action::Add { to } => copies.push(Copy { node: to, in_sync: true }),
                Action::Remove { from } => copies.retain(|copy| copy.node != from),
                Action::Promote { .. } => {}
            }
        }
        unplaced.iter().map(|(shard, blocked)| self.infeasible_shard(&layout, *shard, *blocked)).collect()
    }

    fn infeasible_shard(&self, layout: &Layout<'_>, shard: usize, blocked: Blocked) -> Infeasible {
        let detail = match blocked {
            Blocked::TooFewNodes => self.too_few_nodes(layout, shard),
            Blocked::NoSpace => self.no_space(layout, shard),
            Blocked::SpreadRule => self.spread_rule(layout, shard),
            Blocked::Unavailable => self.unavailable(shard),
        };
        Infeasible { shard: self.built.shards[shard], code: blocked.code().to_owned(), detail }
    }

    fn too_few_nodes(&self, layout: &Layout<'_>, shard: usize) -> String {
        let nodes = 0..layout.problem.nodes.len();
        let wanted = counted(layout.problem.factor(shard) as u64, "copy is", "copies are");
        let is_available = |node: NodeIndex| layout.has(shard, node) || layout.accepts(shard, node);
        let usable = nodes
            .clone()
            .filter(|node| {
                is_usable(layout.problem, layout.problem.class_of(shard), *node) && is_available(*node)
            })
            .count();
        let all = counted(nodes.len() as u64, "node", "nodes");
        let may_stay = |node: NodeIndex| layout.has(shard, node) && layout.problem.usage(shard, node).keeps();
        let others = nodes.filter(|node| !may_stay(*node));
        let mut text = format!("{wanted} wanted, and {usable} of {all} can hold one");
        let list = self.listed(others.filter_map(|node| Some((node, self.use_for(shard, node)?))));
        if !list.is_empty() {
            write!(text, ": {list}").ok();
        }
        text
    }

    fn no_space(&self, layout: &Layout<'_>, shard: usize) -> String {
        let fits = |node: &NodeIndex| self.has_place(layout, shard, *node);
        let others = (0..layout.problem.nodes.len()).filter(fits);
        let list = self.listed(others.filter_map(|node| Some((node, self.closed(layout, shard, node)?))));
        let size = bytes_needed(self.built.problem.shards[shard].size.disk);
        format!("no node that the zone and rack rules allow can accept the copy ({size}): {list}")
    }

    fn spread_rule(&self, layout: &Layout<'_>, shard: usize) -> String {
        let nodes = || 0..layout.problem.nodes.len();
        let candidates = nodes().filter(|node| layout.may_take(shard, *node));
        let leaving = self.leaving(layout, shard);
        let mut racks: Vec<(usize, String)> = Vec::new();
        let mut named = Vec::new();
        for node in candidates {
            let rack = layout.problem.nodes[node].rack;
            let crowd = layout.crowd_in(shard, rack, leaving, Counting::Staying);
            let is_new = racks.iter().all(|(other, _)| *other != rack);
            named.push(node);
            if let Some(crowd) = crowd.filter(|_| is_new && racks.len() < MAX_NAMED) {
                let text = self.crowd(layout, shard, node, (crowd, None));
                if racks.iter().all(|(_, other)| *other != text) {
                    racks.push((rack, text));
                }
            }
        }
        let full: Vec<String> = racks.into_iter().map(|(_, text)| text).collect();
        let mut text = format!("{} could take the copy, but {}", self.names(&named), full.join("; "));
        let fits = |node: &NodeIndex| self.has_place(layout, shard, *node);
        let elsewhere = nodes().filter(fits);
        let list = self.listed(elsewhere.filter_map(|node| Some((node, self.closed(layout, shard, node)?))));
        if !list.is_empty() {
            write!(text, ". In other racks, {list}").ok();
        }
        text
    }

    /// Returns the copy that must leave but can't, or `None` if the problem is a missing copy.
    fn leaving(&self, layout: &Layout<'_>, shard: usize) -> Option<NodeIndex> {
        let copies = || layout.copies[shard].iter().map(|copy| copy.node);
        let emptied = copies().find(|node| !layout.problem.usage(shard, *node).keeps());
        let lacks = layout.copies[shard].len() < layout.problem.factor(shard);
        emptied.or_else(|| copies().find(|node| !lacks && must_leave(layout, shard, *node)))
    }

    /// Whether the zone and rack caps allow the unplaced copy on `node`.
    fn has_place(&self, layout: &Layout<'_>, shard: usize, node: NodeIndex) -> bool {
        let places = places(layout, shard, node);
        let leaving = self.leaving(layout, shard);
        !layout.has(shard, node)
            && leaving.map_or(places.is_missing, |leaving| places.instead_of.contains(&leaving))
    }

    fn unavailable(&self, shard: usize) -> String {
        let Some(row) = self.metadata.shard(self.built.shards[shard]) else {
            return "no copy is reachable".to_owned();
        };
        if row.lost {
            let primary = row.primary.as_ref().map_or("its node", NodeId::as_str);
            return format!("the last in-sync copy, on {primary}, was lost");
        }
        let node = |node: &NodeId| self.built.nodes.binary_search(node).ok();
        let in_sync = row.in_sync.iter().filter_map(node);
        let list = self.listed(in_sync.filter_map(|node| Some((node, self.use_of(node)?))));
        format!("no in-sync copy is reachable, so there is no source to copy from: {list}")
    }

    /// Lists nodes, grouped by their problem.
    fn listed(&self, nodes: impl Iterator<Item = (NodeIndex, CodedText)>) -> String {
        let mut groups: Vec<(&'static str, String, Vec<NodeIndex>)> = Vec::new();
        for (node, (code, text)) in nodes {
            match groups.iter_mut().find(|(of, rule, _)| *of == code && (code != EXCLUDED || *rule == text)) {
                Some((.., nodes)) => nodes.push(node),
                None => groups.push((code, text, vec![node])),
            }
        }
        let describe_group = |(code, text, nodes): (&str, String, Vec<NodeIndex>)| match nodes[..] {
            [node] => format!("{} {text}", self.name(node)),
            _ if code == EXCLUDED => format!("each of {} {text}", self.names(&nodes)),
            _ => format!("{} {}", self.names(&nodes), of_many(code)),
        };
        groups.into_iter().map(describe_group).collect::<Vec<_>>().join("; ")
    }
}

/// Returns the plural description of a problem code.
fn of_many(code: &str) -> &'static str {
    match code {
        "down" => "are down",
        HEARD_BY_OTHERS => "are down, but other nodes still see them by gossip",
        "away" => "are in maintenance",
        "draining" => "are being drained",
        "no_capacity" => "have capacity 0",
        "full" => "are over their disk watermark",
        "low_memory" => "have too little memory below memory_watermark",
        "shortage" => "lack disk space or file descriptors",
        "unreachable" => "are unreachable from other data nodes",
        "no_room" => "have less space available than the copy needs",
        "deleting_copy" => "are still deleting an earlier copy of this shard",
        "brought_copy" => "brought their own copies of this shard along",
        "failing" => "have failing copies or disks",
        "slow" => "are slow",
        _ => "accept no new copies",
    }
}
