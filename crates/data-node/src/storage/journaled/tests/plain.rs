//! A minimal database: one file, rewritten and synced on each change.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard};

use ruvector_cluster_protocol::ids::Position;
use serde::{Deserialize, Serialize};

use crate::disk::{self, File, Mode};
use crate::replica::{Key, Value};
use crate::store::damage::Damage;
use crate::store::row::{Row, Stamp, StoreFault};
use crate::store::{ShardStore, View};

/// Lets a test block a database's writes.
#[derive(Clone, Default)]
pub(super) struct Gate {
    passage: Arc<Mutex<()>>,
    is_wanted: Arc<AtomicBool>,
    /// Rows whose key has this prefix can't be read.
    pub(super) corrupt: Arc<Mutex<Option<&'static str>>>,
    /// Reading such a row panics.
    pub(super) panics: bool,
    /// The disk fails to read the row of this key.
    pub(super) unreadable: Arc<Mutex<Option<&'static str>>>,
}

impl Gate {
    /// Blocks writes while the guard is held.
    pub(super) fn close(&self) -> MutexGuard<'_, ()> {
        let closed = self.passage.lock().unwrap();
        self.is_wanted.store(false, Ordering::SeqCst);
        closed
    }

    /// Whether a write is waiting.
    pub(super) fn is_wanted(&self) -> bool {
        self.is_wanted.load(Ordering::SeqCst)
    }
}

/// The value that this database rejects.
pub(super) const REFUSED: &str = "refused";

/// This database stores a value without the first of its leading spaces.
fn normalized(value: &[u8]) -> Vec<u8> {
    value.strip_prefix(b" ").unwrap_or(value).to_vec()
}

pub(super) struct Plain {
    path: PathBuf,
    gate: Gate,
    rows: Mutex<BTreeMap<String, (Position, Vec<u8>)>>,
}

/// What a search of a [`Plain`] sees.
#[derive(Debug, Serialize, Deserialize)]
pub(super) struct Seen {
    pub(super) current: Vec<String>,
    pub(super) fresh: Vec<String>,
    pub(super) all: Vec<String>,
    pub(super) outdated: usize,
}

impl Plain {
    fn change(
        &self,
        change: impl FnOnce(&mut BTreeMap<String, (Position, Vec<u8>)>),
    ) -> Result<(), StoreFault> {
        let mut rows = self.rows.lock().unwrap();
        change(&mut rows);
        let temporary = self.path.with_extension("tmp");
        let file = File::open(&temporary, Mode::Truncate)?;
        file.write_at(&serde_json::to_vec(&*rows)?, 0)?;
        file.sync_all()?;
        disk::rename(&temporary, &self.path)?;
        disk::sync_parent(&self.path)?;
        Ok(())
    }
}

impl ShardStore for Plain {
    type Options = Gate;
    type Query = ();
    type Found = Seen;

    const MIN_DIRECT_BYTES: u64 = 200;

    fn open(path: &Path, gate: &Gate) -> Result<Self, StoreFault> {
        let rows =
            if disk::exists(path)? { serde_json::from_slice(&disk::read(path)?)? } else { BTreeMap::new() };
        let store = Self { path: path.to_owned(), gate: gate.clone(), rows: Mutex::new(rows) };
        store.change(|_| {})?;
        Ok(store)
    }

    fn stamps(&self) -> Result<Vec<Stamp>, StoreFault> {
        let stamp = |(key, (position, value)): (&String, &(Position, Vec<u8>))| Stamp {
            key: key.as_str().into(),
            position: *position,
            bytes: value.len() as u64,
        };
        Ok(self.rows.lock().unwrap().iter().map(stamp).collect())
    }

    fn get(&self, key: &str) -> Result<Option<Value>, StoreFault> {
        if self.gate.corrupt.lock().unwrap().is_some_and(|prefix| key.starts_with(prefix)) {
            assert!(!self.gate.panics, "invalid page");
            return Err("checksum mismatch".into());
        }
        if *self.gate.unreadable.lock().unwrap() == Some(key) {
            return Err(Damage::Unreadable { key: Some(key.into()), why: "read error".to_owned() }.into());
        }
        Ok(self.rows.lock().unwrap().get(key).map(|(_, value)| value.clone().into()))
    }

    fn write(&self, put: &[Row], remove: &[Key]) -> Result<(), StoreFault> {
        self.gate.is_wanted.store(true, Ordering::SeqCst);
        let _open = self.gate.passage.lock().unwrap();
        if put.iter().any(|row| row.value == REFUSED) {
            return Err("such a value is not taken".into());
        }
        self.change(|held| {
            held.extend(put.iter().map(|row| (row.key.to_string(), (row.position, normalized(&row.value)))));
            held.retain(|key, _| !remove.iter().any(|gone| **gone == **key));
        })
    }

    fn memory_bytes(_: &Gate, size: crate::copies::CopySize) -> u64 {
        size.bytes
    }

    fn search(view: &View<'_, Self>, (): &()) -> Result<Seen, StoreFault> {
        let all = view.rows().map(|row| Ok(row?.key.to_string())).collect::<Result<_, StoreFault>>()?;
        let rows = view.store().rows.lock().unwrap();
        let current = rows.keys().filter(|key| view.is_current(key)).cloned().collect();
        let fresh = view.fresh().iter().map(|row| row.key.to_string()).collect();
        Ok(Seen { current, fresh, all, outdated: view.outdated() })
    }
}
