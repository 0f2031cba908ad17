//! Estimates a node's use of memory and disk when it holds other copies than now. What its present copies don't
//! account for, such as the operating system, stays constant. An added node has as much of that as the node it resembles.

use ruvector_cluster_protocol::ids::Thousandths;
use ruvector_cluster_protocol::wire::NodeUsage;

use crate::leader_view::{LeaderView, MemoryRatios};
use crate::metadata::NodeRow;
use crate::placement::build::Source;
use crate::placement::space::{Size, Space};

/// A disk that has more than this per byte of keys and values probably has other files too. `vector-node` needs 1.3 to 1.4.
const MAX_DISK_RATIO: Thousandths = Thousandths(2_000);

/// Returns `value * numerator / denominator`, or `u64::MAX` if that is too large or undefined.
pub(super) fn scale(value: u64, numerator: u64, denominator: u64) -> u64 {
    let scaled = (u128::from(value) * u128::from(numerator)).checked_div(denominator.into());
    scaled.and_then(|scaled| u64::try_from(scaled).ok()).unwrap_or(u64::MAX)
}

/// Estimates the disk space per byte of keys and values, which nodes don't report. Each node's used space gives an upper
/// bound, and the lowest one counts.
pub(super) fn disk_ratio(view: &LeaderView) -> Thousandths {
    let ratios = view.nodes.iter().filter_map(|(node, reported)| {
        let used = view.report(node).disk_total_bytes?.saturating_sub(reported.disk_free_bytes?);
        Some(Thousandths(scale(used, 1_000, reported.size_bytes())))
    });
    ratios.min().unwrap_or_default().clamp(Thousandths::ONE, MAX_DISK_RATIO)
}

/// One limited resource of a node, in bytes.
#[derive(Clone, Copy)]
struct Gauge {
    total: u64,
    watermark: Thousandths,
    /// What is in use without any copy.
    fixed: u64,
    /// What each byte of a copy adds.
    ratio: Thousandths,
}

impl Gauge {
    /// Describes a resource of which `used` is in use while the node's copies have `held`.
    fn new((used, total): (u64, u64), held: u64, ratio: Thousandths, watermark: Thousandths) -> Self {
        Self { total, watermark, fixed: used.saturating_sub(scale(held, ratio.0, 1_000)), ratio }
    }

    fn used(self, held: u64) -> u64 {
        self.fixed.saturating_add(scale(held, self.ratio.0, 1_000))
    }

    fn share(self, held: u64) -> Thousandths {
        // A decimal on the wire must be below 10^12.
        Thousandths(scale(self.used(held), 1_000, self.total).min(u32::MAX.into()))
    }

    /// Returns how many more bytes of copies fit below the watermark.
    fn left(self, held: u64) -> u64 {
        match scale(self.total, self.watermark.0, 1_000).saturating_sub(self.used(held)) {
            0 => 0,
            free => scale(free, 1_000, self.ratio.0),
        }
    }
}

/// The limited resources of a node.
#[derive(Clone, Copy)]
pub(super) struct Resources {
    /// Its ratio is 0 if the node doesn't say what its copies take.
    memory: Option<Gauge>,
    /// Its file system, and its `capacity_bytes`.
    disks: [Option<Gauge>; 2],
}

impl Resources {
    pub(super) fn of(
        source: Source<'_>,
        row: &NodeRow,
        ratios: &MemoryRatios,
        disk_ratio: Thousandths,
    ) -> Self {
        let Source { metadata, leader_view, policy, .. } = source;
        let (heartbeat, report) = (leader_view.nodes.get(&row.id), leader_view.report(&row.id));
        let sizes = heartbeat.iter().flat_map(|last| last.held.values()).map(|held| Size {
            disk: held.size_bytes,
            memory: ratios.memory_bytes(metadata.collection_of(held.id), held.size_bytes),
        });
        let held = sizes.fold(Size::default(), Size::plus);
        let memory = report.limits.memory.as_ref().map(|memory| {
            let ratio = if memory.holds_copies { Thousandths::ONE } else { Thousandths(0) };
            let used = memory.total_bytes.saturating_sub(memory.available_bytes);
            Gauge::new((used, memory.total_bytes), held.memory, ratio, metadata.memory_watermark())
        });
        let disk =
            heartbeat.and_then(|last| last.disk_free_bytes).map(|free| match report.disk_total_bytes {
                Some(total) => Gauge::new(
                    (total.saturating_sub(free), total),
                    held.disk,
                    disk_ratio,
                    policy.disk_watermark,
                ),
                // As in a real plan, only the free space limits a disk of unknown size.
                None => {
                    Gauge::new((0, free.saturating_add(held.disk)), 0, Thousandths::ONE, Thousandths::ONE)
                }
            });
        let capacity = row
            .capacity_bytes
            .map(|total| Gauge::new((0, total), 0, Thousandths::ONE, policy.disk_watermark));
        Self { memory, disks: [disk, capacity] }
    }

    /// Returns what the node has left while its copies take `held`.
    pub(super) fn space(&self, held: Size) -> Space {
        Space {
            disk: self.disks.iter().flatten().map(|gauge| gauge.left(held.disk)).min(),
            memory: self.memory.map(|gauge| gauge.left(held.memory)),
        }
    }

    pub(super) fn usage(&self, copies: u64, held: Size) -> NodeUsage {
        let mut usage = NodeUsage::default();
        (usage.copies, usage.size_bytes) = (copies, held.disk);
        usage.memory = self.memory.filter(|gauge| gauge.ratio.0 > 0).map(|gauge| gauge.share(held.memory));
        usage.disk = self.disks.iter().flatten().map(|gauge| gauge.share(held.disk)).max();
        usage.over_watermark = self.space(held).least() == Some(0);
        usage
    }
}
