//! The *combined layout* of command versions 1 to 7, in which tables have no rows of their own.
//!
//! | row | value |
//! |---|---|
//! | `policy` | also has the run-time settings, the members and the last shard id |
//! | `n/` id | a node, or `[node, [store id, incarnation]]` once a persisted incarnation is recorded |
//! | | a third element is the incarnation that is fenced by copies; the second may then be `null` |
//! | `s/` number | a shard, or `[shard, checkpoint]` |
//! | | a third element has the shard's cuts and its split; the second may then be `null` |
//!
//! A cluster keeps this layout for as long as it may have a control node of a release that knows no other.
//! The entry that raises the command version to [`SEPARATES_TABLES`] stores the affected rows again.
//!
//! This format is frozen. A new table needs no change here.

use std::collections::BTreeMap;
use std::sync::Arc;

use ruvector_cluster_protocol::ids::{Incarnation, NodeId, Position, Revision, ShardId};
use ruvector_cluster_protocol::wire::RebalancePolicy;
use serde::{Deserialize, Serialize};

use super::logged;
use crate::engine::metadata::integrity::IntegrityRow;
use crate::engine::metadata::members::MembersRow;
use crate::engine::metadata::node::NodeRow;
use crate::engine::metadata::node_record::{NodeFacts, NodeRecord};
use crate::engine::metadata::rows::encoding::{Row, value};
use crate::engine::metadata::rows::id::{RowId, TableKey};
use crate::engine::metadata::runtime_settings::{ClusterSettings, LimitsRow, QuorumRow, ReplicationRow};
use crate::engine::metadata::shard::ShardRow;
use crate::engine::metadata::splits::{SplitPolicy, SplitRow};
use crate::engine::metadata::state::{Metadata, PolicyRow};
use crate::engine::metadata::tables::Tables;

/// The first command version in which tables have their own rows.
pub(in crate::engine::metadata) const SEPARATES_TABLES: u32 = 8;

/// The tables that have a field in this layout.
const COMBINED: [&str; 7] = ["settings", "members", "last_shard", "split", "checkpoint", "store", "fenced"];

/// Returns the row that holds the content of `id` in this layout.
pub(in crate::engine::metadata) fn holder(id: RowId) -> RowId {
    let holder = match &id {
        RowId::Table("split" | "checkpoint", key) => ShardId::decode(key).map(RowId::Shard),
        RowId::Table("store" | "fenced", key) => NodeId::decode(key).map(RowId::Node),
        RowId::Table(..) => None,
        _ => return id,
    };
    holder.unwrap_or(RowId::Policy)
}

/// Returns the rows that change when the tables leave this layout: their own, and those that held them.
pub(in crate::engine::metadata) fn separated_rows(state: &Metadata) -> impl Iterator<Item = RowId> {
    state.table_rows().filter_map(|(key, _)| RowId::parse(&key)).flat_map(|id| [holder(id.clone()), id])
}

/// The row `policy`. Without its optional fields, it is also that row of later versions.
#[derive(Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(in crate::engine::metadata) struct CombinedPolicy {
    #[serde(with = "logged::Policy")]
    policy: RebalancePolicy,
    paused: bool,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    members: Option<Arc<MembersRow>>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    settings: Option<QuorumRow>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    replication: Option<ReplicationRow>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    splits: Option<SplitPolicy>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    last_shard: Option<ShardId>,
    /// The next three fields hold state of later versions. They appear only for a program that stores rows by
    /// their released keys (`metadata/compat.rs`).
    #[serde(default, skip_serializing_if = "Option::is_none")]
    limits: Option<LimitsRow>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    slow_nodes: Option<(bool, Revision)>,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    other_rows: Vec<Row>,
    /// Only read. Early builds of version 8 stored it here.
    #[serde(default, skip_serializing)]
    integrity: Option<Arc<IntegrityRow>>,
    revision: Revision,
}

impl CombinedPolicy {
    pub(in crate::engine::metadata) fn of(state: &Metadata) -> Self {
        let (PolicyRow { policy, paused, revision }, tables) = (state.policy.as_ref().clone(), &state.tables);
        let ClusterSettings { quorum, replication, splits, limits, slow_nodes, .. } = *state.settings;
        let is_other = |(key, _): &Row| match RowId::parse(key) {
            Some(RowId::Table(name, _)) => !COMBINED.contains(&name),
            _ => false,
        };
        Self {
            policy,
            paused,
            members: tables.members.row().cloned(),
            settings: quorum,
            replication,
            splits,
            last_shard: tables.last_shard.row().copied(),
            limits,
            slow_nodes,
            other_rows: state.table_rows().filter(is_other).collect(),
            integrity: None,
            revision,
        }
    }

    /// Returns the rows that are left to load.
    pub(in crate::engine::metadata) fn load_into(self, state: &mut Metadata) -> Vec<Row> {
        let Self { policy, paused, revision, replication, splits, limits, slow_nodes, .. } = self;
        state.policy = Arc::new(PolicyRow { policy, paused, revision });
        // A missing field must not clear the value from the table's own row, which may be loaded already.
        let settings = Arc::make_mut(&mut state.settings);
        settings.quorum = self.settings.or(settings.quorum);
        settings.replication = replication.or(settings.replication);
        settings.splits = splits.or(settings.splits);
        settings.limits = limits.or(settings.limits);
        settings.slow_nodes = slow_nodes.or(settings.slow_nodes);
        state.tables.members.fill(self.members.map(|row| ((), row)));
        state.tables.last_shard.fill(self.last_shard.map(|id| ((), id)));
        state.tables.integrity.fill(self.integrity.map(|row| ((), row)));
        self.other_rows
    }
}

pub(in crate::engine::metadata) fn node_value(record: &NodeRecord) -> Vec<u8> {
    shortest(&record.row, record.facts.stored_incarnation.as_ref(), record.facts.fenced_incarnation)
}

pub(in crate::engine::metadata) fn shard_value(row: &ShardRow, tables: &Tables) -> Vec<u8> {
    shortest(row, tables.checkpoints.get(&row.id), tables.splits.get(&row.id))
}

/// Omits missing elements at the end, since older builds reject them.
fn shortest(row: &impl Serialize, second: Option<impl Serialize>, third: Option<impl Serialize>) -> Vec<u8> {
    match (second, third) {
        (None, None) => value(row),
        (Some(second), None) => value(&(row, second)),
        (second, Some(third)) => value(&(row, second, third)),
    }
}

/// A node's row as an array.
#[derive(Deserialize)]
pub(in crate::engine::metadata) struct CombinedNode(
    NodeRow,
    Option<(String, Incarnation)>,
    #[serde(default)] Option<Incarnation>,
);

impl CombinedNode {
    /// Moves the other elements into the node's facts.
    pub(in crate::engine::metadata) fn separate(self, facts: &mut BTreeMap<NodeId, NodeFacts>) -> NodeRow {
        let Self(row, stored, fenced) = self;
        let facts = facts.entry(row.id.clone()).or_default();
        facts.stored_incarnation = stored.or(facts.stored_incarnation.take());
        facts.fenced_incarnation = fenced.or(facts.fenced_incarnation);
        row
    }
}

/// A shard's row as an array.
#[derive(Deserialize)]
pub(in crate::engine::metadata) struct CombinedShard(
    ShardRow,
    Option<Position>,
    #[serde(default)] Option<Arc<SplitRow>>,
);

impl CombinedShard {
    /// Moves the other elements into their tables.
    pub(in crate::engine::metadata) fn separate(self, tables: &mut Tables) -> ShardRow {
        let Self(row, checkpoint, splits) = self;
        tables.checkpoints.fill(checkpoint.map(|position| (row.id, position)));
        tables.splits.fill(splits.map(|splits| (row.id, splits)));
        row
    }
}
