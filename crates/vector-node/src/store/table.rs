//! Holds the searchable form of a shard's rows in memory: their ids, their vectors, and the index of their metadata. This module
//! does no I/O, and its caller locks the table.
//!
//! Each point has a *slot*, a small number that bitmaps can hold. Its vector is in exactly one place. A new vector enters the
//! *slab*, a contiguous array, which searches scan. With `--index hnsw`, a background thread (the *indexer*) later moves the
//! vector into the HNSW graph. A search covers both the slab and the graph, so it finds a point whether or not the indexer has
//! reached it.

mod adopting;
mod indexing;
mod nearest;
mod sample;
mod shortlist;

use std::borrow::Cow;

use roaring::RoaringBitmap;
use ruvector_cluster_data_node::replica::Key;
use ruvector_cluster_data_node::unstable::KeyMap;
use ruvector_cluster_matrix::{Precision, Row};
use ruvector_cluster_protocol::hashing::Partition;

use super::Slot;
use super::graph::{Graph, Label, Saved};
use super::partition_slots::PartitionSlots;
use super::postings::{PointTerms, Postings};
use super::slab::Slab;
use super::vector::Encoded;
use crate::filter::Filter;
use crate::metric::Metric;
pub(super) use shortlist::Candidates;

/// Up to this many ids are sorted for a page, whatever its limit.
const MAX_SORTED: usize = 256;

/// Where a point's vector is.
#[derive(Clone, Copy)]
enum Place {
    Unindexed(u32),
    Outlier(u32),
    /// In the retired graph if that lists the slot, and otherwise in the current one.
    Graph(Label),
}

/// One shard's points. All vectors are [prepared](Metric::prepare), and may be quantized.
pub(super) struct Table {
    dimensions: usize,
    metric: Metric,
    precision: Precision,
    slots: KeyMap<Slot>,
    /// By slot. `None` for a slot in `free`.
    points: Vec<Option<(Key, Place)>>,
    free: Vec<Slot>,
    /// The slots that have a point.
    used: RoaringBitmap,
    unindexed: Slab,
    /// The vectors that a graph can't take: very long or short ones, and repetitions.
    outliers: Slab,
    graph: Option<Graph>,
    /// During a rebuild, the previous graph. See [`indexing`].
    retired: Option<Graph>,
    postings: Postings,
    partitions: PartitionSlots,
    /// The total length of the ids.
    id_bytes: u64,
    /// The number of vectors that were added to the graph or removed from it, counted from the state of the loaded file.
    graph_changes: u64,
}

impl Table {
    pub(super) fn new(dimensions: usize, metric: Metric, precision: Precision) -> Self {
        Self {
            dimensions,
            metric,
            precision,
            slots: KeyMap::default(),
            points: Vec::new(),
            free: Vec::new(),
            used: RoaringBitmap::new(),
            unindexed: Slab::new(dimensions, precision),
            outliers: Slab::new(dimensions, precision),
            graph: None,
            retired: None,
            postings: Postings::default(),
            partitions: PartitionSlots::default(),
            id_bytes: 0,
            graph_changes: 0,
        }
    }

    /// Adds a point that the table doesn't have. If `saved` has its vector, the vector stays there.
    pub(super) fn insert(&mut self, id: Key, vector: &Encoded, terms: PointTerms, saved: Option<&mut Saved>) {
        let slot = self.place(id.clone(), vector, terms, saved);
        self.slots.insert(id, slot);
    }

    /// Like [`Table::insert`], but the point can't be found by its id until [`Table::sort_ids`].
    pub(super) fn place(
        &mut self,
        id: Key,
        vector: &Encoded,
        terms: PointTerms,
        saved: Option<&mut Saved>,
    ) -> Slot {
        let slot = self.free.pop().unwrap_or_else(|| {
            self.points.push(None);
            // A shard with 2^32 points would need hundreds of gigabytes for their ids alone.
            Slot::try_from(self.points.len() - 1).expect("a shard has fewer than 2^32 points")
        });
        let place = match saved.and_then(|saved| saved.claim(&id, vector.row(), slot)) {
            Some(label) => Place::Graph(label),
            None if vector.fits_graph => Place::Unindexed(self.unindexed.push(slot, vector.row())),
            None => Place::Outlier(self.outliers.push(slot, vector.row())),
        };
        self.id_bytes += id.len() as u64;
        self.partitions.insert(&id, slot);
        self.points[slot as usize] = Some((id, place));
        self.used.insert(slot);
        self.postings.insert(slot, terms);
        slot
    }

    /// Maps the ids of all points to their slots.
    pub(super) fn sort_ids(&mut self) {
        self.slots = self.used.iter().map(|slot| (self.id(slot).clone(), slot)).collect();
    }

    /// Takes over the graph that [`Table::insert`] was given, once all points are inserted.
    pub(super) fn adopt(&mut self, saved: Saved) {
        let (graph, removed) = saved.finish();
        (self.graph, self.graph_changes) = (Some(graph), removed as u64);
    }

    /// Adds or replaces a point. `old_terms` are those of the point that is replaced.
    pub(super) fn put(
        &mut self,
        id: &Key,
        vector: &Encoded,
        terms: PointTerms,
        old_terms: Option<PointTerms>,
    ) {
        // Updating only the metadata, or importing a file again, must not cost the indexing of a vector.
        match self.slots.get(id).copied().filter(|slot| self.row(*slot) == Some(vector.row())) {
            Some(slot) => {
                self.postings.remove(slot, old_terms);
                self.postings.insert(slot, terms);
            }
            None => {
                self.remove(id, old_terms);
                self.insert(id.clone(), vector, terms, None);
            }
        }
    }

    /// Removes a point, if the table has it. `terms` are those that it was added with, if they are known.
    pub(super) fn remove(&mut self, id: &str, terms: Option<PointTerms>) {
        let Some(slot) = self.slots.remove(id) else { return };
        let Some((_, place)) = self.points[slot as usize].take() else { return };
        self.id_bytes -= id.len() as u64;
        self.free.push(slot);
        self.used.remove(slot);
        self.partitions.remove(id, slot);
        self.postings.remove(slot, terms);
        self.vacate(slot, place);
    }

    /// Removes the vector of `slot` from `place`.
    fn vacate(&mut self, slot: Slot, place: Place) {
        let moved = match place {
            Place::Unindexed(index) => self.unindexed.swap_remove(index),
            Place::Outlier(index) => self.outliers.swap_remove(index),
            Place::Graph(label) => {
                let retired = self.retired.as_mut().filter(|retired| retired.slots().contains(slot));
                retired.or(self.graph.as_mut()).into_iter().for_each(|graph| graph.remove(label));
                self.retired.take_if(|retired| retired.slots().is_empty());
                self.graph_changes += 1;
                None
            }
        };
        moved.into_iter().for_each(|moved| self.set_place(moved, place));
    }

    fn set_place(&mut self, slot: Slot, new: Place) {
        if let Some((_, place)) = &mut self.points[slot as usize] {
            *place = new;
        }
    }

    /// Returns the number of points, and the memory of their ids and of the index of their metadata.
    pub(super) fn footprint(&self) -> (u64, u64) {
        (self.slots.len() as u64, self.id_bytes + self.postings.bytes())
    }

    /// Returns the table's own reference to an id.
    pub(super) fn shared_id(&self, id: &str) -> Option<&Key> {
        Some(self.slots.get_key_value(id)?.0)
    }

    /// Returns the id of the point in a used slot.
    pub(super) fn id(&self, slot: Slot) -> &Key {
        &self.points[slot as usize].as_ref().expect("bitmaps and owners hold only used slots").0
    }

    /// Returns a point's vector.
    fn row(&self, slot: Slot) -> Option<Row<'_>> {
        let (vectors, index) = match self.points[slot as usize].as_ref()?.1 {
            Place::Unindexed(index) => (self.unindexed.vectors(), index),
            Place::Outlier(index) => (self.outliers.vectors(), index),
            Place::Graph(label) => {
                let retired = self.retired.as_ref().filter(|retired| retired.slots().contains(slot));
                (retired.or(self.graph.as_ref())?.vectors(), label)
            }
        };
        Some(vectors.row(index as usize))
    }

    /// Evaluates `filter` for the points of `partition` or of the whole table, apart from those in `except`. Returns the slots
    /// that match, and the undecided ones (see [`Postings`]).
    pub(super) fn select<'a>(
        &self,
        partition: Option<&Partition>,
        filter: Option<&Filter>,
        except: impl Iterator<Item = &'a Key>,
    ) -> (Cow<'_, RoaringBitmap>, RoaringBitmap) {
        let mut slots = match partition {
            Some(partition) => Cow::Owned(self.partitions.of(partition, &self.slots)),
            None => Cow::Borrowed(&self.used),
        };
        for slot in except.filter_map(|id| self.slots.get(id)) {
            slots.to_mut().remove(*slot);
        }
        let Some(filter) = filter else { return (slots, RoaringBitmap::new()) };
        let (matching, undecided) = self.postings.select(filter, slots.into_owned(), &self.slots, partition);
        (Cow::Owned(matching), undecided)
    }

    /// Returns the first `limit` ids in `slots` that are greater than `after`, in ascending order. All are in `partition`.
    pub(super) fn first_ids(
        &self,
        partition: Option<&Partition>,
        slots: &RoaringBitmap,
        after: Option<&Key>,
        limit: usize,
    ) -> Vec<&Key> {
        // A walk in the order of the ids would visit the whole table to find a few.
        if slots.len() <= limit.max(MAX_SORTED) as u64 {
            let mut ids: Vec<&Key> =
                slots.iter().map(|slot| self.id(slot)).filter(|id| Some(*id) > after).collect();
            ids.sort_unstable();
            ids.truncate(limit);
            return ids;
        }
        let following =
            self.slots.with_prefix(partition.map_or("", Partition::prefix), after.map(|id| &**id));
        following.filter(|(_, slot)| slots.contains(**slot)).map(|(id, _)| id).take(limit).collect()
    }
}
