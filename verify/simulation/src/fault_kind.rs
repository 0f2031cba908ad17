//! The kinds of faults that a run may meet.

macro_rules! kinds {
    ($($(#[doc = $doc:literal])* $name:ident,)*) => {
        /// A kind of fault.
        #[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
        pub enum FaultKind {
            $($(#[doc = $doc])* $name,)*
        }

        impl FaultKind {
            /// All of them.
            pub const ALL: &[Self] = &[$(Self::$name,)*];
        }
    };
}

kinds! {
    /// A control node's process is killed.
    ControlKill,
    /// A control node loses power.
    ControlPowerLoss,
    /// A control node loses power in the midst of one of its next disk operations.
    ControlCrashAtDiskOp,
    /// Every machine loses power at once.
    PowerLossOfAll,
    /// A control node stands still.
    ControlPause,
    /// The leader stands still, for longer than leases last.
    LeaderPause,
    /// A control node's syncs take long.
    ControlSlowDisk,
    /// A control node's disk does not answer for a while.
    ControlStalledDisk,
    /// A control node's disk fails a sync, a write or a read.
    ControlDiskError,
    /// A control node's disk is full for a while.
    ControlDiskFull,
    /// A machine's time of day jumps.
    WallClockJump,
    /// The leader hands over on an operator's wish.
    LeaderTransfer,
    /// A control node is removed for good, and another one takes its place.
    MemberReplaced,
    /// A control node takes the seat of one that runs, by one change of the membership.
    MemberSwapped,
    /// A machine is cut off from all others.
    Isolation,
    /// The machines fall into two parts.
    Partition,
    /// A machine's messages do not arrive; others' reach it.
    OneWayCut,
    /// Single links are cut.
    PartialCut,
    /// The leader keeps some data nodes, and is cut off from everybody else, for longer than leases last.
    LeaderDeposed,
    /// What other control nodes send to one takes long.
    SlowLinks,
    /// The network is much worse for a while.
    BadNetwork,
    /// A data node's process is killed.
    DataKill,
    /// A data node stands still.
    DataPause,
    /// Two data nodes restart, each at the other's address.
    DataAddressesSwapped,
    /// A data node loses its disk.
    DataWipe,
    /// A data node's copies fail.
    DataStoreFails,
    /// Whatever a data node writes or reads fails, for longer than leases last.
    DataStoreBroken,
    /// Some machines, or all, don't reach a data node, whose own requests are answered.
    DataUnreached,
    /// A data node's syncs take long.
    DataSlowDisk,
    /// A data node's disk is full for a while.
    DataDiskFull,
    /// An operator moves a shard.
    Migration,
    /// An operator drains a data node, and changes his mind.
    Drain,
    /// An operator asks for a rebalancing.
    Rebalance,
}
