//! A joint membership change has two steps, and the leader may crash between them.

use std::collections::BTreeMap;

use openraft::ChangeMembers;
use openraft::async_runtime::WatchReceiver;

use super::*;
use crate::member::MemberRole;
use crate::node::Node;
use crate::types::{Membership, Payload, Peer};

pub(super) fn is_joint(node: &Node) -> bool {
    let metrics = node.core.raft.server_metrics();
    metrics.borrow_watched().membership_config.membership().get_joint_config().len() > 1
}

/// Commits the first step of a voter's removal by joint consensus, as a leader of 0.1.9 does. This build needs two steps only to
/// replace a voter with a `successor`.
async fn begin_voter_removal(node: &Node, voter: u64, successor: Option<u64>) {
    let raft = &node.core.raft;
    let current = raft.server_metrics().borrow_watched().membership_config.membership().clone();
    let configs = vec![
        current.voter_ids().collect(),
        current.voter_ids().filter(|id| *id != voter).chain(successor).collect(),
    ];
    let nodes: BTreeMap<u64, Peer> = current.nodes().map(|(id, peer)| (*id, peer.clone())).collect();
    raft.append_membership(Membership::new(configs, nodes).unwrap(), Payload::Blank, []).await.unwrap();
}

/// Crashes the leader during a joint change, and lets the next leader complete it. Returns the outgoing voter if it is still a
/// member.
async fn crash_leader_during_joint_change(keep_as_learner: bool) -> Vec<(String, MemberRole)> {
    let mut cluster = Cluster::in_memory(3);
    cluster.start_all(&[0, 1, 2]).await;
    cluster.put("a", "1").await;
    let leader = cluster.leader().await;
    let others: Vec<usize> = (0..3).filter(|at| *at != leader).collect();
    let gone = cluster.node(others[0]).raft_id();
    {
        let node = cluster.node(leader).clone();
        // Hold the lock, or the leader's membership task would complete the change.
        let _one = node.core.changing.lock().await;
        if keep_as_learner {
            let member = node.core.members().into_iter().find(|member| member.info.raft_id == gone).unwrap();
            let learner = Peer { learner_only: true, ..Peer::new(member.info) };
            let change = ChangeMembers::SetNodes([(gone, learner)].into());
            node.core.raft.change_membership(change, true).await.unwrap();
        }
        begin_voter_removal(&node, gone, None).await;
        eventually("the others have the first step", async || {
            others.iter().all(|at| is_joint(cluster.node(*at)))
        })
        .await;
        cluster.crash(leader, 7);
    }
    cluster.start(leader).await;
    cluster.put("a", "2").await;
    let roles = |node: &Node| -> Vec<(String, MemberRole)> {
        node.members().into_iter().map(|member| (member.info.name, member.role)).collect()
    };
    let stay = others[1];
    eventually("the change is complete", async || {
        let voters = roles(cluster.node(stay)).iter().filter(|(_, role)| *role == MemberRole::Voter).count();
        !is_joint(cluster.node(stay)) && voters == 2
    })
    .await;
    let gone = format!("n{}", others[0]);
    roles(cluster.node(stay)).into_iter().filter(|(name, _)| *name == gone).collect()
}

/// Lets another leader complete the replacement of a dead voter. Returns the voter's role, if it is still a member.
async fn change_leader_during_replacement(seat: fn(u64) -> Option<u64>) -> Option<MemberRole> {
    let mut cluster = Cluster::in_memory(4);
    cluster.adjust = |_, config| config.max_voters = 3;
    cluster.start_all(&[0, 1, 2, 3]).await;
    cluster.put("a", "1").await;
    cluster.converge("a", "1").await;
    let leader = cluster.leader().await;
    let node = cluster.node(leader).clone();
    let spare = node.members().into_iter().find(|member| member.role == MemberRole::Learner).unwrap().info;
    let is_other_voter = |at: &usize| *at != leader && cluster.node(*at).raft_id() != spare.raft_id;
    let dead_at = (0..4).find(is_other_voter).unwrap();
    let dead = cluster.node(dead_at).raft_id();
    cluster.crash(dead_at, 7);
    {
        let _one = node.core.changing.lock().await;
        let entry = Peer { replaces: seat(dead), ..Peer::new(spare.clone()) };
        let change = ChangeMembers::SetNodes([(spare.raft_id, entry)].into());
        node.core.raft.change_membership(change, true).await.unwrap();
        begin_voter_removal(&node, dead, Some(spare.raft_id)).await;
        eventually("all have the first step", async || cluster.running().all(|(_, node)| is_joint(node)))
            .await;
        cluster.crash(leader, 7);
    }
    cluster.start(leader).await;
    cluster.put("a", "2").await;
    eventually("the change is complete", async || !is_joint(cluster.node(leader))).await;
    let members = cluster.node(leader).members();
    assert!(crate::voters::is_voter(&members, spare.raft_id));
    members.iter().find(|member| member.info.raft_id == dead).map(|member| member.role)
}

#[tokio::test(start_paused = true)]
async fn next_leader_keeps_a_swapped_voter_and_removes_one_that_an_operator_replaced() {
    assert_eq!(change_leader_during_replacement(|_| None).await, Some(MemberRole::Learner));
    assert_eq!(change_leader_during_replacement(Some).await, None);
}

#[tokio::test]
async fn next_leader_completes_joint_removal() {
    assert_eq!(crash_leader_during_joint_change(false).await, []);
}

#[tokio::test]
async fn next_leader_completes_joint_demotion() {
    let left = crash_leader_during_joint_change(true).await;
    assert!(matches!(&left[..], [(_, MemberRole::Learner)]), "{left:?}");
}
