//! The *tables* of the replicated state. A table maps keys to values, and stores each pair as a row.
//!
//! A new kind of state needs one line in the list below. Storage, snapshots and backups then include it. A
//! row's key is the table's name, a slash and the encoded key, so a name never changes once it is released.
//!
//! A fact about a node belongs in its record instead (`node_record.rs`), and a setting in theirs (`runtime_settings.rs`).
//!
//! Nodes, shards, migrations, events and security have their own codecs (`rows.rs`), since their formats are
//! older than tables. Releases up to command version 7 stored the first tables inside those rows
//! (`stored/combined.rs`).

use std::ops::Deref;
use std::sync::Arc;

use ruvector_cluster_protocol::ids::{CollectionId, Epoch, Position, Revision, ShardId};
use serde::Serialize;
use serde::de::DeserializeOwned;

use super::brought::BroughtCopy;
use super::collections::row::{CollectionRow, DataRestore, Purged};
use super::cow::CowMap;
use super::integrity::IntegrityRow;
use super::members::MembersRow;
use super::removals::RemovedStore;
use super::rows::encoding::{Row, value};
use super::rows::id::{RowId, TableKey};
use super::security::DeniedRow;
use super::splits::SplitRow;

macro_rules! tables {
    ($($(#[$doc:meta])* $field:ident: $key:ty => $value:ty = $name:literal;)*) => {
        /// All tables. Cloning copies one pointer for each.
        #[derive(Clone, Debug)]
        pub(super) struct Tables {
            $($(#[$doc])* pub(super) $field: Table<$key, $value>,)*
        }

        impl Default for Tables {
            fn default() -> Self {
                Self { $($field: Table { name: $name, rows: CowMap::default() },)* }
            }
        }

        impl Tables {
            pub(super) const NAMES: &[&str] = &[$($name),*];

            pub(super) fn all(&self) -> impl Iterator<Item = &dyn StoredTable> {
                [$(&self.$field as &dyn StoredTable),*].into_iter()
            }

            pub(super) fn named_mut(&mut self, name: &str) -> Option<&mut dyn StoredTable> {
                match name {
                    $($name => Some(&mut self.$field),)*
                    _ => None,
                }
            }
        }
    };
}

tables! {
    /// The control nodes and their leader, for the event log.
    members: () => Arc<MembersRow> = "members";
    /// Damaged copies and verifications.
    integrity: () => Arc<IntegrityRow> = "integrity";
    /// The highest shard id that a split of `default` has used.
    last_shard: () => ShardId = "last_shard";
    /// The cuts and the split in progress, of each shard that has ever had a split.
    splits: ShardId => Arc<SplitRow> = "split";
    /// The position that every in-sync copy of a shard has on disk.
    checkpoints: ShardId => Position = "checkpoint";
    /// The named collections, and `default` once it has had an alias or placement rules.
    collections: CollectionId => Arc<CollectionRow> = "collection";
    /// The highest shard id that a named collection has used. `last_shard` would lock out nodes that can't split.
    last_collection_shard: () => ShardId = "last_collection_shard";
    /// The log time at which a collection's last complete backup started. In its row, that would change all its assignments.
    backups: CollectionId => u64 = "backup";
    /// The unfinished restores of a collection's data, oldest first. A row is never empty.
    data_restores: CollectionId => Vec<DataRestore> = "data_restore";
    /// The collections that were purged last, oldest first.
    purged: () => Arc<Vec<Purged>> = "purged";
    /// The highest epoch of any attached collection that was purged.
    purged_epoch: () => Epoch = "purged_epoch";
    /// The collections that a token is limited to, by the token's name.
    token_scopes: String => Arc<Vec<String>> = "token_scope";
    /// The stores of the nodes that were removed last, by store id.
    removed_stores: String => RemovedStore = "removed_store";
    /// The copies that data nodes have brought along, sorted by node. The shard may not exist.
    brought: ShardId => Vec<BroughtCopy> = "brought";
    /// With an external CA: the names of removed nodes, such as `data/d1`, each with the revision of its removal.
    removed_names: String => Revision = "removed_name";
    /// With an external CA: the denied certificates, by the hexadecimal hash of their key.
    denied_keys: String => Arc<DeniedRow> = "denied_key";
}

impl Tables {
    pub(super) fn named(&self, name: &str) -> Option<&dyn StoredTable> {
        self.all().find(|table| table.name() == name)
    }
}

/// An ordered map whose entries are rows. A table with the key `()` has at most one row.
#[derive(Clone, Debug)]
pub(super) struct Table<K, V> {
    name: &'static str,
    rows: CowMap<K, V>,
}

/// Reads go to the map. Writes go through the table, which returns the row to store.
impl<K, V> Deref for Table<K, V> {
    type Target = CowMap<K, V>;

    fn deref(&self) -> &Self::Target {
        &self.rows
    }
}

impl<K: TableKey, V: Clone> Table<K, V> {
    #[must_use = "pass the id to `Tx::changed`, or the row is not stored"]
    pub(super) fn put(&mut self, key: K, value: V) -> RowId {
        let id = self.id(&key);
        self.rows.insert(key, value);
        id
    }

    /// Returns `None` if there was no such row.
    #[must_use = "pass the id to `Tx::changed`, or the row stays in storage"]
    pub(super) fn delete(&mut self, key: &K) -> Option<RowId> {
        self.rows.remove(key).map(|_| self.id(key))
    }

    /// Puts the value, or deletes the row if there is none.
    #[must_use = "pass the id to `Tx::changed`, or the change is not stored"]
    pub(super) fn set(&mut self, key: &K, value: Option<V>) -> Option<RowId> {
        match value {
            Some(value) => Some(self.put(key.clone(), value)),
            None => self.delete(key),
        }
    }

    /// Adds rows to a state that is being loaded or built, and is stored as a whole.
    pub(super) fn fill(&mut self, rows: impl IntoIterator<Item = (K, V)>) {
        rows.into_iter().for_each(|(key, value)| _ = self.rows.insert(key, value));
    }

    /// Returns a table with the same keys and converted values.
    pub(super) fn map(&self, convert: impl Fn(&V) -> V) -> Self {
        let mut table = self.emptied();
        table.fill(self.iter().map(|(key, value)| (key.clone(), convert(value))));
        table
    }

    pub(super) fn emptied(&self) -> Self {
        Self { name: self.name, rows: CowMap::default() }
    }

    fn id(&self, key: &K) -> RowId {
        RowId::Table(self.name, key.encode())
    }
}

impl<V: Clone> Table<(), V> {
    /// Returns the only row.
    pub(super) fn row(&self) -> Option<&V> {
        self.get(&())
    }
}

/// A table as storage sees it, with encoded keys and values.
pub(super) trait StoredTable {
    fn name(&self) -> &'static str;

    fn encode(&self, key: &[u8]) -> Option<Vec<u8>>;

    /// Iterates over all rows. Later changes are not visible.
    fn encode_all(&self) -> Box<dyn Iterator<Item = Row> + Send>;

    /// Adds a stored row. Returns `None` if its key is invalid.
    fn load(&mut self, key: &[u8], json: &[u8]) -> Option<serde_json::Result<()>>;
}

impl<K, V> StoredTable for Table<K, V>
where
    K: TableKey,
    V: Clone + Serialize + DeserializeOwned + Send + Sync + 'static,
{
    fn name(&self) -> &'static str {
        self.name
    }

    fn encode(&self, key: &[u8]) -> Option<Vec<u8>> {
        self.get(&K::decode(key)?).map(value)
    }

    fn encode_all(&self) -> Box<dyn Iterator<Item = Row> + Send> {
        let name = self.name;
        Box::new(self.owned().map(move |(key, row)| (RowId::Table(name, key.encode()).bytes(), value(&row))))
    }

    fn load(&mut self, key: &[u8], json: &[u8]) -> Option<serde_json::Result<()>> {
        let key = K::decode(key)?;
        Some(serde_json::from_slice(json).map(|row| self.fill([(key, row)])))
    }
}
