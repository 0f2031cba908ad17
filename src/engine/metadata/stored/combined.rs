//! Reads the *combined layout*, in which older releases stored a state of command version 7 or lower. Its tables have no rows of
//! their own.
//!
//! | row | value |
//! |---|---|
//! | `policy` | also has the run-time settings, the members and the last shard id |
//! | `n/` id | a node, or `[node, [store id, incarnation]]` once a persisted incarnation is recorded |
//! | | a third element is the incarnation that is fenced by copies; the second may then be `null` |
//! | `s/` number | a shard, or `[shard, checkpoint]` |
//! | | a third element has the shard's cuts and its split; the second may then be `null` |
//!
//! This build writes the layout at no command version. A node that loads it from local storage stores the affected rows again
//! (`outdated.rs`). The hashes in the golden logs are of this layout, so `tests/combined.rs` can still write it.
//!
//! This format is frozen. A new table needs no change here.

use std::collections::BTreeMap;
use std::sync::Arc;

use ruvector_cluster_protocol::ids::{Incarnation, NodeId, Position, Revision, ShardId};
use ruvector_cluster_protocol::wire::RebalancePolicy;
use serde::Deserialize;

use super::logged;
use crate::engine::metadata::integrity::IntegrityRow;
use crate::engine::metadata::members::MembersRow;
use crate::engine::metadata::node::NodeRow;
use crate::engine::metadata::node_record::NodeFacts;
use crate::engine::metadata::rows::id::RowId;
use crate::engine::metadata::runtime_settings::{QuorumRow, ReplicationRow};
use crate::engine::metadata::shard::ShardRow;
use crate::engine::metadata::splits::{SplitPolicy, SplitRow};
use crate::engine::metadata::state::{Metadata, PolicyRow};
use crate::engine::metadata::tables::Tables;

/// Returns the keys of the rows that may replace a combined row, besides its own key. Returns `None` for any other row.
pub(super) fn separated_keys(key: &[u8], value: &[u8]) -> Option<Vec<Vec<u8>>> {
    let (_format, json) = value.split_first()?;
    let keys = |tables: &[&'static str], id: &[u8]| {
        Some(tables.iter().map(|&table| RowId::Table(table, id.to_vec()).bytes()).collect())
    };
    match (key, json) {
        ([b'n', b'/', id @ ..], [b'[', ..]) => keys(&["store", "fenced"], id),
        ([b's', b'/', id @ ..], [b'[', ..]) => keys(&["checkpoint", "split"], id),
        (b"policy", _)
            if serde_json::from_slice(json).is_ok_and(|row: CombinedPolicy| row.holds_tables()) =>
        {
            keys(&["settings", "members", "last_shard", "integrity"], &[])
        }
        _ => None,
    }
}

/// The row `policy`. Without its optional fields, it is also that row of later versions.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub(in crate::engine::metadata) struct CombinedPolicy {
    #[serde(with = "logged::Policy")]
    policy: RebalancePolicy,
    paused: bool,
    members: Option<Arc<MembersRow>>,
    settings: Option<QuorumRow>,
    replication: Option<ReplicationRow>,
    splits: Option<SplitPolicy>,
    last_shard: Option<ShardId>,
    /// Early builds of version 8 stored it here.
    integrity: Option<Arc<IntegrityRow>>,
    revision: Revision,
}

impl CombinedPolicy {
    fn holds_tables(&self) -> bool {
        self.members.is_some()
            || self.settings.is_some()
            || self.replication.is_some()
            || self.splits.is_some()
            || self.last_shard.is_some()
            || self.integrity.is_some()
    }

    pub(in crate::engine::metadata) fn load_into(self, state: &mut Metadata) {
        let Self { policy, paused, revision, replication, splits, .. } = self;
        state.policy = Arc::new(PolicyRow { policy, paused, revision });
        // A missing field must not clear the value from the table's own row, which may be loaded already.
        let settings = Arc::make_mut(&mut state.settings);
        settings.quorum = self.settings.or(settings.quorum);
        settings.replication = replication.or(settings.replication);
        settings.splits = splits.or(settings.splits);
        state.tables.members.fill(self.members.map(|row| ((), row)));
        state.tables.last_shard.fill(self.last_shard.map(|id| ((), id)));
        state.tables.integrity.fill(self.integrity.map(|row| ((), row)));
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
