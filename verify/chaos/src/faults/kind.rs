//! The kinds of fault, and what each needs.

use clap::ValueEnum;

/// A kind of fault.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, ValueEnum)]
pub(crate) enum Kind {
    /// Kill one control node with SIGKILL.
    Kill,
    /// Kill the leader.
    KillLeader,
    /// Kill enough control nodes to lose the quorum.
    KillQuorum,
    /// Kill all control nodes at once.
    KillAll,
    /// Repeatedly kill one control node during startup.
    KillOpening,
    /// Pause one control node with SIGSTOP.
    Pause,
    /// Pause the leader.
    PauseLeader,
    /// Drop all traffic on some directed links.
    Drop,
    /// Delay the traffic on some or all directed links.
    Delay,
    /// Briefly close and refuse connections on some directed links.
    Cut,
    /// Drop either all outgoing or all incoming traffic of one control node.
    OneWay,
    /// Isolate one control node in both directions.
    Isolate,
    /// Let the leader reach only one peer, while all other nodes stay connected.
    Partial,
    /// Fill one control node's disk. Half of the time, also kill and restart the node.
    DiskFull,
    /// Request a leadership transfer.
    Transfer,
    /// Request shard migrations.
    Move,
    /// Raise or lower the failure timeout, or both.
    Timeout,
    /// Add a control node.
    MemberAdded,
    /// Remove the control node that was added.
    MemberRemoved,
    /// Remove a control node, wipe its disk, and let it rejoin.
    MemberReplaced,
    /// Kill a data node. Requires --vector-nodes or --sidecars.
    KillData,
    /// Pause a data node. Requires --vector-nodes or --sidecars.
    PauseData,
    /// Split a shard, and inject another fault meanwhile. Requires --vector-nodes or --sidecars.
    Split,
    /// Request a split, and cancel it. Requires --vector-nodes or --sidecars.
    SplitCancel,
    /// Split a shard, and kill a data node meanwhile. Requires --vector-nodes or --sidecars.
    SplitKillData,
    /// Kill or pause all control nodes for longer than a lease, and check the data nodes meanwhile. Requires --vector-nodes or --sidecars.
    Outage,
    /// Like `outage`, but interrupt shard migrations with it.
    OutageMove,
    /// Like `outage`, but interrupt a split with it.
    OutageSplit,
    /// Like `outage`, but also kill and restart a data node during it.
    OutageKillData,
    /// Like `outage`, but also pause and resume a data node during it.
    OutagePauseData,
    /// Break the link between two data nodes for over 10 s, and check all of them meanwhile. Requires --vector-nodes or --sidecars.
    LinkBroken,
    /// Like `link-broken`, but only in one direction.
    LinkOneWay,
    /// Like `link-broken`, but the link only stalls, as if it lost 30% of its packets.
    LinkLossy,
    /// Like `link-broken`, but the link drops only large packets.
    LinkMtu,
    /// Like `link-broken`, but cut one data node off from all its peers.
    CutOffData,
    /// Block the calls on one data node's files for about 15 s, and check the other nodes meanwhile. Requires --vector-nodes or --sidecars.
    DiskHang,
    /// Make each sync of all data nodes take 3 s for about 15 s, and check that no primary changes. Requires --vector-nodes or --sidecars.
    DisksSlow,
    /// Restart a data node so slowly that it outlasts the down grace, and check that it keeps its copies. Requires --vector-nodes or --sidecars.
    SlowStart,
    /// Damage or cut off the transfer of an index during a move or a repair. Requires --vector-nodes.
    IndexDamage,
    /// Slow a data node down until it is set aside, and then fail another one or the leader. Requires --vector-nodes or --sidecars.
    SlowNode,
    /// Request maintenance for several data nodes at once, and kill each when it may stop. Requires --vector-nodes or --sidecars.
    Maintenances,
    /// Drain a data node, and end the drain when the faults are healed. Requires --sidecars.
    Drain,
    /// Stop a sidecar with SIGTERM. Requires --sidecars.
    StopSidecar,
    /// Start a second sidecar on the files of a running one. Requires --sidecars.
    DuplicateSidecar,
    /// Kill a sidecar's program. Requires --sidecars.
    KillProgram,
    /// Pause a sidecar's program. Requires --sidecars.
    PauseProgram,
    /// Pause a sidecar's program until the sidecar kills it. Requires --sidecars.
    HangProgram,
    /// Pause a sidecar's program, and kill the sidecar. Requires --sidecars.
    OrphanProgram,
    /// Delete some of a program's index directories, and kill it. Requires --sidecars.
    DeleteIndex,
    /// Like `delete-index`, but roll the indexes back to an earlier state.
    RollBackIndex,
    /// Like `delete-index`, but damage the indexes, so that the program can't open them.
    DamageIndex,
}

impl Kind {
    /// Returns the fault's name on the command line.
    pub(crate) fn name(self) -> String {
        self.to_possible_value().map_or_else(String::new, |value| value.get_name().to_owned())
    }

    /// Whether this is a membership change. Those are not combined with other faults, but inject small ones themselves.
    pub(crate) fn changes_membership(self) -> bool {
        matches!(self, Self::MemberAdded | Self::MemberRemoved | Self::MemberReplaced)
    }

    /// Whether this is a long outage of all control nodes. `Faults::run_outage` runs those, without a second fault.
    pub(crate) fn is_outage(self) -> bool {
        matches!(
            self,
            Self::Outage
                | Self::OutageMove
                | Self::OutageSplit
                | Self::OutageKillData
                | Self::OutagePauseData
        )
    }

    /// Whether this breaks links between data nodes. `Faults::run_lasting` runs those, without a second fault.
    pub(crate) fn is_lasting(self) -> bool {
        matches!(
            self,
            Self::LinkBroken | Self::LinkOneWay | Self::LinkLossy | Self::LinkMtu | Self::CutOffData
        )
    }

    /// Whether this stalls the disks of data nodes. `Faults::run_stall` runs those, without a second fault.
    pub(crate) fn is_stall(self) -> bool {
        matches!(self, Self::DiskHang | Self::DisksSlow)
    }

    /// Whether the fault has to outlast the down grace. Those run without a second fault.
    pub(crate) fn needs_short_grace(self) -> bool {
        matches!(self, Self::SlowStart | Self::IndexDamage)
    }

    /// Whether the fault waits for the leader's judgement of a node, and adds a second fault itself.
    pub(crate) fn awaits_judgement(self) -> bool {
        matches!(self, Self::SlowNode | Self::Maintenances)
    }

    /// Whether the fault requests a split.
    pub(crate) fn is_split(self) -> bool {
        matches!(self, Self::Split | Self::SplitCancel | Self::SplitKillData | Self::OutageSplit)
    }

    /// Whether the fault has checks that another fault would break. It can only be the first fault of a period.
    pub(crate) fn needs_healthy_cluster(self) -> bool {
        matches!(self, Self::Drain | Self::StopSidecar | Self::DuplicateSidecar | Self::HangProgram)
    }

    /// Whether the fault runs only with `--sidecars`.
    pub(crate) fn needs_sidecars(self) -> bool {
        matches!(
            self,
            Self::Drain
                | Self::StopSidecar
                | Self::DuplicateSidecar
                | Self::KillProgram
                | Self::PauseProgram
                | Self::HangProgram
                | Self::OrphanProgram
                | Self::DeleteIndex
                | Self::RollBackIndex
                | Self::DamageIndex
        )
    }

    /// Whether the fault requires data nodes that run as processes.
    pub(crate) fn needs_vector_nodes(self) -> bool {
        matches!(self, Self::KillData | Self::PauseData)
            || self.is_outage()
            || self.is_split()
            || self.is_lasting()
            || self.is_stall()
            || self.needs_short_grace()
            || self.awaits_judgement()
    }
}
