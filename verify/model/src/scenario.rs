//! The scenarios. Each stresses one part of the protocol, within its own bounds.

/// The maximum number of each kind of fault and request in one execution.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub struct Bounds {
    /// Clock ticks, of half a lease each.
    pub ticks: u8,
    /// Clients' writes.
    pub writes: u8,
    /// Clients' reads.
    pub reads: u8,
    /// Crashes of data nodes.
    pub crashes: u8,
    /// Stores that are lost while their node is stopped.
    pub wipes: u8,
    /// Disks that are rolled back to their snapshot while their node is stopped.
    pub set_backs: u8,
    /// Changes of the leader.
    pub leaders: u8,
    /// Migrations that an operator starts.
    pub migrations: u8,
    /// Data nodes cut off from the control nodes.
    pub cuts: u8,
    /// Lost messages.
    pub losses: u8,
    /// Duplicated messages.
    pub repeats: u8,
}

/// The kinds of step that run atomically with the step that causes them. All other steps are interleaved in every order.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub struct AtOnce {
    /// Requests between data nodes.
    pub requests: bool,
    /// Responses between data nodes.
    pub answers: bool,
    /// Reports to the leader.
    pub reports: bool,
    /// The results of reports.
    pub outcomes: bool,
    /// Heartbeats, on each clock tick.
    pub beats: bool,
    /// Heartbeat responses.
    pub grants: bool,
    /// The installation of assignments.
    pub installs: bool,
    /// The leader's decisions, and their proposals.
    pub decisions: bool,
    /// Proposals, once decided.
    pub proposals: bool,
    /// Actions of stores.
    pub stores: bool,
}

impl AtOnce {
    /// Every step is atomic with its cause.
    pub const ALL: Self = Self {
        requests: true,
        answers: true,
        reports: true,
        outcomes: true,
        beats: true,
        grants: true,
        installs: true,
        decisions: true,
        proposals: true,
        stores: true,
    };
}

/// A named part of the state space.
#[derive(Clone, Copy, Debug)]
pub struct Scenario {
    /// The name on the command line.
    pub name: &'static str,
    /// A short description.
    pub about: &'static str,
    /// The replication factor.
    pub copies: u32,
    /// The budget of faults and requests.
    pub bounds: Bounds,
    /// The steps that are not interleaved.
    pub at_once: AtOnce,
    /// Whether the leader makes all decisions, including repair and retirement, rather than only the urgent ones.
    pub whole: bool,
    /// The steps that run before the exploration, after the shard has been initialized and written to.
    pub prefix: &'static [Before],
    /// One in this many states, chosen by fingerprint, is checked for liveness.
    pub good_every: u64,
    /// The default limit on generated states, as in a run of `all`.
    pub states: usize,
}

/// A step of a scenario's prefix. It refers to data nodes by their role.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Before {
    /// A migration to the node without a copy has just started.
    MoveToSpare,
    /// A migration to the node without a copy has its first chunk request in flight.
    MoveToSpareCopying,
    /// Only the replicas have a write. The primary has restarted, may not yield, and is about to tell them to discard the write.
    AlignUnderWay,
    /// The primary has sent no heartbeat for half a lease; all others have.
    SilentPrimary,
    /// The primary fetches no assignments, and is partitioned from the other data nodes but not from the control nodes.
    DeafPrimary,
    /// A hand-over to a replica has started, and the primary does not know yet.
    HandOver,
    /// A write has reached one replica, and the primary crashes before the response.
    WriteThenCrash,
    /// The replica has been stopped for long enough to be dropped from the in-sync set.
    ReplicaDropped,
    /// Each disk is snapshotted. Then a write and its checkpoint are committed.
    Snapshots,
}

const NONE: Bounds = Bounds {
    ticks: 0,
    writes: 0,
    reads: 0,
    crashes: 0,
    wipes: 0,
    set_backs: 0,
    leaders: 0,
    migrations: 0,
    cuts: 0,
    losses: 0,
    repeats: 0,
};

/// All scenarios.
pub const ALL: &[Scenario] = &[
    Scenario {
        name: "replication",
        about: "a write and its messages, slow stores, a crash, the failover",
        copies: 2,
        bounds: Bounds { ticks: 3, writes: 1, reads: 1, crashes: 1, ..NONE },
        at_once: AtOnce { requests: false, answers: false, stores: false, ..AtOnce::ALL },
        whole: false,
        prefix: &[],
        good_every: 64,
        states: 15_000,
    },
    Scenario {
        name: "lossy",
        about: "requests and responses lost or duplicated; copies dropped and caught up",
        copies: 2,
        bounds: Bounds { ticks: 3, writes: 1, reads: 1, losses: 2, repeats: 1, ..NONE },
        at_once: AtOnce { requests: false, answers: false, ..AtOnce::ALL },
        whole: false,
        prefix: &[],
        good_every: 64,
        states: 15_000,
    },
    Scenario {
        name: "reconciliation",
        about: "three copies, a primary that crashed amid a write, its successors",
        copies: 3,
        bounds: Bounds { ticks: 4, reads: 1, crashes: 1, ..NONE },
        at_once: AtOnce { requests: false, answers: false, ..AtOnce::ALL },
        whole: false,
        prefix: &[Before::WriteThenCrash],
        good_every: 64,
        states: 15_000,
    },
    Scenario {
        name: "in-sync",
        about: "the in-sync set shrinks and grows while reports are late, repeated, or from an earlier incarnation",
        copies: 2,
        bounds: Bounds { ticks: 3, writes: 1, crashes: 2, repeats: 1, ..NONE },
        at_once: AtOnce { reports: false, outcomes: false, ..AtOnce::ALL },
        whole: false,
        prefix: &[],
        good_every: 64,
        states: 15_000,
    },
    Scenario {
        name: "failover",
        about: "verdicts decided and applied in steps, reports between them, a primary cut off, a crash",
        copies: 2,
        bounds: Bounds { ticks: 4, writes: 1, reads: 1, crashes: 1, cuts: 1, ..NONE },
        at_once: AtOnce { decisions: false, proposals: false, reports: false, ..AtOnce::ALL },
        whole: false,
        prefix: &[],
        good_every: 64,
        states: 15_000,
    },
    Scenario {
        name: "leases",
        about: "heartbeats, late grants, late installs, and a second leader",
        copies: 2,
        bounds: Bounds { ticks: 4, reads: 2, leaders: 1, losses: 1, ..NONE },
        at_once: AtOnce { beats: false, grants: false, installs: false, ..AtOnce::ALL },
        whole: false,
        prefix: &[],
        good_every: 64,
        states: 15_000,
    },
    Scenario {
        name: "hand-over",
        about: "a hand-over that the primary does not learn of, or reports late",
        copies: 2,
        bounds: Bounds { ticks: 4, reads: 2, leaders: 1, ..NONE },
        at_once: AtOnce { beats: false, installs: false, reports: false, ..AtOnce::ALL },
        whole: false,
        prefix: &[Before::HandOver],
        good_every: 64,
        states: 15_000,
    },
    Scenario {
        name: "deaf-primary",
        about: "a hand-over that the old primary learns of neither from its assignments nor from its successor",
        copies: 2,
        bounds: Bounds { ticks: 4, writes: 1, reads: 2, crashes: 1, leaders: 1, ..NONE },
        at_once: AtOnce { decisions: false, reports: false, ..AtOnce::ALL },
        whole: false,
        prefix: &[Before::SilentPrimary, Before::DeafPrimary, Before::HandOver],
        good_every: 64,
        states: 15_000,
    },
    Scenario {
        name: "migration",
        about: "a copy filled while the primary writes, gaps, restarts, repeated reports, and its hand-over",
        copies: 2,
        bounds: Bounds { ticks: 2, writes: 1, crashes: 1, repeats: 1, ..NONE },
        at_once: AtOnce { requests: false, answers: false, reports: false, ..AtOnce::ALL },
        whole: false,
        prefix: &[Before::MoveToSpare],
        good_every: 64,
        states: 15_000,
    },
    Scenario {
        name: "copying",
        about: "chunks and forwards in any order, a crash, the hand-over that follows",
        copies: 2,
        bounds: Bounds { ticks: 1, writes: 1, crashes: 1, ..NONE },
        at_once: AtOnce { requests: false, answers: false, ..AtOnce::ALL },
        whole: false,
        prefix: &[Before::MoveToSpareCopying],
        good_every: 64,
        states: 15_000,
    },
    Scenario {
        name: "verdicts",
        about: "a primary whose heartbeats are lost and that drops a copy, while its failover is decided and committed",
        copies: 2,
        bounds: Bounds { ticks: 2, writes: 1, crashes: 1, leaders: 1, ..NONE },
        at_once: AtOnce { beats: false, decisions: false, proposals: false, reports: false, ..AtOnce::ALL },
        whole: false,
        prefix: &[Before::SilentPrimary],
        good_every: 64,
        states: 15_000,
    },
    Scenario {
        name: "wipe",
        about: "stores lost, node ids taken over by new stores, readmission",
        copies: 2,
        bounds: Bounds { ticks: 6, writes: 1, crashes: 2, wipes: 1, ..NONE },
        at_once: AtOnce { decisions: false, reports: false, ..AtOnce::ALL },
        whole: true,
        prefix: &[],
        good_every: 64,
        states: 15_000,
    },
    Scenario {
        name: "last-copy",
        about: "the last in-sync copy is lost, with or without its store",
        copies: 2,
        bounds: Bounds { ticks: 6, writes: 1, crashes: 2, wipes: 1, ..NONE },
        at_once: AtOnce { reports: false, ..AtOnce::ALL },
        whole: true,
        prefix: &[Before::ReplicaDropped],
        good_every: 64,
        states: 15_000,
    },
    Scenario {
        name: "set-back",
        about: "disks rolled back to before a write, and nodes that stop and start in any order",
        copies: 2,
        bounds: Bounds { ticks: 4, writes: 1, reads: 1, crashes: 3, set_backs: 2, ..NONE },
        at_once: AtOnce { reports: false, ..AtOnce::ALL },
        whole: true,
        prefix: &[Before::Snapshots],
        good_every: 64,
        states: 15_000,
    },
    Scenario {
        name: "late-requests",
        about: "three copies, requests of an earlier primary that arrive under a later one",
        copies: 3,
        bounds: Bounds { ticks: 2, reads: 1, crashes: 1, ..NONE },
        at_once: AtOnce { requests: false, ..AtOnce::ALL },
        whole: false,
        prefix: &[Before::AlignUnderWay],
        good_every: 64,
        states: 15_000,
    },
];

/// Looks up a scenario by name.
#[must_use]
pub fn named(name: &str) -> Option<&'static Scenario> {
    ALL.iter().find(|scenario| scenario.name == name)
}
