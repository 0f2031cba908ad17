//! Checks whether a drain can finish: a plan that assumes the node is draining must move all its copies. Otherwise the rejection
//! explains why each other node is ineligible, how many bytes are missing, and what would fix it.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Display;

use ruvector_cluster_protocol::ids::{NodeId, ShardId};
use ruvector_cluster_protocol::wire::{Intent, Plan};

use crate::leader_view::LeaderView;
use crate::metadata::{Metadata, NodeRow, Rejection, RejectionCode, ShardRow};
use crate::placement::{self, LoadMoves, PlanOptions, Room};
use crate::text::{bytes_needed, share};

/// The maximum number of shards, and of nodes per obstacle, that a rejection lists.
const MAX_LISTED: usize = 20;

/// Plans the drain of `node`. `now_ms` is in milliseconds since the Unix epoch.
///
/// # Errors
/// `NotFound` for an unknown node, and `Invalid` with reasons when copies have nowhere to go.
pub(super) fn plan(
    state: &Metadata,
    leader_view: &LeaderView,
    node: &NodeId,
    now_ms: u64,
) -> Result<Plan, Rejection> {
    if state.node(node).is_none() {
        let detail = format!("there is no data node {node}");
        return Err(Rejection { code: RejectionCode::NotFound, detail });
    }
    let policy = state.policy();
    let options = PlanOptions {
        assume_draining: Some(node.clone()),
        load: LoadMoves::Watched,
        ..PlanOptions::for_operator(now_ms, policy)
    };
    let plan = placement::plan(state, leader_view, policy, &options);
    let leaving = plan.moves.iter().filter(|step| step.from.as_ref() == Some(node)).map(|step| step.shard);
    let leaving: BTreeSet<ShardId> = leaving.collect();
    let held = state.shards_of(node).filter_map(|shard| state.shard(shard));
    let stays = |row: &&ShardRow| !leaving.contains(&row.id) && row.migration.is_none();
    let stuck: Vec<&ShardRow> = held.filter(stays).collect();
    if stuck.is_empty() {
        return Ok(plan);
    }
    let detail = Shortage::of(state, leader_view, node, &plan, &stuck).told();
    Err(Rejection { code: RejectionCode::Invalid, detail })
}

/// Why a node can't take a copy of a shard.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Obstacle {
    Full,
    Crowded,
    Emptied,
    Maintenance,
    Down,
    Unfit,
    Weightless,
    Deleting,
    Holds,
}

impl Obstacle {
    /// Describes the nodes that have this obstacle, as a plural predicate.
    fn told(self) -> &'static str {
        match self {
            Self::Full => "have too little room below disk_watermark",
            Self::Crowded => "have room, and stand where enough copies are already",
            Self::Emptied => "are being emptied",
            Self::Maintenance => "are in maintenance",
            Self::Down => "are down",
            Self::Unfit => "can't be reached by others, or lack disk space or open files (see `status`)",
            Self::Weightless => "have capacity 0",
            Self::Deleting => "are deleting an older copy",
            Self::Holds => "have a copy already",
        }
    }
}

/// A count of shards and their total size.
#[derive(Clone, Copy, Debug, Default)]
struct Against {
    shards: usize,
    bytes: u64,
}

/// The copies that can't be moved, and the obstacles of each candidate target.
struct Shortage<'a> {
    state: &'a Metadata,
    leader_view: &'a LeaderView,
    draining: &'a NodeId,
    stuck: &'a [&'a ShardRow],
    /// Shards without a live in-sync copy.
    silent: Vec<ShardId>,
    /// Shards that are initializing or failing over.
    busy: Vec<ShardId>,
    /// The remaining stuck shards, counted by obstacle and node.
    against: BTreeMap<Obstacle, BTreeMap<&'a NodeId, Against>>,
    /// The number and total size of those remaining shards.
    homeless: Against,
    /// The bytes that each node can still take.
    left: BTreeMap<&'a NodeId, u64>,
    /// Free space after the plan's moves.
    room: Room<'a>,
}

impl<'a> Shortage<'a> {
    fn of(
        state: &'a Metadata,
        leader_view: &'a LeaderView,
        draining: &'a NodeId,
        plan: &'a Plan,
        stuck: &'a [&'a ShardRow],
    ) -> Self {
        let mut room = Room::of(state, leader_view, state.policy());
        for step in &plan.moves {
            if let Some(to) = &step.to {
                room.take(to, step.bytes);
            }
        }
        let left = state.nodes().filter_map(|node| Some((&node.id, room.left(node)?))).collect();
        let mut shortage = Self {
            state,
            leader_view,
            draining,
            stuck,
            silent: Vec::new(),
            busy: Vec::new(),
            against: BTreeMap::new(),
            homeless: Against::default(),
            left,
            room,
        };
        for shard in stuck {
            let size = shard.full_copies().find_map(|copy| leader_view.held(copy, shard.id));
            shortage.count(shard, size.map_or(0, |held| held.size_bytes));
        }
        shortage
    }

    fn count(&mut self, shard: &ShardRow, bytes: u64) {
        let answers = |node: &NodeId| self.state.is_alive(node);
        if shard.lost || !shard.in_sync.iter().any(answers) {
            return self.silent.push(shard.id);
        }
        if shard.founding || !shard.primary.as_ref().is_some_and(answers) {
            return self.busy.push(shard.id);
        }
        self.homeless.shards += 1;
        self.homeless.bytes = self.homeless.bytes.saturating_add(bytes);
        for node in self.state.nodes().filter(|node| node.id != *self.draining) {
            let against = self
                .against
                .entry(self.obstacle(node, shard, bytes))
                .or_default()
                .entry(&node.id)
                .or_default();
            against.shards += 1;
            against.bytes = against.bytes.saturating_add(bytes);
        }
    }

    fn obstacle(&self, node: &NodeRow, shard: &ShardRow, bytes: u64) -> Obstacle {
        match node.intent {
            _ if shard.role_of(&node.id).is_some() => Obstacle::Holds,
            Intent::Draining | Intent::Drained => Obstacle::Emptied,
            Intent::Maintenance => Obstacle::Maintenance,
            Intent::Schedulable if node.is_down() => Obstacle::Down,
            Intent::Schedulable if self.leader_view.is_unfit(&node.id) => Obstacle::Unfit,
            Intent::Schedulable if node.capacity.0 == 0 => Obstacle::Weightless,
            Intent::Schedulable if self.state.retiring_row(shard.id, &node.id).is_some() => {
                Obstacle::Deleting
            }
            Intent::Schedulable => match self.left.get(&node.id) {
                Some(room) if *room == 0 || *room < bytes => Obstacle::Full,
                // The spread constraints are the only remaining cause.
                Some(_) | None => Obstacle::Crowded,
            },
        }
    }

    fn told(&self) -> String {
        let held = self.state.shards_of(self.draining).count();
        let mut said = vec![format!(
            "draining {} could not finish: {} of its {held} copies would stay",
            self.draining,
            self.stuck.len()
        )];
        if self.homeless.shards > 0 {
            let Against { shards, bytes } = self.homeless;
            said.push(format!("{shards} of them, of {}, have nowhere to go", bytes_needed(bytes)));
        }
        said.extend(self.against.iter().map(|(obstacle, nodes)| self.sentence(*obstacle, nodes)));
        if self.state.num_nodes() == 1 {
            said.push("there is no other node".to_owned());
        }
        if !self.silent.is_empty() {
            let shards = listed(self.silent.iter(), self.silent.len());
            said.push(format!(
                "no in-sync copy answers that shard {shards} could be copied from: bring its nodes back"
            ));
        }
        if !self.busy.is_empty() {
            let shards = listed(self.busy.iter(), self.busy.len());
            said.push(format!("shard {shards} is being opened or failed over: ask again in some seconds"));
        }
        let stuck = listed(self.stuck.iter().map(|shard| shard.id), self.stuck.len());
        said.push(format!("what would stay is of shard {stuck}"));
        if self.homeless.shards > 0 {
            said.push(format!("what helps: {}", self.remedies().join("; or ")));
        }
        said.join(". ")
    }

    /// Describes one obstacle and lists the nodes that have it.
    fn sentence(&self, obstacle: Obstacle, nodes: &BTreeMap<&NodeId, Against>) -> String {
        let of_shards = |against: &Against| {
            let is_all = against.shards == self.homeless.shards;
            if is_all { String::new() } else { format!(" ({} of them)", against.shards) }
        };
        let plain = |node: &NodeId, against: &Against| format!("{node}{}", of_shards(against));
        let full = |node: &NodeId, against: &Against| {
            let Some(row) = self.state.node(node) else { return node.to_string() };
            let lacking = bytes_needed(self.room.lacking(row, against.bytes));
            let limit = Room::fullest(row, self.leader_view, self.state.policy());
            let usage = limit.map_or(String::new(), |limit| format!("; it is at {limit}"));
            format!("{node} (lacks {lacking} for {} of them{usage})", against.shards)
        };
        let crowded = |node: &NodeId, against: &Against| {
            let row = self.state.node(node);
            let place = |name: Option<&String>| name.map_or("none".to_owned(), Clone::clone);
            let zone = place(row.and_then(|row| row.zone.as_ref()));
            let rack = place(row.and_then(|row| row.rack.as_ref()));
            format!("{node} (zone {zone}, rack {rack}; {} of them)", against.shards)
        };
        let tell = |(node, against): (&&NodeId, &Against)| match obstacle {
            Obstacle::Full => full(node, against),
            Obstacle::Crowded => crowded(node, against),
            Obstacle::Emptied
            | Obstacle::Maintenance
            | Obstacle::Down
            | Obstacle::Unfit
            | Obstacle::Weightless
            | Obstacle::Deleting
            | Obstacle::Holds => plain(node, against),
        };
        format!("{}: {}", obstacle.told(), listed(nodes.iter().map(tell), nodes.len()))
    }

    fn remedies(&self) -> Vec<String> {
        let nodes = |obstacle| self.against.get(&obstacle).into_iter().flat_map(BTreeMap::keys).copied();
        let mut remedies = Vec::new();
        let first = |obstacle| nodes(obstacle).next();
        if let Some(node) = first(Obstacle::Emptied) {
            remedies.push(format!("`nodes undrain {node}`"));
        }
        if let Some(node) = first(Obstacle::Maintenance) {
            remedies.push(format!("`nodes maintenance {node} end`"));
        }
        if let Some(node) = first(Obstacle::Down) {
            remedies.push(format!("start {node} again"));
        }
        if let Some(node) = first(Obstacle::Weightless) {
            remedies.push(format!("`nodes set {node} --capacity 1`"));
        }
        remedies.extend(self.remedies_for_full_nodes());
        let crowded: BTreeSet<&str> =
            nodes(Obstacle::Crowded).filter_map(|node| self.state.node(node)?.rack.as_deref()).collect();
        let is_crowded = first(Obstacle::Crowded).is_some();
        let where_to = match crowded.len() {
            0 if is_crowded => " in a rack of its own".to_owned(),
            0 => String::new(),
            racks => format!(" in another rack than {}", listed(crowded.iter(), racks)),
        };
        remedies
            .push(format!("add a data node{where_to} with room for {}", bytes_needed(self.homeless.bytes)));
        remedies
    }

    fn remedies_for_full_nodes(&self) -> Vec<String> {
        let full = self.against.get(&Obstacle::Full).into_iter().flatten();
        let full: Vec<(&NodeRow, u64)> =
            full.filter_map(|(node, against)| Some((self.state.node(node)?, against.bytes))).collect();
        let is_disk =
            |row| Room::fullest(row, self.leader_view, self.state.policy()).is_none_or(|limit| limit.is_disk);
        let mut remedies = Vec::new();
        if full.iter().any(|(row, _)| is_disk(row)) {
            remedies.push("free that much on their disks".to_owned());
        }
        if !full.iter().all(|(row, _)| is_disk(row)) {
            remedies.push("register them with a higher capacity_bytes".to_owned());
        }
        let needed: Option<Vec<u64>> =
            full.iter().map(|(row, bytes)| self.room.watermark_percent_for(row, *bytes)).collect();
        // Add one percent, because disks keep filling.
        let watermark =
            needed.and_then(|needed| needed.into_iter().max()).map(|percent| (percent + 1).min(100) * 10);
        remedies
            .extend(watermark.map(|mark| format!("`rebalance policy set disk_watermark={}`", share(mark))));
        remedies
    }
}

/// Joins the first `MAX_LISTED` of `count` items, and appends the number omitted.
fn listed<T: Display>(items: impl Iterator<Item = T>, count: usize) -> String {
    let first: Vec<String> = items.take(MAX_LISTED).map(|item| item.to_string()).collect();
    let more = count.saturating_sub(MAX_LISTED);
    let rest = if more > 0 { format!(" and {more} more") } else { String::new() };
    format!("{}{rest}", first.join(", "))
}

#[cfg(test)]
mod tests;
