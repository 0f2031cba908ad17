//! The manifest of a backup, which describes its collections and their files. Its JSON is a released format: fields are never
//! renamed or removed, and a change that older builds must not ignore raises [`FORMAT`].

use std::fs;
use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};

use anyhow::{Context, anyhow, bail, ensure};
use ruvector_cluster_protocol::wire::{CollectionRecord, Time};
use serde::{Deserialize, Serialize};
use serde_json::value::RawValue;

use crate::files::output::Output;

/// The version of the manifest and of the point files.
const FORMAT: u32 = 1;
/// The name of the manifest of a complete backup.
pub(super) const COMPLETE: &str = "backup.json";
/// Its name until then.
pub(super) const UNFINISHED: &str = "unfinished.json";

/// The content of the manifest's file. `crc32` covers the text of `backup`.
#[derive(Serialize, Deserialize)]
struct Envelope<'a> {
    format: u32,
    crc32: u32,
    #[serde(borrow)]
    backup: &'a RawValue,
}

#[derive(Debug, PartialEq, Serialize, Deserialize)]
pub(super) struct Manifest {
    pub(super) cluster_id: String,
    /// By the clock of the machine that made the backup.
    pub(super) began_at: Time,
    /// The values of `--collection`, sorted. Empty for a backup of all collections.
    pub(super) requested: Vec<String>,
    pub(super) collections: Vec<Saved>,
}

/// A collection in a backup.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(super) struct Saved {
    /// As it was when the backup began. The config of `default` is that of a data node.
    pub(super) collection: CollectionRecord,
    /// Its number of shards at that time.
    pub(super) shards: u64,
    #[serde(flatten)]
    pub(super) layout: Layout,
    #[serde(flatten)]
    pub(super) content: Content,
}

/// What must be equal in a backup and its target, as `GET /v1/info` reports it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Layout {
    pub(super) dimensions: u32,
    pub(super) metric: String,
}

/// The synced part of a point file.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Content {
    pub(super) points: u64,
    pub(super) bytes: u64,
    pub(super) crc32: u32,
    /// The number of points that `--skip-lost` has left out.
    pub(super) lost: u64,
    pub(super) is_complete: bool,
    /// Where the scroll continues. Absent before its first page, and after its last.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) cursor: Option<String>,
}

impl Saved {
    /// Returns the path of the point file. It is made from the collection's id, so no name ever becomes a path.
    pub(super) fn path_in(&self, directory: &Path) -> PathBuf {
        directory.join(format!("{}.points", self.collection.id))
    }
}

impl Manifest {
    /// Reads the manifest of a complete backup.
    pub(super) fn of_complete_backup(directory: &Path) -> anyhow::Result<Self> {
        ensure!(
            fs::metadata(directory)?.is_dir(),
            "it is a file: pass the directory that `vector-node backup` wrote, or use `ruvector-cluster snapshot restore` for \
             a backup of the metadata"
        );
        match Self::read(&directory.join(COMPLETE))? {
            Some(manifest) if manifest.collections.iter().all(|saved| saved.content.is_complete) => {
                Ok(manifest)
            }
            None if !directory.join(UNFINISHED).exists() => {
                bail!("it has no {COMPLETE}: pass a directory that `vector-node backup` has completed")
            }
            Some(_) | None => {
                bail!(
                    "the backup is incomplete: repeat its `vector-node backup` to finish it, or use an older backup"
                )
            }
        }
    }

    /// Returns `None` if the file does not exist.
    pub(super) fn read(path: &Path) -> anyhow::Result<Option<Self>> {
        #[derive(Deserialize)]
        struct Version {
            format: u32,
        }
        let text = match fs::read(path) {
            Err(error) if error.kind() == ErrorKind::NotFound => return Ok(None),
            text => text.with_context(|| format!("cannot read {}", path.display()))?,
        };
        let invalid = |error: serde_json::Error| damaged(path, &error.to_string());
        let Version { format } = serde_json::from_slice(&text).map_err(invalid)?;
        ensure!(
            format == FORMAT,
            "{} has the format {format}, but this build reads only {FORMAT}: use a newer vector-node",
            path.display()
        );
        let Envelope { crc32, backup, .. } = serde_json::from_slice(&text).map_err(invalid)?;
        ensure!(crc32fast::hash(backup.get().as_bytes()) == crc32, damaged(path, "its checksum is wrong"));
        serde_json::from_str(backup.get()).map(Some).map_err(invalid)
    }

    /// Replaces the file atomically and durably.
    pub(super) fn write(&self, path: &Path) -> io::Result<()> {
        let backup = RawValue::from_string(serde_json::to_string_pretty(self)?)?;
        let envelope =
            Envelope { format: FORMAT, crc32: crc32fast::hash(backup.get().as_bytes()), backup: &backup };
        let mut output = Output::create(path)?;
        output.append((serde_json::to_string(&envelope)? + "\n").as_bytes())?;
        output.commit()
    }
}

/// Returns the error for a damaged file of a backup.
pub(super) fn damaged(path: &Path, cause: &str) -> anyhow::Error {
    anyhow!("{} is damaged ({cause}): use another copy of the backup, or another backup", path.display())
}
