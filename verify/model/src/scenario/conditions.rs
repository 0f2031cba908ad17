//! The scenarios with conditional writes. A client may expect the key's initial stamp, or any stamp that a disk
//! has for the key, as after a stale read.

use super::{AtOnce, BASE, Before, Bounds, FencedBy, NONE, Scenario};

/// The defaults of these scenarios. The state limit keeps a run of `all` short.
const CONDITIONS: Scenario = Scenario { fenced_by: FencedBy::Copies, states: 2_500, ..BASE };

pub(super) const RACES: Scenario = Scenario {
    name: "conditions",
    about: "two conditional writes race with a write and a read, while requests, disks and reads of stamps are late",
    bounds: Bounds { writes: 1, conditional_writes: 2, reads: 1, losses: 1, ..NONE },
    at_once: AtOnce { requests: false, stores: false, reads: false, ..AtOnce::ALL },
    ..CONDITIONS
};

pub(super) const FAILOVER: Scenario = Scenario {
    name: "conditions-failover",
    about: "a promotion or a crash overtakes a write in flight, and the condition that depends on it",
    bounds: Bounds { writes: 1, conditional_writes: 1, crashes: 1, promotions: 1, ..NONE },
    at_once: AtOnce { requests: false, ..AtOnce::ALL },
    ..CONDITIONS
};

pub(super) const REPLACED_PRIMARY: Scenario = Scenario {
    name: "conditions-replaced",
    about: "a replaced primary and its successor both get conditional writes",
    bounds: Bounds { conditional_writes: 2, drifts: 2, promotions: 1, suspicions: 1, ..NONE },
    prefix: &[Before::Promised, Before::DeafPrimary],
    ..CONDITIONS
};

pub(super) const HAND_OVER: Scenario = Scenario {
    name: "conditions-hand-over",
    about: "the primary role is handed over while stamps are being read",
    bounds: Bounds { writes: 1, conditional_writes: 2, ..NONE },
    at_once: AtOnce { installs: false, reports: false, reads: false, ..AtOnce::ALL },
    prefix: &[Before::HandOver],
    ..CONDITIONS
};

pub(super) const SPLIT: Scenario = Scenario {
    name: "conditions-split",
    about: "a cut at any moment of two conditional writes and an ordinary one, and no faults",
    bounds: Bounds { splits: 1, writes: 1, conditional_writes: 2, ..NONE },
    at_once: AtOnce { installs: false, reads: false, ..AtOnce::ALL },
    ..CONDITIONS
};
