//! Slow and hung disks, in virtual time.

use std::time::Duration;

use tokio::time::{Instant, sleep, timeout};

use super::slow_links::assert_stable;
use super::*;
use crate::config::Timing;
use crate::error::{FatalError, MembershipError};
use crate::fitness::{MemberFault, Response};
use crate::member::MemberRole;
use crate::membership::Seat;

/// An election and its first entry take about 10 syncs. Each split vote adds up to 8.
const FAILOVER_SYNCS: u32 = 40;

#[tokio::test(start_paused = true)]
async fn slow_disks_elect_a_leader_and_are_no_fault() {
    // The voters, those with slow disks, and the seconds for a sync. The disks turn slow just as the idle leader dies.
    for (size, slow, seconds) in [(3, 2, 1), (3, 2, 3), (3, 1, 3), (5, 4, 1), (5, 4, 3), (5, 2, 1)] {
        let (mut cluster, old) = Cluster::with_default_timing(size).await;
        let (sync, killed) = (Duration::from_secs(seconds), Instant::now());
        (1..=slow).for_each(|n| cluster.members[&((old + n) % size)].disk.set_sync_time(Some(sync)));
        cluster.crash(old, 1);
        while !cluster.running().any(|(_, node)| node.leads()) {
            assert!(killed.elapsed() < sync * FAILOVER_SYNCS, "{slow} of {size}: {:?}", cluster.describe());
            assert!(cluster.running().all(|(_, node)| node.core.faults().is_empty()));
            sleep(Duration::from_millis(100)).await;
        }
        println!("{slow} of {size} at {sync:?}: a leader after {:?}", killed.elapsed());
        assert_stable(&cluster).await;
    }
}

#[tokio::test(start_paused = true)]
async fn idle_follower_with_a_hung_disk_counts_for_nothing_until_it_recovers() {
    let (cluster, leader) = Cluster::with_default_timing(3).await;
    let (hung, other) = ((leader + 1) % 3, (leader + 2) % 3);
    let id = |at| cluster.node(at).raft_id();
    sleep(Duration::from_secs(2)).await;
    cluster.members[&hung].disk.set_syncs_held(true);
    cluster.wait_for_fault(hung, Some(MemberFault::DiskStalled)).await;
    let node = cluster.node(leader);
    assert_eq!(node.successor(None).await.unwrap(), Some(id(other)));
    let refusal = node.transfer(Some(id(hung))).await.unwrap_err().to_string();
    assert!(refusal.contains("its disk has stalled"), "{refusal}");
    assert!(matches!(node.remove_member(id(other)).await, Err(MembershipError::QuorumLost { .. })));

    cluster.members[&hung].disk.set_syncs_held(false);
    cluster.wait_for_fault(hung, None).await;
    node.remove_member(id(other)).await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn leader_with_a_hung_disk_gives_up_its_role_and_still_shuts_down() {
    for size in [3, 5] {
        let (mut cluster, old) = Cluster::with_default_timing(size).await;
        cluster.members[&old].disk.set_syncs_held(true);
        cluster.put("a", "1").await;
        eventually("the leader resigns", async || !cluster.node(old).leads()).await;
        cluster.put("a", "2").await;
        cluster.wait_for_fault(old, Some(MemberFault::DiskStalled)).await;
        timeout(cluster::TIMEOUT, cluster.stop(old)).await.unwrap();
        cluster.start(old).await;
        cluster.converge("a", "2").await;
    }
}

#[tokio::test(start_paused = true)]
async fn node_that_hangs_in_a_vote_forgets_the_old_leader_and_recovers() {
    let (mut cluster, old) = Cluster::with_default_timing(5).await;
    let hung = (old + 1) % 5;
    cluster.members[&hung].disk.set_syncs_held(true);
    cluster.crash(old, 1);
    cluster.put("a", "1").await;
    cluster.wait_for_fault(hung, Some(MemberFault::DiskStalled)).await;
    assert_eq!(cluster.node(hung).status().leader, None);
    cluster.members[&hung].disk.set_syncs_held(false);
    cluster.converge("a", "1").await;
    assert_stable(&cluster).await;
}

#[tokio::test(start_paused = true)]
async fn leader_keeps_serving_reads_if_most_disks_hang() {
    for hung in [2, 3] {
        let (cluster, leader) = Cluster::with_default_timing(3).await;
        let leadership = cluster.node(leader).leadership().borrow().mine.unwrap();
        for is_held in [true, false] {
            (0..hung).for_each(|n| cluster.members[&((leader + n) % 3)].disk.set_syncs_held(is_held));
            cluster.wait_for_fault(leader, is_held.then_some(MemberFault::DiskStalled)).await;
            sleep(Duration::from_secs(5)).await;
            cluster.node(leader).confirm(leadership).await.unwrap();
        }
    }
}

#[tokio::test(start_paused = true)]
async fn stalled_log_is_noticed_although_it_stops_the_commit_index() {
    let (mut cluster, leader) = Cluster::with_default_timing(3).await;
    let hung = (leader + 1) % 3;
    cluster.crash((leader + 2) % 3, 1);
    cluster.members[&hung].disk.set_syncs_held(true);
    let (node, id) = (cluster.node(leader), cluster.node(hung).raft_id());
    assert!(node.propose("a=1".into()).await.is_err());
    eventually("the log counts as stalled", async || {
        // The member's own report of its disk would hide the progress of its log.
        node.core.fitness().observe_response(id, Some(Response { report: None, is_disk_full: false }));
        node.core.faults().get(&id) == Some(&MemberFault::LogStalled)
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn learner_is_not_promoted_while_its_disk_hangs() {
    let (cluster, leader) = Cluster::with_default_timing(3).await;
    let (node, at) = (cluster.node(leader), (leader + 1) % 3);
    let has_learner = || node.members().iter().any(|member| member.role == MemberRole::Learner);
    node.add_member(cluster.node(at).info(), 1, Seat::Learner).await.unwrap();
    cluster.members[&at].disk.set_syncs_held(true);
    cluster.wait_for_fault(at, Some(MemberFault::DiskStalled)).await;
    node.add_member(cluster.node(at).info(), 1, Seat::Voter).await.unwrap();
    sleep(Duration::from_secs(2)).await;
    assert!(has_learner());
    cluster.members[&at].disk.set_syncs_held(false);
    eventually("the learner is promoted", async || !has_learner()).await;
}

#[tokio::test(start_paused = true)]
async fn disk_probes_change_no_byte_and_a_failed_one_stops_the_node() {
    let (cluster, leader) = Cluster::with_default_timing(3).await;
    let disk = &cluster.members[&leader].disk;
    let log = || disk.content("wal-0000000000000001.log").unwrap();
    sleep(Duration::from_secs(1)).await;
    let (before, syncs) = (log(), disk.syncs());
    eventually("the disk is probed", async || disk.syncs() > syncs + 2).await;
    assert!(log() == before);
    disk.fail_syncs();
    let fatal = timeout(cluster::TIMEOUT, cluster.node(leader).fatal()).await.unwrap();
    assert!(matches!(fatal, FatalError::Storage(_)), "{fatal}");
}

#[tokio::test(start_paused = true)]
async fn spare_replaces_a_voter_that_responds_while_its_disk_hangs() {
    let mut cluster = Cluster::in_memory(4);
    cluster.adjust = |_, config| {
        config.timing = Timing::default();
        config.max_voters = 3;
        config.replace_voter_after_ms = Some(3_000);
    };
    cluster.start_all(&[0, 1, 2, 3]).await;
    cluster.put("a", "1").await;
    cluster.converge("a", "1").await;
    let leader = cluster.leader().await;
    let is_voter =
        |at: usize| crate::voters::is_voter(&cluster.node(leader).members(), cluster.node(at).raft_id());
    let spare = (0..4).find(|at| !is_voter(*at)).unwrap();
    let hung = (0..4).find(|at| *at != leader && *at != spare).unwrap();
    cluster.members[&hung].disk.set_syncs_held(true);
    cluster.wait_for_fault(hung, Some(MemberFault::DiskStalled)).await;
    assert!(is_voter(hung));
    eventually("the swap", async || is_voter(spare) && !is_voter(hung)).await;
}
