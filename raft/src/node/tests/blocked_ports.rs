//! Nodes that accept no connections although their own work, in virtual time.

use std::time::Duration;

use tokio::time::sleep;

use super::slow_links::assert_stable;
use super::*;
use crate::fitness::MemberFault;
use crate::memory::Blocked;

/// Several times as long as it takes to detect a blocked port.
const WATCHED: Duration = Duration::from_secs(10);

#[tokio::test(start_paused = true)]
async fn blocked_leader_gives_up_its_role_and_can_lead_again_afterwards() {
    for (size, fault, blocked) in [
        (3, MemberFault::PeerPortBlocked, Blocked::Everything),
        (5, MemberFault::PeerPortBlocked, Blocked::Everything),
        (3, MemberFault::PeerPortBlocked, Blocked::NewConnections),
        (3, MemberFault::ClientPortBlocked, Blocked::Everything),
    ] {
        let (cluster, old) = Cluster::with_default_timing(size).await;
        let addr =
            if fault == MemberFault::PeerPortBlocked { cluster.peer(old) } else { cluster.client(old) };
        cluster.set_blocked(&addr, blocked);
        cluster.wait_for_fault(old, Some(fault)).await;
        eventually("the leader resigns", async || !cluster.node(old).leads()).await;
        let (new, old_id) = (cluster.node(cluster.leader().await), cluster.node(old).raft_id());
        let leadership = new.leadership().borrow().mine.unwrap();
        sleep(WATCHED).await;
        new.transfer(Some(old_id)).await.unwrap_err();
        new.propose_fenced(leadership, "a=1".into()).await.unwrap();
        assert_eq!(cluster.node(old).status().state, "follower");

        cluster.set_blocked(&addr, Blocked::Nothing);
        cluster.wait_for_fault(old, None).await;
        cluster.converge("a", "1").await;
        eventually("the transfer is accepted", async || new.transfer(Some(old_id)).await.is_ok()).await;
        assert_eq!(cluster.leader().await, old);
    }
}

#[tokio::test(start_paused = true)]
async fn blocked_follower_wins_no_election() {
    let (cluster, leader) = Cluster::with_default_timing(5).await;
    let blocked = (leader + 1) % 5;
    cluster.set_blocked(&cluster.client(blocked), Blocked::Everything);
    cluster.wait_for_fault(blocked, Some(MemberFault::ClientPortBlocked)).await;
    for _ in 0..12 {
        sleep(Duration::from_secs(2)).await;
        let old = cluster.leader().await;
        cluster.set_isolated(old, true);
        eventually("another node leads", async || cluster.leader().await != old).await;
        assert_ne!(cluster.leader().await, blocked);
        cluster.set_isolated(old, false);
    }
}

#[tokio::test(start_paused = true)]
async fn blocked_leader_without_a_successor_stays_but_knows_that_it_is_unreachable() {
    let (mut cluster, leader) = Cluster::with_default_timing(3).await;
    cluster.crash((leader + 1) % 3, 1);
    let node = cluster.node(leader);
    let leadership = node.leadership().borrow().mine.unwrap();
    assert!(node.is_reachable().await);
    cluster.set_blocked(&cluster.peer(leader), Blocked::Everything);
    sleep(Duration::from_millis(100)).await;
    assert!(!node.is_reachable().await);
    sleep(WATCHED).await;
    node.propose_fenced(leadership, "a=1".into()).await.unwrap();
    cluster.set_blocked(&cluster.peer(leader), Blocked::Nothing);
    assert!(node.is_reachable().await);
}

#[tokio::test(start_paused = true)]
async fn blocked_node_campaigns_again_when_only_it_can_win() {
    let (mut cluster, leader) = Cluster::with_default_timing(3).await;
    let (blocked, behind) = ((leader + 1) % 3, (leader + 2) % 3);
    cluster.set_blocked(&cluster.client(blocked), Blocked::Everything);
    cluster.wait_for_fault(blocked, Some(MemberFault::ClientPortBlocked)).await;
    sleep(Duration::from_secs(1)).await;
    cluster.cut(leader, behind);
    cluster.put("a", "1").await;
    cluster.crash(leader, 1);
    assert_eq!(cluster.leader().await, blocked);
}

#[tokio::test(start_paused = true)]
async fn fault_that_all_voters_share_causes_no_election() {
    let (cluster, _) = Cluster::with_default_timing(3).await;
    for addr in [Cluster::client, Cluster::peer] {
        (0..3).for_each(|at| cluster.set_blocked(&addr(&cluster, at), Blocked::NewConnections));
        assert_stable(&cluster).await;
        assert!(cluster.running().all(|(_, node)| node.core.faults().is_empty()));
    }
}
