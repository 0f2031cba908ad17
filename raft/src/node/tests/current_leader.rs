//! A node knows when it has no current leader. The tests use the default timing, in virtual time.

use std::time::Duration;

use tokio::time::timeout;

use super::*;

#[tokio::test(start_paused = true)]
async fn isolated_node_has_no_current_leader_until_it_is_reachable_again() {
    for leads in [true, false] {
        let (cluster, leader) = Cluster::with_default_timing(3).await;
        let isolated = if leads { leader } else { (leader + 1) % 3 };
        cluster.set_isolated(isolated, true);
        timeout(Duration::from_secs(4), cluster.node(isolated).loses_leader()).await.unwrap();
        assert!(cluster.running().all(|(at, node)| node.has_current_leader() == (at != isolated)));
        cluster.set_isolated(isolated, false);
        eventually("a read", async || cluster.node(isolated).read_index().await.is_ok()).await;
        assert!(cluster.node(isolated).has_current_leader());
    }
}

#[tokio::test(start_paused = true)]
async fn follower_of_a_deposed_leader_has_no_current_leader() {
    let (cluster, leader) = Cluster::with_default_timing(5).await;
    let follower = (leader + 1) % 5;
    for other in (0..5).filter(|at| ![leader, follower].contains(at)) {
        cluster.cut(leader, other);
        cluster.cut(follower, other);
    }
    timeout(Duration::from_secs(8), cluster.node(follower).loses_leader()).await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn election_is_no_loss_of_the_leader() {
    let (cluster, leader) = Cluster::with_default_timing(3).await;
    let loss = cluster.node((leader + 1) % 3).loses_leader();
    cluster.set_isolated(leader, true);
    assert!(timeout(Duration::from_secs(10), loss).await.is_err());
}

#[tokio::test(start_paused = true)]
async fn restarted_node_has_no_current_leader_until_a_quorum_confirms_one() {
    let (mut cluster, leader) = Cluster::with_default_timing(3).await;
    let follower = (leader + 1) % 3;
    cluster.crash(follower, 1);
    cluster.set_isolated(follower, true);
    cluster.start(follower).await;
    assert!(!cluster.node(follower).has_current_leader());
    cluster.set_isolated(follower, false);
    eventually("a current leader", async || cluster.node(follower).has_current_leader()).await;
}
