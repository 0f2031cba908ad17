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
/// replace a voter.
async fn begin_voter_removal(node: &Node, voter: u64) {
    let raft = &node.core.raft;
    let current = raft.server_metrics().borrow_watched().membership_config.membership().clone();
    let configs =
        vec![current.voter_ids().collect(), current.voter_ids().filter(|id| *id != voter).collect()];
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
        begin_voter_removal(&node, gone).await;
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

#[tokio::test]
async fn next_leader_completes_joint_removal() {
    assert_eq!(crash_leader_during_joint_change(false).await, []);
}

#[tokio::test]
async fn next_leader_completes_joint_demotion() {
    let left = crash_leader_during_joint_change(true).await;
    assert!(matches!(&left[..], [(_, MemberRole::Learner)]), "{left:?}");
}
