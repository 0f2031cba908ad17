//! Says for each code how its remedies are proven.

use ruvector_cluster_protocol::unstable::AttachedStorage::{Local, ReadOnly, Shared};
use ruvector_cluster_protocol::wire::CopyFault;
use serde_json::json;

use super::Proof::{self, Engine, NoCommand, Processes};
use super::scene::Kind::{self, Attached, Basic, Replicating};
use super::scene::Scene;
use super::{Action, Case};
use crate::engine::health::code::Code;

const ALL: &[Kind] = &[Basic, Replicating, Attached(Shared), Attached(ReadOnly), Attached(Local)];
/// The kinds whose shards have two copies.
const COPIED: &[Kind] = &[Basic, Replicating, Attached(Shared), Attached(ReadOnly)];
const WRITING: &[Kind] = &[Basic, Replicating];
const REPLICATING: &[Kind] = &[Replicating];
const ATTACHED: &[Kind] = &[Attached(Shared), Attached(ReadOnly), Attached(Local)];
const OWN_DISK: &[Kind] = &[Basic, Replicating, Attached(ReadOnly), Attached(Local)];
const SHARED: &[Kind] = &[Attached(Shared)];
const LOCAL: &[Kind] = &[Attached(Local)];

const WAIT: &[&str] = &["health --wait healthy"];
const EXPLAIN: &[&str] = &["shards explain"];
const DRAIN: &str = "nodes drain --wait";
const REMOVE: &str = "nodes remove";
const RESUME: &str = "rebalance resume";
const RAISE: &str = "rebalance policy set disk_watermark";

const CONTROL_NODES: &str = "cluster/operator/control_nodes.rs";
const SECURITY: &str = "security/remedies.rs";

const ONLY_WAITS: &str = "the operator repairs a control node's machine, and the command only waits for that";
const ONLY_SHOWS: &str =
    "the operator changes machines, clocks or files, and the command only shows the result";
const NEEDS_RESTORE: &str = "the remedy is a whole restore, and the command only prints its steps";

/// A finding that ends once the operator has repaired the machines.
fn repaired(kinds: &'static [Kind], cause: Action, commands: &'static [&'static str]) -> Case {
    Case::new(kinds, cause, commands).after(Scene::repair)
}

#[rustfmt::skip]
#[expect(clippy::too_many_lines, reason = "one row for each code")]
pub(super) fn proof(code: Code) -> Proof {
    let one = |case| Engine(vec![case]);
    match code {
        // Data nodes that stop or start.
        Code::NodesDown => Engine(vec![
            Case::new(COPIED, Scene::kill, &[DRAIN, REMOVE]),
            Case::new(COPIED, Scene::kill_while_paused, &[RESUME, DRAIN, REMOVE]),
            Case::new(COPIED, Scene::kill_beside_full_disks, &[RAISE, DRAIN, REMOVE]),
            repaired(LOCAL, Scene::kill, WAIT),
            repaired(ALL, Scene::kill_all, WAIT),
        ]),
        Code::NodesStopped => one(repaired(ALL, Scene::stop, WAIT)),
        Code::NodesSuspected => one(repaired(REPLICATING, Scene::kill_and_suspect, WAIT).passing()),
        Code::NodesUnheard => one(repaired(ALL, Scene::kill_under_new_leader, WAIT).passing()),
        Code::NodesBehind => one(repaired(ALL, Scene::ignore_assignments, WAIT)),
        Code::NodesStarting => one(repaired(REPLICATING, Scene::start_slowly, WAIT)),
        Code::StartStalled => one(Case::new(REPLICATING, Scene::crash_at_each_start, &[DRAIN])),
        Code::HeardByOthers => one(Case::new(WRITING, Scene::keep_gossiping, &[DRAIN])),
        Code::PlaceChanged => one(Case::new(ALL, Scene::start_in_other_rack, &["nodes set --rack="])),
        Code::NewDisksDrained => one(Case::new(ALL, Scene::drain_and_replace_disk, &["nodes undrain"])),
        Code::RemovedNodesBack => one(Case::new(ALL, Scene::remove_while_running, &[REMOVE]).after(Scene::kill)),
        Code::InMaintenance => one(Case::new(COPIED, Scene::maintain, &["nodes maintenance"])),
        Code::MaintenanceQueued => one(Case::new(COPIED, Scene::maintain_all, &["nodes show"]).after(Scene::take_turns)),
        Code::CopiesBroughtAlong => Engine(vec![
            Case::new(REPLICATING, Scene::bring_a_copy, &["shards show"]).then("nodes discard NODE --shard 0 --accept-data-loss"),
            Case::new(LOCAL, Scene::bring_a_copy, &["shards show"]).after(|scene| scene.data().held.clear()),
        ]),

        // Data nodes that report a fault.
        Code::NodesUnreachable => one(Case::new(WRITING, Scene::block_its_port, &[DRAIN])),
        Code::NodesCutOff => one(Case::new(REPLICATING, Scene::block_its_calls, &[DRAIN])),
        Code::LinksBroken => one(repaired(WRITING, Scene::break_one_link, &["nodes list"])),
        Code::CopiesFailing => Engine(vec![
            Case::new(ALL, |scene| scene.fail_copies(CopyFault::Store), &[DRAIN]),
            Case::new(ALL, |scene| scene.fail_copies(CopyFault::DiskFull), &[DRAIN]),
            repaired(REPLICATING, |scene| scene.fail_copies(CopyFault::Index), WAIT),
        ]),
        Code::CopiesNotServing => one(repaired(ATTACHED, |scene| scene.data().serving.as_mut().unwrap().opening = vec![scene.shard], WAIT)),
        Code::OpensFailed => one(repaired(ATTACHED, |scene| scene.data().serving.as_mut().unwrap().open_error = Some("denied".to_owned()), &["nodes show"])),
        Code::AddressUnreachable => one(repaired(ATTACHED, |scene| scene.data().serving.as_mut().unwrap().address_error = Some("refused".to_owned()), &["nodes list"])),
        Code::DiskStalled => one(repaired(REPLICATING, |scene| scene.world.stall(scene.node.as_str()), WAIT)),
        Code::DisksSlow => one(repaired(REPLICATING, Scene::slow_down_all_disks, WAIT)),
        Code::NodeSlow => one(repaired(REPLICATING, Scene::slow_down, WAIT)),
        Code::DiskWatermark => Engine(vec![Case::new(ALL, Scene::fill_disk, &[DRAIN]), Case::new(ALL, Scene::fill_disks, &[RAISE])]),
        Code::MemoryWatermark => one(repaired(ALL, Scene::fill_memory, &["nodes list"])),
        Code::IndexVersionsMixed => one(Case::new(REPLICATING, Scene::mix_index_versions, WAIT).after(Scene::upgrade_all)),
        Code::MinInSyncNotEnforced => one(Case::new(WRITING, Scene::require_both_copies, &["nodes list"]).after(Scene::upgrade_all)),
        Code::RowsLost => one(repaired(REPLICATING, |scene| scene.damage("lost_rows"), &["shards verify"])),
        Code::RowsDamaged => one(repaired(REPLICATING, |scene| scene.damage("damaged_rows"), &["shards verify"])),
        Code::RowsDiffer => one(repaired(REPLICATING, |scene| scene.damage("differing_rows"), &["shards verify"])),
        Code::RowsDisplaced => Processes("cluster/operator/displaced.rs", "replica_that_is_filled_again_keeps_them"),
        Code::FilesDamaged => one(repaired(REPLICATING, |scene| scene.damage("found_files"), &["nodes list"])),
        Code::CompactionBlocked => one(repaired(REPLICATING, Scene::block_compaction, &["nodes list"])),
        Code::DamageRepaired => NoCommand("it reports a past repair for a day, and the command only shows its events"),

        // Shards.
        Code::ShardsUnassigned => one(Case::new(ALL, |scene| *scene = Scene::without_nodes(scene.kind, 2), WAIT).after(Scene::add_nodes)),
        Code::ShardsUnavailable => Engine(vec![
            repaired(OWN_DISK, Scene::kill_all, &["shards list"]),
            repaired(SHARED, Scene::kill_all, &["nodes list"]),
        ]),
        Code::ShardsNotServed => Engine(vec![
            repaired(WRITING, Scene::fail_a_shard_everywhere, EXPLAIN),
            repaired(ATTACHED, Scene::stop_polling_everywhere, WAIT),
        ]),
        Code::ShardsDegraded => Engine(vec![
            Case::new(COPIED, Scene::kill, EXPLAIN).passing(),
            Case::new(COPIED, Scene::kill_while_paused, &[RESUME]),
            Case::new(COPIED, Scene::kill_beside_full_disks, &[RAISE]),
        ]),
        Code::BelowMinInSync => Engine(vec![
            repaired(WRITING, Scene::lose_a_required_copy, EXPLAIN),
            Case::new(WRITING, Scene::lose_a_required_copy, EXPLAIN).then("settings set min_in_sync=1"),
        ]),
        Code::CopiesSetBack => one(repaired(REPLICATING, Scene::roll_back, EXPLAIN).then("shards force-primary 0 --node NODE --accept-data-loss")),
        Code::WithoutQuorumUnset => one(Case::new(REPLICATING, Scene::upgrade_an_old_cluster, &["settings set without_quorum"])),

        // Migrations and splits.
        Code::RebalancingPaused => one(Case::new(ALL, Scene::pause, &[RESUME])),
        Code::BalancingOff => one(Case::new(ALL, Scene::disable_balancing, &["rebalance policy set enabled=true"])),
        Code::TimeZoneUnknown => one(Case::new(REPLICATING, |scene| scene.world.set_window_in_unknown_zone(), &["settings set balance_window=off"])),
        Code::DrainStalled => Engine(vec![Case::new(ALL, Scene::drain_while_paused, &[RESUME]), repaired(ALL, Scene::stall_a_drain, EXPLAIN)]),
        Code::MigrationsStalled => one(repaired(ALL, Scene::stall_a_drain, &["migrations show"])),
        Code::MigrationsFailed => one(repaired(ALL, Scene::fail_migrations, EXPLAIN)),
        Code::ShardsSplitting => one(repaired(WRITING, Scene::split_slowly, &["shards list"])),
        Code::SplitsBlocked => Engine(vec![
            Case::new(WRITING, Scene::grow_while_paused, &[RESUME]),
            Case::new(REPLICATING, Scene::split_in_vain, &["shards split"]),
        ]),
        Code::SplitsFailing => one(Case::new(WRITING, Scene::cancel_splits, EXPLAIN).then("shards split 0")),
        Code::SplitsLackMemory => one(repaired(REPLICATING, Scene::grow_without_memory, EXPLAIN)),

        // Collections.
        Code::CollectionsCreating => one(repaired(REPLICATING, Scene::create_slowly, &["collections show"])),
        Code::CollectionError => one(repaired(REPLICATING, |scene| scene.report_about_docs("errors"), &["collections show"])),
        Code::ConfigUnsuitable => one(repaired(REPLICATING, |scene| scene.report_about_docs("notices"), &["collections show"])),
        Code::CollectionLacksNodes => one(Case::new(REPLICATING, Scene::leave_one_eligible_node, &["collections show"]).after(|scene| scene.set_rules(&json!({}), &json!({})))),
        Code::CopiesMisplaced => one(Case::new(REPLICATING, Scene::exclude_a_holder, &[RESUME])),
        Code::PreferenceUnmatched => one(Case::new(REPLICATING, Scene::prefer_an_unknown_rack, &["collections show"]).after(|scene| scene.run("nodes set --rack=new NODE"))),
        Code::PreferenceUnmet => one(Case::new(REPLICATING, Scene::prefer_another_node_while_paused, &[RESUME])),
        Code::DroppedCopiesMissing => one(repaired(REPLICATING, Scene::drop_and_kill, &["shards list"])),
        Code::DroppedWithoutDeadline => Processes("cluster/operator/advice.rs", "advice_after_a_restore_leads_back_to_health"),
        Code::RestoreUnfinished => Processes("cluster/vector_backups/unfinished.rs", "abandoned_restore_no_longer_degrades_health_or_stops_backups"),
        Code::CollectionsOrphaned => NoCommand(NEEDS_RESTORE),
        Code::CollectionDropped => NoCommand("it is the intended state of a collection, and the command only shows it"),

        // Restores.
        Code::Suspended => one(Case::new(ALL, Scene::restore, &["cluster resume --dry-run"]).then("cluster resume")),
        Code::DataNodesBack => one(Case::new(ALL, Scene::restore, &["cluster resume"])),
        Code::DataNodesMissing => one(repaired(ALL, Scene::restore_alone, &["cluster resume --dry-run"])),
        Code::WrongDisks => one(Case::new(OWN_DISK, Scene::restore_with_empty_disk, &["cluster resume --dry-run"]).after(Scene::start_with_own_disk)),
        Code::ForeignDataNodes | Code::NodesAhead | Code::EpochsBehind | Code::ShardIdsLow => NoCommand(NEEDS_RESTORE),
        Code::DataNodesRefused => Processes("security/restored.rs", "restore_keeps_later_revocations_and_waits_for_a_refused_node"),
        Code::OtherRestore => Processes("cluster/operator/control_nodes/restores.rs", "printed_command_adopts_the_data_nodes_of_a_later_restore"),

        // Control nodes.
        Code::ControlNodesGone => Processes(CONTROL_NODES, "printed_commands_replace_and_remove_dead_voters"),
        Code::QuorumInOneZone | Code::ControlNodesInMaintenance => Processes(CONTROL_NODES, "printed_commands_spread_the_voters_and_end_the_maintenance_of_a_zone"),
        Code::NoLeader => Processes(CONTROL_NODES, "survivor_shows_its_state_and_its_backup_restores_the_cluster"),
        Code::LeaderOverloaded => Processes(CONTROL_NODES, "printed_command_moves_the_leadership_off_a_starved_machine"),
        Code::ClassFull => NoCommand(ONLY_SHOWS),
        Code::UpgradePending => Processes("upgrade/rolling.rs", "a_manual_upgrade_can_be_undone_until_the_operator_finishes_it"),
        Code::NotFounded | Code::ControlNodesUnheard | Code::ControlQuorumStalled | Code::ControlDiskFull
        | Code::ControlDiskStalled | Code::ControlLogStalled | Code::ControlPeerPortBlocked
        | Code::ControlClientPortBlocked | Code::CertificateRefused => NoCommand(ONLY_WAITS),
        Code::NoSpareVoter | Code::EvenVoters | Code::ControlLinksSlow | Code::Removed => NoCommand(ONLY_SHOWS),

        // Security.
        Code::SecurityNotEnforced | Code::RotationUnfinished => Processes(SECURITY, "printed_commands_enforce_security_and_finish_a_rotation"),
        Code::CaMoveUnfinished => Processes("security/external_moves.rs", "built_in_cluster_moves_without_failed_requests"),
        Code::CertificateEnds => Processes(SECURITY, "printed_command_replaces_a_ca_that_ends"),
        Code::CaNotYetValid => NoCommand("only 0.1.0 created such a CA; its command is that of `certificate_ends`"),
        Code::ClockDiffers | Code::CasDiffer | Code::SecurityFiles => NoCommand(ONLY_SHOWS),
    }
}
