use std::time::Duration;

use bytes::Bytes;

use super::*;
use crate::config::Timing;

/// Kills the leader seven times. Returns the times until the next committed write, ascending.
async fn kill_leaders(mut cluster: Cluster) -> Vec<Duration> {
    cluster.start_all(&[0, 1, 2]).await;
    let mut times = Vec::new();
    for round in 0..7 {
        cluster.put("round", &round.to_string()).await;
        cluster.converge("round", &round.to_string()).await;
        let leader = cluster.leader().await;
        cluster.crash(leader, round);
        let begun = tokio::time::Instant::now();
        cluster.put("after", &round.to_string()).await;
        times.push(begun.elapsed());
        cluster.start(leader).await;
    }
    times.sort();
    times
}

/// Uses the default timing, in virtual time.
#[tokio::test(start_paused = true)]
async fn a_killed_leader_is_replaced_soon() {
    let mut cluster = Cluster::in_memory(3);
    cluster.adjust = |_, config| config.timing = Timing::default();
    let times = kill_leaders(cluster).await;
    assert!(times[3] < Duration::from_millis(50), "{times:?}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn killed_leaders_are_replaced_over_sockets() {
    assert_eq!(kill_leaders(Cluster::over_http(3)).await.len(), 7);
}

/// Of five nodes, one is dead and the leader reaches only one follower. The three connected followers need that follower's vote,
/// which the old leader's heartbeats must not withhold forever.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn majority_elects_leader_while_old_leader_reaches_one_follower() {
    let mut cluster = Cluster::in_memory(5);
    cluster.start_all(&[0, 1, 2, 3, 4]).await;
    cluster.put("a", "1").await;
    cluster.converge("a", "1").await;
    let old = cluster.leader().await;
    let others: Vec<usize> = (0..5).filter(|at| *at != old).collect();
    cluster.crash(others[0], 1);
    cluster.cut(old, others[2]);
    cluster.cut(old, others[3]);
    eventually("another leader", async || {
        others[1..].iter().any(|at| cluster.node(*at).leadership().borrow().mine.is_some())
    })
    .await;
    cluster.put("a", "2").await;
}

/// With two voters, the target of a transfer dies and restarts. The old leader serves nothing during the transfer, so an
/// election must end it.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn election_ends_a_transfer_whose_target_crashed() {
    let mut cluster = Cluster::in_memory(2);
    cluster.start_all(&[0, 1]).await;
    cluster.put("a", "1").await;
    cluster.converge("a", "1").await;
    let (old, next) = (cluster.leader().await, 1 - cluster.leader().await);
    let raft_id = cluster.node(next).raft_id();
    let before = cluster.node(old).leadership().borrow().mine;
    cluster.crash(next, 1);
    cluster.node(old).core.raft.trigger().transfer_leader(raft_id).await.unwrap();
    cluster.start(next).await;
    eventually("a leader in a later term", async || {
        cluster.running().any(|(_, node)| node.leadership().borrow().mine > before)
    })
    .await;
    cluster.put("a", "2").await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_proposal_over_the_limit_is_refused() {
    let mut cluster = Cluster::in_memory(1);
    cluster.adjust = |_, config| config.seeds.clear();
    cluster.start(0).await;
    cluster.put("a", "1").await;
    let huge = Bytes::from(vec![b'x'; (16 << 20) + 1]);
    let refused = cluster.node(0).propose(huge).await;
    assert!(matches!(refused, Err(crate::error::ProposeError::TooLarge { .. })), "{refused:?}");
}
