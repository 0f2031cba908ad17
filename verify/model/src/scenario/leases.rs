//! The scenarios in which only leases fence a replaced primary.

use super::{AtOnce, BASE, Before, Bounds, NONE, Scenario};

pub(super) const REPLICATION: Scenario = Scenario {
    name: "replication",
    about: "a write and its messages, slow stores, a crash, the failover",
    bounds: Bounds { ticks: 3, writes: 1, reads: 1, crashes: 1, ..NONE },
    at_once: AtOnce { requests: false, answers: false, stores: false, ..AtOnce::ALL },
    ..BASE
};

pub(super) const LOSSY: Scenario = Scenario {
    name: "lossy",
    about: "requests and responses lost or duplicated; copies dropped and caught up",
    bounds: Bounds { ticks: 3, writes: 1, reads: 1, losses: 2, repeats: 1, ..NONE },
    at_once: AtOnce { requests: false, answers: false, ..AtOnce::ALL },
    ..BASE
};

pub(super) const RECONCILIATION: Scenario = Scenario {
    name: "reconciliation",
    about: "three copies, a primary that crashed amid a write, its successors",
    copies: 3,
    bounds: Bounds { ticks: 4, reads: 1, crashes: 1, ..NONE },
    at_once: AtOnce { requests: false, answers: false, ..AtOnce::ALL },
    prefix: &[Before::WriteThenCrash],
    ..BASE
};

pub(super) const IN_SYNC: Scenario = Scenario {
    name: "in-sync",
    about: "the in-sync set shrinks and grows while reports are late, repeated, or from an earlier incarnation",
    bounds: Bounds { ticks: 3, writes: 1, crashes: 2, repeats: 1, ..NONE },
    at_once: AtOnce { reports: false, outcomes: false, ..AtOnce::ALL },
    ..BASE
};

pub(super) const FAILOVER: Scenario = Scenario {
    name: "failover",
    about: "verdicts decided and applied in steps, reports between them, a primary cut off, a crash",
    bounds: Bounds { ticks: 4, writes: 1, reads: 1, crashes: 1, cuts: 1, ..NONE },
    at_once: AtOnce { decisions: false, proposals: false, reports: false, ..AtOnce::ALL },
    ..BASE
};

pub(super) const LEASES: Scenario = Scenario {
    name: "leases",
    about: "heartbeats, late grants, late installs, and a second leader",
    bounds: Bounds { ticks: 4, reads: 2, leaders: 1, losses: 1, ..NONE },
    at_once: AtOnce { beats: false, grants: false, installs: false, ..AtOnce::ALL },
    ..BASE
};

pub(super) const HAND_OVER: Scenario = Scenario {
    name: "hand-over",
    about: "a hand-over that the primary does not learn of, or reports late",
    bounds: Bounds { ticks: 4, reads: 2, leaders: 1, ..NONE },
    at_once: AtOnce { beats: false, installs: false, reports: false, ..AtOnce::ALL },
    prefix: &[Before::HandOver],
    ..BASE
};

pub(super) const DEAF_PRIMARY: Scenario = Scenario {
    name: "deaf-primary",
    about: "a hand-over that the old primary learns of neither from its assignments nor from its successor",
    bounds: Bounds { ticks: 4, writes: 1, reads: 2, crashes: 1, leaders: 1, ..NONE },
    at_once: AtOnce { decisions: false, reports: false, ..AtOnce::ALL },
    prefix: &[Before::SilentPrimary, Before::DeafPrimary, Before::HandOver],
    ..BASE
};

pub(super) const MIGRATION: Scenario = Scenario {
    name: "migration",
    about: "a copy filled while the primary writes, gaps, restarts, repeated reports, and its hand-over",
    bounds: Bounds { ticks: 2, writes: 1, crashes: 1, repeats: 1, ..NONE },
    at_once: AtOnce { requests: false, answers: false, reports: false, ..AtOnce::ALL },
    prefix: &[Before::MoveToSpare],
    ..BASE
};

pub(super) const COPYING: Scenario = Scenario {
    name: "copying",
    about: "chunks and forwards in any order, a crash, the hand-over that follows",
    bounds: Bounds { ticks: 1, writes: 1, crashes: 1, ..NONE },
    at_once: AtOnce { requests: false, answers: false, ..AtOnce::ALL },
    prefix: &[Before::MoveToSpareCopying],
    ..BASE
};

pub(super) const VERDICTS: Scenario = Scenario {
    name: "verdicts",
    about: "a primary whose heartbeats are lost and that drops a copy, while its failover is decided and committed",
    bounds: Bounds { ticks: 2, writes: 1, crashes: 1, leaders: 1, ..NONE },
    at_once: AtOnce { beats: false, decisions: false, proposals: false, reports: false, ..AtOnce::ALL },
    prefix: &[Before::SilentPrimary],
    ..BASE
};

pub(super) const WIPE: Scenario = Scenario {
    name: "wipe",
    about: "stores lost, node ids taken over by new stores, readmission",
    bounds: Bounds { ticks: 6, writes: 1, crashes: 2, wipes: 1, ..NONE },
    at_once: AtOnce { decisions: false, reports: false, ..AtOnce::ALL },
    whole: true,
    ..BASE
};

pub(super) const LAST_COPY: Scenario = Scenario {
    name: "last-copy",
    about: "the last in-sync copy is lost, with or without its store",
    bounds: Bounds { ticks: 6, writes: 1, crashes: 2, wipes: 1, ..NONE },
    at_once: AtOnce { reports: false, ..AtOnce::ALL },
    whole: true,
    prefix: &[Before::ReplicaDropped],
    ..BASE
};

pub(super) const SET_BACK: Scenario = Scenario {
    name: "set-back",
    about: "disks rolled back to before a write, and nodes that stop and start in any order",
    bounds: Bounds { ticks: 4, writes: 1, reads: 1, crashes: 3, set_backs: 2, ..NONE },
    at_once: AtOnce { reports: false, ..AtOnce::ALL },
    whole: true,
    prefix: &[Before::Snapshots],
    ..BASE
};

pub(super) const LATE_REQUESTS: Scenario = Scenario {
    name: "late-requests",
    about: "three copies, requests of an earlier primary that arrive under a later one",
    copies: 3,
    bounds: Bounds { ticks: 2, reads: 1, crashes: 1, ..NONE },
    at_once: AtOnce { requests: false, ..AtOnce::ALL },
    prefix: &[Before::AlignInFlight],
    ..BASE
};
