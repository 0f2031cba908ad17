//! The scenarios with data nodes whose primaries are fenced by their other copies. Unless a scenario says otherwise, all nodes
//! are such nodes, and they keep serving after their leases have expired.

use ruvector_cluster_protocol::wire::WithoutQuorum;

use super::{AtOnce, BASE, Before, Bounds, FencedBy, NONE, Scenario, leases};

/// The defaults of these scenarios. The state limit keeps a run of `all` short.
const FENCED: Scenario = Scenario { fenced_by: FencedBy::Copies, states: 3_000, ..BASE };

/// Returns a scenario of `leases.rs` with nodes that are fenced by copies.
const fn fenced(name: &'static str, scenario: Scenario) -> Scenario {
    Scenario { name, fenced_by: FENCED.fenced_by, states: FENCED.states, ..scenario }
}

pub(super) const REPLICATION: Scenario = fenced("fenced-replication", leases::REPLICATION);
pub(super) const LOSSY: Scenario = fenced("fenced-lossy", leases::LOSSY);
pub(super) const RECONCILIATION: Scenario = fenced("fenced-reconciliation", leases::RECONCILIATION);
pub(super) const IN_SYNC: Scenario = fenced("fenced-in-sync", leases::IN_SYNC);
pub(super) const MIGRATION: Scenario = fenced("fenced-migration", leases::MIGRATION);
pub(super) const COPYING: Scenario = fenced("fenced-copying", leases::COPYING);
pub(super) const WIPE: Scenario = fenced("fenced-wipe", leases::WIPE);
pub(super) const SET_BACK: Scenario = fenced("fenced-set-back", leases::SET_BACK);

pub(super) const PROMOTIONS: Scenario = Scenario {
    name: "promotions",
    about: "the leader promotes twice at any moment, while requests and assignments are late",
    bounds: Bounds { writes: 1, reads: 1, promotions: 2, suspicions: 1, ..NONE },
    at_once: AtOnce { requests: false, installs: false, ..AtOnce::ALL },
    ..FENCED
};

pub(super) const PROMOTIONS_RESTARTS: Scenario = Scenario {
    name: "promotions-restarts",
    about: "the leader promotes twice at any moment, while a node restarts and another is cut off",
    bounds: Bounds { writes: 1, reads: 1, crashes: 1, cuts: 1, drifts: 1, promotions: 2, ..NONE },
    prefix: &[Before::Promised],
    ..FENCED
};

pub(super) const PROMISES: Scenario = Scenario {
    name: "promises",
    about: "a replaced primary reads under a promise, while its successor restarts or has a fast clock",
    bounds: Bounds { writes: 1, reads: 1, crashes: 1, drifts: 2, promotions: 1, suspicions: 1, ..NONE },
    prefix: &[Before::Promised, Before::DeafPrimary],
    ..FENCED
};

pub(super) const SLOW_READS: Scenario = Scenario {
    name: "slow-reads",
    about: "late confirmations and renewals, and reads that a promotion overtakes",
    bounds: Bounds { writes: 1, reads: 2, drifts: 1, promotions: 1, ..NONE },
    at_once: AtOnce { confirmations: false, reads: false, ..AtOnce::ALL },
    prefix: &[Before::NoAssignments],
    ..FENCED
};

pub(super) const THIRD_COPY: Scenario = Scenario {
    name: "third-copy",
    about: "three copies, of which one still confirms a replaced primary",
    copies: 3,
    bounds: Bounds { ticks: 1, writes: 1, reads: 1, cuts: 1, promotions: 1, partitions: 1, ..NONE },
    prefix: &[Before::NoAssignments],
    ..FENCED
};

pub(super) const CUT_OFF_PRIMARY: Scenario = Scenario {
    name: "cut-off-primary",
    about: "the leader holds a cut-off primary's proposals to drop its replicas, and promotes one at any moment",
    copies: 3,
    bounds: Bounds { ticks: 1, writes: 1, reads: 1, promotions: 1, suspicions: 2, ..NONE },
    at_once: AtOnce { reports: false, outcomes: false, ..AtOnce::ALL },
    prefix: &[Before::Promised, Before::DeafPrimary],
    ..FENCED
};

pub(super) const JOINING: Scenario = Scenario {
    name: "joining",
    about: "a copy joins the in-sync set and is promoted before the primary learns that it has joined",
    bounds: Bounds { ticks: 1, writes: 1, reads: 1, losses: 1, promotions: 1, partitions: 1, ..NONE },
    at_once: AtOnce { reports: false, outcomes: false, ..AtOnce::ALL },
    prefix: &[Before::ReplicaDropped, Before::JoinProposed, Before::NoAssignments],
    states: 15_000,
    ..FENCED
};

pub(super) const SECOND_SUCCESSOR: Scenario = Scenario {
    name: "second-successor",
    about: "a successor could add a copy that has promised nothing, and that copy is promoted next",
    copies: 3,
    bounds: Bounds { writes: 1, reads: 1, drifts: 2, promotions: 2, suspicions: 1, ..NONE },
    prefix: &[
        Before::ReplicaDropped,
        Before::NoAssignments,
        Before::ReplicaReturned,
        Before::Promised,
        Before::DeafPrimary,
    ],
    states: 15_000,
    ..FENCED
};

pub(super) const OLD_DISK: Scenario = Scenario {
    name: "old-disk",
    about: "a successor restarts without registering, on a disk of an earlier incarnation",
    bounds: Bounds {
        ticks: 1,
        writes: 1,
        reads: 1,
        crashes: 1,
        set_backs: 1,
        promotions: 1,
        heals: 1,
        unregistered_starts: 1,
        ..NONE
    },
    prefix: &[Before::Snapshots, Before::ReplicaRestarted, Before::DeafPrimary],
    ..FENCED
};

pub(super) const OUTAGE: Scenario = Scenario {
    name: "outage",
    about: "the control cluster stops for good, and a node restarts before or after that",
    good_every: 8,
    bounds: Bounds { ticks: 3, writes: 1, reads: 1, crashes: 1, outages: 1, ..NONE },
    at_once: AtOnce { reports: false, ..AtOnce::ALL },
    ..FENCED
};

pub(super) const OUTAGE_HAND_OVER: Scenario = Scenario {
    name: "outage-hand-over",
    about: "an outage cuts a hand-over off, the old primary resumes, and the cut-over commits later",
    good_every: 8,
    bounds: Bounds { ticks: 3, writes: 1, reads: 1, outages: 1, recoveries: 1, ..NONE },
    at_once: AtOnce { reports: false, installs: false, ..AtOnce::ALL },
    prefix: &[Before::HandOver],
    ..FENCED
};

pub(super) const OUTAGE_MIGRATION: Scenario = Scenario {
    name: "outage-migration",
    about: "an outage cuts a move off in any phase",
    good_every: 8,
    bounds: Bounds { ticks: 3, writes: 1, reads: 1, outages: 1, recoveries: 1, ..NONE },
    at_once: AtOnce { reports: false, ..AtOnce::ALL },
    prefix: &[Before::MoveToSpare],
    ..FENCED
};

pub(super) const STOP: Scenario = Scenario {
    name: "stop",
    about: "with the setting `stop`: a promotion at any moment, and an outage",
    without_quorum: WithoutQuorum::Stop,
    bounds: Bounds {
        ticks: 2,
        writes: 1,
        reads: 1,
        cuts: 1,
        promotions: 1,
        partitions: 1,
        outages: 1,
        ..NONE
    },
    ..FENCED
};
