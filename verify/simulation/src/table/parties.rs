//! Chooses the nodes that take part in a cell of the fault table, and the reports that it holds back.

use std::sync::Arc;

use ruvector_cluster::unstable::metadata::{Metadata, ShardRow};
use ruvector_cluster_protocol::ids::NodeId;
use ruvector_cluster_protocol::wire::{Phase, Report};

use super::rig::SHARDS;
use super::{Kind, Stage};
use crate::net::Withheld;

/// The participants in the cell's migration or split.
#[derive(Clone, Debug)]
pub(super) struct Parties {
    pub(super) primary: NodeId,
    pub(super) from: Option<NodeId>,
    pub(super) to: Option<NodeId>,
}

/// Selects the reports that would end the stage.
pub(super) fn withheld(stage: Stage, to: Option<NodeId>) -> Withheld {
    let done =
        |report: &Report, shard, phase| report.shard == shard && report.done && report.phase == Some(phase);
    Arc::new(move |report| match stage {
        Stage::Queued => {
            let is_other_handover =
                report.shard != SHARDS.0 && done(report, report.shard, Phase::HandingOver);
            is_other_handover || done(report, SHARDS.1, Phase::Preparing)
        }
        Stage::Preparing => done(report, SHARDS.0, Phase::Preparing),
        Stage::Copying => done(report, SHARDS.0, Phase::Copying),
        Stage::Admitting => report.in_sync_set.as_ref().is_some_and(|set| {
            report.shard == SHARDS.0 && set.members.iter().any(|member| Some(&member.node) == to.as_ref())
        }),
        Stage::HandingOver => done(report, SHARDS.0, Phase::HandingOver),
        Stage::Dividing | Stage::Committed | Stage::HalfCut => false,
        Stage::CleaningDone => report.shard == SHARDS.0 && report.retired,
        Stage::CleaningAborted => {
            report.shard == SHARDS.0 && (report.retired || done(report, SHARDS.0, Phase::Copying))
        }
    })
}

fn rack(state: &Metadata, node: &NodeId) -> Option<String> {
    state.node(node).and_then(|row| row.rack.clone())
}

/// Returns a node without a copy in the same rack as `copy`. A move there leaves the planner nothing to fix.
pub(super) fn neighbour(state: &Metadata, shard: &ShardRow, copy: &NodeId) -> Option<NodeId> {
    let mut nodes = state.nodes().map(|row| &row.id);
    nodes.find(|node| shard.role_of(node).is_none() && rack(state, node) == rack(state, copy)).cloned()
}

pub(super) fn parties(kind: Kind, state: &Metadata, shard: &ShardRow) -> Option<Parties> {
    let primary = shard.primary.clone()?;
    let replica = shard.replicas.first()?.clone();
    let (from, to) = match kind {
        Kind::MovePrimary => (Some(primary.clone()), Some(neighbour(state, shard, &primary)?)),
        Kind::MoveReplica => (Some(replica.clone()), Some(neighbour(state, shard, &replica)?)),
        Kind::Promote | Kind::Split => (Some(primary.clone()), Some(replica)),
        Kind::Add => (None, Some(neighbour(state, shard, &replica)?)),
        Kind::Remove => (Some(replica), None),
    };
    Some(Parties { primary, from, to })
}

/// Returns a replica and a possible target for it, avoiding the nodes of the cell's migration if possible.
pub(super) fn bystanders(
    state: &Metadata,
    shard: &ShardRow,
    avoided: &[Option<&NodeId>],
) -> Option<(NodeId, NodeId)> {
    let pair = |from: &NodeId| Some((from.clone(), neighbour(state, shard, from)?));
    let pairs = shard.replicas.iter().filter_map(pair);
    let met = |(from, to): &(NodeId, NodeId)| {
        avoided.iter().flatten().filter(|avoided| **avoided == from || **avoided == to).count()
    };
    pairs.min_by_key(met)
}
