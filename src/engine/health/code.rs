//! The codes of health's findings. Scripts and alerts depend on them, so a released code keeps its spelling.

use ruvector_cluster_protocol::wire::operator::Finding;

/// Defines [`Code`] and its list from one table, so that the list can't miss a code.
macro_rules! codes {
    ($($variant:ident = $text:literal,)*) => {
        /// The kind of a finding, be it a reason for the status or a notice.
        #[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
        pub(crate) enum Code {
            $($variant,)*
        }

        impl Code {
            pub(crate) const ALL: &[Self] = &[$(Self::$variant,)*];

            /// Returns the code as the API spells it.
            pub(crate) const fn as_str(self) -> &'static str {
                match self {
                    $(Self::$variant => $text,)*
                }
            }
        }
    };
}

codes! {
    AddressUnreachable = "address_unreachable",
    BalancingOff = "balancing_off",
    BelowMinInSync = "below_min_in_sync",
    CaMoveUnfinished = "ca_move_unfinished",
    CaNotYetValid = "ca_not_yet_valid",
    CasDiffer = "cas_differ",
    CertificateEnds = "certificate_ends",
    CertificateRefused = "certificate_refused",
    ClassFull = "class_full",
    ClockDiffers = "clock_differs",
    CollectionDropped = "collection_dropped",
    CollectionError = "collection_error",
    CollectionLacksNodes = "collection_lacks_nodes",
    CollectionsCreating = "collections_creating",
    CollectionsOrphaned = "collections_orphaned",
    CompactionBlocked = "compaction_blocked",
    ConfigUnsuitable = "config_unsuitable",
    ControlClientPortBlocked = "control_client_port_blocked",
    ControlDiskFull = "control_disk_full",
    ControlDiskStalled = "control_disk_stalled",
    ControlLinksSlow = "control_links_slow",
    ControlLogStalled = "control_log_stalled",
    ControlNodesGone = "control_nodes_gone",
    ControlNodesInMaintenance = "control_nodes_in_maintenance",
    ControlNodesUnheard = "control_nodes_unheard",
    ControlPeerPortBlocked = "control_peer_port_blocked",
    ControlQuorumStalled = "control_quorum_stalled",
    CopiesBroughtAlong = "copies_brought_along",
    CopiesFailing = "copies_failing",
    CopiesMisplaced = "copies_misplaced",
    CopiesNotServing = "copies_not_serving",
    CopiesSetBack = "copies_set_back",
    DamageRepaired = "damage_repaired",
    DataNodesBack = "data_nodes_back",
    DataNodesMissing = "data_nodes_missing",
    DataNodesRefused = "data_nodes_refused",
    DiskStalled = "disk_stalled",
    DiskWatermark = "disk_watermark",
    DisksSlow = "disks_slow",
    DrainStalled = "drain_stalled",
    DroppedCopiesMissing = "dropped_copies_missing",
    DroppedWithoutDeadline = "dropped_without_deadline",
    EpochsBehind = "epochs_behind",
    EvenVoters = "even_voters",
    FilesDamaged = "files_damaged",
    ForeignDataNodes = "foreign_data_nodes",
    HeardByOthers = "heard_by_others",
    InMaintenance = "in_maintenance",
    IndexVersionsMixed = "index_versions_mixed",
    LeaderOverloaded = "leader_overloaded",
    LinksBroken = "links_broken",
    MaintenanceQueued = "maintenance_queued",
    MemoryWatermark = "memory_watermark",
    MigrationsFailed = "migrations_failed",
    MigrationsStalled = "migrations_stalled",
    MinInSyncNotEnforced = "min_in_sync_not_enforced",
    NewDisksDrained = "new_disks_drained",
    NoLeader = "no_leader",
    NoSpareVoter = "no_spare_voter",
    NodeSlow = "node_slow",
    NodesAhead = "nodes_ahead",
    NodesBehind = "nodes_behind",
    NodesCutOff = "nodes_cut_off",
    NodesDown = "nodes_down",
    NodesStarting = "nodes_starting",
    NodesStopped = "nodes_stopped",
    NodesSuspected = "nodes_suspected",
    NodesUnheard = "nodes_unheard",
    NodesUnreachable = "nodes_unreachable",
    NotFounded = "not_founded",
    OpensFailed = "opens_failed",
    OtherRestore = "other_restore",
    PlaceChanged = "place_changed",
    PreferenceUnmatched = "preference_unmatched",
    PreferenceUnmet = "preference_unmet",
    QuorumInOneZone = "quorum_in_one_zone",
    RebalancingPaused = "rebalancing_paused",
    Removed = "removed",
    RemovedNodesBack = "removed_nodes_back",
    RestoreUnfinished = "restore_unfinished",
    RotationUnfinished = "rotation_unfinished",
    RowsDamaged = "rows_damaged",
    RowsDiffer = "rows_differ",
    RowsDisplaced = "rows_displaced",
    RowsLost = "rows_lost",
    SecurityFiles = "security_files",
    SecurityNotEnforced = "security_not_enforced",
    ShardIdsLow = "shard_ids_low",
    ShardsDegraded = "shards_degraded",
    ShardsNotServed = "shards_not_served",
    ShardsSplitting = "shards_splitting",
    ShardsUnassigned = "shards_unassigned",
    ShardsUnavailable = "shards_unavailable",
    SplitsBlocked = "splits_blocked",
    SplitsFailing = "splits_failing",
    SplitsLackMemory = "splits_lack_memory",
    StartStalled = "start_stalled",
    Suspended = "suspended",
    TimeZoneUnknown = "time_zone_unknown",
    UpgradePending = "upgrade_pending",
    WithoutQuorumUnset = "without_quorum_unset",
    WrongDisks = "wrong_disks",
}

impl Code {
    /// Returns `None` for a code that only another build knows.
    pub(crate) fn parse(text: &str) -> Option<Self> {
        Self::ALL.iter().copied().find(|code| code.as_str() == text)
    }

    /// Returns whether `finding` has this code.
    pub(crate) fn is_of(self, finding: &Finding) -> bool {
        finding.code == self.as_str()
    }
}

#[cfg(test)]
mod tests {
    use std::fs;
    use std::path::Path;

    use super::Code;

    #[test]
    fn the_manual_has_an_entry_for_each_code() {
        let docs = Path::new(env!("CARGO_MANIFEST_DIR")).join("docs");
        let reference = fs::read_dir(docs.join("reference")).unwrap().map(|entry| entry.unwrap().path());
        let mut pages: Vec<_> =
            reference.filter(|path| path.extension().is_some_and(|it| it == "md")).collect();
        pages.push(docs.join("operating/troubleshooting.md"));
        let text: String = pages.iter().map(|page| fs::read_to_string(page).unwrap()).collect();
        // An entry is a heading, or a row of a table.
        let entries: Vec<&str> =
            text.lines().filter(|line| line.starts_with('#') || line.contains(" | ")).collect();
        let has_entry = |code: &str| entries.iter().any(|entry| entry.contains(&format!("`{code}`")));
        let missing: Vec<&str> =
            Code::ALL.iter().map(|code| code.as_str()).filter(|code| !has_entry(code)).collect();
        assert!(missing.is_empty(), "the manual has no entry for {missing:?}");
    }
}
