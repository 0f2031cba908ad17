//! Clusters with the default timing on slow networks and disks, in virtual time.

use std::time::Duration;

use bytes::Bytes;
use tokio::time::{Instant, sleep};

use super::*;
use crate::config::Timing;

/// Starts a node for each round trip, given in milliseconds.
async fn start(round_trips_ms: &[u64]) -> Cluster {
    let mut cluster = Cluster::in_memory(round_trips_ms.len());
    cluster.adjust = |_, config| config.timing = Timing::default();
    cluster.set_round_trips(round_trips_ms);
    cluster.start_all(&Vec::from_iter(0..cluster.size)).await;
    cluster.put("a", "0").await;
    cluster.converge("a", "0").await;
    cluster
}

/// Checks that the leader stays through idle and busy periods, and that no write or read fails.
pub(super) async fn assert_stable(cluster: &Cluster) {
    let leader = cluster.node(cluster.leader().await);
    let term = leader.status().term;
    for round in 0..4 {
        sleep(Duration::from_secs(2)).await;
        leader.propose(Bytes::from(format!("a={round}"))).await.unwrap();
        for (at, node) in cluster.running() {
            assert_eq!(cluster.get(at, "a").await, Some(round.to_string()));
            assert_eq!(node.status().term, term);
        }
    }
}

/// Kills the leader, and returns the time until the next committed write.
async fn fail_over(cluster: &mut Cluster) -> Duration {
    let (leader, killed) = (cluster.leader().await, Instant::now());
    cluster.crash(leader, 1);
    cluster.put("after", "1").await;
    killed.elapsed()
}

#[tokio::test(start_paused = true)]
async fn slow_cluster_bootstraps_keeps_its_leader_and_fails_over() {
    for round_trips_ms in [&[50; 3][..], &[200; 3], &[200; 5], &[0, 0, 200], &[0, 0, 50, 200, 200]] {
        let mut cluster = start(round_trips_ms).await;
        assert_stable(&cluster).await;
        fail_over(&mut cluster).await;
        assert_stable(&cluster).await;
    }
}

#[tokio::test(start_paused = true)]
async fn leader_survives_a_sudden_rise_and_failover_is_fast_again_afterwards() {
    let mut times = Vec::new();
    for _ in 0..5 {
        let mut cluster = start(&[0; 3]).await;
        sleep(Duration::from_secs(2)).await;
        for round_trip_ms in [200, 0] {
            cluster.set_round_trips(&[round_trip_ms; 3]);
            assert_stable(&cluster).await;
        }
        times.push(fail_over(&mut cluster).await);
    }
    times.sort();
    assert!(times[2] < Duration::from_millis(500), "{times:?}");
}

#[tokio::test(start_paused = true)]
async fn leader_stays_when_its_quorum_suddenly_needs_a_distant_voter() {
    let mut cluster = start(&[0; 3]).await;
    let leader = cluster.leader().await;
    cluster.set_round_trips(&[0, 1, 2].map(|at| if at == (leader + 1) % 3 { 200 } else { 0 }));
    assert_stable(&cluster).await;
    let distant = cluster.node((leader + 1) % 3).raft_id();
    assert_eq!(cluster.node(leader).round_trips()[&distant], Some(Duration::from_millis(200)));
    cluster.crash((leader + 2) % 3, 1);
    assert_stable(&cluster).await;
}

#[tokio::test(start_paused = true)]
async fn leadership_transfer_reaches_its_target_over_slow_links() {
    let cluster = start(&[200; 3]).await;
    assert_stable(&cluster).await;
    let leader = cluster.leader().await;
    let target = cluster.node((leader + 1) % 3);
    cluster.node(leader).transfer(Some(target.raft_id())).await.unwrap();
    eventually("the target leads", async || target.leads()).await;
    assert_stable(&cluster).await;
}

/// Each disk operation takes up to 300 ms, so a vote takes longer than the default election timeout.
#[tokio::test(start_paused = true)]
async fn elections_end_although_votes_are_slow_to_sync() {
    let mut cluster = start(&[0; 3]).await;
    let disks: Vec<_> = cluster.members.values().map(|member| member.disk.clone()).collect();
    tokio::spawn(async move {
        for (is_stalled, ms) in [(true, 300), (false, 1)].into_iter().cycle() {
            disks.iter().for_each(|disk| disk.set_stalled(is_stalled));
            sleep(Duration::from_millis(ms)).await;
        }
    });
    fail_over(&mut cluster).await;
    assert_stable(&cluster).await;
}
