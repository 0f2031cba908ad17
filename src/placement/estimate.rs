//! Estimates what a copy takes on a node. Plans, what-if plans, drains and migrations all use this estimate.
//!
//! It is the copy's size times a *ratio*, which nodes report for each collection, one for memory and one for the disk. For memory,
//! the highest ratio of a live node counts. For the disk it is the median, since a node whose copies are tiny, or have just lost
//! most of their rows, reports far too much. Without a report, it is 1.
//!
//! Caveat: a node that has no copy of a collection yet may turn out to have a higher ratio.

use std::collections::BTreeMap;

use ruvector_cluster_protocol::ids::{CollectionId, Thousandths};

use super::space::Size;
use crate::leader_view::{LeaderView, MemoryRatios, scaled};
use crate::metadata::Metadata;

/// The ratios of all collections.
#[derive(Clone, Debug)]
pub(super) struct Ratios {
    memory: MemoryRatios,
    disk: BTreeMap<CollectionId, Thousandths>,
}

/// The ratios of one collection.
#[derive(Clone, Copy, Debug)]
pub(super) struct Estimate {
    memory: Option<Thousandths>,
    disk: Option<Thousandths>,
}

impl Ratios {
    pub(super) fn of_reports(metadata: &Metadata, view: &LeaderView) -> Self {
        let mut reported = BTreeMap::<CollectionId, Vec<Thousandths>>::new();
        let live = metadata.nodes().filter(|row| !row.is_down());
        for (collection, ratio) in live.flat_map(|row| view.report(&row.id).disk_ratios()) {
            reported.entry(collection).or_default().push(ratio);
        }
        let median = |(collection, mut ratios): (CollectionId, Vec<Thousandths>)| {
            ratios.sort_unstable();
            (collection, ratios[ratios.len() / 2])
        };
        Self { memory: view.memory_ratios(metadata), disk: reported.into_iter().map(median).collect() }
    }

    pub(super) fn of(&self, collection: CollectionId) -> Estimate {
        Estimate { memory: self.memory.of(collection), disk: self.disk.get(&collection).copied() }
    }
}

impl Estimate {
    /// Returns what a copy with a `size_bytes` of `stored` takes.
    pub(super) fn size(self, stored: u64) -> Size {
        Size { stored, disk: scaled(stored, self.disk), memory: scaled(stored, self.memory) }
    }
}
