//! Loads the replicated state from its stored key-value pairs (*rows*), and recomputes what is not stored, such as lookup
//! indexes.

use std::collections::BTreeMap;
use std::sync::Arc;

use ruvector_cluster_protocol::ids::{NodeId, Revision, ShardId};
use ruvector_cluster_protocol::wire::Role;
use serde::de::DeserializeOwned;

use super::super::holdings::Holdings;
use super::super::migration::MigrationRow;
use super::super::node::NodeRow;
use super::super::node_record::{NodeFacts, NodeRecord};
use super::super::recovery::RestoredRow;
use super::super::security::TokenRow;
use super::super::shard::{RetiringRow, ShardRow};
use super::super::state::{Founded, Head, Metadata, Remembered, ShardEntry};
use super::super::stored::combined::{CombinedNode, CombinedPolicy, CombinedShard};
use super::super::stored::part::Part;
use super::super::stored::{node, settings};
use super::super::versions::COMMAND_VERSION;
use super::super::wall_clock::DayOffset;
use super::encoding::FORMAT;
use super::id::TableKey;
use super::{GUARDED, RowId};

/// Why this build can't load a set of rows.
#[derive(Debug, thiserror::Error)]
pub enum RowsError {
    /// Written by a newer version, or damaged.
    #[error(
        "row {key} has format {format:?}, but this version reads format {FORMAT}: use the version that wrote it"
    )]
    Format {
        /// The row's key, escaped.
        key: String,
        /// Its first byte.
        format: Option<u8>,
    },
    /// Written by a newer version, or damaged.
    #[error("row {key} has a key that this version does not know")]
    Key {
        /// The row's key, escaped.
        key: String,
    },
    /// Damaged.
    #[error("row {key} can't be decoded")]
    Malformed {
        /// The row's key, escaped.
        key: String,
        /// The decoding error.
        #[source]
        source: serde_json::Error,
    },
    /// The row depends on another row that is missing.
    #[error("row {key} refers to a row that is missing")]
    Orphan {
        /// The row's key, escaped.
        key: String,
    },
}

/// Rows that depend on others, buffered until all rows are read.
#[derive(Default)]
struct Pending {
    facts: BTreeMap<NodeId, NodeFacts>,
    shards: Vec<ShardRow>,
    remembered: BTreeMap<(Revision, u32), Vec<u8>>,
}

impl Metadata {
    /// Loads the state from all of its rows, in any order.
    ///
    /// # Errors
    /// [`RowsError`] if a row has an unsupported format, is damaged, or depends on a missing row.
    pub fn from_rows<K: AsRef<[u8]>, V: AsRef<[u8]>>(
        rows: impl IntoIterator<Item = (K, V)>,
    ) -> Result<Self, RowsError> {
        let mut state = Self::new();
        let mut pending = Pending::default();
        for (key, value) in rows {
            state.load_tagged(key.as_ref(), value.as_ref(), &mut pending)?;
        }
        state.complete(pending)?;
        Ok(state)
    }

    fn load_tagged(&mut self, key: &[u8], value: &[u8], pending: &mut Pending) -> Result<(), RowsError> {
        match value.split_first() {
            Some((&FORMAT, json)) => self.load(key, json, pending),
            Some((&GUARDED, json)) if key == b"command_version" => self.load(key, json, pending),
            Some(_) | None => Err(RowsError::Format { key: readable(key), format: value.first().copied() }),
        }
    }

    fn load(&mut self, key: &[u8], json: &[u8], pending: &mut Pending) -> Result<(), RowsError> {
        match key {
            b"head" => self.head = parse::<Head>(key, json)?,
            b"founded" => self.founded = Some(Arc::new(parse::<Founded>(key, json)?)),
            b"restored" => parse::<RestoredRow>(key, json)?.load_into(self),
            b"command_version" => self.command_version = known_version(key, parse(key, json)?)?,
            b"day" => self.day = Arc::new(parse::<Vec<DayOffset>>(key, json)?),
            b"policy" => parse::<CombinedPolicy>(key, json)?.load_into(self),
            b"security" => self.security.row = Some(parse(key, json)?),
            [b't', b'/', ..] => {
                let row: TokenRow = parse(key, json)?;
                self.security.tokens.insert(row.name.clone(), Arc::new(row));
            }
            [b'p', b'/', ..] => {
                let (node, hash) = parse(key, json)?;
                self.security.keys.insert(node, hash);
            }
            [b'n', b'/', ..] => {
                let row: NodeRow = match json {
                    [b'[', ..] => parse::<CombinedNode>(key, json)?.separate(&mut pending.facts),
                    _ => parse(key, json)?,
                };
                self.nodes.insert(row.id.clone(), Arc::new(NodeRecord::new(row)));
            }
            [b's', b'/', ..] => pending.shards.push(match json {
                [b'[', ..] => parse::<CombinedShard>(key, json)?.separate(&mut self.tables),
                _ => parse(key, json)?,
            }),
            [b'r', b'/', ..] => {
                let row: RetiringRow = parse(key, json)?;
                self.retiring.insert((row.shard, row.node.clone()), Arc::new(row));
            }
            [b'm', b'/', ..] => {
                let row: MigrationRow = parse(key, json)?;
                if row.phase.is_ended() {
                    self.ended.insert((row.revision, row.id), ());
                } else {
                    self.active.insert(row.id, ());
                }
                self.migrations.insert(row.id, Arc::new(row));
            }
            [b'e', b'/', ..] => {
                self.events.add(parse(key, json)?);
            }
            [b'E', b'/', ..] => {
                for row in parse::<Vec<_>>(key, json)? {
                    self.events.add(row);
                }
            }
            [b'K', b'/', index @ ..] => {
                let index = index.try_into().map_err(|_| RowsError::Key { key: readable(key) })?;
                self.remember(Revision(u64::from_be_bytes(index)), parse(key, json)?);
            }
            [b'k', b'/', index @ ..] => {
                let part = part_of(index).ok_or_else(|| RowsError::Key { key: readable(key) })?;
                pending.remembered.insert(part, json.to_vec());
            }
            _ => self.load_table_row(key, json, pending)?,
        }
        Ok(())
    }

    fn load_table_row(&mut self, key: &[u8], json: &[u8], pending: &mut Pending) -> Result<(), RowsError> {
        let unknown = || RowsError::Key { key: readable(key) };
        let Some(RowId::Table(name, within)) = RowId::parse(key) else { return Err(unknown()) };
        let loaded = if let Some(part) = Part::find(settings::PARTS, name) {
            <()>::decode(&within).ok_or_else(unknown)?;
            (part.load)(Arc::make_mut(&mut self.settings), json)
        } else if let Some(part) = Part::find(node::PARTS, name) {
            let id = NodeId::decode(&within).ok_or_else(unknown)?;
            (part.load)(pending.facts.entry(id).or_default(), json)
        } else {
            self.tables.named_mut(name).and_then(|table| table.load(&within, json)).ok_or_else(unknown)?
        };
        loaded.map_err(|source| RowsError::Malformed { key: readable(key), source })
    }

    fn complete(&mut self, pending: Pending) -> Result<(), RowsError> {
        // Evicts no stored event. It only indexes the older ones by kind.
        self.trim_events();
        if let Some(founded) = self.founded.clone() {
            self.add_unassigned_shards(&founded);
        }
        self.load_facts(pending.facts)?;
        self.load_shards(pending.shards)?;
        let mut requests: BTreeMap<Revision, Vec<u8>> = BTreeMap::new();
        for ((index, _), part) in pending.remembered {
            requests.entry(index).or_default().extend(part);
        }
        for (index, json) in requests {
            self.remember(index, parse(format!("k/{index}").as_bytes(), &json)?);
        }
        for (shard, _) in self.tables.splits.iter().filter(|(_, row)| row.active.is_some()) {
            if !self.shards.contains(shard) {
                return Err(RowsError::Orphan { key: format!("split/{shard}") });
            }
            self.splitting.insert(*shard, ());
        }
        self.decisive_revision = self.head.revision;
        self.map_revision = self.head.revision;
        self.assignments_revision = self.head.revision;
        self.day_revision = self.head.revision;
        self.derive();
        Ok(())
    }

    /// Adds the facts to the records of their nodes.
    fn load_facts(&mut self, all: BTreeMap<NodeId, NodeFacts>) -> Result<(), RowsError> {
        for (id, facts) in all {
            // Every release deletes a node's facts with the node.
            if self.node(&id).is_none() {
                let first = node::changed_rows(&id, &NodeFacts::default(), &facts).next();
                return Err(RowsError::Orphan {
                    key: readable(&first.map(|row| row.bytes()).unwrap_or_default()),
                });
            }
            self.set_facts(&id, facts);
        }
        Ok(())
    }

    /// Adds the stored shards to those from bootstrap.
    fn load_shards(&mut self, mut rows: Vec<ShardRow>) -> Result<(), RowsError> {
        for collection in self.named_collections().cloned().collect::<Vec<_>>() {
            collection.first_shards().for_each(|id| self.add_shard(collection.id, ShardRow::unassigned(id)));
        }
        // A split-off shard has a higher id than its parent, whose collection it inherits.
        rows.sort_unstable_by_key(|row| row.id);
        for row in rows {
            let id = row.id;
            let orphan = || RowsError::Orphan { key: format!("s/{id}") };
            match self.cuts_of(id).parent_of(id) {
                Some(parent) => self.add_shard(self.collection_of(parent), row),
                None => self.shards.get_mut(&id).ok_or_else(orphan)?.row = Arc::new(row),
            }
        }
        Ok(())
    }

    fn remember(&mut self, index: Revision, row: Remembered) {
        self.keys.insert(Arc::clone(&row.key), index);
        self.remembered.insert(index, Arc::new(row));
    }

    /// Computes the shard statuses and each node's holdings.
    fn derive(&mut self) {
        let mut holdings: BTreeMap<NodeId, Holdings> = BTreeMap::new();
        for node in self.nodes() {
            let known_since = node.assignments_revision;
            holdings.insert(node.id.clone(), Holdings::new(known_since));
        }
        let mut hold = |node: &NodeId, shard: ShardId, role: Role| {
            if let Some(holdings) = holdings.get_mut(node) {
                holdings.set(shard, Some(role), holdings.known_since);
            }
        };
        for (id, ShardEntry { row, .. }) in self.shards.clone().iter() {
            for node in row.copies() {
                row.role_of(node).into_iter().for_each(|role| hold(node, row.id, role));
            }
            self.set_status(*id, self.shard_status(row));
        }
        for row in self.retiring() {
            hold(&row.node, row.shard, Role::Retiring);
        }
        for (node, holdings) in holdings {
            self.holdings.insert(node, Arc::new(holdings));
        }
    }
}

fn parse<T: DeserializeOwned>(key: &[u8], json: &[u8]) -> Result<T, RowsError> {
    serde_json::from_slice(json).map_err(|source| RowsError::Malformed { key: readable(key), source })
}

/// Rejects a state whose command version this build does not support.
fn known_version(key: &[u8], version: u32) -> Result<u32, RowsError> {
    if version <= COMMAND_VERSION {
        return Ok(version);
    }
    let why = format!(
        "the state uses command version {version}, but this build supports up to {COMMAND_VERSION}: run a build whose \
         `command_version` (GET /version) is at least {version}"
    );
    Err(RowsError::Malformed { key: readable(key), source: serde::de::Error::custom(why) })
}

fn part_of(index: &[u8]) -> Option<(Revision, u32)> {
    let (index, part) = index.split_first_chunk::<8>()?;
    let part: [u8; 4] = part.try_into().ok()?;
    Some((Revision(u64::from_be_bytes(*index)), u32::from_be_bytes(part)))
}

fn readable(key: &[u8]) -> String {
    key.escape_ascii().to_string()
}
