//! Logs what a control node sees of the others: a new leader, a silent member, and the loss and return of the quorum.
//!
//! The task samples twice a second, and logs only changes. That bounds the rate, however often elections fail. The leader's own
//! election is logged by the application, and its silent members by [`crate::network`].

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use tokio::time::Instant;

use super::core::Core;
use super::{Node, probes};
use crate::bootstrap::phase::Phase;
use crate::error::ReadError;
use crate::member::{Member, MemberRole};
use crate::outage::Outage;

/// How long the leader may be silent before the quorum is tested, and how long that test may take.
const TIMEOUT: Duration = Duration::from_secs(1);

#[derive(Default)]
struct QuorumLog {
    /// The last leader's term and name.
    leader: Option<(u64, String)>,
    quorum: Outage,
    members: BTreeMap<u64, Outage>,
}

/// Runs until the node stops.
pub(super) async fn run(core: Arc<Core>) {
    let (node, mut log) = (Node { core }, QuorumLog::default());
    loop {
        tokio::time::sleep(probes::INTERVAL).await;
        // A node that is joining, or was removed, logs that itself.
        if *node.core.phase.borrow() != Phase::Running || *node.core.removed.borrow() {
            continue;
        }
        let (members, responding) = (node.members(), node.round_trips());
        let is_silent =
            |it: &&Member| it.info.raft_id != node.raft_id() && !responding.contains_key(&it.info.raft_id);
        let silent: Vec<&Member> = members.iter().filter(is_silent).collect();
        log.observe_members(&node, &members, &silent);
        log.observe_leader(&node);
        let has_quorum = has_quorum(&node, &members, &silent).await;
        log.observe_quorum(&node, has_quorum, &silent);
    }
}

/// Tests the quorum with a read, unless the leader's messages and the probes leave no doubt.
async fn has_quorum(node: &Node, members: &[Member], silent: &[&Member]) -> bool {
    let voters = || members.iter().filter(|member| member.role == MemberRole::Voter);
    let has_majority = voters().filter(|voter| !silent.contains(voter)).count() > voters().count() / 2;
    let has_leader =
        node.leads() || node.core.leader_contact.borrow().is_some_and(|at| at.elapsed() < TIMEOUT);
    (has_majority && has_leader)
        || matches!(
            tokio::time::timeout(TIMEOUT, node.read_index()).await,
            Ok(Ok(_) | Err(ReadError::Overloaded))
        )
}

impl QuorumLog {
    fn observe_members(&mut self, node: &Node, members: &[Member], silent: &[&Member]) {
        self.members.retain(|raft_id, _| members.iter().any(|member| member.info.raft_id == *raft_id));
        for one in members {
            let (member, outage) = (&one.info.name, self.members.entry(one.info.raft_id).or_default());
            if node.leads() {
                *outage = Outage::default();
            } else if silent.contains(&one) {
                if let Some(lasted) = outage.record_failure(Instant::now()) {
                    tracing::warn!(
                        member,
                        silent_ms = lasted.as_millis(),
                        "a control node is not responding"
                    );
                }
            } else if let Some(lasted) = outage.record_response(Instant::now()) {
                tracing::info!(member, silent_ms = lasted.as_millis(), "a control node is responding again");
            }
        }
    }

    fn observe_leader(&mut self, node: &Node) {
        let state = node.core.leadership();
        let Some(leader) = state.leader else { return };
        let previous = self.leader.replace((state.term, leader.name.clone()));
        if previous != self.leader && leader.raft_id != node.raft_id() {
            let previous = previous.map(|(_, name)| name);
            tracing::info!(leader = leader.name, term = state.term, previous, "following a new leader");
        }
    }

    fn observe_quorum(&mut self, node: &Node, has_quorum: bool, silent: &[&Member]) {
        if has_quorum {
            if let Some(lasted) = self.quorum.record_response(Instant::now()) {
                let leader = node.core.leader().map(|leader| leader.name);
                tracing::info!(leader, lost_ms = lasted.as_millis(), "this control node has a quorum again");
            }
        } else if self.quorum.record_failure(Instant::now()).is_some() {
            let names: Vec<&str> = silent.iter().map(|member| member.info.name.as_str()).collect();
            tracing::warn!(
                last_leader = self.leader.as_ref().map(|(_, name)| name.as_str()),
                not_responding = names.join(","),
                "this control node has no quorum: no leader that a majority confirms is in contact with it"
            );
        }
    }
}
