//! Checks whether a data node can be drained. The check makes a plan as if the node were already draining, and passes if that
//! plan moves all of the node's copies.
//!
//! If some copy can't move, the check returns a rejection. For each of the other data nodes, the rejection explains why that node
//! can't take the copy. The rejection also says how many bytes of free space are missing, and what would fix the problem.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Display;

use ruvector_cluster_protocol::ids::{CollectionId, NodeId, ShardId};
use ruvector_cluster_protocol::wire::{Intent, Plan};

use super::collections::{argument, has_named, label};
use crate::engine::coordinator::release;
use crate::engine::leader_view::{LeaderView, Need};
use crate::engine::metadata::collections::Exclusion;
use crate::engine::metadata::{Metadata, NodeRow, RejectionCode, ShardRow};
use crate::engine::placement::{self, LoadMoves, PlanOptions, Room, Size};
use crate::engine::text::{bytes_needed, share};

/// The maximum number of shards, and of nodes per obstacle, that a rejection lists.
const MAX_LISTED: usize = 20;

/// Why a drain can't start.
#[derive(Debug, thiserror::Error)]
#[error("{detail}")]
pub(crate) struct Undrainable {
    pub(crate) code: RejectionCode,
    pub(crate) detail: String,
    /// Whether the drain only has to wait for shards that are initializing or failing over.
    pub(crate) is_transient: bool,
}

/// Plans the drain of `node`. `now_ms` is in milliseconds since the Unix epoch.
///
/// # Errors
/// `NotFound` for an unknown node, and `Invalid` with reasons when copies have nowhere to go.
pub(crate) fn plan(
    state: &Metadata,
    leader_view: &LeaderView,
    node: &NodeId,
    now_ms: u64,
) -> Result<Plan, Undrainable> {
    if state.node(node).is_none() {
        let detail = format!("there is no data node {node}");
        return Err(Undrainable { code: RejectionCode::NotFound, detail, is_transient: false });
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
    let mut stuck: Vec<&ShardRow> = held.filter(stays).collect();
    if !stuck.is_empty() && release::is_possible(state, leader_view) {
        stuck.retain(|row| !state.collection_of(row.id).is_default());
    }
    if stuck.is_empty() {
        return Ok(plan);
    }
    if state.is_suspended() {
        let detail = format!(
            "cannot drain {node}: no copy moves until the restored cluster is resumed. See `cluster resume --dry-run`"
        );
        return Err(Undrainable { code: RejectionCode::Invalid, detail, is_transient: false });
    }
    let shortage = Shortage::of(state, leader_view, node, &plan, &stuck);
    Err(Undrainable {
        code: RejectionCode::Invalid,
        detail: shortage.describe(),
        is_transient: shortage.is_transient(),
    })
}

/// Why a node can't take a copy of a shard.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum TargetObstacle {
    Full,
    LowMemory,
    SameDomain,
    Excluded,
    Draining,
    Maintenance,
    Down,
    Unhealthy,
    ZeroCapacity,
    Brought,
    HasCopy,
}

impl TargetObstacle {
    /// Describes the nodes that have this obstacle.
    fn describe(self) -> &'static str {
        match self {
            Self::Full => "Nodes with too little free space below disk_watermark",
            Self::LowMemory => "Nodes with too little memory below memory_watermark",
            Self::SameDomain => "Nodes with free space whose zone or rack already has enough copies",
            Self::Excluded => "Nodes that may not hold the collection",
            Self::Draining => "Nodes that are draining or drained",
            Self::Maintenance => "Nodes that are in maintenance",
            Self::Down => "Nodes that are down",
            Self::Unhealthy => {
                "Nodes that are unreachable, or out of disk space or file descriptors (see `status`)"
            }
            Self::ZeroCapacity => "Nodes with capacity 0",
            Self::Brought => "Nodes that brought their own copy along (see `health`)",
            Self::HasCopy => "Nodes that already have a copy",
        }
    }
}

/// A count of shards and their total size.
#[derive(Clone, Copy, Debug, Default)]
struct Tally {
    shards: usize,
    size: Size,
}

/// The copies that can't be moved, and the obstacles of each candidate target.
struct Shortage<'a> {
    state: &'a Metadata,
    leader_view: &'a LeaderView,
    draining: &'a NodeId,
    stuck: &'a [&'a ShardRow],
    /// Shards without a live in-sync copy.
    sourceless: Vec<ShardId>,
    /// Shards whose only working in-sync copies are on unreachable nodes.
    unreachable: Vec<ShardId>,
    /// Shards that are initializing or failing over.
    busy: Vec<ShardId>,
    /// The remaining stuck shards, counted by obstacle and node.
    obstacles: BTreeMap<TargetObstacle, BTreeMap<&'a NodeId, Tally>>,
    /// The number and total size of those remaining shards.
    unplaced: Tally,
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
                room.reserve(to, step.shard, step.bytes);
            }
        }
        let mut shortage = Self {
            state,
            leader_view,
            draining,
            stuck,
            sourceless: Vec::new(),
            unreachable: Vec::new(),
            busy: Vec::new(),
            obstacles: BTreeMap::new(),
            unplaced: Tally::default(),
            room,
        };
        for shard in stuck {
            let size = shard.full_copies().find_map(|copy| leader_view.held(copy, shard.id));
            shortage.count(shard, size.map_or(0, |held| held.size_bytes));
        }
        shortage
    }

    fn count(&mut self, shard: &ShardRow, bytes: u64) {
        let is_alive = |node: &NodeId| self.state.is_alive(node);
        if shard.lost || !shard.in_sync.iter().any(is_alive) {
            return self.sourceless.push(shard.id);
        }
        let conditions = self.leader_view.conditions(self.state);
        let has_candidate = conditions.candidates(shard).next().is_some();
        let is_unreached = |node: &NodeId| is_alive(node) && conditions.refuses(node, shard.id, Need::Send);
        if shard.primary.as_ref().is_some_and(is_unreached) && !has_candidate {
            return self.unreachable.push(shard.id);
        }
        let stays = |node: &NodeId| {
            is_alive(node) && !(has_candidate && conditions.refuses(node, shard.id, Need::KeepPrimary))
        };
        if shard.founding || !shard.primary.as_ref().is_some_and(stays) {
            return self.busy.push(shard.id);
        }
        self.unplaced.shards += 1;
        let size = self.room.size_of(shard.id, bytes);
        self.unplaced.size = self.unplaced.size.plus(size);
        for node in self.state.nodes().filter(|node| node.id != *self.draining) {
            let tally = self
                .obstacles
                .entry(self.obstacle(node, shard, bytes))
                .or_default()
                .entry(&node.id)
                .or_default();
            tally.shards += 1;
            tally.size = tally.size.plus(size);
        }
    }

    fn obstacle(&self, node: &NodeRow, shard: &ShardRow, bytes: u64) -> TargetObstacle {
        match node.intent {
            _ if shard.role_of(&node.id).is_some() => TargetObstacle::HasCopy,
            _ if self.state.keeps_brought(shard.id, &node.id) => TargetObstacle::Brought,
            _ if self.state.exclusion(self.state.collection_of(shard.id), node).is_some() => {
                TargetObstacle::Excluded
            }
            Intent::Draining | Intent::Drained => TargetObstacle::Draining,
            Intent::Maintenance => TargetObstacle::Maintenance,
            Intent::Schedulable if node.is_down() => TargetObstacle::Down,
            Intent::Schedulable
                if !self.leader_view.conditions(self.state).allows(&node.id, shard.id, Need::Receive) =>
            {
                TargetObstacle::Unhealthy
            }
            Intent::Schedulable if node.capacity.0 == 0 => TargetObstacle::ZeroCapacity,
            Intent::Schedulable => match (self.room.space(node), self.room.size_of(shard.id, bytes.max(1))) {
                // The spread constraints are the only remaining cause.
                (space, size) if space.fits(size) => TargetObstacle::SameDomain,
                (space, size) if space.lacks_memory_for(size) => TargetObstacle::LowMemory,
                _ => TargetObstacle::Full,
            },
        }
    }

    fn is_transient(&self) -> bool {
        self.busy.len() == self.stuck.len()
    }

    fn describe(&self) -> String {
        let held = self.state.shards_of(self.draining).count();
        let mut sentences = vec![format!(
            "cannot drain {}: {} of its {held} copies cannot be moved",
            self.draining,
            self.stuck.len()
        )];
        if self.unplaced.shards > 0 {
            let Tally { shards, size } = self.unplaced;
            sentences.push(format!(
                "There is no eligible target for {shards} of them ({})",
                bytes_needed(size.disk)
            ));
        }
        sentences.extend(self.obstacles.iter().map(|(obstacle, nodes)| self.sentence(*obstacle, nodes)));
        if self.state.num_nodes() == 1 {
            sentences.push("There is no other node".to_owned());
        }
        if !self.sourceless.is_empty() {
            let shards = listed(self.sourceless.iter(), self.sourceless.len());
            sentences
                .push(format!("Shard {shards} has no live in-sync copy to copy from: bring its nodes back"));
        }
        if !self.unreachable.is_empty() {
            let shards = listed(self.unreachable.iter(), self.unreachable.len());
            sentences.push(format!(
                "Shard {shards} has no in-sync copy that other data nodes can reach: repair the network (see `health`)"
            ));
        }
        if !self.busy.is_empty() {
            let shards = listed(self.busy.iter(), self.busy.len());
            let advice = if self.is_transient() { ": retry in a few seconds" } else { "" };
            sentences.push(format!("Shard {shards} is initializing or failing over{advice}"));
        }
        let stuck = listed(self.stuck.iter().map(|shard| shard.id), self.stuck.len());
        sentences.push(format!("Affected shards: {stuck}"));
        sentences.extend(self.collection_sentences());
        if self.unplaced.shards > 0 {
            sentences.push(format!("To fix this: {}", self.remedies().join("; or ")));
        }
        sentences.join(". ")
    }

    /// Returns the collections of the stuck shards.
    fn collections(&self) -> BTreeSet<CollectionId> {
        self.stuck.iter().map(|shard| self.state.collection_of(shard.id)).collect()
    }

    /// Names the affected collections, and those that the operator may not need.
    fn collection_sentences(&self) -> Vec<String> {
        if !has_named(self.state) {
            return Vec::new();
        }
        let rows: Vec<_> =
            self.collections().into_iter().filter_map(|id| self.state.collection(id)).collect();
        let all = format!("Affected collections: {}", listed(rows.iter().map(|row| label(row)), rows.len()));
        let inactive = rows.iter().find(|row| row.is_dropped || !row.is_initialized).map(|row| {
            format!(
                "A drain also protects collections that are not active; if {} is obsolete, `collections drop {} --purge` deletes it",
                label(row),
                argument(row)
            )
        });
        [all].into_iter().chain(inactive).collect()
    }

    /// Says why a node may not hold the first collection that excludes it.
    fn exclusion(&self, node: &NodeId) -> Option<String> {
        let row = self.state.node(node)?;
        self.collections().into_iter().find_map(|id| {
            let collection = self.state.collection(id)?;
            Some(format!("{node} (for {}, it {})", label(&collection), self.state.exclusion(id, row)?))
        })
    }

    /// Describes one obstacle and lists the nodes that have it.
    fn sentence(&self, obstacle: TargetObstacle, nodes: &BTreeMap<&NodeId, Tally>) -> String {
        let of_shards = |tally: &Tally| {
            let is_all = tally.shards == self.unplaced.shards;
            if is_all { String::new() } else { format!(" ({} of them)", tally.shards) }
        };
        let plain = |node: &NodeId, tally: &Tally| format!("{node}{}", of_shards(tally));
        let full = |node: &NodeId, tally: &Tally| {
            let Some(row) = self.state.node(node) else { return node.to_string() };
            let lacking = bytes_needed(self.room.lacking(row, tally.size));
            let limit = Room::fullest(row, self.leader_view, self.state.policy());
            let usage = limit.map_or(String::new(), |limit| format!("; it is at {limit}"));
            format!("{node} (lacks {lacking} for {} of them{usage})", tally.shards)
        };
        let same_domain = |node: &NodeId, tally: &Tally| {
            let row = self.state.node(node);
            let or_none = |name: Option<&String>| name.map_or("none".to_owned(), Clone::clone);
            let zone = or_none(row.and_then(|row| row.zone.as_ref()));
            let rack = or_none(row.and_then(|row| row.rack.as_ref()));
            format!("{node} (zone {zone}, rack {rack}; {} of them)", tally.shards)
        };
        let entry = |(node, tally): (&&NodeId, &Tally)| match obstacle {
            TargetObstacle::Full => full(node, tally),
            TargetObstacle::LowMemory => {
                format!("{} at {}", plain(node, tally), self.room.describe_memory(node))
            }
            TargetObstacle::SameDomain => same_domain(node, tally),
            TargetObstacle::Excluded => self.exclusion(node).unwrap_or_else(|| plain(node, tally)),
            TargetObstacle::Draining
            | TargetObstacle::Maintenance
            | TargetObstacle::Down
            | TargetObstacle::Unhealthy
            | TargetObstacle::ZeroCapacity
            | TargetObstacle::Brought
            | TargetObstacle::HasCopy => plain(node, tally),
        };
        format!("{}: {}", obstacle.describe(), listed(nodes.iter().map(entry), nodes.len()))
    }

    fn remedies(&self) -> Vec<String> {
        let nodes = |obstacle| self.obstacles.get(&obstacle).into_iter().flat_map(BTreeMap::keys).copied();
        let mut remedies = Vec::new();
        let first = |obstacle| nodes(obstacle).next();
        if let Some(node) = first(TargetObstacle::Draining) {
            remedies.push(format!("`nodes undrain {node}`"));
        }
        if let Some(node) = first(TargetObstacle::Maintenance) {
            remedies.push(format!("`nodes maintenance {node} end`"));
        }
        if let Some(node) = first(TargetObstacle::Down) {
            remedies.push(format!("start {node} again"));
        }
        if let Some(node) = first(TargetObstacle::ZeroCapacity) {
            remedies.push(format!("`nodes set {node} --capacity 1`"));
        }
        if let Some(node) = first(TargetObstacle::LowMemory) {
            remedies.push(format!("give {node} more memory"));
        }
        remedies.extend(self.remedy_for_exclusions());
        remedies.extend(self.remedies_for_full_nodes());
        let same_domain: BTreeSet<&str> = nodes(TargetObstacle::SameDomain)
            .filter_map(|node| self.state.node(node)?.rack.as_deref())
            .collect();
        let has_same_domain = first(TargetObstacle::SameDomain).is_some();
        let where_to = match same_domain.len() {
            0 if has_same_domain => " in a rack of its own".to_owned(),
            0 => String::new(),
            racks => format!(" in a rack other than {}", listed(same_domain.iter(), racks)),
        };
        let node =
            if first(TargetObstacle::Excluded).is_some() { "an eligible data node" } else { "a data node" };
        remedies.push(format!(
            "add {node}{where_to} with free space for {}",
            bytes_needed(self.unplaced.size.disk)
        ));
        remedies
    }

    /// Labels and rules help only a node that a rule excludes.
    fn remedy_for_exclusions(&self) -> Option<String> {
        let collections = self.collections();
        let nodes =
            self.obstacles.get(&TargetObstacle::Excluded)?.keys().filter_map(|node| self.state.node(node));
        let excluded = nodes.filter_map(|node| {
            Some((&node.id, collections.iter().find_map(|id| self.state.exclusion(*id, node))?))
        });
        Some(match excluded.min_by_key(|(_, why)| !why.is_by_rule())? {
            (node, Exclusion::NamedOnly) => format!(
                "restart {node} with --dimensions; or delete the vectors of `default` if they are obsolete, since it needs no \
                 node while it is empty and was never split"
            ),
            (node, Exclusion::Unsupported | Exclusion::NoPartitions) => format!("upgrade {node}"),
            (node, _) => {
                format!("make {node} eligible, for example with `nodes set --label` or `collections set`")
            }
        })
    }

    fn remedies_for_full_nodes(&self) -> Vec<String> {
        let full = self.obstacles.get(&TargetObstacle::Full).into_iter().flatten();
        let full: Vec<(&NodeRow, Size)> =
            full.filter_map(|(node, tally)| Some((self.state.node(node)?, tally.size))).collect();
        let is_disk =
            |row| Room::fullest(row, self.leader_view, self.state.policy()).is_none_or(|limit| limit.is_disk);
        let mut remedies = Vec::new();
        if full.iter().any(|(row, _)| is_disk(row)) {
            remedies.push("free the missing space on their disks".to_owned());
        }
        if !full.iter().all(|(row, _)| is_disk(row)) {
            remedies.push("register them with a higher capacity_bytes".to_owned());
        }
        let needed: Option<Vec<u64>> =
            full.iter().map(|(row, size)| self.room.watermark_percent_for(row, *size)).collect();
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
