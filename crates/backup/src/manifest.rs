//! The manifests of a backup. Their JSON is a released format: fields are never renamed or removed, and a change that older builds
//! must not ignore raises [`FORMAT`]. Only a header is ever replaced, when a collection is dropped before it is saved, or a
//! single backup starts again.

use std::collections::BTreeSet;
use std::fmt::Display;
use std::num::NonZeroUsize;

use anyhow::{anyhow, ensure};
use bytes::Bytes;
use ruvector_cluster_protocol::hashing::Lineage;
use ruvector_cluster_protocol::ids::{CollectionId, Revision};
use ruvector_cluster_protocol::wire::{CollectionRecord, Time};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use serde_json::value::RawValue;

use crate::kind::Layout;
use crate::segment::Part;

/// The version of the manifests and of the segments.
const FORMAT: u32 = 2;
/// The name of the header of a single backup, once all of its collections are complete.
pub(crate) const COMPLETE: &str = "backup.json";
/// Its name until then.
pub(crate) const UNFINISHED: &str = "unfinished.json";
/// The name of the header of a backup in a series.
pub(crate) const RUN: &str = "run.json";
/// The name of the control plane's snapshot.
pub(crate) const SNAPSHOT: &str = "control.snapshot";
/// The name of the snapshot's [`FileSum`].
pub(crate) const SNAPSHOT_SUM: &str = "control.json";

/// The content of a manifest's file. `crc32` covers the text of `backup`.
#[derive(Serialize, Deserialize)]
struct Envelope<'a> {
    format: u32,
    crc32: u32,
    #[serde(borrow)]
    backup: &'a RawValue,
}

/// Describes a backup as it began.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub(crate) struct Header {
    pub(crate) id: String,
    /// Greater than that of every backup that the target had at the time. Unlike a clock, it never goes back.
    pub(crate) sequence: u64,
    pub(crate) cluster_id: String,
    /// The program of the data nodes.
    pub(crate) program: String,
    /// By the clock of the machine that made the backup.
    pub(crate) began_at: Time,
    /// The values of `--collection`, sorted. Empty for a backup of all collections.
    pub(crate) requested: Vec<String>,
    pub(crate) collections: Vec<CollectionRecord>,
    /// With `--collection`, the cluster's other collections. Older releases don't record them.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) others: Option<Vec<Other>>,
    /// In a series, the collections that the run skipped, or resumed in an earlier backup. Older releases don't record them.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) reused: Option<Vec<CollectionId>>,
    /// In a series, each earlier backup's id with a collection that `--keep` spares there, since a large loss followed.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub(crate) before_losses: BTreeSet<(String, CollectionId)>,
    /// The value of `--keep`. Without it, the backup counts as manual, although releases before 0.1.17 never record it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) keep: Option<NonZeroUsize>,
}

/// A collection that existed when a backup of others began.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(crate) struct Other {
    pub(crate) id: CollectionId,
    pub(crate) created: Revision,
    /// Its name, and then its aliases.
    pub(crate) names: Vec<String>,
}

/// A collection in a backup.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub(crate) struct Saved {
    /// As it was when the backup began. The config of `default` is that of a data node.
    pub(crate) collection: CollectionRecord,
    /// Its number of shards at that time.
    pub(crate) shards: u64,
    pub(crate) layout: Layout,
    /// A random part of its segments' names. It identifies them before a [`Content`] lists them.
    pub(crate) token: String,
}

/// What is written before a collection's first segment. `P` is the list of its pieces, which only a resume has to parse.
#[derive(Serialize, Deserialize)]
pub(crate) struct Plan<P> {
    pub(crate) saved: Saved,
    /// That of the shard map. A restore of the control plane raises it, and may undo the splits that define the pieces.
    pub(crate) generation: u64,
    pub(crate) pieces: P,
    /// For each piece of a partitioned collection, which partitions it can have.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(crate) lineages: Vec<Lineage>,
}

/// What is written after a collection's last segment. Each key is in exactly one of the segments.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Content {
    /// That of the plan.
    pub(crate) token: String,
    pub(crate) totals: Totals,
    pub(crate) segments: Vec<Segment>,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Totals {
    pub(crate) rows: u64,
    pub(crate) bytes: u64,
    /// The number of rows that `--skip-lost` has left out.
    pub(crate) lost: u64,
    /// When the last row had been read. Older releases don't record it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) ended_at: Option<Time>,
}

/// A file of rows. `bytes` and `crc32` cover all of it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Segment {
    pub(crate) file: String,
    pub(crate) bytes: u64,
    pub(crate) crc32: u32,
    pub(crate) rows: u64,
    /// Those of its index, if the plan has lineages. A restore of one partition then finds its files without opening others.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(crate) parts: Vec<Part>,
}

/// The size and checksum of a file.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct FileSum {
    pub(crate) bytes: u64,
    pub(crate) crc32: u32,
}

impl Header {
    /// Whether the cluster had the collection when the backup began. `None` if the header doesn't say.
    pub(crate) fn had(&self, record: &CollectionRecord) -> Option<bool> {
        let listed = self.collections.iter().map(|one| (one.id, one.created));
        let others = self.others.iter().flatten().map(|one| (one.id, one.created));
        let is_found = listed.chain(others).any(|one| one == (record.id, record.created));
        (is_found || self.requested.is_empty() || self.others.is_some()).then_some(is_found)
    }

    /// Whether the run meant to save the collection into this backup. `None` if the header doesn't say.
    pub(crate) fn meant_to_save(&self, id: CollectionId) -> Option<bool> {
        self.reused.as_ref().map(|reused| !reused.contains(&id))
    }
}

impl Other {
    pub(crate) fn of(record: &CollectionRecord) -> Self {
        let names = [&record.name].into_iter().chain(&record.aliases).cloned().collect();
        Self { id: record.id, created: record.created, names }
    }
}

impl FileSum {
    pub(crate) fn of(bytes: &[u8]) -> Self {
        Self { bytes: bytes.len() as u64, crc32: crc32fast::hash(bytes) }
    }
}

impl std::ops::AddAssign for Totals {
    fn add_assign(&mut self, other: Self) {
        self.rows += other.rows;
        self.bytes += other.bytes;
        self.lost += other.lost;
        self.ended_at = self.ended_at.max(other.ended_at);
    }
}

impl Saved {
    /// Returns the name of a segment. Each process has its own random `writer`, so no two write the same file.
    pub(crate) fn segment_name(&self, writer: &str, number: u64) -> String {
        format!("{}/{}.{writer}.{number}.rows", self.collection.id, self.token)
    }

    /// Returns the number in `name`, or `None` if it is not the name of one of this collection's segments.
    pub(crate) fn segment_number(&self, name: &str) -> Option<u64> {
        let rest = name.strip_prefix(&format!("{}/{}.", self.collection.id, self.token))?;
        let (writer, number) = rest.strip_suffix(".rows")?.split_once('.')?;
        number.parse().ok().filter(|_| is_hex(writer))
    }
}

/// Returns the name of a collection's [`Plan`]. It is made from the id, so no collection's name ever becomes a path.
pub(crate) fn plan_name(id: CollectionId) -> String {
    format!("{id}.plan.json")
}

/// Returns the name of a collection's [`Content`].
pub(crate) fn content_name(id: CollectionId) -> String {
    format!("{id}.json")
}

/// Returns twelve random hex digits.
pub(crate) fn new_token() -> anyhow::Result<String> {
    let random = getrandom::u64().map_err(|error| anyhow!("cannot get a random number: {error}"))?;
    Ok(format!("{:012x}", random >> 16))
}

/// Returns an id such as `20270101T193000Z-3f9a1c`. Only its id dates a backup that can't be read, so the first two digits after
/// the hyphen order those of one second, in steps of 4 ms. The others are random.
pub(crate) fn new_backup_id(began_at: Time) -> anyhow::Result<String> {
    let fraction = began_at.timestamp_subsec_millis() / 4;
    Ok(format!("{}-{fraction:02x}{:.4}", began_at.format("%Y%m%dT%H%M%SZ"), new_token()?))
}

/// Whether `name` has the form of a backup's id.
pub(crate) fn is_backup_id(name: &str) -> bool {
    name.split_once("Z-")
        .is_some_and(|(time, random)| time.len() == 15 && random.len() == 6 && is_hex(random))
}

fn is_hex(text: &str) -> bool {
    !text.is_empty() && text.bytes().all(|byte| byte.is_ascii_hexdigit())
}

/// Returns the text of a manifest's file.
pub(crate) fn encode(manifest: &impl Serialize) -> anyhow::Result<Bytes> {
    let backup = serde_json::value::to_raw_value(manifest)?;
    let envelope =
        Envelope { format: FORMAT, crc32: crc32fast::hash(backup.get().as_bytes()), backup: &backup };
    Ok((serde_json::to_string(&envelope)? + "\n").into())
}

/// Parses the text of a manifest's file. Errors call the file `shown`.
pub(crate) fn decode<T: DeserializeOwned>(shown: &str, text: &[u8]) -> anyhow::Result<T> {
    let format = format_of(text).unwrap_or(FORMAT);
    ensure!(
        format == FORMAT,
        "{shown} has the format {format}, which this build can't read: use a newer vector-node or ruvector-sidecar"
    );
    let invalid = |error: serde_json::Error| damaged(shown, &error.to_string());
    let Envelope { crc32, backup, .. } = serde_json::from_slice(text).map_err(invalid)?;
    ensure!(crc32fast::hash(backup.get().as_bytes()) == crc32, damaged(shown, "its checksum is wrong"));
    serde_json::from_str(backup.get()).map_err(invalid)
}

/// Returns the version of a manifest's file, unless that is damaged.
pub(crate) fn format_of(text: &[u8]) -> Option<u32> {
    #[derive(Deserialize)]
    struct Version {
        format: u32,
    }
    serde_json::from_slice::<Version>(text).ok().map(|version| version.format)
}

#[derive(Debug, thiserror::Error)]
#[error("{0}: use another copy of the backup, or another backup")]
pub(crate) struct Damaged(String);

/// Returns the error for a damaged file of a backup.
pub(crate) fn damaged(shown: impl Display, cause: &str) -> anyhow::Error {
    Damaged(format!("{shown} is damaged ({cause})")).into()
}
