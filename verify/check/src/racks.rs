//! Checks that planned changes keep a shard's copies spread over racks and zones.
//!
//! The same rule applies to racks and to zones. If there are enough racks, a planned change must leave at least
//! `replication_factor - 1` copies outside any one rack. If there were fewer before, it must not reduce their number. So losing a
//! rack costs a shard one copy, even while a moving copy and its replacement both exist.
//!
//! The rule covers only plans. A failure can remove any copy, and an operator's explicit move may have its own reasons.
//!
//! Racks with the same name in different zones are distinct. Nodes without a rack count as one rack, and likewise for zones.

use std::collections::{BTreeMap, BTreeSet};

use ruvector_cluster_protocol::ids::{NodeId, Revision, ShardId};
use ruvector_cluster_protocol::wire::{
    FullShardMap, Intent, MapNode, Node, NodeStatus, Shard, ShardMap, WatchChange, WatchEvent,
};

use crate::Violation;

/// A data node's location and eligibility for copies.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Site {
    /// The node's zone.
    pub zone: Option<String>,
    /// The node's rack within the zone.
    pub rack: Option<String>,
    /// Whether the node is not down.
    pub is_up: bool,
    /// Whether the node may hold copies: it is not draining or drained, and its capacity is above 0.
    pub keeps_copies: bool,
}

impl Site {
    /// Builds a site from the API's description of a node.
    #[must_use]
    pub fn of(node: &Node) -> Self {
        let is_emptied = matches!(node.intent, Intent::Draining | Intent::Drained);
        Self {
            zone: node.zone.clone(),
            rack: node.rack.clone(),
            is_up: node.status != NodeStatus::Down,
            keeps_copies: !is_emptied && node.capacity.0 > 0,
        }
    }

    fn domain(&self, level: Level) -> (Option<&str>, Option<&str>) {
        match level {
            Level::Zone => (self.zone.as_deref(), None),
            Level::Rack => (self.zone.as_deref(), self.rack.as_deref()),
        }
    }
}

/// All data nodes.
pub type Sites = BTreeMap<NodeId, Site>;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Level {
    Zone,
    Rack,
}

/// Which copies to count. Only the planner knows whether it expects a node that is down to come back.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Counted {
    All,
    OnNodesThatAreUp,
}

/// Checks a planned change of a shard's full copies, and describes the violation if there is one. If `before` is empty, the
/// copies must all be in different racks. Pass an empty `before` to check a shard's final placement.
#[must_use]
pub fn judge(
    sites: &Sites,
    replication_factor: usize,
    before: &[NodeId],
    after: &[NodeId],
) -> Option<String> {
    [Level::Zone, Level::Rack].into_iter().find_map(|level| {
        if !suffice(sites, level, replication_factor) {
            return None;
        }
        // The change is valid if it keeps the rule under either way of counting nodes that are down.
        let results = [Counted::All, Counted::OnNodesThatAreUp].map(|counted| {
            let left = outside_any_one(sites, level, counted, after);
            let most = replication_factor.saturating_sub(1);
            let needed = match before {
                [] => most.min(places(sites, counted, after).count().saturating_sub(1)),
                _ => most.min(outside_any_one(sites, level, counted, before)),
            };
            (left < needed).then_some((left, needed))
        });
        let [Some(_), Some((left, needed))] = results else { return None };
        let level = format!("{level:?}").to_lowercase();
        Some(format!("{left} copies outside one {level}, not {needed}: {before:?} became {after:?}"))
    })
}

/// Counts the copies that survive the loss of the zone or rack with the most copies.
fn outside_any_one(sites: &Sites, level: Level, counted: Counted, copies: &[NodeId]) -> usize {
    let mut held: BTreeMap<_, usize> = BTreeMap::new();
    for site in places(sites, counted, copies) {
        *held.entry(site.domain(level)).or_default() += 1;
    }
    held.values().sum::<usize>() - held.values().max().copied().unwrap_or(0)
}

fn places<'a>(sites: &'a Sites, counted: Counted, copies: &'a [NodeId]) -> impl Iterator<Item = &'a Site> {
    let counts = move |site: &&Site| counted == Counted::All || site.is_up;
    copies.iter().filter_map(|node| sites.get(node)).filter(counts)
}

/// Whether there are enough zones or racks for each copy to have its own. Zones take priority: copies may have to share a rack in
/// one zone, despite free racks in another, to stay spread over the zones.
fn suffice(sites: &Sites, level: Level, replication_factor: usize) -> bool {
    let usable = || sites.values().filter(|site| site.is_up && site.keeps_copies);
    let (mut nodes, mut racks): (BTreeMap<_, usize>, BTreeMap<_, BTreeSet<_>>) = Default::default();
    for site in usable() {
        *nodes.entry(&site.zone).or_default() += 1;
        racks.entry(&site.zone).or_default().insert(&site.rack);
    }
    let holds = |in_a_zone: usize| {
        nodes.values().map(|nodes| (*nodes).min(in_a_zone)).sum::<usize>() >= replication_factor
    };
    match level {
        Level::Zone => holds(1),
        Level::Rack => {
            let in_a_zone = (1..=replication_factor).find(|most| holds(*most));
            in_a_zone.is_some_and(|most| {
                racks.values().map(|racks| racks.len().min(most)).sum::<usize>() >= replication_factor
            })
        }
    }
}

/// Checks every change that a watch reports. Assumes that no operator explicitly moves a copy into a rack that already has its
/// share, and that the replication factor does not change.
#[derive(Clone, Debug, Default)]
pub struct RackWatch {
    replication_factor: usize,
    sites: Sites,
    copies: BTreeMap<ShardId, Vec<NodeId>>,
    /// The last revision that was checked.
    pub revision: Revision,
    /// Number of revisions that were checked.
    pub revisions: usize,
    /// The violations found so far.
    pub violations: Vec<Violation>,
}

impl RackWatch {
    /// Starts or restarts from a whole map.
    pub fn begin(&mut self, map: &ShardMap) {
        self.replication_factor = map.replication_factor as usize;
        let site = |node: &MapNode| Site {
            zone: node.zone.clone(),
            rack: node.rack.clone(),
            is_up: node.status != NodeStatus::Down,
            keeps_copies: true,
        };
        self.sites = map.nodes.iter().map(|(id, node)| (id.clone(), site(node))).collect();
        let full =
            map.shards.iter().map(|shard| shard.primary.iter().chain(&shard.replicas).cloned().collect());
        self.copies = (0..).map(ShardId).zip(full).collect();
        self.advance(map.revision);
    }

    /// Like [`RackWatch::begin`], including the split-off shards.
    pub fn begin_full(&mut self, full: &FullShardMap) {
        self.begin(&full.map);
        for off in &full.split_off {
            self.copies
                .insert(off.id, off.shard.primary.iter().chain(&off.shard.replicas).cloned().collect());
        }
    }

    /// Applies and checks the changes of one revision.
    pub fn take(&mut self, event: &WatchEvent) {
        for change in &event.changes {
            match change {
                WatchChange::Node(node) => {
                    self.sites.insert(node.id.clone(), Site::of(node));
                }
                WatchChange::NodeRemoved { id } => {
                    self.sites.remove(id);
                }
                WatchChange::Shard(_)
                | WatchChange::Migration(_)
                | WatchChange::Policy { .. }
                | WatchChange::Other => {}
            }
        }
        for change in &event.changes {
            if let WatchChange::Shard(shard) = change {
                self.take_shard(event.revision, shard);
            }
        }
        self.advance(event.revision);
    }

    /// Adds the shards of the named collections in `full`. They must have the replication factor of `default`.
    pub fn add_collections(&mut self, full: &FullShardMap) {
        for collection in &full.collections {
            let first = (collection.record.id.0..).map(ShardId).zip(&collection.shards);
            for (id, shard) in first.chain(collection.split_off.iter().map(|off| (off.id, &off.shard))) {
                self.copies.insert(id, shard.primary.iter().chain(&shard.replicas).cloned().collect());
            }
        }
    }

    /// Applies and checks the change of one shard. [`RackWatch::take`] does this only for those of `default`.
    pub fn take_shard(&mut self, revision: Revision, shard: &Shard) {
        let after: Vec<NodeId> = shard.primary.iter().chain(&shard.replicas).cloned().collect();
        // A split-off shard starts with its parent's copies, which no plan has changed.
        let Some(was) = self.copies.insert(shard.id, after.clone()) else { return };
        // A copy that became a learner again was lost, not removed by a plan.
        let before: Vec<NodeId> = was.iter().filter(|node| !shard.learners.contains(node)).cloned().collect();
        if before.is_empty() && !was.is_empty() {
            return;
        }
        let broken = judge(&self.sites, self.replication_factor, &before, &after);
        self.note(revision, shard.id, broken);
    }

    /// Checks the final placement of all copies, once the cluster has settled.
    pub fn check_final_placement(&mut self) {
        for (shard, copies) in self.copies.clone() {
            let broken = judge(&self.sites, self.replication_factor, &[], &copies);
            self.note(self.revision, shard, broken);
        }
    }

    fn note(&mut self, revision: Revision, shard: ShardId, broken: Option<String>) {
        let detail = broken.map(|broken| format!("revision {revision}, shard {shard}: {broken}"));
        self.violations.extend(detail.map(|detail| Violation::new("racks", detail)));
    }

    fn advance(&mut self, revision: Revision) {
        self.revision = revision;
        self.revisions += 1;
    }
}
