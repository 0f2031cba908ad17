//! Lists the nodes and shards that have a condition, without visiting the healthy ones.
//!
//! [`Conditions::affected`] says where each cause may apply. Every list follows from it and from the table.

use std::collections::BTreeSet;

use ruvector_cluster_protocol::ids::{CollectionId, NodeId, Revision, ShardId};

use super::table::TABLE;
use super::{Cause, Condition, Conditions, Effect, Need, Scope};
use crate::engine::metadata::ShardRow;
use crate::engine::node_report::NodeReport;

type Affected<'a> = Box<dyn Iterator<Item = (&'a NodeId, Scope)> + 'a>;

fn whole<'a>(nodes: impl Iterator<Item = &'a NodeId> + 'a) -> Affected<'a> {
    Box::new(nodes.map(|node| (node, Scope::Node)))
}

fn copies<'a>(copies: impl Iterator<Item = (&'a NodeId, ShardId)> + 'a) -> Affected<'a> {
    Box::new(copies.map(|(node, shard)| (node, Scope::Copy(shard))))
}

impl<'a> Conditions<'a> {
    /// Returns at least the live nodes, or their copies, that have this cause or are in doubt about it. Nodes are sorted by id.
    fn affected(self, cause: Cause) -> Affected<'a> {
        let (metadata, liveness) = (self.metadata, self.liveness);
        let troubles = &liveness.troubles;
        match cause {
            Cause::Down | Cause::Leaving | Cause::SlowDisk => whole(metadata.nodes().map(|row| &row.id)),
            Cause::Suspected | Cause::CutOff | Cause::Cooldown => whole(liveness.suspicions.nodes()),
            Cause::Unreachable => whole(troubles.reach.nodes()),
            Cause::Stalled => whole(liveness.stalls.nodes()),
            Cause::Shortage | Cause::FailingCopies => whole(troubles.nodes()),
            Cause::SetAside => whole(metadata.set_aside().into_iter().map(|(node, _)| node)),
            Cause::Slow => whole(liveness.slowness.nodes()),
            Cause::Paused | Cause::FailedOpen => {
                let has_either = |report: &NodeReport| {
                    let mut serving = report.serving.iter().map(|serving| &serving.report);
                    serving.any(|report| report.paused.is_some() || report.open_error.is_some())
                };
                whole(
                    liveness
                        .reports()
                        .filter(move |(_, _, report)| has_either(report))
                        .map(|(node, ..)| node),
                )
            }
            Cause::Storage | Cause::Index => copies(
                troubles.nodes().flat_map(|node| troubles.failing(node).map(move |(shard, _)| (node, shard))),
            ),
            Cause::FailedTransfer => {
                copies(self.failed_targets(metadata.log_time_ms()).map(|(shard, node, _)| (node, shard)))
            }
            Cause::BrokenLink => copies(troubles.reach.disputed_ends().iter().flat_map(|(node, others)| {
                others.iter().flat_map(|other| metadata.shards_of(other)).map(move |shard| (node, shard))
            })),
            Cause::Unusable => self.reported(Self::maybe_unusable),
            Cause::Opening => self.reported(Self::maybe_opening),
            Cause::Damaged => self.reported(|_, _, report| report.damaged.clone()),
            Cause::Cold => self.reported(|this, node, report| {
                this.metadata.shards_of(node).filter(|shard| report.index_backlog(*shard).is_some()).collect()
            }),
        }
    }

    /// Returns the copies that `shards` finds in each node's report.
    fn reported(self, shards: fn(Self, &'a NodeId, &'a NodeReport) -> Vec<ShardId>) -> Affected<'a> {
        copies(self.liveness.reports().flat_map(move |(node, _, report)| {
            shards(self, node, report).into_iter().map(move |shard| (node, shard))
        }))
    }

    fn maybe_unusable(self, node: &NodeId, report: &NodeReport) -> Vec<ShardId> {
        let (metadata, mut shards) = (self.metadata, Vec::new());
        if report.errors.is_empty() || !metadata.is_alive(node) {
            return shards;
        }
        let size = |id: CollectionId| metadata.shard_counts_in(id).total;
        // Either list would do, so take the shorter.
        if report.errors.iter().map(|(id, _)| size(*id)).sum::<u64>() >= metadata.copies_of(node) {
            return metadata.shards_of(node).collect();
        }
        for (id, _) in &report.errors {
            shards.extend(metadata.shards_in(*id).map(|shard| shard.id));
        }
        shards
    }

    fn maybe_opening(self, node: &NodeId, report: &NodeReport) -> Vec<ShardId> {
        let mut shards = match self.reported_revision(node, report) {
            None => Vec::new(),
            Some(Revision(0)) => self.metadata.shards_of(node).collect(),
            Some(installed) => self.metadata.reassigned_after(node, installed),
        };
        shards.extend(report.serving.iter().flat_map(|serving| &serving.report.opening));
        shards
    }

    /// Adds the shards of a node, or the shard of a copy.
    fn add_shards(self, shards: &mut BTreeSet<ShardId>, node: &NodeId, scope: Scope) {
        match scope {
            Scope::Node => shards.extend(self.metadata.shards_of(node)),
            Scope::Copy(shard) => _ = shards.insert(shard),
        }
    }

    /// Returns the nodes that have a confirmed condition with this cause, sorted by id. They may be down.
    pub(crate) fn nodes(self, cause: Cause) -> impl Iterator<Item = (&'a NodeId, Condition<'a>)> {
        let affected = self.affected(cause);
        affected.filter_map(move |(node, _)| Some((node, self.confirmed(node, Scope::Node, cause)?)))
    }

    /// Returns at least the shards with a copy on a live node that has one of these causes, or is in doubt about it.
    pub(crate) fn shards(self, causes: impl IntoIterator<Item = Cause>) -> BTreeSet<ShardId> {
        let mut shards = BTreeSet::new();
        for cause in causes {
            for (node, scope) in self.affected(cause) {
                // A detector may list a node for another of its causes, and checking that is cheaper than adding its shards.
                if scope != Scope::Node || self.detect(&self.subject(node, scope), cause).is_some() {
                    self.add_shards(&mut shards, node, scope);
                }
            }
        }
        shards
    }

    /// Returns the shards for which a condition of a live node may mean more than to avoid that node.
    pub(crate) fn impaired(self) -> BTreeSet<ShardId> {
        let matters = |effects: &[Effect; 7]| effects.iter().any(|effect| *effect >= Effect::Wait);
        let rows = TABLE.iter().filter(|(cause, effects)| *cause != Cause::Down && matters(effects));
        self.shards(rows.map(|(cause, _)| *cause))
    }

    /// Returns at least the shards with a copy on a live node that is refused for `need`, or is in doubt about that.
    pub(crate) fn maybe_refused(self, need: Need) -> BTreeSet<ShardId> {
        let refuses = |effects: &[Effect; 7]| effects[need as usize] == Effect::Refuse;
        let rows = TABLE.iter().filter(|(cause, effects)| *cause != Cause::Down && refuses(effects));
        self.shards(rows.map(|(cause, _)| *cause))
    }

    /// Returns the shards whose live primary may not keep its role, each with the reason, sorted by id.
    pub(crate) fn refused_primaries(self) -> impl Iterator<Item = (&'a ShardRow, Condition<'a>)> {
        let rows = TABLE.iter().filter(|(_, effects)| effects[Need::KeepPrimary as usize] == Effect::Refuse);
        let mut shards = BTreeSet::new();
        for (cause, _) in rows {
            for (node, scope) in self.affected(*cause) {
                if self.confirmed(node, scope, *cause).is_some() {
                    self.add_shards(&mut shards, node, scope);
                }
            }
        }
        shards.into_iter().filter_map(move |id| {
            let shard = self.metadata.shard(id).filter(|shard| !shard.lost)?;
            let primary = shard.primary.as_ref().filter(|node| !self.is(node, Cause::Down))?;
            Some((shard, self.refusal(primary, id, Need::KeepPrimary)?))
        })
    }
}
