use std::slice::from_ref;

use ruvector_cluster_protocol::ids::MigrationId;
use ruvector_cluster_protocol::wire::{CopyFault, InSyncMember, Phase, Report, Role};

use super::*;
use crate::agent::ShardHost;

mod cluster;
mod rig;

use rig::{Does, Rig, assigned, in_phase, me, node};

fn done(report: &Report) -> (bool, Option<Phase>, Option<MigrationId>) {
    (report.done, report.phase, report.migration)
}

#[tokio::test(start_paused = true)]
async fn each_role_and_phase_maps_to_call_and_report() {
    let (lead, take) = (Role::Primary, Role::Learner);
    let table = [
        (in_phase(take, Phase::Preparing), "create"),
        (in_phase(lead, Phase::Preparing), "forward"),
        (in_phase(take, Phase::Copying), "copy"),
        (in_phase(lead, Phase::HandingOver), "hand_over"),
    ];
    for (assignment, call) in table {
        let mut rig = Rig::new();
        rig.install(from_ref(&assignment)).await;
        let (_, _, report) = rig.report().await;
        let migration = assignment.migration.unwrap();
        assert_eq!(done(&report), (true, Some(migration.phase), Some(migration.id)), "{call}");
        assert_eq!((report.shard, report.epoch), (assignment.shard, assignment.epoch));
        assert_eq!(rig.handler.calls(), ["assigned 0", &format!("{call} 0")]);
    }
    for silent in [
        in_phase(lead, Phase::Queued),
        in_phase(lead, Phase::Copying),
        in_phase(take, Phase::Admitting),
        in_phase(take, Phase::HandingOver),
        in_phase(Role::Replica, Phase::Copying),
        assigned(Role::Replica),
        assigned(lead),
    ] {
        let mut rig = Rig::new();
        rig.install(from_ref(&silent)).await;
        rig.passes(5_000).await;
        assert_eq!(rig.handler.calls(), ["assigned 0"], "{silent:?}");
        assert_eq!(rig.reports(), [], "{silent:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn initializing_retiring_and_admitting_have_their_own_reports() {
    let mut rig = Rig::new();
    rig.install(&[Assignment { founding: true, ..assigned(Role::Replica) }]).await;
    rig.passes(100).await;
    assert_eq!((rig.handler.calls().last().unwrap().as_str(), rig.reports().len()), ("create 0", 0));

    let mut rig = Rig::new();
    rig.install(&[Assignment { founding: true, in_sync_version: 7, ..assigned(Role::Primary) }]).await;
    let set = rig.report().await.2.in_sync_set.unwrap();
    let member = |n| InSyncMember { node: node(n), incarnation: Incarnation(10 + n) };
    assert_eq!((set.if_version, set.members), (7, vec![member(1), member(2)]));

    let mut rig = Rig::new();
    rig.install(&[in_phase(Role::Primary, Phase::Admitting)]).await;
    let report = rig.report().await.2;
    assert_eq!(rig.handler.calls(), ["assigned 0", "admit 0"]);
    assert_eq!((report.migration, report.phase), (Some(MigrationId(1)), Some(Phase::Admitting)));
    let set = report.in_sync_set.unwrap();
    assert_eq!((set.if_version, set.members), (1, vec![member(1), member(2), member(3)]));

    let mut rig = Rig::new();
    rig.install(&[assigned(Role::Retiring)]).await;
    assert!(rig.report().await.2.retired);
    assert_eq!(rig.handler.calls(), ["assigned 0", "delete 0"]);
}

/// The coordinator keeps the copy that a move replaces until the new primary's copy is listed, or for the whole failure timeout.
#[tokio::test(start_paused = true)]
async fn held_copies_are_inferred_if_handler_lists_none() {
    let held = |rig: &Rig| rig.host.held().iter().map(|held| held.id.0).collect::<Vec<_>>();
    for (assignment, expected) in [
        (assigned(Role::Primary), vec![0]),
        (assigned(Role::Replica), vec![0]),
        (assigned(Role::Learner), vec![]),
        (assigned(Role::Retiring), vec![]),
        (Assignment { founding: true, ..assigned(Role::Primary) }, vec![]),
        (Assignment { in_sync: vec![node(2)], ..assigned(Role::Replica) }, vec![]),
    ] {
        let mut rig = Rig::new();
        rig.install(from_ref(&assignment)).await;
        assert_eq!(held(&rig), expected, "{assignment:?}");
        rig.handler.stands(Standing { lost: true, ..Standing::default() });
        assert_eq!(held(&rig), [0; 0], "{assignment:?}");
    }
    let mut rig = Rig::new();
    rig.handler.does("assigned", Does::Fail(DutyError::Failed("No space left on device".to_owned())));
    rig.install(&[assigned(Role::Primary)]).await;
    assert_eq!(held(&rig), [0; 0], "it is not in force");
}

#[tokio::test(start_paused = true)]
async fn obsolete_call_is_cancelled_and_not_reported() {
    let mut rig = Rig::new();
    rig.handler.does("copy", Does::WaitForCancel);
    rig.install(&[in_phase(Role::Learner, Phase::Copying)]).await;
    rig.handler.until("copy 0").await;
    rig.install(&[in_phase(Role::Learner, Phase::Preparing)]).await;
    assert_eq!(done(&rig.report().await.2), (true, Some(Phase::Preparing), Some(MigrationId(1))));
    assert_eq!(rig.handler.calls(), ["assigned 0", "copy 0", "assigned 0", "copy 0 ends", "create 0"]);
    rig.passes(500).await;
    assert_eq!(rig.reports(), []);
}

#[tokio::test(start_paused = true)]
async fn unchanged_task_survives_new_assignment() {
    let mut rig = Rig::new();
    rig.handler.does("copy", Does::WaitForRelease);
    let copying = in_phase(Role::Learner, Phase::Copying);
    rig.install(from_ref(&copying)).await;
    rig.handler.until("copy 0").await;
    rig.install(&[Assignment { in_sync_version: 9, ..copying.clone() }]).await;
    rig.install(from_ref(&copying)).await;
    rig.passes(10_000).await;
    assert_eq!(rig.handler.count("copy 0"), 1);
    rig.handler.release();
    assert!(rig.report().await.2.done);
    // A different source means a new call, and so does a restarted source.
    let mut moved = copying;
    moved.copies[0].incarnation = Incarnation(99);
    rig.install(&[moved]).await;
    rig.passes(100).await;
    assert_eq!(rig.handler.count("copy 0"), 2);
}

#[tokio::test(start_paused = true)]
async fn overdue_cancelled_call_is_awaited_and_flagged() {
    let mut rig = Rig::new();
    rig.handler.does("copy", Does::WaitForRelease);
    rig.install(&[in_phase(Role::Learner, Phase::Copying)]).await;
    rig.handler.until("copy 0").await;
    rig.install(&[assigned(Role::Retiring)]).await;
    rig.passes(4_000).await;
    assert_eq!(rig.host.overdue(), []);
    rig.passes(2_000).await;
    assert_eq!(rig.host.overdue(), [ShardId(0)]);
    assert_eq!(rig.handler.count("delete 0"), 0, "never two calls of a shard at a time");
    rig.handler.release();
    assert!(rig.report().await.2.retired);
    assert_eq!(rig.host.overdue(), []);
    assert_eq!(rig.handler.most_at_once(), 1);
}

#[tokio::test(start_paused = true)]
async fn failures_are_retried_and_reported_in_migrations() {
    let words = || DutyError::Failed("the disk is on fire".to_owned());
    for (error, reported) in
        [(DutyError::Gap, "gap"), (DutyError::NoAnswer, "no_answer"), (words(), "the disk is on fire")]
    {
        let mut rig = Rig::new();
        rig.handler.does("forward", Does::Fail(error));
        rig.install(&[in_phase(Role::Primary, Phase::Preparing)]).await;
        let report = rig.report().await;
        assert_eq!(report.2.error.as_deref(), Some(reported));
        rig.accept(&report).await;
        // A restart during `preparing` leaves the assignment unchanged, so only a retry of the call can make progress.
        assert!(rig.report().await.2.done, "{reported}");
        assert_eq!(rig.handler.count("forward 0"), 2);
    }
    for (assignment, call, error) in [
        (in_phase(Role::Primary, Phase::Preparing), "forward", DutyError::Later("busy".to_owned())),
        (assigned(Role::Retiring), "delete", words()),
        (Assignment { founding: true, ..assigned(Role::Primary) }, "found", DutyError::NoAnswer),
    ] {
        let mut rig = Rig::new();
        for _ in 0..3 {
            rig.handler.does(call, Does::Fail(error.clone()));
        }
        rig.install(&[assignment]).await;
        let report = rig.report().await.2;
        assert!(report.done || report.retired || report.in_sync_set.is_some(), "{report:?}");
        assert_eq!((report.error, rig.handler.count(&format!("{call} 0"))), (None, 4));
    }
}

#[tokio::test(start_paused = true)]
async fn handler_panic_counts_as_failure() {
    let mut rig = Rig::new();
    rig.handler.does("copy", Does::Panic);
    rig.install(&[in_phase(Role::Learner, Phase::Copying)]).await;
    assert_eq!(rig.report().await.2.error.as_deref(), Some("the handler panicked"));
    assert!(rig.report().await.2.done);
}

#[tokio::test(start_paused = true)]
async fn reports_repeat_only_after_response_or_timeout() {
    let mut rig = Rig::new();
    rig.install(&[in_phase(Role::Learner, Phase::Preparing)]).await;
    let first = rig.report().await;
    rig.passes(20_000).await;
    assert_eq!(rig.reports(), [], "one without an answer is in flight");
    rig.passes(15_000).await;
    assert_eq!(rig.reports(), from_ref(&first.2), "its batch was refused as a whole");
    rig.accept(&first).await;
    rig.passes(900).await;
    let second = rig.report().await;
    assert_eq!(second.2, first.2);
    rig.accept(&second).await;
    rig.passes(3_000).await;
    assert_eq!(rig.reports().len(), 1);
    assert_eq!(rig.handler.count("create 0"), 1, "only the report is repeated");
    rig.install(&[]).await;
    rig.passes(60_000).await;
    assert_eq!(rig.reports(), []);
}

#[tokio::test(start_paused = true)]
async fn progress_is_reported_periodically() {
    let mut rig = Rig::new();
    rig.handler.does("copy", Does::Progress(vec![(10, 100), (20, 100), (30, 100)], 400));
    rig.handler.does("copy", Does::Nothing);
    rig.install(&[in_phase(Role::Learner, Phase::Copying)]).await;
    let first = rig.report().await;
    assert_eq!((first.2.bytes_done, first.2.bytes_total, first.2.done), (Some(10), Some(100), false));
    rig.accept(&first).await;
    let second = rig.report().await;
    assert_eq!((second.2.bytes_done, second.2.done), (Some(30), false));
    assert!(rig.report().await.2.done);
}

#[tokio::test(start_paused = true)]
async fn task_limits_reserve_capacity_for_hand_overs() {
    let options = HandlerOptions { max_duties: 4, max_long_duties: 2, ..HandlerOptions::default() };
    let mut rig = Rig::with(options);
    (0..10).for_each(|_| rig.handler.does("copy", Does::WaitForRelease));
    let at = |shard, assignment| Assignment { shard: ShardId(shard), ..assignment };
    let mut all: Vec<Assignment> =
        (0..10).map(|shard| at(shard, in_phase(Role::Learner, Phase::Copying))).collect();
    rig.install(&all).await;
    rig.passes(1_000).await;
    assert_eq!(rig.handler.most_at_once(), 2);
    all.extend((10..30).map(|shard| at(shard, in_phase(Role::Primary, Phase::HandingOver))));
    rig.install(&all).await;
    rig.passes(1_000).await;
    let handed = rig.reports().iter().filter(|report| report.phase == Some(Phase::HandingOver)).count();
    assert_eq!(handed, 20);
    // A queued task does not start once it is obsolete.
    let (moot, rest) = (all.remove(9), all);
    rig.install(&rest).await;
    for _ in 0..9 {
        rig.handler.release();
        rig.passes(100).await;
    }
    assert_eq!(rig.reports().iter().filter(|report| report.done).count(), 9);
    assert_eq!(rig.handler.count(&format!("copy {}", moot.shard)), 0);
    assert!(rig.handler.most_at_once() <= 4);
}

#[tokio::test(start_paused = true)]
async fn new_session_restarts_tasks_and_unassigns_old_shards() {
    let mut rig = Rig::new();
    rig.handler.does("copy", Does::WaitForCancel);
    let other = Assignment { shard: ShardId(1), ..in_phase(Role::Learner, Phase::Preparing) };
    rig.install(&[in_phase(Role::Learner, Phase::Copying), other.clone()]).await;
    assert!(rig.report().await.2.done);
    rig.host.pause().await;
    rig.passes(5_000).await;
    assert_eq!((rig.handler.count("session_ended"), rig.handler.count("copy 0 ends")), (1, 1));
    assert_eq!(rig.reports(), [], "nothing is said between sessions");
    rig.host.begin(Incarnation(12)).await;
    rig.install_in_new_session(&[other]).await;
    let (incarnation, _, report) = rig.report().await;
    assert_eq!((incarnation, report.done), (Incarnation(12), true));
    assert_eq!((rig.handler.count("create 1"), rig.handler.count("unassigned 0")), (2, 1));
}

#[tokio::test(start_paused = true)]
async fn no_task_starts_before_assignment_is_installed() {
    let mut rig = Rig::new();
    rig.handler.does("assigned", Does::Fail(DutyError::Gap));
    let copying = in_phase(Role::Learner, Phase::Copying);
    assert!(rig.try_install(from_ref(&copying)).await.is_err());
    rig.passes(5_000).await;
    assert_eq!(rig.handler.count("copy 0"), 0);
    rig.install_in_new_session(&[copying]).await;
    assert!(rig.report().await.2.done);
}

#[tokio::test(start_paused = true)]
async fn primary_proposes_and_withdraws_in_sync_set() {
    let mut rig = Rig::new();
    rig.install(&[assigned(Role::Primary)]).await;
    rig.handler.stands(Standing { in_sync: Some(vec![me()]), ..Standing::default() });
    let asked = rig.report().await;
    let members = |report: &Report| -> Vec<NodeId> {
        let set = report.in_sync_set.as_ref().unwrap();
        assert_eq!(set.if_version, 1);
        set.members.iter().map(|member| member.node.clone()).collect()
    };
    assert_eq!(members(&asked.2), [me()]);
    // The outcome is unknown, so nothing else is proposed. Then the proposal is rejected, and the other copy responds again.
    rig.handler.stands(Standing::default());
    rig.passes(5_000).await;
    assert_eq!(rig.reports(), []);
    rig.refuse(&asked, "conflict").await;
    assert_eq!(members(&rig.report().await.2), [me(), node(2)], "so that the first one is out of date");
    rig.install(&[Assignment { in_sync_version: 2, ..assigned(Role::Primary) }]).await;
    rig.passes(60_000).await;
    assert_eq!(rig.reports(), []);
}

#[tokio::test(start_paused = true)]
async fn lost_copy_and_broken_stream_are_reported() {
    let mut rig = Rig::new();
    rig.install(&[assigned(Role::Replica)]).await;
    rig.handler.stands(Standing { lost: true, ..Standing::default() });
    rig.host.nudge(ShardId(0));
    assert!(rig.report().await.2.lost);

    let mut rig = Rig::new();
    rig.handler.stands(Standing { broken: Some(DutyError::NoAnswer), ..Standing::default() });
    rig.install(&[in_phase(Role::Primary, Phase::Copying)]).await;
    assert_eq!(rig.report().await.2.error.as_deref(), Some("no_answer"));
    rig.install(&[in_phase(Role::Primary, Phase::Admitting)]).await;
    rig.passes(5_000).await;
    let reports = rig.reports();
    assert!(!reports.is_empty());
    assert!(
        reports.iter().all(|report| report.error.is_some() && report.in_sync_set.is_none()),
        "{reports:?}"
    );
}

#[tokio::test(start_paused = true)]
async fn close_awaits_tasks_and_starts_none() {
    let mut rig = Rig::new();
    rig.handler.does("copy", Does::WaitForCancel);
    rig.install(&[in_phase(Role::Learner, Phase::Copying)]).await;
    rig.handler.until("copy 0").await;
    rig.host.close().await;
    assert_eq!(rig.handler.count("copy 0 ends"), 1);
    rig.install(&[in_phase(Role::Learner, Phase::Preparing)]).await;
    rig.passes(1_000).await;
    assert_eq!(rig.handler.count("create 0"), 0);
}

#[tokio::test(start_paused = true)]
async fn host_keeps_generation_if_handler_does_not() {
    let rig = Rig::new();
    assert_eq!(rig.host.generation(), 0);
    rig.host.save_generation(3).await.unwrap();
    assert_eq!(rig.host.generation(), 3);
}

#[tokio::test(start_paused = true)]
async fn full_disk_is_reported_and_install_is_retried() {
    let mut rig = Rig::new();
    let full = || Does::Fail(DutyError::Failed("No space left on device (os error 28)".to_owned()));
    (0..5).for_each(|_| rig.handler.does("assigned", full()));
    let copying = in_phase(Role::Learner, Phase::Copying);
    rig.try_install(from_ref(&copying)).await.unwrap();
    let failing = rig.host.trouble().failing;
    assert_eq!((failing.len(), failing[0].shard, failing[0].cause), (1, ShardId(0), CopyFault::DiskFull));
    assert_eq!(rig.handler.count("copy 0"), 0, "nothing is begun before it is in force");
    assert!(rig.report().await.2.done);
    assert_eq!(rig.handler.count("assigned 0"), 6);
    assert!(rig.host.trouble().is_none());
}
