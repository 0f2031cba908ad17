//! The scenarios in which a write needs two copies of its shard.

use ruvector_cluster_protocol::wire::MinInSync;

use super::{AtOnce, BASE, Before, Bounds, FencedBy, NONE, Scenario};

const BOTH: Scenario =
    Scenario { min_in_sync: MinInSync::Fixed(2), fenced_by: FencedBy::Copies, states: 3_000, ..BASE };

pub(super) const SHRINKING: Scenario = Scenario {
    name: "min-in-sync",
    about: "the in-sync set shrinks below the minimum and grows again, while writes are in flight",
    bounds: Bounds { ticks: 1, writes: 2, suspicions: 1, partitions: 1, heals: 1, ..NONE },
    at_once: AtOnce { reports: false, outcomes: false, ..AtOnce::ALL },
    ..BOTH
};

pub(super) const RESTARTS: Scenario = Scenario {
    name: "min-in-sync-restarts",
    about: "the minimum holds after a restart or a promotion, and in an outage",
    bounds: Bounds { ticks: 2, writes: 1, crashes: 1, promotions: 1, partitions: 1, outages: 1, ..NONE },
    ..BOTH
};

pub(super) const MOVE: Scenario = Scenario {
    name: "min-in-sync-move",
    about: "a copy fails during a move, so that the minimum needs the move's source",
    bounds: Bounds { ticks: 2, writes: 1, crashes: 1, suspicions: 1, ..NONE },
    at_once: AtOnce { reports: false, ..AtOnce::ALL },
    prefix: &[Before::MoveToSpare],
    ..BOTH
};

pub(super) const SPLIT: Scenario = Scenario {
    name: "min-in-sync-split",
    about: "the minimum holds for both halves of a split",
    bounds: Bounds { ticks: 2, writes: 1, partitions: 1, suspicions: 1, splits: 1, ..NONE },
    ..BOTH
};

pub(super) const TWO_OF_THREE: Scenario = Scenario {
    name: "min-in-sync-cut-off",
    about: "a write needs two of three copies, and a cut-off primary drops its replicas or is replaced",
    min_in_sync: MinInSync::Fixed(2),
    ..super::fencing::CUT_OFF_PRIMARY
};

/// Three copies with the default settings.
const AUTO: Scenario = Scenario { copies: 3, min_in_sync: MinInSync::Auto, good_every: 8, ..BOTH };

pub(super) const LOST_DISK: Scenario = Scenario {
    name: "auto-lost-disk",
    about: "one of three nodes is away, a second leaves, and any disk is lost",
    bounds: Bounds { ticks: 3, writes: 1, crashes: 2, suspicions: 1, wipes: 1, ..NONE },
    prefix: &[Before::ReplicaDropped],
    ..AUTO
};

pub(super) const IN_FLIGHT: Scenario = Scenario {
    name: "auto-in-flight",
    about: "the set falls below its minimum while writes, reads, the proposal and the assignment are in flight",
    bounds: Bounds {
        ticks: 1,
        writes: 1,
        reads: 1,
        suspicions: 1,
        partitions: 1,
        heals: 1,
        losses: 1,
        ..NONE
    },
    at_once: AtOnce { reports: false, outcomes: false, installs: false, ..AtOnce::ALL },
    prefix: &[Before::ReplicaDropped],
    ..AUTO
};

pub(super) const SOLE_PRIMARY: Scenario = Scenario {
    name: "auto-sole-primary",
    about: "a complete copy replaces the last in-sync copy, which is only cut off from the control nodes",
    bounds: Bounds { ticks: 5, writes: 1, reads: 2, partitions: 1, ..NONE },
    prefix: &[Before::ReplicaDropped, Before::ReplicaDropped, Before::PrimaryCutOff],
    ..AUTO
};

pub(super) const SEAL: Scenario = Scenario {
    name: "auto-seal",
    about: "the last in-sync copy has an unacknowledged write that the complete copy lacks, serves reads, and crashes",
    bounds: Bounds { ticks: 5, writes: 1, reads: 2, crashes: 1, ..NONE },
    prefix: &[Before::ReplicaDropped, Before::ReplacedDuringWrite],
    ..AUTO
};

pub(super) const ROLLED_BACK: Scenario = Scenario {
    name: "auto-rolled-back",
    about: "a disk is rolled back past a write that no checkpoint covers, and an outdated copy returns",
    bounds: Bounds { ticks: 4, crashes: 2, set_backs: 1, ..NONE },
    prefix: &[Before::SnapshotsWithoutCheckpoint],
    ..AUTO
};

pub(super) const SPLIT_BELOW: Scenario = Scenario {
    name: "auto-split",
    about: "a shard is cut while it has a complete copy, and its primary crashes",
    bounds: Bounds { ticks: 4, writes: 1, crashes: 1, splits: 1, ..NONE },
    prefix: &[Before::ReplicaDropped, Before::ReplicaDropped],
    ..AUTO
};
