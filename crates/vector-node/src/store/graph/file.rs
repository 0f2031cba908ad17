//! Saves a shard's HNSW graph to a file, and loads it. The file is only a cache and may be outdated, so the caller compares
//! each loaded vector with the one in the shard's database.
//!
//! Layout: the graph in the format of the HNSW library usearch, then a [`Trailer`] as JSON, the trailer's length (u64), and the
//! CRC-32 of all bytes before it (u32). Numbers are little endian. usearch trusts its input, so the checksum is verified before
//! usearch reads the file.

use std::collections::HashMap;
use std::fs::File;
use std::io::{self, Write as _};
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};

use ruvector_cluster_data_node::node::StoreFault;
use ruvector_cluster_data_node::replica::Key;
use ruvector_cluster_protocol::metrics::DiskSpace;
use serde::{Deserialize, Serialize};
use usearch::MetricKind;

use super::{Graph, Label, Slot};
use crate::metric::Metric;

const FORMAT: u32 = 2;
/// Written up to version 0.1.10, which reused nodes, and chose links by the dot product for cosine and dot.
const LEGACY_FORMAT: u32 = 1;
/// The size of the trailer's length and of the checksum.
const FOOTER_BYTES: u64 = 12;
/// A save must leave this much disk space for writes.
const SPARE_BYTES: u64 = 256 << 20;
const READ_BYTES: usize = 256 << 10;

#[derive(Serialize, Deserialize)]
struct Trailer {
    format: u32,
    /// How many vectors took over the node of a removed one. Always 0 in the current format.
    reused: usize,
    /// The id of each label's point.
    ids: Vec<Option<Key>>,
}

/// A temporary file that lacks its trailer. It is removed on drop.
pub(in crate::store) struct Unsealed {
    temporary: PathBuf,
    path: PathBuf,
    trailer: Trailer,
}

/// A loaded graph, whose vectors have no owners yet.
pub(in crate::store) struct Saved {
    graph: Graph,
    labels: HashMap<Key, Label>,
    buffer: Vec<f32>,
}

impl Graph {
    /// Starts to save the graph at `path`. The rest of the save doesn't need the graph. `id_of` returns the id of a slot's point.
    pub(in crate::store) fn save(
        &self,
        path: &Path,
        id_of: impl Fn(Slot) -> Key,
    ) -> Result<Unsealed, StoreFault> {
        let bytes = self.index.serialized_length() as u64;
        let needed = bytes + SPARE_BYTES;
        if path.parent().and_then(DiskSpace::of).is_some_and(|space| space.free_bytes < needed) {
            return Err(format!("saving the index needs {} MiB of free disk space", needed >> 20).into());
        }
        let ids = self.owners.iter().map(|owner| owner.map(&id_of)).collect();
        let (temporary, path) = (path.with_added_extension("new"), path.to_owned());
        let unsealed = Unsealed { temporary, path, trailer: Trailer { format: FORMAT, reused: 0, ids } };
        self.index.save(text_of(&unsealed.temporary)?)?;
        // usearch doesn't report an error in writing the end of the file.
        if std::fs::metadata(&unsealed.temporary)?.len() != bytes {
            return Err("the file was not written completely".into());
        }
        Ok(unsealed)
    }
}

impl Unsealed {
    /// Completes the file, and replaces the previous one.
    pub(in crate::store) fn seal(self) -> Result<(), StoreFault> {
        let mut file = File::options().read(true).append(true).open(&self.temporary)?;
        let trailer = serde_json::to_vec(&self.trailer)?;
        file.write_all(&trailer)?;
        file.write_all(&(trailer.len() as u64).to_le_bytes())?;
        file.write_all(&checksum(&file, file.metadata()?.len())?.to_le_bytes())?;
        file.sync_data()?;
        Ok(std::fs::rename(&self.temporary, &self.path)?)
    }
}

impl Drop for Unsealed {
    fn drop(&mut self) {
        // After a successful save, there is no such file.
        std::fs::remove_file(&self.temporary).ok();
    }
}

impl Saved {
    /// Loads the graph at `path`. Returns `None` if there is no such file.
    pub(in crate::store) fn load(
        path: &Path,
        dimensions: usize,
        metric: Metric,
    ) -> Result<Option<Self>, StoreFault> {
        let file = match File::open(path) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
            opened => opened?,
        };
        let Trailer { format: format @ (FORMAT | LEGACY_FORMAT), reused, ids } = read_trailer(&file)? else {
            return Err("the file has an unknown format".into());
        };
        let mut graph = Graph::new(dimensions, metric)?;
        let kind = graph.index.metric_kind();
        let has_dot_links = format == LEGACY_FORMAT && metric != Metric::Euclidean;
        let expected =
            if has_dot_links { (dimensions, MetricKind::IP) } else { (graph.index.dimensions(), kind) };
        graph.index.load(text_of(path)?)?;
        if (graph.index.dimensions(), graph.index.metric_kind()) != expected {
            return Err("the file is for other dimensions or another metric".into());
        }
        graph.reserve(ids.len())?;
        (graph.owners, graph.is_legacy) = (vec![None; ids.len()], has_dot_links || reused > 0);
        let labels = ids.into_iter().zip(0..).filter_map(|(id, label)| Some((id?, label))).collect();
        Ok(Some(Self { graph, labels, buffer: Vec::new() }))
    }

    /// Returns the label of the point, if the graph has it with exactly this vector. `owner` then owns that label.
    pub(in crate::store) fn claim(&mut self, id: &str, vector: &[f32], owner: Slot) -> Option<Label> {
        let label = *self.labels.get(id)?;
        let is_same = self.graph.read(label, &mut self.buffer) == Some(vector);
        is_same.then(|| self.graph.set_owner(label, owner, vector))?;
        Some(label)
    }

    /// Turns the vectors that no point has claimed into tombstones. Returns the graph, and their number.
    pub(in crate::store) fn finish(self) -> (Graph, usize) {
        let Self { mut graph, labels, mut buffer } = self;
        for label in (0..=Label::MAX).take(graph.nodes()) {
            if graph.owners[label as usize].is_none()
                && let Some(vector) = graph.read(label, &mut buffer)
            {
                graph.count_equal(vector);
            }
        }
        let removed = labels.len().saturating_sub(graph.len());
        (graph, removed)
    }
}

fn read_trailer(file: &File) -> Result<Trailer, StoreFault> {
    let damaged = "the file is damaged";
    let footer_at = file.metadata()?.len().checked_sub(FOOTER_BYTES).ok_or(damaged)?;
    let (mut length, mut stored) = ([0; 8], [0; 4]);
    file.read_exact_at(&mut length, footer_at)?;
    file.read_exact_at(&mut stored, footer_at + 8)?;
    if checksum(file, footer_at + 8)? != u32::from_le_bytes(stored) {
        return Err(damaged.into());
    }
    let length = u64::from_le_bytes(length);
    let trailer_at = footer_at.checked_sub(length).ok_or(damaged)?;
    let mut trailer = vec![0; usize::try_from(length)?];
    file.read_exact_at(&mut trailer, trailer_at)?;
    Ok(serde_json::from_slice(&trailer)?)
}

/// Returns the CRC-32 of the file's first `length` bytes.
fn checksum(file: &File, length: u64) -> io::Result<u32> {
    let (mut hasher, mut buffer) = (crc32fast::Hasher::new(), vec![0; READ_BYTES]);
    for at in (0..length).step_by(READ_BYTES) {
        let part = &mut buffer[..usize::try_from(length - at).unwrap_or(usize::MAX).min(READ_BYTES)];
        file.read_exact_at(part, at)?;
        hasher.update(part);
    }
    Ok(hasher.finalize())
}

fn text_of(path: &Path) -> Result<&str, &'static str> {
    path.to_str().ok_or("the path of the data directory is not UTF-8")
}
