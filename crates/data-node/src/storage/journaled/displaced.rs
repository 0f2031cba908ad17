//! Stores *displaced rows*: those that a copy has beyond a [fork](super::forks) of its primary's log.
//!
//! They go into a file beside the copy's damaged files, which stays until an operator restores or discards them. The file has JSON
//! lines: a [`Header`], and then each row with its digest. It appears atomically, and before the copy gives up the rows.

use std::collections::{BTreeMap, BTreeSet};
use std::io::{self, BufRead, BufReader, Read};
use std::path::{Path, PathBuf};
use std::sync::{Mutex, MutexGuard};

use ruvector_cluster_protocol::ids::{Epoch, Position, ShardId};
use ruvector_cluster_protocol::wire::DisplacedRows;
use serde::{Deserialize, Serialize};

use super::copy::{Copy, STEP_BYTES, unpoison};
use super::{Kept, evidence};
use crate::disk::{self, File, Mode};
use crate::replica::digest::Digest;
use crate::replica::fork::Fork;
use crate::replica::store::StoreError;
use crate::replica::wire::Write;
use crate::replica::writers::MARKER_KEY;
use crate::replica::{Key, Limits};
use crate::store::ShardStore;

const PREFIX: &str = "displaced-";
const EXTENSION: &str = "jsonl";
/// The maximum number of rows that are read at a time.
const STEP_ROWS: usize = 256;

/// The first line of a file.
#[derive(Clone, Copy, Debug, Default, Serialize, Deserialize)]
pub(crate) struct Header {
    pub(crate) fork: Fork,
    /// The last position of the copy that had the rows.
    last: Position,
    rows: u64,
    /// The cluster was restored meanwhile, perhaps because its control nodes were rolled back too.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    restored: bool,
}

impl Header {
    fn may_be_in_flight(&self) -> bool {
        self.last.n.saturating_sub(self.fork.after.n) <= Limits::default().window as u64
    }
}

#[derive(Serialize, Deserialize)]
struct Line {
    row: Write,
    digest: Digest,
}

/// The files of a node. Heartbeats read the list, so it is never locked during I/O.
#[derive(Default)]
pub(crate) struct DisplacedFiles(Mutex<BTreeMap<PathBuf, DisplacedRows>>);

impl DisplacedFiles {
    fn listed(&self) -> MutexGuard<'_, BTreeMap<PathBuf, DisplacedRows>> {
        unpoison(self.0.lock())
    }

    pub(crate) fn list(&self) -> Vec<(PathBuf, DisplacedRows)> {
        self.listed().iter().map(|(path, rows)| (path.clone(), rows.clone())).collect()
    }

    fn add(&self, path: &Path, header: Option<&Header>) {
        let mut entry = DisplacedRows::default();
        let number = disk::parent_of(path).file_stem().and_then(|stem| stem.to_str()?.parse().ok());
        entry.shard = ShardId(number.unwrap_or_default());
        entry.rows = header.map_or(0, |header| header.rows);
        entry.may_be_in_flight = header.is_some_and(|header| header.may_be_in_flight() && !header.restored);
        entry.file = path.display().to_string();
        self.listed().insert(path.to_owned(), entry);
    }

    /// Lists the files that earlier processes have left in a data directory. Blocks.
    pub(crate) fn scan(&self, data_dir: &Path) -> io::Result<()> {
        let entries = |dir: &Path| disk::if_present(disk::list(dir)).map(Option::unwrap_or_default);
        let collections = entries(&data_dir.join("collections"))?.into_iter().filter(|entry| entry.is_dir);
        for parent in collections.map(|entry| entry.path).chain([data_dir.join("shards")]) {
            let kept =
                entries(&parent)?.into_iter().filter(|entry| entry.path == evidence::dir_of(&entry.path));
            for dir in kept {
                for file in entries(&dir.path)?.iter().filter(|file| is_displaced(&file.path)) {
                    // A damaged file is reported too, so that the operator decides about it.
                    self.add(&file.path, Reader::open(&file.path).ok().map(|reader| reader.header).as_ref());
                }
            }
        }
        Ok(())
    }

    /// Forgets the files that an operator or a purge has removed. Blocks.
    pub(crate) fn forget_removed(&self) {
        for (path, _) in self.list() {
            if matches!(disk::exists(&path), Ok(false)) {
                self.listed().remove(&path);
            }
        }
    }

    /// Durably removes a file. Blocks.
    pub(crate) fn remove(&self, path: &Path) -> io::Result<()> {
        disk::remove(path)?;
        disk::if_present(disk::sync_parent(path))?;
        self.listed().remove(path);
        // An empty directory would keep the node from forgetting the collection.
        disk::remove_if_empty(&disk::parent_of(path));
        Ok(())
    }

    /// Reduces a file to the rows of `keys`, and removes it if there are none. Blocks.
    pub(crate) fn retain(&self, path: &Path, keys: &BTreeSet<Key>) -> Result<(), StoreError> {
        if keys.is_empty() {
            return Ok(self.remove(path)?);
        }
        let mut reader = Reader::open(path)?;
        let header = Header { rows: keys.len() as u64, ..reader.header };
        self.write(path, &header, || {
            let mut rows = reader.next_rows()?;
            let is_end = rows.is_empty();
            rows.retain(|row| keys.contains(&row.key));
            Ok((!is_end).then_some(rows))
        })
    }

    /// Durably writes a file with the rows that `next` returns.
    fn write(
        &self,
        path: &Path,
        header: &Header,
        mut next: impl FnMut() -> Result<Option<Vec<Write>>, StoreError>,
    ) -> Result<(), StoreError> {
        let temporary = path.with_extension("partial");
        let mut write = || {
            let file = evidence::create_file(&temporary, Mode::Truncate)?;
            let mut offset = 0;
            let mut append = |lines: Vec<u8>| {
                file.write_at(&lines, offset)?;
                offset += lines.len() as u64;
                io::Result::Ok(())
            };
            append(encode([header])?)?;
            while let Some(rows) = next()? {
                append(encode(rows.into_iter().map(|row| Line { digest: Digest::of_write(&row), row }))?)?;
            }
            file.sync_all()?;
            disk::rename(&temporary, path)?;
            Ok::<(), StoreError>(disk::sync_parent(path)?)
        };
        // A part of the file would only fill the disk.
        write().inspect_err(|_| drop(disk::remove(&temporary)))?;
        self.add(path, Some(header));
        Ok(())
    }
}

fn encode(values: impl IntoIterator<Item = impl Serialize>) -> io::Result<Vec<u8>> {
    let mut lines = Vec::new();
    for value in values {
        serde_json::to_writer(&mut lines, &value)?;
        lines.push(b'\n');
    }
    Ok(lines)
}

/// Whether `path` names a complete file of displaced rows.
fn is_displaced(path: &Path) -> bool {
    let name = path.file_name().and_then(|name| name.to_str()).unwrap_or_default();
    name.starts_with(PREFIX) && path.extension().is_some_and(|extension| extension == EXTENSION)
}

/// Reads a file from its start.
struct Sequential {
    file: File,
    offset: u64,
    bytes: u64,
}

impl Read for Sequential {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let count = (self.bytes - self.offset).min(buffer.len() as u64);
        self.file.read_at(&mut buffer[..count as usize], self.offset)?;
        self.offset += count;
        Ok(count as usize)
    }
}

/// Reads a file of displaced rows. Its calls block.
pub(crate) struct Reader {
    pub(crate) header: Header,
    lines: io::Lines<BufReader<Sequential>>,
}

impl Reader {
    pub(crate) fn open(path: &Path) -> io::Result<Self> {
        let file = File::open(path, Mode::Read)?;
        let bytes = file.metadata()?.bytes;
        let mut lines = BufReader::with_capacity(64 << 10, Sequential { file, offset: 0, bytes }).lines();
        let header = serde_json::from_str(&lines.next().transpose()?.unwrap_or_default())?;
        Ok(Self { header, lines })
    }

    /// Returns the next rows, or none at the end. A row without a value is a delete.
    pub(crate) fn next_rows(&mut self) -> io::Result<Vec<Write>> {
        let mut rows = Vec::new();
        let mut bytes = 0;
        while rows.len() < STEP_ROWS
            && bytes < STEP_BYTES
            && let Some(line) = self.lines.next()
        {
            let Line { row, digest } = serde_json::from_str(&line?)?;
            if digest != Digest::of_write(&row) {
                return Err(io::Error::new(io::ErrorKind::InvalidData, "a row has the wrong digest"));
            }
            bytes += row.size_bytes() as u64;
            rows.push(row);
        }
        Ok(rows)
    }
}

impl<S: ShardStore> Kept<S> {
    /// Whether this shard has a file of displaced rows.
    pub(super) fn has_displaced_rows(&self) -> bool {
        let kept = evidence::dir_of(&self.dir);
        self.repairs.shared.displaced.listed().keys().any(|path| path.starts_with(&kept))
    }

    /// Saves the rows that this copy has beyond one of another log's `forks`. Repeating it is harmless. Blocks.
    pub(crate) fn displace(&self, forks: &[Fork]) -> Result<(), StoreError> {
        let Ok(copy) = self.copy() else { return Ok(()) };
        let last = copy.state().tail.last();
        let Some(&fork) = forks.iter().find(|fork| fork.skips(last)) else { return Ok(()) };
        self.save_rows(&copy, fork, fork.epoch)
    }

    /// Saves all rows that this copy has written since its log left the primary's at `branch`. Blocks.
    pub(super) fn displace_branch(&self, branch: Fork) -> Result<(), StoreError> {
        let Ok(copy) = self.copy() else { return Ok(()) };
        self.save_rows(&copy, branch, Epoch(u64::MAX))
    }

    /// Saves the rows that were written after `fork`, and before the epoch `until`.
    fn save_rows(&self, copy: &Copy<S>, fork: Fork, until: Epoch) -> Result<(), StoreError> {
        let state = copy.state();
        let last = state.tail.last();
        let mut header = Header { fork, last, rows: 0, restored: self.is_restored_since(last) };
        // No write waits for a copy that is being filled, so it is usually ahead of a primary that crashes.
        if !state.full && header.may_be_in_flight() {
            return Ok(());
        }
        let keys = keys_beyond(copy, Fork { epoch: until, ..fork });
        if keys.is_empty() {
            return Ok(());
        }
        header.rows = keys.len() as u64;
        let mut left = &keys[..];
        let next = || {
            let step = &left[..left.len().min(STEP_ROWS)];
            if step.is_empty() {
                return Ok(None);
            }
            let mut rows = copy.read_rows(step, STEP_BYTES as usize)?;
            left = &left[rows.len()..];
            // A damaged row must not pass for a delete.
            rows.retain(|row| !row.is_placeholder());
            Ok(Some(rows))
        };
        let kept = evidence::dir_of(&self.dir);
        let path = kept.join(format!("{PREFIX}{}-{}.{EXTENSION}", last.epoch, last.n));
        self.unless_discarded(|| self.repairs.shared.displaced.write(&path, &header, next))??;
        tracing::warn!(file = %path.display(), rows = header.rows, "a restarted primary has continued without these rows, so they were moved to a file; see the cluster's health");
        Ok(())
    }
}

/// Returns the keys whose last write is beyond `fork`, in ascending order. Only the tail knows of deletes.
fn keys_beyond<S: ShardStore>(copy: &Copy<S>, fork: Fork) -> Vec<Key> {
    let tail = copy.state().tail;
    let skipped = tail.entries.iter().filter(|entry| fork.skips(entry.position));
    let mut keys: BTreeSet<Key> = skipped.map(|entry| entry.key.clone()).collect();
    let mut after = None;
    while fork.skips(tail.floor) {
        let (entries, upto) = unpoison(copy.content.read()).range(after.as_ref(), None, STEP_BYTES);
        keys.extend(entries.into_iter().filter(|(_, entry)| fork.skips(entry.position)).map(|(key, _)| key));
        after = upto;
        if after.is_none() {
            break;
        }
    }
    keys.remove(&*MARKER_KEY);
    keys.into_iter().collect()
}
