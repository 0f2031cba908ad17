//! Saves a shard's HNSW graph to a file, and loads it. The file is only a cache and may be outdated, so each vector in the shard's
//! database has to *claim* its node, by its id and its checksum.
//!
//! Layout, little endian:
//! 1. The links, in the format of the HNSW library usearch.
//! 2. For each label, its vector's checksum (u32) and a row of a [`Matrix`]. A tombstone's row is as in memory. Any other has 8
//!    bits per component. It is needed only if its point has changed since, and then only to guide searches.
//! 3. A [`Trailer`] as JSON, and its length (u64).
//! 4. The CRC-32 of all bytes before it (u32). usearch trusts its input, so this is verified first.
//!
//! In formats 1 and 2, usearch's part has the original vectors, and the second part is absent.

use std::collections::HashMap;
use std::fs::File;
use std::io::{self, BufReader, BufWriter, Read as _, Seek as _, SeekFrom, Write as _};
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};

use ruvector_cluster_data_node::node::StoreFault;
use ruvector_cluster_data_node::replica::Key;
use ruvector_cluster_hnsw::Links;
use ruvector_cluster_matrix::{Matrix, Precision, Row};
use ruvector_cluster_protocol::metrics::DiskSpace;
use serde::{Deserialize, Serialize};

use super::{Graph, Label, Slot};
use crate::metric::Metric;

const FORMAT: u32 = 3;
/// Written up to version 0.1.10, which reused nodes, and chose links by the dot product for cosine and dot.
const LEGACY_FORMAT: u32 = 1;
/// The size of the trailer's length and of the checksum.
const FOOTER_BYTES: u64 = 12;
/// A save must leave this much disk space for writes.
const SPARE_BYTES: u64 = 256 << 20;
const BUFFER_BYTES: usize = 256 << 10;

#[derive(Serialize, Deserialize)]
struct Trailer {
    format: u32,
    /// How many vectors took over the node of a removed one. Only in the legacy format.
    #[serde(default, skip_serializing)]
    reused: usize,
    /// The result of [`describe`].
    #[serde(default)]
    rows: String,
    #[serde(default)]
    links_bytes: u64,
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
    /// By label.
    checksums: Vec<u32>,
}

fn describe(vectors: &Matrix) -> String {
    format!("{} dimensions as {:?}", vectors.dimensions(), vectors.precision())
}

impl Graph {
    /// Starts to save the graph at `path`. The rest of the save doesn't need the graph. `id_of` returns the id of a slot's point.
    pub(in crate::store) fn save(
        &self,
        path: &Path,
        id_of: impl Fn(Slot) -> Key,
    ) -> Result<Unsealed, StoreFault> {
        let (links_bytes, mut small) =
            (self.links.file_bytes(), Matrix::new(self.vectors.dimensions(), Precision::I8));
        let rows_bytes =
            self.len() * small.row_bytes() + (self.nodes() - self.len()) * self.vectors.row_bytes();
        let needed = links_bytes + rows_bytes as u64 + SPARE_BYTES;
        if path.parent().and_then(DiskSpace::of).is_some_and(|space| space.free_bytes < needed) {
            return Err(format!("saving the index needs {} MiB of free disk space", needed >> 20).into());
        }
        let ids = self.owners.iter().map(|owner| owner.map(&id_of)).collect();
        let trailer = Trailer { format: FORMAT, reused: 0, rows: describe(&self.vectors), links_bytes, ids };
        let unsealed =
            Unsealed { temporary: path.with_added_extension("new"), path: path.to_owned(), trailer };
        self.links.save(&unsealed.temporary)?;
        let mut file =
            BufWriter::with_capacity(BUFFER_BYTES, File::options().append(true).open(&unsealed.temporary)?);
        for (index, owner) in self.owners.iter().enumerate() {
            let row = self.vectors.row(index);
            file.write_all(&super::checksum(row).to_le_bytes())?;
            small.clear();
            small.push_row(row);
            file.write_all(&if owner.is_some() { small.row(0) } else { row }.bytes())?;
        }
        file.flush()?;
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
        // No mutant: a torn file fails its checksum, and the index is then built again from the rows.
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
        precision: Precision,
    ) -> Result<Option<Self>, StoreFault> {
        let file = match File::open(path) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
            opened => opened?,
        };
        let (trailer, mut vectors) = (read_trailer(&file)?, Matrix::new(dimensions, precision));
        let (links, checksums) = match trailer.format {
            FORMAT => {
                let checksums = read_rows(&file, &trailer, &mut vectors)?;
                (Links::load(path)?, checksums)
            }
            LEGACY_FORMAT..FORMAT => read_older(path, &mut vectors)?,
            _ => return Err("the file has an unknown format".into()),
        };
        if vectors.rows() != trailer.ids.len() {
            return Err("the file has more or fewer ids than vectors".into());
        }
        let mut graph = Graph::of_tombstones(links, vectors, metric);
        graph.is_legacy =
            trailer.format == LEGACY_FORMAT && (metric != Metric::Euclidean || trailer.reused > 0);
        let labels = trailer.ids.into_iter().zip(0..).filter_map(|(id, label)| Some((id?, label))).collect();
        Ok(Some(Self { graph, labels, checksums }))
    }

    /// Returns the label of the point, if the graph was saved with this vector for it. `owner` then owns that label.
    pub(in crate::store) fn claim(&mut self, id: &str, row: Row<'_>, owner: Slot) -> Option<Label> {
        let label = *self.labels.get(id)?;
        let checksum =
            Some(super::checksum(row)).filter(|checksum| *checksum == self.checksums[label as usize])?;
        self.graph.vectors.set(label as usize, row);
        self.graph.set_owner(label, owner, checksum);
        Some(label)
    }

    /// Turns the vectors that no point has claimed into tombstones. Returns the graph, and their number.
    pub(in crate::store) fn finish(self) -> (Graph, usize) {
        let Self { mut graph, labels, checksums } = self;
        for (index, checksum) in checksums.into_iter().enumerate() {
            if graph.owners[index].is_none() {
                graph.count_equal(checksum);
            }
        }
        let removed = labels.len().saturating_sub(graph.len());
        (graph, removed)
    }
}

/// Fills `vectors`, and returns their checksums.
fn read_rows(mut file: &File, trailer: &Trailer, vectors: &mut Matrix) -> Result<Vec<u32>, StoreFault> {
    if trailer.rows != describe(vectors) {
        return Err(format!("the file is for {}, and not for {}", trailer.rows, describe(vectors)).into());
    }
    file.seek(SeekFrom::Start(trailer.links_bytes))?;
    let mut file = BufReader::with_capacity(BUFFER_BYTES, file);
    let (mut small, mut bytes) = (Matrix::new(vectors.dimensions(), Precision::I8), Vec::new());
    let read_row = |id: &Option<Key>| {
        let mut checksum = [0; 4];
        file.read_exact(&mut checksum)?;
        bytes.resize(if id.is_some() { small.row_bytes() } else { vectors.row_bytes() }, 0);
        file.read_exact(&mut bytes)?;
        if id.is_some() {
            small.clear();
            small.push_bytes(&bytes);
            vectors.push_row(small.row(0));
        } else {
            vectors.push_bytes(&bytes);
        }
        Ok(u32::from_le_bytes(checksum))
    };
    trailer.ids.iter().map(read_row).collect()
}

/// Like [`read_rows`], for formats 1 and 2. Also returns the links.
fn read_older(path: &Path, vectors: &mut Matrix) -> Result<(Links, Vec<u32>), StoreFault> {
    let links = Links::load_with_vectors(path, |vector| {
        // Format 2 has one more component for the dot product.
        vectors.push(vector.get(..vectors.dimensions()).ok_or("the file is for other dimensions")?);
        Ok(())
    })?;
    Ok((links, (0..vectors.rows()).map(|index| super::checksum(vectors.row(index))).collect()))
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
    let (mut hasher, mut buffer) = (crc32fast::Hasher::new(), vec![0; BUFFER_BYTES]);
    for at in (0..length).step_by(BUFFER_BYTES) {
        let part = &mut buffer[..usize::try_from(length - at).unwrap_or(usize::MAX).min(BUFFER_BYTES)];
        file.read_exact_at(part, at)?;
        hasher.update(part);
    }
    Ok(hasher.finalize())
}
