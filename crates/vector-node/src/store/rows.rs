//! Stores a shard's rows durably, in the file format of ruvector-core 2.4: three tables in a redb database.
//!
//! This module uses redb directly, because ruvector-core's own storage API has two limits. It gives every database a cache of
//! 1 GiB, which would hold a second copy of all vectors in memory. It also makes every deletion a transaction with its own fsync.
//!
//! ruvector-core has no write positions, so a row's stamp is stored in the metadata map that ruvector-core has for each row. The
//! client's metadata for the point is another field of that map, as JSON text, which preserves it exactly.
//!
//! An open redb database takes memory even if it is empty. So a shard without rows is an empty file, until its first write.

use std::borrow::Cow;
use std::fs::File;
use std::ops::RangeBounds;
use std::path::{Path, PathBuf};
use std::sync::OnceLock;

use parking_lot::Mutex;
use redb::backends::FileBackend;
use redb::{Database, ReadableTable, TableDefinition};
use ruvector_cluster_data_node::node::{Row, StoreFault};
use ruvector_cluster_data_node::replica::{Key, Value};
use ruvector_cluster_protocol::ids::{Epoch, Position};
use serde::{Deserialize, Serialize};

use super::postings::PointTerms;
use super::write_buffer::WriteBuffer;
use super::{DamagedRow, VectorsError};
use crate::metric::Metric;
use crate::value;

/// The components, after their count in bincode's variable-length encoding.
const VECTORS: TableDefinition<'_, Id, &[u8]> = TableDefinition::new("vectors");
/// A [`Fields`] as JSON.
const METADATA: TableDefinition<'_, Id, &str> = TableDefinition::new("metadata");
/// Has one entry: ruvector-core's `DbOptions` as JSON.
const CONFIG: TableDefinition<'_, &str, &str> = TableDefinition::new("config");
const CONFIG_KEY: &str = "__ruvector_db_config__";
/// The size of redb's cache. It holds the upper levels of the B-trees, and the operating system caches the rest.
const CACHE_BYTES: usize = 512 << 10;

/// A key with the format and the order of `&str`. redb would validate the UTF-8 of two such keys for each comparison.
#[derive(Debug)]
struct Id;

impl redb::Key for Id {
    fn compare(left: &[u8], right: &[u8]) -> std::cmp::Ordering {
        left.cmp(right)
    }
}

impl redb::Value for Id {
    type SelfType<'a> = &'a str;
    type AsBytes<'a> = &'a str;

    fn fixed_width() -> Option<usize> {
        None
    }

    fn from_bytes<'a>(data: &'a [u8]) -> &'a str
    where
        Self: 'a,
    {
        <&str as redb::Value>::from_bytes(data)
    }

    fn as_bytes<'a, 'b: 'a>(id: &'a &'b str) -> &'a str {
        id
    }

    fn type_name() -> redb::TypeName {
        <&str as redb::Value>::type_name()
    }
}

/// A row's entry in the metadata table.
#[derive(Serialize, Deserialize)]
struct Fields<'a> {
    epoch: Option<u64>,
    n: Option<u64>,
    #[serde(default, borrow, skip_serializing_if = "str::is_empty")]
    metadata: Cow<'a, str>,
}

/// The part of the entry in the config table that is checked.
#[derive(Deserialize)]
struct Config {
    dimensions: usize,
}

/// One shard's database file.
pub(super) struct Rows {
    path: PathBuf,
    dimensions: usize,
    metric: Metric,
    /// Unset while the file is empty.
    database: OnceLock<Database>,
    /// The empty file. It reserves the database's descriptor, so that a node doesn't accept more copies than it can open.
    empty: Mutex<Option<File>>,
}

impl Rows {
    /// Opens or creates the file.
    pub(super) fn open(path: &Path, dimensions: usize, metric: Metric) -> Result<Self, StoreFault> {
        let rows = Self {
            path: path.to_owned(),
            dimensions,
            metric,
            database: OnceLock::new(),
            empty: Mutex::default(),
        };
        let file = File::options().create(true).truncate(false).write(true).open(path)?;
        if file.metadata()?.len() == 0 {
            file.sync_all()?;
            return Ok(Self { empty: Some(file).into(), ..rows });
        }
        drop(file);
        let database = open_database(path)?;
        // The process that renamed the database into place may have ended before it synced the directory.
        sync_parent(path)?;
        if let Some(config) = database.begin_read()?.open_table(CONFIG)?.get(CONFIG_KEY)? {
            let has = serde_json::from_str::<Config>(config.value())?.dimensions;
            if has != dimensions {
                return Err(VectorsError::Dimensions { has, wants: dimensions }.into());
            }
        }
        Ok(Self { database: database.into(), ..rows })
    }

    /// Replaces the empty file with a database. After a crash, the file is either empty or a complete database.
    fn create_database(&self) -> Result<Database, StoreFault> {
        *self.empty.lock() = None;
        let temporary = self.path.with_added_extension("new");
        File::create(&temporary)?;
        let database = open_database(&temporary)?;
        let metric = match self.metric {
            Metric::Euclidean => "Euclidean",
            Metric::Cosine => "Cosine",
            Metric::Dot => "DotProduct",
        };
        let config = serde_json::json!({
            "dimensions": self.dimensions,
            "distance_metric": metric,
            "storage_path": self.path.to_string_lossy(),
            "hnsw_config": null,
            "quantization": null,
        });
        let transaction = database.begin_write()?;
        transaction.open_table(VECTORS)?;
        transaction.open_table(METADATA)?;
        transaction.open_table(CONFIG)?.insert(CONFIG_KEY, config.to_string().as_str())?;
        transaction.commit()?;
        std::fs::rename(&temporary, &self.path)?;
        sync_parent(&self.path)?;
        Ok(database)
    }

    /// Calls `visit` with the id, the vector and the metadata of each row, in the order of the ids.
    pub(super) fn scan(&self, mut visit: impl FnMut(&str, Vec<f32>, &str)) -> Result<(), StoreFault> {
        self.visit(.., |id, vector, fields| {
            visit(id, value::floats(self.components(id, vector)?), &parse_fields(id, fields)?.metadata);
            Ok(())
        })
    }

    /// Calls `visit` with the id of each row in a range, and with its entries in both tables.
    fn visit<'a>(
        &self,
        ids: impl RangeBounds<&'a str> + Clone + 'a,
        mut visit: impl FnMut(&str, &[u8], &str) -> Result<(), StoreFault>,
    ) -> Result<(), StoreFault> {
        let Some(database) = self.database.get() else { return Ok(()) };
        let transaction = database.begin_read()?;
        let mut metadata = transaction.open_table(METADATA)?.range(ids.clone())?;
        for entry in transaction.open_table(VECTORS)?.range(ids)? {
            let (id, vector) = entry?;
            let fields = metadata.next().transpose()?.filter(|(other, _)| other.value() == id.value());
            let (_, fields) = fields.ok_or_else(|| VectorsError::Unstamped(id.value().to_owned()))?;
            visit(id.value(), vector.value(), fields.value())?;
        }
        Ok(())
    }

    /// Calls `visit` with the id, the stamp and the size of the value of each row.
    pub(super) fn stamps(&self, mut visit: impl FnMut(&str, Position, u64)) -> Result<(), StoreFault> {
        let Some(database) = self.database.get() else { return Ok(()) };
        for entry in database.begin_read()?.open_table(METADATA)?.iter()? {
            let (id, fields) = entry?;
            let Fields { epoch: Some(epoch), n: Some(n), metadata } =
                parse_fields(id.value(), fields.value())?
            else {
                return Err(VectorsError::Unstamped(id.value().to_owned()).into());
            };
            visit(
                id.value(),
                Position { epoch: Epoch(epoch), n },
                value::encoded_bytes(self.dimensions, &metadata),
            );
        }
        Ok(())
    }

    pub(super) fn get(&self, id: &str) -> Result<Option<Value>, StoreFault> {
        let Some(database) = self.database.get() else { return Ok(None) };
        let transaction = database.begin_read()?;
        let Some(vector) = transaction.open_table(VECTORS)?.get(id)? else { return Ok(None) };
        let fields = transaction.open_table(METADATA)?.get(id)?;
        let fields = fields.ok_or_else(|| VectorsError::Unstamped(id.to_owned()))?;
        self.value(id, vector.value(), fields.value()).map(Some)
    }

    /// Returns the value of each of the ascending `ids`, by reading all rows from the first to the last.
    pub(super) fn get_adjacent(&self, ids: &[&str]) -> Result<Vec<Option<Value>>, StoreFault> {
        let mut values = vec![None; ids.len()];
        if let (Some(first), Some(last)) = (ids.first(), ids.last()) {
            self.visit(*first..=*last, |id, vector, fields| {
                if let Ok(at) = ids.binary_search(&id) {
                    values[at] = Some(self.value(id, vector, fields)?);
                }
                Ok(())
            })?;
        }
        Ok(values)
    }

    fn value(&self, id: &str, vector: &[u8], fields: &str) -> Result<Value, StoreFault> {
        Ok(value::join(self.components(id, vector)?, parse_fields(id, fields)?.metadata.as_bytes())?)
    }

    /// Applies the changes in one durable transaction. Returns the terms of the previous metadata of each row of `put` and then
    /// of `remove`, or `None` if there was no such row, or it was unreadable. The metadata themselves could fill the memory.
    ///
    /// Calls must not overlap, and all vectors must have the right dimensions.
    pub(super) fn write(&self, put: &[Row], remove: &[Key]) -> Result<Vec<Option<PointTerms>>, StoreFault> {
        let database = match self.database.get() {
            Some(database) => database,
            None => self.create_database().map(|created| self.database.get_or_init(|| created))?,
        };
        let mut previous = Vec::with_capacity(put.len() + remove.len());
        let terms = |id: &str, old: Option<redb::AccessGuard<'_, &str>>| {
            Some(PointTerms::of(parse_fields(id, old?.value()).ok()?.metadata.as_bytes()))
        };
        let transaction = database.begin_write()?;
        {
            let (mut vectors, mut metadata) =
                (transaction.open_table(VECTORS)?, transaction.open_table(METADATA)?);
            let mut vector = count_prefix(self.dimensions);
            let prefix_bytes = vector.len();
            for Row { key, position, value } in put {
                let (components, own) = value::parts(value)?;
                vector.truncate(prefix_bytes);
                vector.extend_from_slice(components);
                vectors.insert(&**key, vector.as_slice())?;
                let own = std::str::from_utf8(own)?.into();
                let fields = Fields { epoch: Some(position.epoch.0), n: Some(position.n), metadata: own };
                previous.push(terms(key, metadata.insert(&**key, serde_json::to_string(&fields)?.as_str())?));
            }
            for key in remove {
                vectors.remove(&**key)?;
                previous.push(terms(key, metadata.remove(&**key)?));
            }
        }
        transaction.commit()?;
        Ok(previous)
    }

    /// Returns the bytes of the components in an entry of the vector table.
    fn components<'a>(&self, id: &str, entry: &'a [u8]) -> Result<&'a [u8], DamagedRow> {
        let components = entry.strip_prefix(count_prefix(self.dimensions).as_slice());
        components.filter(|components| components.len() == self.dimensions * 4).ok_or_else(|| DamagedRow {
            id: id.to_owned(),
            cause: format!("its {} bytes are not a vector of {} dimensions", entry.len(), self.dimensions),
        })
    }
}

fn open_database(path: &Path) -> Result<Database, StoreFault> {
    let file = FileBackend::new(File::options().read(true).write(true).open(path)?)?;
    Ok(Database::builder().set_cache_size(CACHE_BYTES).create_with_backend(WriteBuffer::new(file))?)
}

fn sync_parent(path: &Path) -> std::io::Result<()> {
    path.parent().map_or(Ok(()), |dir| File::open(dir)?.sync_all())
}

fn parse_fields<'a>(id: &str, json: &'a str) -> Result<Fields<'a>, DamagedRow> {
    serde_json::from_str(json).map_err(|error| DamagedRow { id: id.to_owned(), cause: error.to_string() })
}

/// Encodes the number of components as bincode does: in one byte, or as a marker followed by 2 or 4 bytes.
fn count_prefix(count: usize) -> Vec<u8> {
    let bytes = count.to_le_bytes();
    match count {
        0..251 => vec![bytes[0]],
        251..0x1_0000 => [&[251], &bytes[..2]].concat(),
        _ => [&[252], &bytes[..4]].concat(),
    }
}
