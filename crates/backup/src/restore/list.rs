//! Stores the keys that a collection lacks, so that memory doesn't grow with their number. The backup's target may be read-only,
//! so the list is on the local disk.
//!
//! The list of `--missing` outlasts the process. It is a directory for one collection of one cluster, or for one partition of it:
//!
//! | file | content |
//! |---|---|
//! | `keys.jsonl` | a [`Missing`] for each part of the backup with missing rows |
//! | `seal.json` | a [`Seal`]. It is written once the keys are synced, and before the first write to the cluster |
//! | `marks` | a [`Mark`] for each part. The process that uses the list locks this file |

use std::collections::BTreeMap;
use std::fs::{self, DirBuilder, File, TryLockError};
use std::io::{self, BufRead, BufReader, ErrorKind, Read, Seek, Write};
use std::os::unix::fs::{DirBuilderExt, FileExt, MetadataExt};
use std::path::{Path, PathBuf};

use anyhow::{Context, bail, ensure};
use rustix::process::{Resource, Rlimit, geteuid, getrlimit, setrlimit};
use ruvector_cluster_protocol::hashing::{Partition, hash_of_key};
use ruvector_cluster_protocol::ids::{CollectionId, Position};
use ruvector_cluster_security::unstable::AtomicFile;
use serde::{Deserialize, Serialize};

use super::tally::Tally;

const KEYS: &str = "keys.jsonl";
const SEAL: &str = "seal.json";
const MARKS: &str = "marks";
/// A temporary list up to this size needs no file. So a restore into an empty collection works without a writable disk.
const SPOOLED_BYTES: usize = 256 << 10;

/// The rows of one part that the collection lacks.
#[derive(Serialize, Deserialize)]
pub(super) struct Missing {
    pub(super) part: usize,
    /// Each key, with its stamp if its row is lost. `None` if all rows of the part are absent.
    pub(super) keys: Option<BTreeMap<String, Option<Position>>>,
}

/// Identifies the backup of a collection, or of one of its partitions.
#[derive(Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Origin {
    pub(super) backup: String,
    pub(super) token: String,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) partition: Option<Partition>,
}

#[derive(Default, Serialize, Deserialize)]
struct Seal {
    origin: Origin,
    /// The rows that are not listed.
    tally: Tally,
    /// The size of the keys.
    bytes: u64,
}

/// How far the writes of a part have come.
#[derive(Clone, Copy)]
pub(super) struct Mark {
    /// This many of its first listed rows are never sent again, since a client may have deleted them by now.
    pub(super) handled: u64,
    /// How many of those were unreadable.
    pub(super) unreadable: u64,
}

/// The marks of all parts. The default stores none.
#[derive(Default)]
pub(super) struct Marks(Option<File>);

trait Storage: Read + Write + Seek {}

impl<T: Read + Write + Seek> Storage for T {}

pub(super) struct List {
    directory: PathBuf,
    keys: Box<dyn Storage>,
    marks: Marks,
    seal: Seal,
    state: State,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum State {
    /// It has no named files.
    Temporary,
    /// Its files are removed when it is dropped.
    Unsealed,
    Sealed,
}

impl Missing {
    pub(super) fn contains(&self, key: &str) -> bool {
        self.keys.as_ref().is_none_or(|keys| keys.contains_key(key))
    }

    pub(super) fn lost_at(&self, key: &str) -> Option<Position> {
        *self.keys.as_ref()?.get(key)?
    }
}

impl List {
    /// Returns an empty list that ends with the process.
    pub(super) fn temporary(work_dir: Option<&Path>, origin: Origin) -> Self {
        let directory = work_dir.map_or_else(default_work_dir, Path::to_owned);
        // An error only matters, and is reported, once the list needs a file.
        DirBuilder::new().recursive(true).mode(0o700).create(&directory).ok();
        let keys = Box::new(tempfile::spooled_tempfile_in(SPOOLED_BYTES, &directory));
        Self {
            directory,
            keys,
            marks: Marks::default(),
            seal: Seal { origin, ..Seal::default() },
            state: State::Temporary,
        }
    }

    /// Opens the sealed list of a collection or of the partition in `origin`, whatever its backup. Without one, returns an empty
    /// list of `origin`.
    pub(super) fn durable(
        work_dir: Option<&Path>,
        cluster_id: &str,
        id: CollectionId,
        origin: Origin,
    ) -> anyhow::Result<Self> {
        // Each collection's list holds two files open.
        let maximum = getrlimit(Resource::Nofile).maximum;
        setrlimit(Resource::Nofile, Rlimit { current: maximum, maximum }).ok();
        let directory = directory_of(work_dir, cluster_id, id, origin.partition.as_ref());
        let own = directory.parent().unwrap_or(&directory);
        create_private(own).and_then(|()| create_private(&directory)).with_context(|| unusable(own))?;
        let open = |name: &str| {
            let file = File::options()
                .read(true)
                .write(true)
                .create(true)
                .truncate(false)
                .open(directory.join(name));
            file.with_context(|| unusable(&directory))
        };
        let (marks, keys) = (open(MARKS)?, open(KEYS)?);
        // Other errors come from file systems without locks. They must not prevent a restore.
        if let Err(TryLockError::WouldBlock) = marks.try_lock() {
            bail!("another `restore --missing` of the same collection is running: wait for it");
        }
        let seal = read_seal(&directory, keys.metadata()?.len()).with_context(|| damaged(&directory))?;
        let (keys, marks) = (Box::new(keys), Marks(Some(marks)));
        let mut list = Self { directory, keys, marks, seal: Seal::default(), state: State::Unsealed };
        match seal {
            Some(seal) => (list.seal, list.state) = (seal, State::Sealed),
            None => list.reset(origin)?,
        }
        Ok(list)
    }

    pub(super) fn origin(&self) -> &Origin {
        &self.seal.origin
    }

    /// Whether no row is missing.
    pub(super) fn is_empty(&self) -> bool {
        self.seal.bytes == 0
    }

    pub(super) fn is_sealed(&self) -> bool {
        self.state == State::Sealed
    }

    /// Empties a durable list that was just opened.
    pub(super) fn reset(&mut self, origin: Origin) -> anyhow::Result<()> {
        self.unseal()?;
        self.seal = Seal { origin, ..Seal::default() };
        let truncate = |name: &str| fs::write(self.directory.join(name), b"");
        truncate(KEYS).and_then(|()| truncate(MARKS)).with_context(|| unusable(&self.directory))
    }

    /// Adds the missing rows of a part. `tally` counts its other rows.
    pub(super) fn append(&mut self, missing: &Missing, tally: Tally) -> anyhow::Result<()> {
        self.seal.tally += tally;
        if missing.keys.as_ref().is_some_and(BTreeMap::is_empty) {
            return Ok(());
        }
        let line = serde_json::to_string(missing)? + "\n";
        self.seal.bytes += line.len() as u64;
        self.keys.write_all(line.as_bytes()).with_context(|| unusable(&self.directory))
    }

    /// Makes later runs continue with a durable list.
    pub(super) fn seal(&mut self) -> anyhow::Result<()> {
        if self.state == State::Unsealed {
            self.write_seal().with_context(|| unusable(&self.directory))?;
            self.state = State::Sealed;
        }
        Ok(())
    }

    /// Counts the rows that are not listed, and those that earlier runs have handled.
    pub(super) fn tally(&self, parts: usize) -> anyhow::Result<Tally> {
        let mut tally = self.seal.tally;
        for part in 0..parts {
            let Mark { handled, unreadable } = self.marks.get(part)?;
            tally += Tally { present: handled.saturating_sub(unreadable), unreadable, ..Tally::default() };
        }
        Ok(tally)
    }

    pub(super) fn read(&mut self) -> anyhow::Result<(impl Iterator<Item = anyhow::Result<Missing>>, &Marks)> {
        self.keys.rewind()?;
        let directory = &self.directory;
        let parse = move |line: io::Result<String>| -> anyhow::Result<Missing> {
            line.and_then(|line| Ok(serde_json::from_str(&line)?)).with_context(|| damaged(directory))
        };
        Ok((BufReader::new(&mut self.keys).lines().map(parse), &self.marks))
    }

    /// Makes the next run list the rows again.
    pub(super) fn remove(mut self) -> anyhow::Result<()> {
        self.unseal()
    }

    fn unseal(&mut self) -> anyhow::Result<()> {
        if self.is_sealed() {
            let removed = fs::remove_file(self.directory.join(SEAL)).and_then(|()| sync(&self.directory));
            removed.with_context(|| unusable(&self.directory))?;
            self.state = State::Unsealed;
        }
        Ok(())
    }

    fn write_seal(&self) -> io::Result<()> {
        sync(&self.directory.join(KEYS))?;
        sync(&self.directory.join(MARKS))?;
        AtomicFile::create(&self.directory.join(SEAL))?.commit_with(&serde_json::to_vec(&self.seal)?)?;
        // The list's directory and the user's may both be new.
        self.directory.ancestors().skip(1).take(2).try_for_each(sync)
    }
}

impl Drop for List {
    fn drop(&mut self) {
        if self.state == State::Unsealed {
            fs::remove_dir_all(&self.directory).ok();
        }
    }
}

impl Marks {
    pub(super) fn get(&self, part: usize) -> anyhow::Result<Mark> {
        let mut numbers = [[0_u8; 4]; 2];
        match self.0.as_ref().map(|file| file.read_exact_at(numbers.as_flattened_mut(), Self::offset(part))) {
            Some(Err(error)) if error.kind() != ErrorKind::UnexpectedEof => {
                bail!("cannot read the restore's progress: {error}")
            }
            Some(_) | None => {}
        }
        let [handled, unreadable] = numbers.map(u32::from_le_bytes).map(u64::from);
        Ok(Mark { handled, unreadable })
    }

    pub(super) fn set(&self, part: usize, mark: Mark) -> anyhow::Result<()> {
        let Some(file) = &self.0 else { return Ok(()) };
        let numbers = [u32::try_from(mark.handled)?, u32::try_from(mark.unreadable)?].map(u32::to_le_bytes);
        let written =
            file.write_all_at(numbers.as_flattened(), Self::offset(part)).and_then(|()| file.sync_data());
        written.context("cannot record the restore's progress in --work-dir")
    }

    /// A mark is two little-endian `u32`. It never crosses a sector, so it is written atomically.
    fn offset(part: usize) -> u64 {
        part as u64 * 8
    }
}

/// Returns the place of a durable list. Its parent belongs to the user.
pub(super) fn directory_of(
    work_dir: Option<&Path>,
    cluster_id: &str,
    id: CollectionId,
    partition: Option<&Partition>,
) -> PathBuf {
    let own = format!("ruvector-restore-{}", geteuid().as_raw());
    let own = work_dir.map_or_else(default_work_dir, Path::to_owned).join(own);
    let suffix = partition.map(|partition| format!("-{}", partition.hash())).unwrap_or_default();
    own.join(format!("{:016x}-{id}{suffix}", hash_of_key(cluster_id)))
}

/// Prefers /var/tmp, since /tmp is often in memory, and emptied by a reboot.
fn default_work_dir() -> PathBuf {
    let is_writable = rustix::fs::access("/var/tmp", rustix::fs::Access::WRITE_OK).is_ok();
    let chosen = std::env::var_os("TMPDIR").filter(|path| !path.is_empty());
    chosen.unwrap_or_else(|| if is_writable { "/var/tmp" } else { "/tmp" }.into()).into()
}

/// Creates a directory that no other user can read or supply, since the keys are the users' data.
pub(super) fn create_private(path: &Path) -> anyhow::Result<()> {
    DirBuilder::new().recursive(true).mode(0o700).create(path)?;
    let found = fs::symlink_metadata(path)?;
    ensure!(found.is_dir() && found.uid() == geteuid().as_raw(), "it is a link, or belongs to another user");
    Ok(())
}

fn read_seal(directory: &Path, key_bytes: u64) -> anyhow::Result<Option<Seal>> {
    let seal: Seal = match fs::read(directory.join(SEAL)) {
        Err(error) if error.kind() == ErrorKind::NotFound => return Ok(None),
        text => serde_json::from_slice(&text?)?,
    };
    ensure!(seal.bytes == key_bytes, "{KEYS} has {key_bytes} bytes instead of {}", seal.bytes);
    Ok(Some(seal))
}

pub(super) fn sync(path: &Path) -> io::Result<()> {
    File::open(path)?.sync_all()
}

fn unusable(directory: &Path) -> String {
    format!(
        "cannot keep the list of missing rows in {} (--work-dir chooses another place)",
        directory.display()
    )
}

fn damaged(directory: &Path) -> String {
    format!(
        "cannot read the list of missing rows in {} (remove the list to begin again)",
        directory.display()
    )
}
