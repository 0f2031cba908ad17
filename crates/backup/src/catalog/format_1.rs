//! Reads the backups of `vector-node` 0.1.12 and older. Such a backup has one manifest, and one file for each collection. The file
//! has a record for each point, ascending by id, and nothing else:
//!
//! ```text
//! id length (u32) | metadata length (u32) | id (UTF-8) | vector (f32 each) | metadata (JSON text, or empty)
//! ```
//!
//! Numbers are little endian. One checksum covers the whole file, so a first pass verifies it, and divides it into spans with
//! checksums of their own.

use std::collections::BTreeMap;

use anyhow::{Context, ensure};
use bytes::Buf;
use ruvector_cluster_protocol::ids::CollectionId;
use ruvector_cluster_protocol::wire::{CollectionRecord, Time};
use ruvector_cluster_server::json::JsonText;
use serde::Deserialize;
use serde_json::json;
use serde_json::value::RawValue;

use crate::folder::{Entry, Folder, Form};
use crate::kind::{Layout, Row};
use crate::manifest::{COMPLETE, FileSum, Header, Saved, Totals, UNFINISHED, damaged};
use crate::pace::Limiter;
use crate::progress::Progress;
use crate::store::Store;

/// The size of one read. It determines the spans, whose numbers the list of an unfinished restore refers to.
pub(super) const READ_BYTES: u64 = 4 << 20;
/// The limit of the releases that wrote this format. It keeps a damaged length from deciding how much memory is used.
const MAX_RECORD_BYTES: usize = 32 << 20;
/// The first byte of a value that `vector-node` stores. The dimensions (u32), the vector and the metadata follow.
const VALUE_FORMAT: u8 = 1;

#[derive(Deserialize)]
struct Envelope<'a> {
    crc32: u32,
    #[serde(borrow)]
    backup: &'a RawValue,
}

#[derive(Deserialize)]
struct Manifest {
    cluster_id: String,
    began_at: Time,
    requested: Vec<String>,
    collections: Vec<PointFile>,
}

/// What the manifest says about a collection and its file.
#[derive(Deserialize)]
pub(super) struct PointFile {
    collection: CollectionRecord,
    shards: u64,
    dimensions: u32,
    metric: String,
    points: u64,
    bytes: u64,
    crc32: u32,
    lost: u64,
    is_complete: bool,
}

/// Consecutive records of a verified file.
pub(crate) struct Span {
    file: String,
    dimensions: u32,
    offset: u64,
    pub(super) sum: FileSum,
}

struct Record<'a> {
    id: &'a [u8],
    vector: &'a [u8],
    metadata: &'a [u8],
}

/// Reads the manifest at the root of `store`, and describes the backup as the current format would.
pub(super) async fn read_manifest(
    store: &Store,
) -> anyhow::Result<(Folder, BTreeMap<CollectionId, PointFile>)> {
    let (form, text) = match store.get(COMPLETE).await? {
        Some(text) => (Form::Complete, text),
        None => (Form::Unfinished, store.get(UNFINISHED).await?.context("its manifest was removed")?),
    };
    let shown = store.locate(form.header_name());
    let invalid = |error: serde_json::Error| damaged(&shown, &error.to_string());
    let Envelope { crc32, backup } = serde_json::from_slice(&text).map_err(invalid)?;
    ensure!(crc32fast::hash(backup.get().as_bytes()) == crc32, damaged(&shown, "its checksum is wrong"));
    let Manifest { cluster_id, began_at, requested, collections } =
        serde_json::from_str(backup.get()).map_err(invalid)?;
    let header = Header {
        id: began_at.format("%Y%m%dT%H%M%SZ").to_string(),
        cluster_id,
        program: "vector-node".to_owned(),
        began_at,
        requested,
        collections: collections.iter().map(|file| file.collection.clone()).collect(),
        ..Header::default()
    };
    let mut folder = Folder::new(String::new(), header, form);
    folder.entries = collections.iter().map(PointFile::entry).collect();
    let files: BTreeMap<_, _> = collections.into_iter().map(|file| (file.collection.id, file)).collect();
    ensure!(files.len() == folder.entries.len(), damaged(&shown, "it lists a collection twice"));
    Ok((folder, files))
}

impl PointFile {
    fn entry(&self) -> Entry {
        let layout =
            [("dimensions".to_owned(), json!(self.dimensions)), ("metric".to_owned(), json!(self.metric))];
        let saved = Saved {
            collection: self.collection.clone(),
            shards: self.shards,
            layout: Layout(layout.into()),
            token: format!("{:08x}", self.crc32),
        };
        let totals = Totals { rows: self.points, bytes: self.bytes, lost: self.lost, ended_at: None };
        Entry { saved, totals: self.is_complete.then_some(totals) }
    }

    /// Reads the whole file, and returns its spans if it is as the manifest says.
    pub(super) async fn verify(&self, store: &Store, limiter: &Limiter) -> anyhow::Result<Vec<Span>> {
        let file = format!("{}.points", self.collection.id);
        let damage = |cause: &str| damaged(store.locate(&file), cause);
        let invalid = |index: u64| damage(&format!("record {index} is invalid"));
        let size = store.size(&file).await?.ok_or_else(|| damage("it is missing"))?;
        ensure!(size == self.bytes, damage(&format!("it has {size} bytes instead of {}", self.bytes)));

        let mut progress =
            Progress::start(&format!("{}: verified", self.collection.name)).of(Some(self.points));
        let (mut spans, mut offset, mut checksum) = (Vec::new(), 0, crc32fast::Hasher::new());
        let (mut pending, mut last_id) = (Vec::<u8>::new(), Vec::<u8>::new());
        for start in (0..size).step_by(READ_BYTES as usize) {
            let read = store.get_range(&file, start..size.min(start + READ_BYTES)).await?.unwrap_or_default();
            limiter.take(read.len() as u64).await;
            checksum.update(&read);
            pending.extend_from_slice(&read);
            let (mut rest, mut count) = (&pending[..], 0);
            while let Some(record) = Record::take(&mut rest, self.dimensions) {
                ensure!(record.is_valid_after(&last_id), invalid(progress.points() + count as u64));
                record.id.clone_into(&mut last_id);
                count += 1;
            }
            progress.advance(count, None);
            ensure!(rest.len() <= MAX_RECORD_BYTES, invalid(progress.points()));
            let used = pending.len() - rest.len();
            if used > 0 {
                let sum = FileSum::of(&pending[..used]);
                spans.push(Span { file: file.clone(), dimensions: self.dimensions, offset, sum });
                offset += sum.bytes;
                pending.drain(..used);
            }
        }
        ensure!(offset == size, invalid(progress.points()));
        ensure!(
            (progress.points(), checksum.finalize()) == (self.points, self.crc32),
            damage("its checksum is wrong")
        );
        Ok(spans)
    }
}

impl Span {
    pub(super) async fn rows(&self, store: &Store) -> anyhow::Result<Vec<Row>> {
        let bytes =
            store.get_range(&self.file, self.offset..self.offset + self.sum.bytes).await?.unwrap_or_default();
        ensure!(
            FileSum::of(&bytes) == self.sum,
            damaged(store.locate(&self.file), "it changed after it was verified")
        );
        let (mut rest, mut rows) = (&bytes[..], Vec::new());
        while let Some(Record { id, vector, metadata }) = Record::take(&mut rest, self.dimensions) {
            let value = [&[VALUE_FORMAT][..], &self.dimensions.to_le_bytes(), vector, metadata].concat();
            rows.push(Row { key: str::from_utf8(id)?.to_owned(), value: value.into() });
        }
        Ok(rows)
    }
}

impl<'a> Record<'a> {
    /// Removes the first record from `input`. Returns `None`, and removes nothing, if `input` ends within it.
    fn take(input: &mut &'a [u8], dimensions: u32) -> Option<Self> {
        let mut rest = *input;
        let (id_bytes, metadata_bytes) = (rest.try_get_u32_le().ok()?, rest.try_get_u32_le().ok()?);
        let id = rest.split_off(..id_bytes as usize)?;
        let vector = rest.split_off(..(dimensions as usize).checked_mul(4)?)?;
        let metadata = rest.split_off(..metadata_bytes as usize)?;
        *input = rest;
        Some(Self { id, vector, metadata })
    }

    fn is_valid_after(&self, last_id: &[u8]) -> bool {
        self.id > last_id
            && str::from_utf8(self.id).is_ok()
            && (self.metadata.is_empty() || serde_json::from_slice::<JsonText<&str>>(self.metadata).is_ok())
    }
}
