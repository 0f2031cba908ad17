//! The scenarios in which a write needs two copies of its shard.

use super::{AtOnce, BASE, Before, Bounds, Builds, NONE, Scenario};

const BOTH: Scenario = Scenario { min_in_sync: 2, builds: Builds::Fenced, states: 3_000, ..BASE };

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
    min_in_sync: 2,
    ..super::fencing::CUT_OFF_PRIMARY
};
