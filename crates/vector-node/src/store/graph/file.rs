//! Saves a shard's HNSW graph to a file, and loads it. The file is only a cache and may be outdated, so each vector in the shard's
//! database has to *claim* its node, by its id and its checksum. For the same reason, the file of another copy serves as well.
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
use ruvector_cluster_hnsw::{Image, Links};
use ruvector_cluster_matrix::{Matrix, Precision, Row};
use ruvector_cluster_protocol::metrics::DiskSpace;
use serde::{Deserialize, Serialize};

use super::{Claim, Graph, Label, Quality, Slot};
use crate::metric::Metric;

const FORMAT: u32 = 3;
/// Written up to version 0.1.10, which reused nodes, and chose links by the dot product for cosine and dot.
const LEGACY_FORMAT: u32 = 1;
/// The size of the trailer's length and of the checksum.
const FOOTER_BYTES: u64 = 12;
/// A save must leave this much disk space for writes.
const SPARE_BYTES: u64 = 256 << 20;
/// The average size of a node's links, its checksum, and the punctuation around its id.
const NODE_BYTES: usize = 144;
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
    /// `None` for an older format, whose rows are all loaded.
    rows: Option<StoredRows>,
}

/// The file of another copy, after all checks.
pub(in crate::store) struct Received {
    pub(in crate::store) links: Links,
    /// By label.
    pub(in crate::store) claims: Vec<Claim>,
    pub(in crate::store) rows: StoredRows,
}

/// The second part of a file. Only the rows that no point claims are ever decoded.
pub(in crate::store) struct StoredRows {
    file: File,
    /// By label: where the row starts, and how it is encoded.
    locations: Vec<(u64, Precision)>,
    /// The last row that was read, at the graph's precision.
    current: Matrix,
    /// Poor once a row was unusable.
    pub(in crate::store) quality: Quality,
}

fn describe(vectors: &Matrix) -> String {
    format!("{} dimensions as {:?}", vectors.dimensions(), vectors.precision())
}

impl Graph {
    /// Returns the size of the graph's file, without the ids.
    pub(in crate::store) fn file_bytes(&self) -> u64 {
        let live_bytes = self.len() * Precision::I8.row_bytes(self.vectors.dimensions());
        let tombstone_bytes = (self.nodes() - self.len()) * self.vectors.row_bytes();
        (live_bytes + tombstone_bytes + self.nodes() * NODE_BYTES) as u64
    }

    /// Returns what a point adds to the file, without its id.
    pub(in crate::store) fn point_file_bytes(dimensions: usize) -> u64 {
        (Precision::I8.row_bytes(dimensions) + NODE_BYTES) as u64
    }

    /// Starts to save the graph at `path`. The rest of the save doesn't need the graph. `id_of` returns the id of a slot's point.
    pub(in crate::store) fn save(
        &self,
        path: &Path,
        id_of: impl Fn(Slot) -> Key,
    ) -> Result<Unsealed, StoreFault> {
        let (links_bytes, mut small) =
            (self.links.file_bytes(), Matrix::new(self.vectors.dimensions(), Precision::I8));
        let needed = self.file_bytes() + SPARE_BYTES;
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
            file.write_all(&self.checksums[index].to_le_bytes())?;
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
        let ((links, checksums), rows) = match trailer.format {
            FORMAT => {
                let (rows, checksums) =
                    StoredRows::locate(file, &trailer, Matrix::new(dimensions, precision))?;
                checksums.iter().for_each(|_| vectors.push_zeros());
                ((Links::load(path)?, checksums), Some(rows))
            }
            LEGACY_FORMAT..FORMAT => (read_older(path, &mut vectors)?, None),
            _ => return Err("the file has an unknown format".into()),
        };
        if vectors.rows() != trailer.ids.len() {
            return Err("the file has more or fewer ids than vectors".into());
        }
        let mut graph = Graph::of_tombstones(links, vectors, checksums, metric);
        if trailer.format == LEGACY_FORMAT && (metric != Metric::Euclidean || trailer.reused > 0) {
            graph.quality = Quality::Poor;
        }
        let mut labels = HashMap::with_capacity(trailer.ids.len());
        labels.extend(trailer.ids.into_iter().zip(0..).filter_map(|(id, label)| Some((id?, label))));
        Ok(Some(Self { graph, labels, rows }))
    }

    /// Returns the label of the point, if the graph was saved with this vector for it. `owner` then owns that label.
    pub(in crate::store) fn claim(&mut self, id: &str, row: Row<'_>, owner: Slot) -> Option<Label> {
        let is_same = |label: &&Label| self.graph.checksums[**label as usize] == super::checksum(row);
        let label = *self.labels.get(id).filter(is_same)?;
        self.graph.vectors.set(label as usize, row);
        self.graph.set_owner(label, Some(owner));
        Some(label)
    }

    /// Turns the vectors that no point has claimed into tombstones. Returns the graph, and their number.
    pub(in crate::store) fn finish(self) -> (Graph, usize) {
        let Self { mut graph, labels, mut rows } = self;
        for label in 0..graph.nodes() as Label {
            if graph.owner(label).is_none() {
                rows.iter_mut().for_each(|rows| graph.vectors.set(label as usize, rows.read(label)));
                graph.set_owner(label, None);
            }
        }
        graph.quality = rows.map_or(graph.quality, |rows| rows.quality);
        let removed = labels.len().saturating_sub(graph.len());
        (graph, removed)
    }
}

impl Received {
    /// Checks a file that may have any content. `empty` has the dimensions and the precision of this copy.
    pub(in crate::store) fn open(path: &Path, empty: Matrix, max_nodes: usize) -> Result<Self, StoreFault> {
        let file = File::open(path)?;
        let trailer = read_trailer(&file)?;
        if trailer.format != FORMAT {
            return Err(format!("the file has format {}, and not {FORMAT}", trailer.format).into());
        }
        if trailer.ids.len() > max_nodes || trailer.links_bytes > file.metadata()?.len() {
            return Err("the file's graph is too large for this copy".into());
        }
        let (rows, checksums) = StoredRows::locate(file, &trailer, empty)?;
        let mut bytes = vec![0; usize::try_from(trailer.links_bytes)?];
        rows.file.read_exact_at(&mut bytes, 0)?;
        let links = Links::from_image(&Image::parse(bytes, trailer.ids.len())?)?;
        if trailer.ids.iter().zip(0..).any(|(id, label)| id.is_some() && !links.contains(label)) {
            return Err("the file has an id without a node".into());
        }
        let claims = trailer.ids.into_iter().zip(checksums).map(|(id, checksum)| Claim { id, checksum });
        Ok(Self { links, claims: claims.collect(), rows })
    }
}

impl StoredRows {
    /// Also returns the checksum of each row's vector. `empty` has the graph's dimensions and precision.
    fn locate(file: File, trailer: &Trailer, empty: Matrix) -> Result<(Self, Vec<u32>), StoreFault> {
        if trailer.rows != describe(&empty) {
            return Err(format!("the file is for {}, and not for {}", trailer.rows, describe(&empty)).into());
        }
        let mut reader = BufReader::with_capacity(BUFFER_BYTES, &file);
        let mut at = reader.seek(SeekFrom::Start(trailer.links_bytes))?;
        let (mut locations, mut checksums) = (Vec::new(), Vec::new());
        for id in &trailer.ids {
            let precision = if id.is_some() { Precision::I8 } else { empty.precision() };
            let (mut checksum, row_bytes) = ([0; 4], precision.row_bytes(empty.dimensions()));
            reader.read_exact(&mut checksum)?;
            reader.seek_relative(i64::try_from(row_bytes)?)?;
            checksums.push(u32::from_le_bytes(checksum));
            locations.push((at + 4, precision));
            at += 4 + row_bytes as u64;
        }
        Ok((Self { file, locations, current: empty, quality: Quality::Good }, checksums))
    }

    /// Returns a row. The zero vector replaces one that can't be read, or whose distances would not be finite.
    pub(in crate::store) fn read(&mut self, label: Label) -> Row<'_> {
        let (at, precision) = self.locations[label as usize];
        let mut stored = Matrix::new(self.current.dimensions(), precision);
        let mut bytes = vec![0; stored.row_bytes()];
        let is_read = self.file.read_exact_at(&mut bytes, at).is_ok();
        stored.push_bytes(&bytes);
        self.current.clear();
        if is_read && super::accepts(Metric::Euclidean, &stored.row(0).decode()) {
            self.current.push_row(stored.row(0));
        } else {
            self.current.push_zeros();
            self.quality = Quality::Poor;
        }
        self.current.row(0)
    }
}

/// Reads a file of format 1 or 2. Fills `vectors`, and returns the links and the checksums.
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
