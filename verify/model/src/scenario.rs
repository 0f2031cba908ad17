//! The scenarios. Each stresses one part of the protocol, within its own bounds.

mod attempts;
mod conditions;
mod fencing;
mod leases;
mod min_in_sync;
mod splits;

use ruvector_cluster_protocol::wire::{MinInSync, WithoutQuorum};

/// The maximum number of each kind of fault and request in one execution.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub struct Bounds {
    /// Clock ticks, of half a lease each.
    pub ticks: u8,
    /// Clients' writes.
    pub writes: u8,
    /// Clients' conditional writes.
    pub conditional_writes: u8,
    /// The attempts of repeated and given-up writes that may arrive, with one bit for each.
    pub attempts: u8,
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
    /// Short clock steps. Each ends just before a promise expires for the primary, while the other clocks run 5 % fast.
    pub drifts: u8,
    /// Failovers that the leader proposes without a reason.
    pub promotions: u8,
    /// Suspicions of a primary against another node, right or wrong.
    pub suspicions: u8,
    /// Partitions of one data node from the other data nodes.
    pub partitions: u8,
    /// Ends of such partitions.
    pub heals: u8,
    /// Outages of the whole control cluster.
    pub outages: u8,
    /// Ends of such outages.
    pub recoveries: u8,
    /// Processes that start without registering, although the control cluster is up.
    pub unregistered_starts: u8,
    /// Splits of any shard. The model's keys suffice for two, including those of the prefix.
    pub splits: u8,
    /// Moves of any copy to the node without one.
    pub moves: u8,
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
    /// Requests for confirmation and their responses. They are also interleaved if other requests or responses are.
    pub confirmations: bool,
    /// The two steps of a read that the primary has admitted: reading the store, and the final check. Likewise the two
    /// steps of a read of stamps.
    pub reads: bool,
    /// A node's steps of a cut: closing the copy, and the two disk steps.
    pub splitter: bool,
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
        confirmations: true,
        reads: true,
        splitter: true,
    };
}

/// What keeps a replaced primary from serving.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum FencedBy {
    /// Its node's lease, as with a `ShardHandler`.
    Leases,
    /// The shard's other copies.
    Copies,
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
    /// The setting `min_in_sync`.
    pub min_in_sync: MinInSync,
    /// What keeps a replaced primary from serving.
    pub fenced_by: FencedBy,
    /// What a node that is fenced by copies does once its lease has expired.
    pub without_quorum: WithoutQuorum,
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

impl Scenario {
    /// Returns the maximum number of splits in one execution.
    pub(crate) fn splits(&self) -> usize {
        usize::from(self.bounds.splits) + self.prefix.iter().filter(|step| **step == Before::Split).count()
    }

    /// Returns on how many disks an acknowledged write must be.
    pub(crate) fn disks_per_write(&self) -> usize {
        match self.min_in_sync {
            MinInSync::Auto if self.copies >= MinInSync::AUTO_FROM => MinInSync::AUTO_COPIES as usize,
            setting => setting.lowest() as usize,
        }
    }

    /// Whether nothing happens besides one split and clients' requests.
    pub(crate) fn is_fault_free_split(&self) -> bool {
        self.prefix.is_empty()
            && Bounds { writes: 0, conditional_writes: 0, reads: 0, ..self.bounds }
                == Bounds { splits: 1, ..NONE }
    }
}

/// A step of a scenario's prefix. It refers to data nodes by their role.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Before {
    /// A migration to the node without a copy has just started.
    MoveToSpare,
    /// A migration to the node without a copy has its first chunk request in flight.
    MoveToSpareCopying,
    /// Only the replicas have a write. The primary has restarted, may not yield, and is about to tell them to discard the write.
    AlignInFlight,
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
    /// Each disk is snapshotted. Then a replica is dropped, and the other copies get a write that no checkpoint covers.
    SnapshotsWithoutCheckpoint,
    /// The primary has crashed during a write that only one replica has, and has been replaced.
    ReplacedDuringWrite,
    /// The primary fetches no more assignments.
    NoAssignments,
    /// The primary is cut off from the control nodes.
    PrimaryCutOff,
    /// The primary has just served a read, so it holds a new promise from each in-sync copy that makes promises.
    Promised,
    /// The stopped replica has restarted. The primary's proposal to add it to the in-sync set is in flight.
    JoinProposed,
    /// The stopped replica has restarted, long enough ago that no promise binds it.
    ReplicaReturned,
    /// The replica has restarted and is still in sync. Its disk has the new incarnation.
    ReplicaRestarted,
    /// The shard's cut has just been committed.
    Split,
    /// The replica has restarted between the two disk steps of the cut. The primary has closed its copy.
    ReplicaHalfCut,
    /// The control cluster has stopped.
    Outage,
}

const NONE: Bounds = Bounds {
    ticks: 0,
    writes: 0,
    conditional_writes: 0,
    attempts: 0,
    reads: 0,
    crashes: 0,
    wipes: 0,
    set_backs: 0,
    leaders: 0,
    migrations: 0,
    cuts: 0,
    losses: 0,
    repeats: 0,
    drifts: 0,
    promotions: 0,
    suspicions: 0,
    partitions: 0,
    heals: 0,
    outages: 0,
    recoveries: 0,
    unregistered_starts: 0,
    splits: 0,
    moves: 0,
};

/// The defaults of a scenario.
const BASE: Scenario = Scenario {
    name: "",
    about: "",
    copies: 2,
    min_in_sync: MinInSync::Fixed(1),
    fenced_by: FencedBy::Leases,
    without_quorum: WithoutQuorum::Serve,
    bounds: NONE,
    at_once: AtOnce::ALL,
    whole: false,
    prefix: &[],
    good_every: 64,
    states: 10_000,
};

/// All scenarios.
pub const ALL: &[Scenario] = &[
    leases::REPLICATION,
    leases::LOSSY,
    leases::RECONCILIATION,
    leases::IN_SYNC,
    leases::FAILOVER,
    leases::LEASES,
    leases::HAND_OVER,
    leases::DEAF_PRIMARY,
    leases::MIGRATION,
    leases::COPYING,
    leases::VERDICTS,
    leases::WIPE,
    leases::LAST_COPY,
    leases::SET_BACK,
    leases::LATE_REQUESTS,
    fencing::REPLICATION,
    fencing::LOSSY,
    fencing::RECONCILIATION,
    fencing::IN_SYNC,
    fencing::MIGRATION,
    fencing::COPYING,
    fencing::WIPE,
    fencing::SET_BACK,
    fencing::PROMOTIONS,
    fencing::PROMOTIONS_RESTARTS,
    fencing::PROMISES,
    fencing::SLOW_READS,
    fencing::THIRD_COPY,
    fencing::CUT_OFF_PRIMARY,
    fencing::JOINING,
    fencing::SECOND_SUCCESSOR,
    fencing::OLD_DISK,
    fencing::OUTAGE,
    fencing::OUTAGE_HAND_OVER,
    fencing::OUTAGE_MIGRATION,
    fencing::STOP,
    min_in_sync::SHRINKING,
    min_in_sync::RESTARTS,
    min_in_sync::MOVE,
    min_in_sync::SPLIT,
    min_in_sync::TWO_OF_THREE,
    min_in_sync::LOST_DISK,
    min_in_sync::IN_FLIGHT,
    min_in_sync::SOLE_PRIMARY,
    min_in_sync::SEAL,
    min_in_sync::ROLLED_BACK,
    min_in_sync::SPLIT_BELOW,
    splits::SPLIT,
    splits::READS,
    splits::CRASHES,
    splits::SLOW_DISKS,
    splits::PROMOTIONS,
    splits::PROMISES,
    splits::HALF_CUT,
    splits::TIMEOUTS,
    splits::OUTAGE,
    splits::OUTAGE_RESTART,
    splits::MOVES,
    splits::SET_BACK,
    splits::TWICE,
    conditions::RACES,
    conditions::FAILOVER,
    conditions::REPLACED_PRIMARY,
    conditions::HAND_OVER,
    conditions::SPLIT,
    attempts::ORDERS,
    attempts::FAILOVER,
    attempts::MOVE,
    attempts::SPLIT,
    attempts::GIVEN_UP,
];

/// Looks up a scenario by name.
#[must_use]
pub fn named(name: &str) -> Option<&'static Scenario> {
    ALL.iter().find(|scenario| scenario.name == name)
}
