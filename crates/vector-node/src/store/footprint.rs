//! Estimates the memory of a collection's copies, which the planner needs before it places or splits one.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use ruvector_cluster_matrix::Precision;

/// A point's entries in the tables of the data node library, of the row file, and of its shard.
const ENTRY_BYTES: u64 = 260;
/// A point's node in a graph, without the vector.
const NODE_BYTES: u64 = 220;

/// Sums over a node's copies of one collection. They give the average size of the parts of a point whose size varies.
#[derive(Default)]
pub(super) struct Totals {
    points: AtomicU64,
    /// Of ids, and of the index of the metadata.
    bytes: AtomicU64,
}

impl Totals {
    /// Returns the memory of an average point.
    pub(super) fn point_bytes(&self, dimensions: usize, precision: Precision, is_indexed: bool) -> u64 {
        let varying = self.bytes.load(Ordering::Relaxed).checked_div(self.points.load(Ordering::Relaxed));
        let node = if is_indexed { NODE_BYTES } else { 0 };
        precision.row_bytes(dimensions) as u64 + ENTRY_BYTES + node + varying.unwrap_or(0)
    }
}

/// One copy's share of the [`Totals`], which ends when it is dropped.
pub(super) struct Share {
    totals: Arc<Totals>,
    own: Totals,
}

impl Share {
    pub(super) fn of(totals: Arc<Totals>) -> Self {
        Self { totals, own: Totals::default() }
    }

    pub(super) fn set(&self, (points, bytes): (u64, u64)) {
        for (own, total, now) in
            [(&self.own.points, &self.totals.points, points), (&self.own.bytes, &self.totals.bytes, bytes)]
        {
            total.fetch_add(now.wrapping_sub(own.swap(now, Ordering::Relaxed)), Ordering::Relaxed);
        }
    }
}

impl Drop for Share {
    fn drop(&mut self) {
        self.set((0, 0));
    }
}
