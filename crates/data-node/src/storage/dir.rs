//! Opens a data node's data directory. This module locks the directory against other processes, and records which node and
//! cluster the directory belongs to.
//!
//! The random `store_id` is generated when the directory is created. So a node that restarts with a new disk has a new
//! `store_id`.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use ruvector_cluster_protocol::ids::{CollectionId, NodeId};
use ruvector_cluster_protocol::metrics::DiskSpace;
use ruvector_cluster_protocol::wire::NodeFiles;

use super::dir_lock::{self, Lock};
use crate::copies::DiskAge;
use crate::disk::{self, Volume};
use crate::files::{read_with_spare, restore_with_spare, write_with_spare};
use crate::storage::collections::files::CollectionFiles;
use crate::store::NAMED_ONLY_LAYOUT;
use serde::{Deserialize, Serialize};

/// The format version of the directory. Version 2 added cuts, and version 3 checksums and collections. Opening a
/// directory raises its version before any copy is touched, since an older build would take the new files for damaged ones.
const FORMAT: u32 = 3;
/// The version while the directory has a partitioned collection. An older build would ignore its separator, and misplace its keys.
pub(super) const PARTITIONED_FORMAT: u32 = 4;

const IDENTITY_FILE: &str = "identity.json";
/// The file that stores the [`DiskAge`]. It is separate from the identity file, because older builds drop unknown fields when
/// they rewrite that file.
const AGE_FILE: &str = "age.json";

/// The identity of a data directory.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Identity {
    /// The format version of the directory.
    pub format: u32,
    /// A random id.
    pub store_id: String,
    /// The node that it belongs to.
    pub node_id: NodeId,
    /// The layout of its databases ([`ShardStore::layout`](crate::node::ShardStore::layout)).
    pub layout: String,
    /// The highest known generation of the cluster.
    pub generation: u64,
}

/// The content of the identity file.
#[derive(Clone, Debug, Serialize, Deserialize)]
struct Stored {
    #[serde(flatten)]
    identity: Identity,
    /// The cluster that the copies belong to. `None` until the first registration, or until the next one if an older build wrote
    /// the directory.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    cluster_id: Option<String>,
}

/// An open data directory. It is locked against other processes until this is dropped.
#[derive(Debug)]
pub struct DataDir {
    path: PathBuf,
    stored: Mutex<Stored>,
    age: Mutex<DiskAge>,
    /// Held while a file is written.
    writing: Mutex<()>,
    findings: Mutex<NodeFiles>,
    /// The space at the last [`DataDir::observe`].
    known_space: Mutex<Option<DiskSpace>>,
    /// Whether there were copies at the last [`DataDir::observe`].
    had_copies: AtomicBool,
    pub(crate) volume: Arc<Volume>,
    _lock: Lock,
}

/// Why a directory can't be used.
#[derive(thiserror::Error)]
pub enum DataDirError {
    /// The system returned an error.
    #[error("{path}: {error}")]
    Io {
        /// The directory, or a file in it.
        path: PathBuf,
        /// The error.
        #[source]
        error: io::Error,
    },
    /// Another process uses it.
    #[error("{0} is in use by another process: stop that process, or give this node its own data directory")]
    Locked(PathBuf),
    /// Its identity file is corrupt.
    #[error("{path} is damaged ({why}): restore the file, or start the node with an empty data directory")]
    Damaged {
        /// The damaged file.
        path: PathBuf,
        /// What was wrong.
        why: String,
    },
    /// A newer build created it.
    #[error("{0} has format version {1}, which this build does not support: use a newer build")]
    Newer(PathBuf, u32),
    /// It belongs to another node.
    #[error("{path} belongs to node {held}, not to {asked}: check the node's name and its data directory")]
    OtherNode {
        /// The directory.
        path: PathBuf,
        /// The node that it belongs to.
        held: NodeId,
        /// The node that tried to open it.
        asked: NodeId,
    },
    /// Its databases have another layout.
    #[error(
        "{path} was created for {held}, but the node is configured for {asked}: restore the original options or, if those were wrong, give the node another data directory"
    )]
    OtherLayout {
        /// The directory.
        path: PathBuf,
        /// The layout of the existing databases.
        held: String,
        /// The node's layout.
        asked: String,
    },
}

impl DataDir {
    /// Opens the directory at `path` for this node, or creates it.
    ///
    /// # Errors
    /// [`DataDirError`], whose message suggests a fix.
    pub fn open(path: &Path, node: &NodeId, layout: &str) -> Result<Self, DataDirError> {
        let io = |error| DataDirError::Io { path: path.to_owned(), error };
        let lock =
            dir_lock::acquire(path).map_err(io)?.ok_or_else(|| DataDirError::Locked(path.to_owned()))?;
        let volume = Volume::watch(path);
        let stored = open_identity(path, node, layout)?;
        let shards = path.join("shards");
        disk::create_dir(&shards).map_err(io)?;
        disk::sync_parent(&shards).map_err(io)?;
        let age = open_age(&path.join(AGE_FILE))?;
        let dir = Self {
            path: path.to_owned(),
            stored: Mutex::new(stored),
            age: Mutex::new(age),
            writing: Mutex::default(),
            findings: Mutex::default(),
            known_space: Mutex::default(),
            had_copies: AtomicBool::new(true),
            volume,
            _lock: lock,
        };
        dir.verify_files();
        dir.observe();
        Ok(dir)
    }

    /// Writes the identity, the age and their spares again, if they are damaged or missing. Blocks.
    pub(crate) fn verify_files(&self) {
        let _writing = self.writing.lock().unwrap_or_else(PoisonError::into_inner);
        let (stored, age, mut findings) = (self.stored().clone(), self.age(), self.findings());
        restore_with_spare(&self.path.join(IDENTITY_FILE), &stored, &mut findings);
        // A node that has never registered has no such file.
        if age != DiskAge::default() {
            restore_with_spare(&self.path.join(AGE_FILE), &age, &mut findings);
        }
        *self.findings.lock().unwrap_or_else(PoisonError::into_inner) = findings;
    }

    /// Returns the damage that [`DataDir::verify_files`] has found.
    pub(crate) fn findings(&self) -> NodeFiles {
        self.findings.lock().unwrap_or_else(PoisonError::into_inner).clone()
    }

    /// Returns the directory's path.
    pub fn path(&self) -> &Path {
        &self.path
    }

    /// Returns the directory's identity.
    pub fn identity(&self) -> Identity {
        self.stored().identity.clone()
    }

    fn stored(&self) -> MutexGuard<'_, Stored> {
        self.stored.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Returns the cluster that the copies belong to. Returns `None` if there are no copies: the node may then join any cluster.
    pub fn cluster_id(&self) -> Option<String> {
        self.saved_cluster_id().filter(|_| self.has_copies())
    }

    fn has_copies(&self) -> bool {
        let files = CollectionFiles::new(&self.path);
        !files.is_unused(CollectionId::DEFAULT).unwrap_or(false) || files.has_copies().unwrap_or(true)
    }

    /// Measures what heartbeats and registrations report, since those must not call a file system that may hang. Blocks.
    pub(super) fn observe(&self) {
        let space = self.space();
        *self.known_space.lock().unwrap_or_else(PoisonError::into_inner) = space;
        self.had_copies.store(self.has_copies(), Ordering::Relaxed);
    }

    pub(crate) fn had_copies(&self) -> bool {
        self.had_copies.load(Ordering::Relaxed)
    }

    /// Returns the last saved cluster id, for a node that stores its copies outside this directory.
    pub(crate) fn saved_cluster_id(&self) -> Option<String> {
        self.stored().cluster_id.clone()
    }

    /// Persists the id of the cluster that the copies belong to. Blocks.
    ///
    /// # Errors
    /// If the id can't be made durable.
    pub fn save_cluster_id(&self, cluster_id: &str) -> io::Result<()> {
        if self.stored().cluster_id.as_deref() == Some(cluster_id) {
            return Ok(());
        }
        self.update(|stored| stored.cluster_id = Some(cluster_id.to_owned()))
    }

    /// Persists the cluster's generation. Blocks.
    ///
    /// # Errors
    /// If the generation can't be made durable.
    pub fn save_generation(&self, generation: u64) -> io::Result<()> {
        self.update(|stored| stored.identity.generation = generation)
    }

    /// Durably locks out the builds that don't know partitions. Blocks.
    pub(super) fn require_partitions(&self) -> io::Result<()> {
        // This always writes, since a failed `release_partitions` may have changed the file.
        self.update(|stored| stored.identity.format = PARTITIONED_FORMAT)
    }

    /// Lets those builds open the directory again. Blocks.
    pub(super) fn release_partitions(&self) -> io::Result<()> {
        if self.identity().format == FORMAT {
            return Ok(());
        }
        self.update(|stored| stored.identity.format = FORMAT)
    }

    pub(crate) fn age(&self) -> DiskAge {
        self.age.lock().unwrap_or_else(PoisonError::into_inner).clone()
    }

    /// Persists the age of the disk. Blocks.
    pub(crate) fn save_age(&self, age: DiskAge) -> io::Result<()> {
        let _writing = self.writing.lock().unwrap_or_else(PoisonError::into_inner);
        write_with_spare(&self.path.join(AGE_FILE), &age)?;
        *self.age.lock().unwrap_or_else(PoisonError::into_inner) = age;
        Ok(())
    }

    fn update(&self, change: impl FnOnce(&mut Stored)) -> io::Result<()> {
        // Heartbeats read the identity, so its lock is not held during the fsync.
        let _writing = self.writing.lock().unwrap_or_else(PoisonError::into_inner);
        let mut next = self.stored().clone();
        change(&mut next);
        write_with_spare(&self.path.join(IDENTITY_FILE), &next)?;
        *self.stored() = next;
        Ok(())
    }

    /// Returns the directory of a shard's copy, if the shard belongs to the collection `default`.
    pub fn shard(&self, shard: u32) -> PathBuf {
        self.path.join("shards").join(format!("{shard:06}"))
    }

    /// Returns the shards of `default` that have a directory, in ascending order. Removes leftover files of deleted copies.
    ///
    /// # Errors
    /// If the directory can't be read.
    pub fn shards(&self) -> io::Result<Vec<u32>> {
        let mut shards = Vec::new();
        for entry in disk::list(&self.path.join("shards"))? {
            if entry.path.extension().is_some_and(|extension| extension == "gone") {
                disk::remove(&entry.path)?;
            } else if let Ok(shard) = entry.name().parse() {
                shards.push(shard);
            }
        }
        shards.sort_unstable();
        Ok(shards)
    }

    /// Returns the free space of the file system, in bytes.
    pub fn free_bytes(&self) -> Option<u64> {
        Some(self.space()?.free_bytes)
    }

    /// Returns the size and free space of the file system.
    pub fn space(&self) -> Option<DiskSpace> {
        disk::space(&self.path)
    }

    /// Returns the latest measurement of the space, without a call that a stalled file system could block.
    pub(crate) fn known_space(&self) -> Option<DiskSpace> {
        *self.known_space.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Reads or creates the identity, and raises its format version.
fn open_identity(dir: &Path, node: &NodeId, layout: &str) -> Result<Stored, DataDirError> {
    let file = dir.join(IDENTITY_FILE);
    let failed = |error: io::Error| match error.kind() {
        io::ErrorKind::InvalidData => DataDirError::Damaged { path: file.clone(), why: error.to_string() },
        _ => DataDirError::Io { path: file.clone(), error },
    };
    let Some(mut stored) = read_with_spare::<Stored>(&file).map_err(failed)? else {
        let identity = Identity {
            format: FORMAT,
            store_id: random_id().map_err(failed)?,
            node_id: node.clone(),
            layout: layout.to_owned(),
            generation: 0,
        };
        let stored = Stored { identity, cluster_id: None };
        write_with_spare(&file, &stored).map_err(failed)?;
        return Ok(stored);
    };
    // Only the copies of `default` depend on the layout. A mistyped one must not lock the node out of its other copies.
    let holds_only_named = || {
        let files = CollectionFiles::new(dir);
        Ok::<_, io::Error>(files.has_copies()? && files.is_unused(CollectionId::DEFAULT)?)
    };
    let gets_layout = ![NAMED_ONLY_LAYOUT, &stored.identity.layout].contains(&layout)
        && (stored.identity.layout == NAMED_ONLY_LAYOUT || holds_only_named().map_err(failed)?);
    if gets_layout {
        layout.clone_into(&mut stored.identity.layout);
    }
    check(dir, &stored.identity, node, layout)?;
    if gets_layout {
        write_with_spare(&file, &stored).map_err(failed)?;
    }
    if stored.identity.format < FORMAT {
        stored.identity.format = FORMAT;
        write_with_spare(&file, &stored).map_err(failed)?;
        tracing::info!(path = %dir.display(), format = FORMAT, "upgraded the data directory; older builds can no longer open it");
    }
    Ok(stored)
}

fn open_age(file: &Path) -> Result<DiskAge, DataDirError> {
    match read_with_spare::<DiskAge>(file) {
        Ok(age) => Ok(age.unwrap_or_default()),
        // The lowest age is always safe: the copies count as rolled back until they have caught up.
        Err(error) if error.kind() == io::ErrorKind::InvalidData => {
            tracing::error!(file = %file.display(), %error, "the file is damaged, so this node's copies count as rolled back");
            Ok(DiskAge::default())
        }
        Err(error) => Err(DataDirError::Io { path: file.to_owned(), error }),
    }
}

fn check(path: &Path, held: &Identity, node: &NodeId, layout: &str) -> Result<(), DataDirError> {
    let path = path.to_owned();
    if held.format > PARTITIONED_FORMAT {
        return Err(DataDirError::Newer(path, held.format));
    }
    if held.node_id != *node {
        return Err(DataDirError::OtherNode { path, held: held.node_id.clone(), asked: node.clone() });
    }
    if held.layout != layout {
        return Err(DataDirError::OtherLayout { path, held: held.layout.clone(), asked: layout.to_owned() });
    }
    Ok(())
}

fn random_id() -> io::Result<String> {
    let mut bytes = [0; 16];
    getrandom::fill(&mut bytes).map_err(io::Error::other)?;
    Ok(format!("{:032x}", u128::from_le_bytes(bytes)))
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;

    fn node(id: &str) -> NodeId {
        NodeId::new(id).unwrap()
    }

    #[test]
    fn store_id_and_generation_survive_reopen() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("d");
        let opened = DataDir::open(&path, &node("d1"), "4 dimensions").unwrap();
        opened.save_generation(3).unwrap();
        let identity = opened.identity();
        drop(opened);
        let again = DataDir::open(&path, &node("d1"), "4 dimensions").unwrap();
        assert_eq!(again.identity(), identity);
        assert_eq!(identity.generation, 3);
        let mode = std::os::unix::fs::PermissionsExt::mode(&fs::metadata(&path).unwrap().permissions());
        assert_eq!(mode & 0o777, 0o700);
    }

    #[test]
    fn recovery_from_rollback_survives_restart() {
        use ruvector_cluster_protocol::ids::{Incarnation, ShardId};
        let dir = tempfile::tempdir().unwrap();
        let open = || DataDir::open(dir.path(), &node("d1"), "4 dimensions").unwrap();
        let recovered = [ShardId(0)].into();
        open()
            .save_age(DiskAge { incarnation: Incarnation(1), set_back_from: Incarnation(2), recovered })
            .unwrap();
        let age = open().age();
        let set_back =
            |remembered| [0, 1].map(|shard| age.is_set_back(ShardId(shard), Incarnation(remembered)));
        assert_eq!([1, 2, 3].map(set_back), [[false, false], [false, true], [true, true]]);
    }

    #[test]
    fn a_node_without_copies_belongs_to_no_cluster() {
        let dir = tempfile::tempdir().unwrap();
        let opened = DataDir::open(dir.path(), &node("d1"), "4 dimensions").unwrap();
        assert_eq!(opened.cluster_id(), None);
        opened.save_cluster_id("c1").unwrap();
        assert_eq!(opened.cluster_id(), None, "it may join another one");
        fs::create_dir(opened.shard(7)).unwrap();
        assert_eq!(opened.cluster_id().as_deref(), Some("c1"));
        opened.save_generation(2).unwrap();
        drop(opened);
        let again = DataDir::open(dir.path(), &node("d1"), "4 dimensions").unwrap();
        assert_eq!((again.cluster_id().as_deref(), again.identity().generation), (Some("c1"), 2));
    }

    #[test]
    fn named_copies_bind_the_node_to_its_cluster_but_not_to_a_layout() {
        let dir = tempfile::tempdir().unwrap();
        let open = |layout| DataDir::open(dir.path(), &node("d1"), layout);
        open(NAMED_ONLY_LAYOUT).unwrap().save_cluster_id("c1").unwrap();
        fs::create_dir_all(dir.path().join("collections/8/000008.gone")).unwrap();
        assert_eq!(open(NAMED_ONLY_LAYOUT).unwrap().cluster_id(), None);
        fs::create_dir(dir.path().join("collections/8/000009")).unwrap();
        assert_eq!(open("4 dimensions").unwrap().cluster_id().as_deref(), Some("c1"));
        assert!(matches!(open(NAMED_ONLY_LAYOUT), Err(DataDirError::OtherLayout { .. })));
        fs::create_dir_all(open("8 dimensions").unwrap().shard(0)).unwrap();
        assert!(matches!(open("4 dimensions"), Err(DataDirError::OtherLayout { .. })));
    }

    #[test]
    fn directory_of_older_build_has_no_cluster() {
        let dir = tempfile::tempdir().unwrap();
        let text = r#"{"format":1,"store_id":"5f","node_id":"d1","layout":"4 dimensions","generation":3}"#;
        fs::write(dir.path().join("identity.json"), text).unwrap();
        fs::create_dir_all(dir.path().join("shards/000001")).unwrap();
        let opened = DataDir::open(dir.path(), &node("d1"), "4 dimensions").unwrap();
        assert_eq!((opened.cluster_id(), opened.identity().generation), (None, 3));
        assert!(fs::read_to_string(dir.path().join("identity.json")).unwrap().contains(r#""format": 3"#));
    }

    #[test]
    fn damaged_or_deleted_file_is_restored_from_its_other_copy() {
        let dir = tempfile::tempdir().unwrap();
        let open = || DataDir::open(dir.path(), &node("d1"), "4 dimensions");
        let state = || open().map(|opened| (opened.identity(), opened.age())).unwrap();
        let damage = |name: &str| {
            let file = dir.path().join(name);
            fs::write(&file, fs::read_to_string(&file).unwrap().replace(": 7", ": 6")).unwrap();
        };
        let incarnation = ruvector_cluster_protocol::ids::Incarnation(7);
        open().unwrap().save_age(DiskAge { incarnation, ..DiskAge::default() }).unwrap();
        open().unwrap().save_generation(7).unwrap();
        let before = state();
        for name in ["identity.json", "identity.spare", "age.spare", "age.json"] {
            damage(name);
            assert_eq!(state(), before, "{name}");
            fs::remove_file(dir.path().join(name)).unwrap();
            assert_eq!(state(), before, "{name}");
        }
        ["age.json", "age.spare"].into_iter().for_each(damage);
        assert_eq!(state().1, DiskAge::default());
        ["identity.json", "identity.spare"].into_iter().for_each(damage);
        let error = open().unwrap_err().to_string();
        assert!(
            error.contains("identity.json is damaged") && error.contains("empty data directory"),
            "{error}"
        );
    }

    #[test]
    fn inaccessible_identity_is_not_replaced() {
        let dir = tempfile::tempdir().unwrap();
        let file = dir.path().join("identity.json");
        std::os::unix::fs::symlink(&file, &file).unwrap();
        let refused = DataDir::open(dir.path(), &node("d1"), "4 dimensions");
        assert!(matches!(refused, Err(DataDirError::Io { .. })), "{refused:?}");
        assert!(fs::symlink_metadata(&file).unwrap().is_symlink());
    }

    #[test]
    fn a_second_process_another_node_and_another_layout_are_refused() {
        let dir = tempfile::tempdir().unwrap();
        let open = |id: &str, layout| DataDir::open(dir.path(), &node(id), layout);
        let held = open("d1", "4 dimensions").unwrap();
        assert!(matches!(open("d1", "4 dimensions"), Err(DataDirError::Locked(_))));
        drop(held);
        assert!(matches!(open("d2", "4 dimensions"), Err(DataDirError::OtherNode { .. })));
        assert!(matches!(open("d1", "5 dimensions"), Err(DataDirError::OtherLayout { .. })));
    }
}
