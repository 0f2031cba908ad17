//! Holds the links of an HNSW index, which the library usearch implements. This crate is internal to `vector-node`.
//!
//! The index has no vectors. Each node is just a number, its *label*, and each call brings a function that computes distances. So
//! the caller chooses the vectors' precision and the SIMD instructions, and can scan the vectors without usearch.
//!
//! usearch's methods take `&self`, but a search is not safe during an insertion. Here, insertions take `&mut self`.

mod derivation;
mod distance;
mod image;
mod prefetch;
mod search;
#[cfg(test)]
mod tests;

use std::cmp::Reverse;
use std::fs::File;
use std::io::{BufReader, Read as _};
use std::num::NonZeroUsize;
use std::ops::Range;
use std::path::Path;
use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, AtomicU32, Ordering};

use usearch::{Index, IndexOptions, MetricKind, ScalarKind};

pub use derivation::{Derivation, Space};
pub use image::Image;
pub use prefetch::prefetch;
pub use search::Query;

/// The number of links per node on the upper levels, called M in the HNSW paper. The lowest level has twice as many.
/// With 14, a node of that level takes 126 bytes. usearch pads nodes to multiples of 64, so one with 15 would take 192.
pub const CONNECTIVITY: usize = 14;
/// The number of candidates for a new node's links, called efConstruction in the paper.
const EXPANSION_ADD: usize = 72;
/// Nodes that are inserted at the same time may not see each other. In a smaller graph, that could split it.
const MIN_NODES_FOR_THREADS: usize = 256;
/// Threads that insert similar vectors in lockstep link them into separate chains. So they wait for each other after a *round* of
/// this many nodes, which keeps such chains short enough for a search to cover them.
const MIN_ROUND: usize = 32;
/// With many threads, a round is longer, so that they spend little of it waiting.
const MIN_ROUND_PER_THREAD: usize = 8;
/// In usearch's file, the distance from the end of the vectors to the number of dimensions.
const DIMENSIONS_OFFSET: usize = 33;

/// Identifies a node.
pub type Label = u32;

/// An error of usearch, or of its file.
pub type Error = Box<dyn std::error::Error + Send + Sync>;

/// An HNSW graph. It only grows.
pub struct Links {
    index: Index,
    /// The highest level, and its first node, where searches start.
    entry: Option<(usize, Reverse<Label>)>,
}

fn empty_index() -> Result<Index, Error> {
    Ok(Index::new(&IndexOptions {
        dimensions: 1,
        metric: MetricKind::L2sq,
        quantization: ScalarKind::F32,
        connectivity: CONNECTIVITY,
        expansion_add: EXPANSION_ADD,
        // usearch's own search is not used.
        expansion_search: 1,
        multi: false,
    })?)
}

fn cores() -> usize {
    static CORES: std::sync::LazyLock<usize> =
        std::sync::LazyLock::new(|| std::thread::available_parallelism().map_or(1, NonZeroUsize::get));
    *CORES
}

fn text_of(path: &Path) -> Result<&str, &'static str> {
    path.to_str().ok_or("the path of the index is not UTF-8")
}

impl Links {
    /// Creates an empty graph.
    ///
    /// # Errors
    /// If memory has run out.
    pub fn new() -> Result<Self, Error> {
        Self::of(empty_index()?)
    }

    fn of(mut index: Index) -> Result<Self, Error> {
        distance::install(&mut index)?;
        index.reserve_capacity_and_threads(index.size(), cores())?;
        let (labels, mut links) = (0..Label::try_from(index.size())?, Self { index, entry: None });
        links.update_entry(labels);
        Ok(links)
    }

    /// Lets searches start at one of these nodes, if that has a higher level than all others.
    fn update_entry(&mut self, labels: Range<Label>) {
        for label in labels {
            let entry = Some((self.index.level_of_key(label.into()), Reverse(label)));
            // The level of a label whose insertion has failed is 0.
            if entry > self.entry && self.contains(label) {
                self.entry = entry;
            }
        }
    }

    /// Makes room for `more` nodes.
    ///
    /// # Errors
    /// If memory has run out.
    pub fn reserve(&mut self, more: usize) -> Result<(), Error> {
        let nodes = self.index.size() + more;
        if nodes > self.index.capacity() {
            self.index.reserve_capacity_and_threads(nodes + nodes / 8 + 1_024, cores())?;
        }
        Ok(())
    }

    /// Returns how many of `threads` an insertion would use.
    #[must_use]
    pub fn usable_threads(&self, threads: usize) -> usize {
        if self.index.size() < MIN_NODES_FOR_THREADS { 1 } else { threads.clamp(1, cores()) }
    }

    /// Inserts new nodes on up to `threads` threads, which inherit the caller's priority. Room must be [reserved](Links::reserve).
    /// Returns the labels that could not be inserted, each with its error.
    pub fn insert(
        &mut self,
        labels: Range<Label>,
        threads: usize,
        distance: &(dyn Fn(Label, Label) -> f32 + Sync),
    ) -> Vec<(Label, Error)> {
        let round = MIN_ROUND.max(self.usable_threads(threads) * MIN_ROUND_PER_THREAD);
        let rounds = labels
            .clone()
            .step_by(round)
            .map(|start| start..labels.end.min(start.saturating_add(round as Label)));
        rounds.flat_map(|labels| self.insert_round(labels, threads, distance)).collect()
    }

    fn insert_round(
        &mut self,
        labels: Range<Label>,
        threads: usize,
        distance: &(dyn Fn(Label, Label) -> f32 + Sync),
    ) -> Vec<(Label, Error)> {
        let (index, next, failed) = (&self.index, AtomicU32::new(labels.start), Mutex::new(Vec::new()));
        let take = |label: Label| (label < labels.end).then(|| label + 1);
        let is_done: Vec<AtomicBool> = labels.clone().map(|_| AtomicBool::new(false)).collect();
        let done = |label: Label| is_done.get(label.checked_sub(labels.start)? as usize);
        let work = || {
            while let Ok(label) = next.try_update(Ordering::Relaxed, Ordering::Relaxed, take) {
                // usearch links a node from its top level down. Another insertion that descended through an unfinished node would
                // find no links below, and its own node would be unreachable. So such a node counts as far away.
                let is_unfinished =
                    |other| other != label && done(other).is_some_and(|done| !done.load(Ordering::Acquire));
                let distance = |one, other| match (one == label && is_unfinished(other))
                    || (other == label && is_unfinished(one))
                {
                    true => f32::MAX,
                    false => distance(one, other),
                };
                let added = distance::lend(&distance, || index.add(label.into(), &[f32::from_bits(label)]));
                done(label).into_iter().for_each(|done| done.store(true, Ordering::Release));
                if let (Err(error), Ok(mut failed)) = (added, failed.lock()) {
                    failed.push((label, error.into()));
                }
            }
        };
        let threads = self.usable_threads(threads).min(labels.len());
        std::thread::scope(|scope| {
            for _ in 1..threads {
                // If a thread can't start, the others do its work.
                std::thread::Builder::new().spawn_scoped(scope, work).ok();
            }
            work();
        });
        self.update_entry(labels);
        failed.into_inner().unwrap_or_default()
    }

    /// Returns the size of the file that [`Links::save`] writes.
    #[must_use]
    pub fn file_bytes(&self) -> u64 {
        self.index.serialized_length() as u64
    }

    /// Writes the graph to a new file, without syncing it.
    ///
    /// # Errors
    /// If the file can't be written.
    pub fn save(&self, path: &Path) -> Result<(), Error> {
        self.index.save(text_of(path)?)?;
        // usearch doesn't report an error in writing the end of the file.
        if std::fs::metadata(path)?.len() != self.file_bytes() {
            return Err("the file was not written completely".into());
        }
        Ok(())
    }

    /// Returns what [`Links::save`] would write.
    ///
    /// # Errors
    /// If usearch fails.
    pub fn to_bytes(&self) -> Result<Vec<u8>, Error> {
        let mut bytes = vec![0; self.index.serialized_length()];
        self.index.save_to_buffer(&mut bytes)?;
        Ok(bytes)
    }

    /// Loads a graph that was checked.
    ///
    /// # Errors
    /// If memory has run out.
    pub fn from_image(image: &Image) -> Result<Self, Error> {
        let index = empty_index()?;
        index.load_from_buffer(&image.bytes)?;
        Self::of(index)
    }

    /// Whether the graph has this node.
    #[must_use]
    pub fn contains(&self, label: Label) -> bool {
        self.index.contains(label.into())
    }

    /// Loads the graph at the start of a file. usearch trusts the file, so the caller must have verified a checksum.
    ///
    /// # Errors
    /// If the file can't be read, or has another kind of index.
    pub fn load(path: &Path) -> Result<Self, Error> {
        let index = empty_index()?;
        index.load(text_of(path)?)?;
        Self::of(index)
    }

    /// Like [`Links::load`], for an index of usearch that has its own `f32` vectors, with the keys 0, 1, 2 and so on. Calls `visit`
    /// with each vector, in that order.
    ///
    /// # Errors
    /// As for `load`, or that of `visit`.
    pub fn load_with_vectors(
        path: &Path,
        mut visit: impl FnMut(&[f32]) -> Result<(), Error>,
    ) -> Result<Self, Error> {
        // The file starts with the number of vectors, the size of each, and the vectors. Those are replaced by their labels.
        let (mut file, mut head) = (BufReader::new(File::open(path)?), [[0; 4]; 2]);
        file.read_exact(head.as_flattened_mut())?;
        let [nodes, vector_bytes] = head.map(u32::from_ne_bytes);
        let mut converted = [nodes, 4].map(u32::to_ne_bytes).concat();
        let mut bytes = vec![[0; 4]; vector_bytes as usize / 4];
        for label in 0..nodes {
            file.read_exact(bytes.as_flattened_mut())?;
            visit(&bytes.iter().copied().map(f32::from_ne_bytes).collect::<Vec<_>>())?;
            converted.extend(label.to_ne_bytes());
        }
        let at = converted.len() + DIMENSIONS_OFFSET;
        file.read_to_end(&mut converted)?;
        converted.get_mut(at..at + 8).ok_or("the file is truncated")?.copy_from_slice(&1_u64.to_ne_bytes());
        let index = empty_index()?;
        index.load_from_buffer(&converted)?;
        let links = Self::of(index)?;
        let has_own_label = |label: Label| {
            let mut vector = [0.0_f32];
            matches!(links.index.get(label.into(), &mut vector), Ok(1)) && vector[0].to_bits() == label
        };
        if (0..nodes).all(has_own_label) {
            Ok(links)
        } else {
            Err("the keys of the index are not in order".into())
        }
    }
}
