//! Captures the value of a node, shard or migration just after a command changed it. Watches deliver the captured value later.
//!
//! The captured value shares its memory with the replicated state, and is converted to an API type only when a watcher needs it.

use serde::{Serialize, Serializer};
use std::sync::Arc;

use ruvector_cluster_protocol::hashing::PartitionHash;
use ruvector_cluster_protocol::ids::ShardId;
use ruvector_cluster_protocol::ids::{CollectionId, NodeId, Revision};
use ruvector_cluster_protocol::wire::{CollectionChange, Shard, ShardStatus, WatchChange};

use super::super::holdings::Holdings;
use super::super::migration::MigrationRow;
use super::super::node_record::NodeRecord;
use super::super::shard::ShardRow;
use super::super::{Metadata, Modified};
use super::map_changes::ChangedRows;
use super::{MigrationSoft, NodeSoft, ShardSoft, collections, migration, node_holding};

/// The value of a row just after a change.
#[derive(Debug)]
pub struct Noted(Kind);

#[derive(Debug)]
enum Kind {
    /// Also has the shard that it was split off from.
    Shard(Arc<ShardRow>, ShardStatus, Option<ShardId>),
    Node(Arc<NodeRecord>, Option<Arc<Holdings>>),
    NodeRemoved(NodeId),
    Migration(Arc<MigrationRow>),
    Policy(Revision),
    /// Its type of change differs from that of `default`'s shards, so a client that knows only `default` ignores it.
    NamedShard(Box<NamedShard>),
    Collection(Box<CollectionChange>),
}

/// A shard of a named collection.
#[derive(Debug)]
struct NamedShard {
    row: Arc<ShardRow>,
    status: ShardStatus,
    collection: CollectionId,
    is_partitioned: bool,
    from: Option<ShardId>,
    spread: Option<PartitionHash>,
}

impl NamedShard {
    fn to_change(&self) -> CollectionChange {
        let collection = self.collection;
        let shard = Shard {
            from: self.from,
            spread: self.spread,
            ..super::shard(&self.row, self.status, ShardSoft::default())
        };
        if self.is_partitioned {
            CollectionChange::PartitionedShard { collection, shard }
        } else {
            CollectionChange::CollectionShard { collection, shard }
        }
    }
}

impl Noted {
    /// Captures the row that `changed` refers to. Returns `None` for changes that watches don't report.
    pub(crate) fn capture(state: &Metadata, changed: &Modified) -> Option<Self> {
        let kind = match changed {
            Modified::Shard(id) => {
                let (entry, status) = (state.shards.get(id)?, *state.statuses.get(id)?);
                let (collection, origin) = (entry.collection, state.origin_of(*id));
                let (from, spread) = (origin.map(|cut| cut.from), origin.and_then(|cut| cut.spread));
                if collection == CollectionId::DEFAULT {
                    Kind::Shard(Arc::clone(&entry.row), status, from)
                } else {
                    let row = Arc::clone(&entry.row);
                    let is_partitioned = state.separator_of(*id).is_some();
                    Kind::NamedShard(Box::new(NamedShard {
                        row,
                        status,
                        collection,
                        is_partitioned,
                        from,
                        spread,
                    }))
                }
            }
            Modified::Collection(id) => {
                let record = collections::record(state, state.tables.collections.get(id)?);
                // As in the map, a client that can't route partitions must not learn of such a collection.
                Kind::Collection(Box::new(match record.partition_separator {
                    Some(_) => CollectionChange::PartitionedCollection(record),
                    None => CollectionChange::Collection(record),
                }))
            }
            Modified::CollectionRemoved(id) => {
                Kind::Collection(Box::new(CollectionChange::CollectionRemoved { id: *id }))
            }
            Modified::Node(id) => Kind::Node(state.nodes.get(id)?.clone(), state.holdings.get(id).cloned()),
            Modified::NodeRemoved(id) => Kind::NodeRemoved(id.clone()),
            Modified::Migration(id) => {
                let row = state.migrations.get(id)?;
                let [created_ms, updated_ms] = [row.created_ms, row.updated_ms].map(|ms| state.day_ms(ms));
                let is_same = (created_ms, updated_ms) == (row.created_ms, row.updated_ms);
                let shown = || Arc::new(MigrationRow { created_ms, updated_ms, ..row.as_ref().clone() });
                Kind::Migration(if is_same { Arc::clone(row) } else { shown() })
            }
            Modified::Policy => Kind::Policy(state.policy_revision()),
            Modified::Founded | Modified::Assignments(_) | Modified::Event(..) => return None,
        };
        Some(Self(kind))
    }

    /// Adds the changed row to `rows`, if the shard map has it.
    pub(crate) fn add_to(&self, rows: &mut ChangedRows) {
        match &self.0 {
            Kind::Shard(row, ..) => rows.shards.push(row.id),
            Kind::NamedShard(shard) => rows.shards.push(shard.row.id),
            Kind::Node(record, _) => _ = rows.nodes.insert(record.row.id.clone()),
            Kind::NodeRemoved(id) => _ = rows.nodes.insert(id.clone()),
            Kind::Collection(change) => match &**change {
                CollectionChange::Collection(record) | CollectionChange::PartitionedCollection(record) => {
                    rows.collections.insert(record.id);
                }
                CollectionChange::CollectionRemoved { id } => _ = rows.collections.insert(*id),
                _ => {}
            },
            Kind::Migration(_) | Kind::Policy(_) => {}
        }
    }

    /// Converts the change to the wire type that watchers receive.
    pub fn told(&self) -> WatchChange {
        match &self.0 {
            Kind::Shard(row, status, from) => {
                WatchChange::Shard(Shard { from: *from, ..super::shard(row, *status, ShardSoft::default()) })
            }
            Kind::Node(record, holdings) => {
                WatchChange::Node(node_holding(&record.row, holdings.as_deref(), NodeSoft::default()))
            }
            Kind::NodeRemoved(id) => WatchChange::NodeRemoved { id: id.clone() },
            Kind::Migration(row) => WatchChange::Migration(migration(row, MigrationSoft::default())),
            Kind::Policy(revision) => WatchChange::Policy { revision: *revision },
            Kind::NamedShard(_) | Kind::Collection(_) => WatchChange::Other,
        }
    }
}

/// Serializes [`Noted::told`], and the changes of collections.
impl Serialize for Noted {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        match &self.0 {
            Kind::NamedShard(shard) => shard.to_change().serialize(serializer),
            Kind::Collection(change) => change.serialize(serializer),
            _ => self.told().serialize(serializer),
        }
    }
}
