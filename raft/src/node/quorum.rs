//! Decides whether this node has a *current leader*: one that a quorum confirms, and whose entries this node applies. Raft's own
//! view is not enough, since an isolated node keeps naming its last leader, even if that is the node itself.
//!
//! The module also logs what the node sees of the others: a new leader, a silent member, and the loss and return of the quorum.
//! The task samples twice a second, and logs only changes. That bounds the rate, however often elections fail. The leader's own
//! election is logged by the application, and its silent members by [`crate::network`].

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use tokio::time::Instant;

use super::core::Core;
use super::{Node, probes};
use crate::bootstrap::phase::Phase;
use crate::member::{Member, MemberRole};
use crate::outage::Outage;

/// How long the leader or its quorum may be silent before the quorum is tested. The test may take as long again, plus the time
/// until an election starts. With the default timeouts, a node that is cut off knows it after about 3 s.
const TIMEOUT: Duration = Duration::from_secs(1);
/// How often a node that hears its leader tests whether it still applies the leader's entries.
const LAG_TEST_EVERY: Duration = Duration::from_secs(2);
/// The pause between the tests of a node without a current leader. A failed test itself takes over a second.
const RETEST_AFTER: Duration = Duration::from_millis(10);

impl Node {
    /// Returns `false` if this node is starting, cut off, removed or far behind, or if the cluster has no quorum. Its state may
    /// then be arbitrarily old. An election that succeeds doesn't change the result, so the result lags by seconds.
    #[must_use]
    pub fn has_current_leader(&self) -> bool {
        *self.core.has_current_leader.borrow()
    }

    /// Waits until [`Node::has_current_leader`] returns `false`.
    pub fn loses_leader(&self) -> impl Future<Output = ()> + Send + use<> {
        let mut has_leader = self.core.has_current_leader.subscribe();
        async move {
            // A node that was dropped has no leader either.
            drop(has_leader.wait_for(|has_leader| !has_leader).await);
        }
    }
}

/// The result of one sample.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Contact {
    Current,
    /// A quorum confirms the leader, but this node doesn't apply its entries.
    Lagging,
    NoQuorum,
}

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
    let mut phase = node.phase();
    let mut tested_at = Instant::now();
    loop {
        tokio::time::sleep(if node.has_current_leader() { probes::INTERVAL } else { RETEST_AFTER }).await;
        // A node that is joining, or was removed, logs that itself.
        if phase.wait_for(|phase| *phase == Phase::Running).await.is_err() {
            return;
        }
        if *node.core.removed.borrow() {
            node.core.set_has_current_leader(false);
            tokio::time::sleep(probes::INTERVAL).await;
            continue;
        }
        let (members, responding) = (node.members(), node.round_trips());
        let is_silent =
            |it: &&Member| it.info.raft_id != node.raft_id() && !responding.contains_key(&it.info.raft_id);
        let silent: Vec<&Member> = members.iter().filter(is_silent).collect();
        log.observe_members(&node, &members, &silent);
        log.observe_leader(&node);
        let needs_proof = !node.has_current_leader() || is_in_doubt(&node, &members, &silent);
        let mut contact = Contact::Current;
        if needs_proof || tested_at.elapsed() >= LAG_TEST_EVERY {
            contact = match test(&node.core).await {
                // A leader that is in contact may be too busy to respond. If it has failed, the next sample shows that.
                Contact::NoQuorum if !needs_proof => Contact::Current,
                tested => tested,
            };
            tested_at = Instant::now();
        }
        node.core.set_has_current_leader(contact == Contact::Current);
        log.observe_quorum(&node, contact, &silent);
    }
}

/// Returns whether Raft's messages or the probes suggest that this node has no current leader.
fn is_in_doubt(node: &Node, members: &[Member], silent: &[&Member]) -> bool {
    let core = &node.core;
    let voters = || members.iter().filter(|member| member.role == MemberRole::Voter);
    let is_majority = |count: usize| count > voters().count() / 2;
    let is_recent = |at: Option<Instant>| at.is_some_and(|at| at.elapsed() < TIMEOUT);
    let has_contact = if node.leads() {
        let follows = |raft_id: &u64| {
            *raft_id == node.raft_id() || is_recent(core.links.timeouts.last_response(*raft_id))
        };
        is_majority(voters().map(|voter| voter.info.raft_id).filter(follows).count())
    } else {
        is_recent(*core.leader_contact.borrow())
    };
    // A follower that reaches only a minority may share that side with a deposed leader.
    let reaches_majority = is_majority(voters().filter(|voter| !silent.contains(voter)).count());
    !has_contact || !reaches_majority
}

/// Does what a linearizable read does. It bypasses the queue of reads, which clients fill on a node that is cut off.
async fn test(core: &Core) -> Contact {
    let deadline = Instant::now() + TIMEOUT + core.links.timeouts.silence_before_election();
    let Ok(index) = core.find_read_index(deadline).await else { return Contact::NoQuorum };
    // A burst delays all nodes alike, and must not send their clients around. So this allows as much lag as a read does.
    let deadline = Instant::now() + Duration::from_millis(core.config.timing.read_timeout_ms);
    match core.wait_published(index, deadline).await {
        Ok(()) => Contact::Current,
        Err(_) => Contact::Lagging,
    }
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

    fn observe_quorum(&mut self, node: &Node, contact: Contact, silent: &[&Member]) {
        if contact != Contact::NoQuorum {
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
