//! The scenarios in which the shard splits. All nodes are fenced. A client may send a key to any shard that ever had it.

use super::{AtOnce, BASE, Before, Bounds, FencedBy, NONE, Scenario};

/// A node's three steps of a cut are interleaved: closing the copy, and the two disk steps.
const STEPWISE: AtOnce = AtOnce { splitter: false, ..AtOnce::ALL };

/// The defaults of these scenarios. The state limit keeps a run of `all` short.
const SPLITS: Scenario = Scenario { fenced_by: FencedBy::Copies, at_once: STEPWISE, states: 2_500, ..BASE };

pub(super) const SPLIT: Scenario = Scenario {
    name: "split",
    about: "a cut at any moment of two writes, with late requests and assignments, and no faults",
    bounds: Bounds { splits: 1, writes: 2, ..NONE },
    at_once: AtOnce { requests: false, installs: false, ..STEPWISE },
    ..SPLITS
};

pub(super) const READS: Scenario = Scenario {
    name: "split-reads",
    about: "a cut overtakes a read before or after it reads the store, and confirmations are late",
    bounds: Bounds { splits: 1, writes: 1, reads: 1, ..NONE },
    at_once: AtOnce { confirmations: false, reads: false, installs: false, ..AtOnce::ALL },
    ..SPLITS
};

pub(super) const CRASHES: Scenario = Scenario {
    name: "split-crashes",
    about: "nodes crash before, between and after the two disk steps",
    bounds: Bounds { splits: 1, writes: 1, crashes: 2, ..NONE },
    ..SPLITS
};

pub(super) const SLOW_DISKS: Scenario = Scenario {
    name: "split-slow-disks",
    about: "a cut and a crash while store actions are queued",
    bounds: Bounds { splits: 1, writes: 1, crashes: 1, ..NONE },
    at_once: AtOnce { stores: false, ..AtOnce::ALL },
    ..SPLITS
};

pub(super) const PROMOTIONS: Scenario = Scenario {
    name: "split-promotions",
    about: "the leader promotes in the shard or in either half at any moment, while assignments are late",
    bounds: Bounds { splits: 1, writes: 1, reads: 1, promotions: 1, suspicions: 1, ..NONE },
    at_once: AtOnce { installs: false, ..AtOnce::ALL },
    ..SPLITS
};

pub(super) const PROMISES: Scenario = Scenario {
    name: "split-promises",
    about: "the undivided shard's primary reads under a promise, while a successor serves one half",
    bounds: Bounds { writes: 1, reads: 1, crashes: 1, drifts: 1, promotions: 1, suspicions: 1, ..NONE },
    at_once: AtOnce::ALL,
    prefix: &[Before::Promised, Before::DeafPrimary, Before::Split],
    ..SPLITS
};

pub(super) const HALF_CUT: Scenario = Scenario {
    name: "split-half-cut",
    about: "a node has crashed between the disk steps, and either half is promoted or moved before it cuts again",
    bounds: Bounds { ticks: 1, writes: 1, promotions: 1, moves: 1, ..NONE },
    prefix: &[Before::Split, Before::ReplicaHalfCut],
    ..SPLITS
};

pub(super) const TIMEOUTS: Scenario = Scenario {
    name: "split-timeouts",
    about: "a primary never learns of the cut, and the replica's wait for it ends",
    bounds: Bounds { ticks: 4, splits: 1, writes: 1, reads: 1, ..NONE },
    prefix: &[Before::NoAssignments],
    ..SPLITS
};

pub(super) const OUTAGE: Scenario = Scenario {
    name: "split-outage",
    about: "the control cluster stops for good, when no node, one node or both know of the cut",
    good_every: 8,
    bounds: Bounds { ticks: 1, splits: 1, writes: 1, outages: 1, ..NONE },
    at_once: AtOnce { installs: false, ..STEPWISE },
    ..SPLITS
};

pub(super) const OUTAGE_RESTART: Scenario = Scenario {
    name: "split-outage-restart",
    about: "the control cluster has stopped after the cut's commit, and a node restarts at any step",
    good_every: 8,
    bounds: Bounds { ticks: 1, writes: 1, reads: 1, crashes: 1, ..NONE },
    prefix: &[Before::Split, Before::Outage],
    ..SPLITS
};

pub(super) const MOVES: Scenario = Scenario {
    name: "split-moves",
    about: "one half moves away from a node, which retires its copy before or after it has cut",
    bounds: Bounds { writes: 1, promotions: 1, suspicions: 1, moves: 1, ..NONE },
    prefix: &[Before::Split],
    ..SPLITS
};

pub(super) const SET_BACK: Scenario = Scenario {
    name: "split-set-back",
    about: "a node returns with an empty disk, or with an undivided copy that is below the checkpoint",
    bounds: Bounds { ticks: 1, writes: 1, crashes: 1, wipes: 1, set_backs: 1, ..NONE },
    prefix: &[Before::Snapshots, Before::Split],
    ..SPLITS
};

pub(super) const TWICE: Scenario = Scenario {
    name: "split-twice",
    about: "either half splits again, while a node may lack both cuts",
    bounds: Bounds { splits: 1, writes: 1, crashes: 1, ..NONE },
    prefix: &[Before::Split],
    ..SPLITS
};
