//! Stores the collections of a data directory. All calls block.
//!
//! ```text
//! collections/ID/collection.json   the record, with a spare copy
//! collections/ID/SHARD/            a copy; those of `default` are in shards/
//! collections/ID.gone/             a deleted collection, until its files are removed
//! ```

use std::io;
use std::path::{Path, PathBuf};

use ruvector_cluster_protocol::ids::{CollectionId, ShardId};
use ruvector_cluster_protocol::wire::{CollectionRecord, NodeFiles};

use crate::disk::{self, Entry};
use crate::files::{read_with_spare, restore_with_spare, write_with_spare};

const RECORD_FILE: &str = "collection.json";

/// The directory `collections`. It is created with the first record.
#[derive(Clone, Debug)]
pub(crate) struct CollectionFiles {
    root: PathBuf,
    default_shards: PathBuf,
}

/// A collection on disk.
pub(super) struct Found {
    pub(super) id: CollectionId,
    /// `None` if the file and its spare are damaged.
    pub(super) record: Option<CollectionRecord>,
    pub(super) shards: Vec<ShardId>,
}

impl CollectionFiles {
    pub(crate) fn new(data_dir: &Path) -> Self {
        Self { root: data_dir.join("collections"), default_shards: data_dir.join("shards") }
    }

    pub(super) fn dir(&self, id: CollectionId) -> PathBuf {
        self.root.join(id.to_string())
    }

    pub(super) fn copy_dir(&self, id: CollectionId, shard: ShardId) -> PathBuf {
        let parent = if id.is_default() { self.default_shards.clone() } else { self.dir(id) };
        parent.join(format!("{:06}", shard.0))
    }

    /// Whether any named collection has a copy.
    pub(crate) fn has_copies(&self) -> io::Result<bool> {
        for id in numbers_in(&self.root)? {
            if !numbers_in(&self.dir(CollectionId(id)))?.is_empty() {
                return Ok(true);
            }
        }
        Ok(false)
    }

    /// Reads all collections. Removes the leftovers of deletions, and the collections without copies.
    pub(super) fn load(&self) -> io::Result<Vec<Found>> {
        remove_trash_in(&self.root)?;
        let mut found = Vec::new();
        for id in numbers_in(&self.root)?.into_iter().map(CollectionId) {
            remove_trash_in(&self.dir(id))?;
            if self.is_unused(id)? {
                // The node may join another cluster, whose collections have the same ids.
                disk::remove(&self.dir(id))?;
                continue;
            }
            let shards = numbers_in(&self.dir(id))?.into_iter().map(ShardId).collect();
            found.push(Found { id, record: self.read(id)?, shards });
        }
        Ok(found)
    }

    fn read(&self, id: CollectionId) -> io::Result<Option<CollectionRecord>> {
        let file = self.dir(id).join(RECORD_FILE);
        let record = match read_with_spare::<CollectionRecord>(&file) {
            Err(error) if error.kind() == io::ErrorKind::InvalidData => None,
            read => read?.filter(|record| record.id == id),
        };
        match &record {
            Some(record) => restore_with_spare(&file, record, &mut NodeFiles::default()),
            None => tracing::error!(
                file = %file.display(),
                "the file is damaged or missing, so the collection's copies stay closed until a control node sends its record"
            ),
        }
        Ok(record)
    }

    /// Persists a record. Calls for one collection must not overlap.
    pub(crate) fn write(&self, record: &CollectionRecord) -> io::Result<()> {
        let dir = self.dir(record.id);
        disk::create_dir(&dir)?;
        write_with_spare(&dir.join(RECORD_FILE), record)?;
        disk::sync_parent(&dir)?;
        disk::sync_parent(&self.root)
    }

    /// Whether the collection has no copy, and no damaged files that are kept for the operator.
    pub(crate) fn is_unused(&self, id: CollectionId) -> io::Result<bool> {
        if id.is_default() {
            return Ok(numbers_in(&self.default_shards)?.is_empty());
        }
        let is_disposable = |Entry { path, .. }: &Entry| {
            is_trash(path) || path.file_stem().is_some_and(|stem| stem == "collection")
        };
        Ok(entries(&self.dir(id))?.iter().all(is_disposable))
    }

    /// Durably deletes a collection, and then frees its space. After a crash, it exists completely or not at all.
    pub(crate) fn delete(&self, id: CollectionId) -> io::Result<()> {
        let (dir, trash) = (self.dir(id), self.dir(id).with_extension("gone"));
        disk::remove(&trash)?;
        if disk::if_present(disk::rename(&dir, &trash))?.is_some() {
            disk::sync_parent(&dir)?;
        }
        disk::remove(&trash)
    }
}

fn entries(dir: &Path) -> io::Result<Vec<Entry>> {
    Ok(disk::if_present(disk::list(dir))?.unwrap_or_default())
}

/// Returns the directories in `dir` whose names are numbers, in ascending order.
fn numbers_in(dir: &Path) -> io::Result<Vec<u32>> {
    let number = |entry: &Entry| entry.name().parse().ok().filter(|_| !entry.is_file);
    let mut numbers: Vec<u32> = entries(dir)?.iter().filter_map(number).collect();
    numbers.sort_unstable();
    Ok(numbers)
}

fn is_trash(path: &Path) -> bool {
    path.extension().is_some_and(|extension| extension == "gone")
}

fn remove_trash_in(dir: &Path) -> io::Result<()> {
    entries(dir)?.iter().filter(|entry| is_trash(&entry.path)).try_for_each(|entry| disk::remove(&entry.path))
}
