//! Estimates a node's use of memory and disk when it holds other copies than now. What its present copies don't account for, such
//! as the operating system, stays constant.

use ruvector_cluster_protocol::ids::Thousandths;
use ruvector_cluster_protocol::wire::{NodeUsage, ResourceUse};

use super::free_space::Room;
use super::space::{Machine, Size, Space, signed};
use crate::engine::metadata::NodeRow;

/// Returns `value * numerator / denominator`, or `u64::MAX` if that is too large or undefined.
pub(super) fn scale(value: u64, numerator: u64, denominator: u64) -> u64 {
    let scaled = (u128::from(value) * u128::from(numerator)).checked_div(denominator.into());
    scaled.and_then(|scaled| u64::try_from(scaled).ok()).unwrap_or(u64::MAX)
}

/// One limited resource of a node, in bytes.
#[derive(Clone, Copy, Debug)]
struct Gauge {
    total: u64,
    watermark: u64,
    /// What is in use now, and how much of that the copies take by their estimates.
    reported: u64,
    held: u64,
    /// False if the node doesn't say that its copies take this resource.
    follows_copies: bool,
}

impl Gauge {
    fn used(self, held: u64) -> u64 {
        if self.follows_copies {
            self.reported.saturating_add(held).saturating_sub(self.held)
        } else {
            self.reported
        }
    }

    fn share(self, held: u64) -> Thousandths {
        // A decimal on the wire must be below 10^12.
        Thousandths(scale(self.used(held), 1_000, self.total).min(u32::MAX.into()))
    }

    /// Returns how many more bytes of copies fit below the watermark, or `None` if there is no such limit.
    fn left(self, held: u64) -> Option<i64> {
        let left = signed(i128::from(self.watermark) - i128::from(self.used(held)));
        (self.follows_copies || left <= 0).then_some(left)
    }

    /// Returns what all copies together may take, if at most `most_others` of all else counts.
    fn for_copies(self, most_others: u64) -> Option<i64> {
        let others = (i128::from(self.reported) - i128::from(self.held)).min(most_others.into());
        self.follows_copies.then(|| signed(i128::from(self.watermark) - others))
    }

    fn to_wire(self, held: u64) -> ResourceUse {
        let mut wire = ResourceUse::default();
        (wire.used, wire.planned, wire.total, wire.limit) =
            (self.reported, self.used(held), self.total, self.watermark);
        wire
    }
}

/// The limited resources of a node, as in [`Size`].
#[derive(Clone, Copy, Debug)]
pub(super) struct Gauges {
    stored: Option<Gauge>,
    disk: Option<Gauge>,
    memory: Option<Gauge>,
}

impl Gauges {
    /// Takes time in proportion to the node's copies.
    pub(super) fn of(room: &Room<'_>, row: &NodeRow) -> Self {
        let (metadata, view, policy) = room.inputs();
        let (heartbeat, report) = (view.nodes.get(&row.id), view.report(&row.id));
        let copies = heartbeat.iter().flat_map(|last| last.held.values());
        let held =
            copies.map(|held| room.size_of(held.id, held.size_bytes)).fold(Size::default(), Size::plus);
        let gauge = |reported: u64, total: u64, watermark: Thousandths, held: u64| Gauge {
            total,
            watermark: scale(total, watermark.0, 1_000),
            reported,
            held,
            follows_copies: true,
        };
        let memory = report.limits.memory.as_ref().map(|memory| {
            let used = memory.total_bytes.saturating_sub(memory.available_bytes);
            let gauge = gauge(used, memory.total_bytes, metadata.memory_watermark(), held.memory);
            Gauge { follows_copies: memory.holds_copies, ..gauge }
        });
        let disk =
            heartbeat.and_then(|last| last.disk_free_bytes).map(|free| match report.disk_total_bytes {
                Some(total) => gauge(total.saturating_sub(free), total, policy.disk_watermark, held.disk),
                // Only the free space limits a disk of unknown size.
                None => gauge(held.disk, free.saturating_add(held.disk), Thousandths::ONE, held.disk),
            });
        let stored =
            row.capacity_bytes.map(|total| gauge(held.stored, total, policy.disk_watermark, held.stored));
        Self { stored, disk, memory }
    }

    /// Returns what the node has left while its copies take `held`.
    pub(super) fn space(&self, held: Size) -> Space {
        Space {
            stored: self.stored.and_then(|gauge| gauge.left(held.stored)),
            disk: self.disk.and_then(|gauge| gauge.left(held.disk)),
            memory: self.memory.and_then(|gauge| gauge.left(held.memory)),
        }
    }

    /// Describes the machine with these totals for shedding. A process keeps memory that it has freed, so a node that shed until its
    /// report falls would end empty. So of the memory that the copies don't account for, at most the margin counts.
    pub(super) fn machine(&self, total: Size) -> Machine {
        let for_copies = Space {
            stored: self.stored.and_then(|gauge| gauge.for_copies(0)),
            disk: self.disk.and_then(|gauge| gauge.for_copies(u64::MAX)),
            memory: self.memory.and_then(|gauge| gauge.for_copies(total.margin().memory)),
        };
        Machine { total, for_copies }
    }

    fn disks(&self, held: Size) -> impl Iterator<Item = (Gauge, u64)> {
        self.stored.zip(Some(held.stored)).into_iter().chain(self.disk.zip(Some(held.disk)))
    }

    pub(super) fn usage(&self, copies: u64, held: Size) -> NodeUsage {
        let mut usage = NodeUsage::default();
        (usage.copies, usage.size_bytes) = (copies, held.stored);
        usage.memory = self.memory.filter(|gauge| gauge.follows_copies).map(|gauge| gauge.share(held.memory));
        usage.disk = self.disks(held).map(|(gauge, held)| gauge.share(held)).max();
        usage.over_watermark = self.space(held).least() == Some(0);
        usage
    }

    /// Returns the node's memory and its fuller disk limit, now and once its copies take `held`.
    pub(super) fn to_wire(self, held: Size) -> (Option<ResourceUse>, Option<ResourceUse>) {
        let disk = self.disks(held).min_by_key(|(gauge, _)| gauge.left(gauge.held));
        (self.memory.map(|gauge| gauge.to_wire(held.memory)), disk.map(|(gauge, held)| gauge.to_wire(held)))
    }
}
