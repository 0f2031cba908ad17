//! Writes and reads the file with a collection's points. It has one record per point, ascending by id, and nothing else:
//!
//! ```text
//! id length (u32) | metadata length (u32) | id (UTF-8) | vector (f32 each) | metadata (JSON text, or empty)
//! ```
//!
//! Numbers are little endian. The manifest has the dimensions, and the file's size, count and checksum.

use std::fs::File;
use std::io::{self, BufReader, Read, Seek, SeekFrom, Write};
use std::path::{Path, PathBuf};

use anyhow::{Context, ensure};
use crc32fast::Hasher;
use serde_json::value::RawValue;

use super::manifest::{Content, Saved, damaged};
use super::scroll::Page;
use crate::files::point::{Location, MAX_RECORD_BYTES, Point};
use crate::files::progress::Progress;

const HEAD_BYTES: usize = 8;
const BUFFER_BYTES: usize = 1 << 20;
/// How many points are verified between two checks for a signal.
const POINTS_PER_STEP: usize = 256;

/// Appends the pages of a scroll to a file.
pub(super) struct Writer {
    file: File,
    dimensions: usize,
    content: Content,
    last_id: String,
}

impl Writer {
    /// Opens the file, and discards whatever follows the content that `saved` describes.
    pub(super) fn open(directory: &Path, saved: &Saved) -> io::Result<Self> {
        let mut file =
            File::options().write(true).create(true).truncate(false).open(saved.path_in(directory))?;
        file.set_len(saved.content.bytes)?;
        file.seek(SeekFrom::End(0))?;
        let (dimensions, content) = (saved.layout.dimensions as usize, saved.content.clone());
        Ok(Self { file, dimensions, content, last_id: String::new() })
    }

    /// Refuses points that a [`Reader`] would refuse, so that the backup fails and not its restore.
    pub(super) fn append(&mut self, page: Page) -> anyhow::Result<()> {
        let (mut records, count) = (Vec::new(), page.points.len());
        for Point { id, vector, metadata, .. } in page.points {
            ensure!(
                id > self.last_id && vector.len() == self.dimensions,
                "the node returned the point {id:?} out of order, or with other dimensions than its collection's"
            );
            let metadata = metadata.as_deref().map_or("", RawValue::get);
            let components: Vec<[u8; 4]> = vector.into_iter().map(f32::to_le_bytes).collect();
            records.extend(u32::try_from(id.len())?.to_le_bytes());
            records.extend(u32::try_from(metadata.len())?.to_le_bytes());
            for part in [id.as_bytes(), components.as_flattened(), metadata.as_bytes()] {
                records.extend_from_slice(part);
            }
            self.last_id = id;
        }
        self.file.write_all(&records).context("cannot write the points")?;
        let mut checksum = Hasher::new_with_initial(self.content.crc32);
        checksum.update(&records);
        self.content = Content {
            points: self.content.points + count as u64,
            bytes: self.content.bytes + records.len() as u64,
            crc32: checksum.finalize(),
            lost: self.content.lost + page.lost.len() as u64,
            is_complete: page.next_cursor.is_none(),
            cursor: page.next_cursor,
        };
        Ok(())
    }

    /// Syncs the file, and returns what it contains.
    pub(super) fn sync(&self) -> anyhow::Result<Content> {
        self.file.sync_all().context("cannot sync the points")?;
        Ok(self.content.clone())
    }
}

/// Iterates over the points of a file. A wrong checksum is an error after the last point, so call [`verify`] first.
pub(super) struct Reader {
    path: PathBuf,
    file: BufReader<File>,
    vector_bytes: u64,
    expected: Content,
    points: u64,
    bytes: u64,
    checksum: Hasher,
    last_id: String,
    has_ended: bool,
}

impl Reader {
    pub(super) fn open(directory: &Path, saved: &Saved) -> anyhow::Result<Self> {
        let (path, expected) = (saved.path_in(directory), saved.content.clone());
        let file = match File::open(&path) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => {
                return Err(damaged(&path, "it is missing"));
            }
            file => file.with_context(|| format!("cannot open {}", path.display()))?,
        };
        let size = file.metadata()?.len();
        // An unfinished file may have bytes that were written after the last checkpoint.
        if size < expected.bytes || (size > expected.bytes && expected.is_complete) {
            return Err(damaged(&path, &format!("it has {size} bytes instead of {}", expected.bytes)));
        }
        Ok(Self {
            path,
            file: BufReader::with_capacity(BUFFER_BYTES, file),
            vector_bytes: u64::from(saved.layout.dimensions) * 4,
            expected,
            points: 0,
            bytes: 0,
            checksum: Hasher::new(),
            last_id: String::new(),
            has_ended: false,
        })
    }

    fn read_point(&mut self) -> anyhow::Result<Option<Point>> {
        if self.bytes == self.expected.bytes {
            let found = (self.points, self.checksum.clone().finalize());
            ensure!(
                found == (self.expected.points, self.expected.crc32),
                damaged(&self.path, "its checksum is wrong")
            );
            return Ok(None);
        }
        let head = self.read_bytes(HEAD_BYTES as u64)?;
        let length = |index: usize| u32::from_le_bytes(head.as_chunks().0[index]);
        let (id_bytes, metadata_bytes) = (length(0), length(1));
        let body = self.read_bytes(u64::from(id_bytes) + self.vector_bytes + u64::from(metadata_bytes))?;
        let (id, rest) = body.split_at(id_bytes as usize);
        let (components, metadata) = rest.split_at(rest.len() - metadata_bytes as usize);
        let id =
            str::from_utf8(id).ok().filter(|id| **id > *self.last_id).ok_or_else(|| self.invalid_record())?;
        let metadata = (!metadata.is_empty()).then(|| serde_json::from_slice(metadata)).transpose();
        let point = Point {
            location: Location::Row(self.points),
            id: id.to_owned(),
            vector: components.as_chunks().0.iter().copied().map(f32::from_le_bytes).collect(),
            metadata: metadata.map_err(|_| self.invalid_record())?,
            text: Vec::new(),
        };
        id.clone_into(&mut self.last_id);
        self.points += 1;
        Ok(Some(point))
    }

    fn read_bytes(&mut self, count: u64) -> anyhow::Result<Vec<u8>> {
        // The count may be damaged, so it must not decide how much memory is allocated.
        ensure!(
            count <= (self.expected.bytes - self.bytes).min(MAX_RECORD_BYTES as u64),
            self.invalid_record()
        );
        let mut bytes = vec![0; count as usize];
        self.file.read_exact(&mut bytes).with_context(|| format!("cannot read {}", self.path.display()))?;
        self.checksum.update(&bytes);
        self.bytes += count;
        Ok(bytes)
    }

    fn invalid_record(&self) -> anyhow::Error {
        damaged(&self.path, &format!("record {} is invalid", self.points))
    }
}

impl Iterator for Reader {
    type Item = anyhow::Result<Point>;

    fn next(&mut self) -> Option<Self::Item> {
        if self.has_ended {
            return None;
        }
        let next = self.read_point().transpose();
        self.has_ended = !matches!(next, Some(Ok(_)));
        next
    }
}

/// Reads a collection's file, and fails unless it has the content that `saved` describes.
pub(super) async fn verify(directory: &Path, saved: &Saved) -> anyhow::Result<()> {
    let verb = format!("{}: verified", saved.collection.name);
    let mut progress = Progress::start(&verb).of(Some(saved.content.points));
    for (index, point) in Reader::open(directory, saved)?.enumerate() {
        point?;
        if (index + 1).is_multiple_of(POINTS_PER_STEP) {
            progress.advance(POINTS_PER_STEP, None);
            tokio::task::yield_now().await;
        }
    }
    Ok(())
}
