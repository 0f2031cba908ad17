use std::time::Duration;

use bytes::Bytes;

use super::*;
use crate::config::Timing;
use crate::memory::Blocked;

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

/// Starts nodes whose timer takes over 3 s to replace a leader. Returns the leader, and the followers in the order of their
/// turns. The leader's port ignores test connections, so its death goes unnoticed.
async fn cluster_with_slow_timer(size: usize) -> (Cluster, usize, Vec<usize>) {
    let mut cluster = Cluster::in_memory(size);
    cluster.adjust = |_, config| {
        config.timing = Timing { election_min_ms: 1_500, election_max_ms: 2_000, ..Timing::default() };
    };
    cluster.start_all(&Vec::from_iter(0..size)).await;
    cluster.put("a", "1").await;
    cluster.converge("a", "1").await;
    let leader = cluster.leader().await;
    let mut followers: Vec<usize> = (0..size).filter(|at| *at != leader).collect();
    followers.sort_by_key(|at| cluster.node(*at).raft_id());
    cluster.set_blocked(&cluster.peer(leader), Blocked::NewConnections);
    (cluster, leader, followers)
}

/// Kills the leader. `late` notices after `delay`, and the others at once. Returns the number of terms until there is a new leader.
async fn kill_leader(cluster: &mut Cluster, leader: usize, late: usize, delay: Duration) -> u64 {
    let before = cluster.node(leader).leadership().borrow().term;
    cluster.crash(leader, 1);
    tokio::time::sleep(Duration::from_millis(5)).await;
    cluster.set_blocked(&cluster.peer(leader), Blocked::Nothing);
    for (_, node) in cluster.running().filter(|(at, _)| *at != late) {
        node.core.leader_stream_ended.notify_one();
    }
    tokio::time::sleep(delay).await;
    cluster.node(late).core.leader_stream_ended.notify_one();
    let elected = tokio::time::timeout(Duration::from_secs(1), cluster.leader()).await;
    let elected =
        elected.unwrap_or_else(|_| panic!("with a delay of {delay:?}, the election waits for the timer"));
    cluster.node(elected).leadership().borrow().term - before
}

#[tokio::test(start_paused = true)]
async fn split_vote_after_a_kill_does_not_wait_for_the_timer() {
    let mut splits = 0;
    for delay_ms in [0, 5, 9, 10, 11, 20, 30, 40] {
        for late in [0, 1] {
            let (mut cluster, leader, followers) = cluster_with_slow_timer(3).await;
            let delay = Duration::from_millis(delay_ms);
            let terms = kill_leader(&mut cluster, leader, followers[late], delay).await;
            assert!(terms <= 2, "{terms} terms with a delay of {delay:?}");
            splits += terms - 1;
        }
    }
    assert!(splits > 0, "no turns coincided");
}

/// The disks turn slow at the kill, so the turns are too short for a campaign.
#[tokio::test(start_paused = true)]
async fn five_voters_with_slow_disks_replace_a_killed_leader_before_the_timer() {
    for sync_ms in [0, 5, 15] {
        for delay_ms in [0, 10, 20, 30] {
            let (mut cluster, leader, followers) = cluster_with_slow_timer(5).await;
            for at in &followers {
                cluster.members[at].disk.set_sync_time(Some(Duration::from_millis(sync_ms)));
            }
            kill_leader(&mut cluster, leader, followers[0], Duration::from_millis(delay_ms)).await;
        }
    }
}

#[tokio::test(start_paused = true)]
async fn follower_with_the_longest_log_campaigns_until_the_other_has_noticed() {
    let (mut cluster, leader, followers) = cluster_with_slow_timer(3).await;
    cluster.cut(leader, followers[1]);
    cluster.put("a", "2").await;
    kill_leader(&mut cluster, leader, followers[1], Duration::from_millis(200)).await;
    assert_eq!(cluster.leader().await, followers[0]);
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
