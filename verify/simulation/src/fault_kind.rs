//! The kinds of fault that a run may inject.

macro_rules! kinds {
    ($($(#[doc = $doc:literal])* $name:ident,)*) => {
        /// A kind of fault.
        #[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
        pub enum FaultKind {
            $($(#[doc = $doc])* $name,)*
        }

        impl FaultKind {
            /// All kinds.
            pub const ALL: &[Self] = &[$(Self::$name,)*];
        }
    };
}

kinds! {
    /// A control node's process is killed.
    ControlKill,
    /// A control node loses power.
    ControlPowerLoss,
    /// A control node loses power during one of its next disk operations.
    ControlCrashAtDiskOp,
    /// Every machine loses power at once.
    PowerLossOfAll,
    /// All control nodes are killed, paused or cut off for several leases.
    ControlOutage,
    /// The same, while a data node is killed or paused, or a migration is in flight.
    ControlOutageWithDataFault,
    /// A control node is paused.
    ControlPause,
    /// The leader is paused for longer than a lease.
    LeaderPause,
    /// A control node's syncs are slow.
    ControlSlowDisk,
    /// A control node's disk hangs for a while.
    ControlStalledDisk,
    /// A control node's disk fails a sync, a write or a read.
    ControlDiskError,
    /// A control node's disk is full for a while.
    ControlDiskFull,
    /// A machine's wall clock jumps.
    WallClockJump,
    /// An operator transfers leadership.
    LeaderTransfer,
    /// A control node is removed permanently, and a new one joins.
    MemberReplaced,
    /// A new control node replaces a running one in a single membership change.
    MemberSwapped,
    /// A machine is cut off from all others.
    Isolation,
    /// The machines are partitioned into two groups.
    Partition,
    /// A machine's outgoing messages are dropped, but incoming ones arrive.
    OneWayCut,
    /// Random individual links are cut.
    PartialCut,
    /// The leader and some data nodes are partitioned from all other machines for longer than a lease.
    LeaderDeposed,
    /// Messages from the other control nodes to one of them are delayed.
    SlowLinks,
    /// The network has much more delay, loss and duplication for a while.
    BadNetwork,
    /// A data node's process is killed.
    DataKill,
    /// A data node is paused.
    DataPause,
    /// Two data nodes restart, each at the other's address.
    DataAddressesSwapped,
    /// A data node loses its disk.
    DataWipe,
    /// A data node restarts with its disk, or some copies, rolled back to a snapshot. Sometimes it is the first to return after
    /// an outage of all data nodes.
    DataSetBack,
    /// A storage error damages one of a data node's copies.
    DataStoreFails,
    /// All of a data node's storage operations fail for longer than a lease.
    DataStoreBroken,
    /// Some or all machines can't reach a data node, but its own requests still get responses.
    DataUnreached,
    /// A data node's syncs are slow.
    DataSlowDisk,
    /// A data node's disk is full for a while.
    DataDiskFull,
    /// An operator moves a shard.
    Migration,
    /// An operator drains a data node, then cancels the drain.
    Drain,
    /// An operator requests a rebalance.
    Rebalance,
    /// An operator splits a shard. Some splits are cancelled, and some stall on a data node's disk.
    Split,
    /// An operator sets the replication factor to a value from 1 to 4.
    ReplicationFactor,
    /// An operator sets the failure timeout to a half to three times its first value.
    FailureTimeout,
    /// A data node's syncs take 400 ms for so long that the leader may set it aside.
    DataSlowNode,
    /// Several data nodes request maintenance at once, and each restarts as soon as it may stop.
    Maintenances,
    /// The leader is killed, and starts again while the others elect its successor.
    LeaderRestart,
    /// One follower's streams from the leader break, while a firewall refuses its connections to the leader.
    FalseAlarm,
}
