//! The leader's task that changes the voters, one step at a time. [`crate::voters`] decides the steps.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use openraft::ChangeMembers;
use tokio::time::Instant;

use crate::error::MembershipError;
use crate::member::{Leadership, Member};
use crate::node::Node;
use crate::node::core::Core;
use crate::voters::{self, REACHABLE_MS, Step};

/// The interval between checks for a due change of the voters.
const CHECK_INTERVAL: Duration = Duration::from_millis(100);

/// Measures how long a leader has had a quorum without interruption.
#[derive(Default)]
struct QuorumTimer(Option<(Leadership, Instant)>);

impl QuorumTimer {
    /// Returns that time in milliseconds. `with_quorum` is this node's leadership, if it has a quorum now.
    fn observe(&mut self, with_quorum: Option<Leadership>) -> u64 {
        let running = self.0.filter(|(leadership, _)| Some(*leadership) == with_quorum);
        self.0 = running.or(with_quorum.map(|leadership| (leadership, Instant::now())));
        self.0.map_or(0, |(_, since)| u64::try_from(since.elapsed().as_millis()).unwrap_or(u64::MAX))
    }
}

/// Promotes learners and removes or demotes voters while this node is the leader.
pub(crate) async fn run(core: Arc<Core>) {
    let mut leadership = core.leadership_watch();
    let (node, mut timer) = (Node { core }, QuorumTimer::default());
    loop {
        if leadership.wait_for(|state| state.mine.is_some()).await.is_err() {
            return;
        }
        if let Err(error) = run_next_step(&node, &mut timer).await {
            tracing::debug!(%error, "cannot change the voters yet");
        }
        tokio::time::sleep(CHECK_INTERVAL).await;
    }
}

/// Returns the voter whose slot is due to go to a spare.
fn dead_voter(core: &Core, members: &[Member], timer: &mut QuorumTimer) -> Option<u64> {
    // With slow heartbeats, a live voter is silent for longer than usual.
    let responds_ms = REACHABLE_MS.max(core.config.timing.election_max_ms);
    let has_quorum = voters::has_quorum(members, core.raft_id, responds_ms);
    let with_quorum_ms = timer.observe(core.leadership().mine.filter(|_| has_quorum));
    let policy = core.swap_policy.get().filter(|it| (core.config.version_in_force)() >= it.since_version)?;
    voters::dead_voter(members, core.raft_id, with_quorum_ms, policy.after_ms.max(responds_ms))
}

/// Decides and runs the next step under the lock, so that it can't promote a learner that an operator has just made learner-only.
async fn run_next_step(node: &Node, timer: &mut QuorumTimer) -> Result<(), MembershipError> {
    let core = &node.core;
    let _changing = core.changing.lock().await;
    core.finish_joint_change().await?;
    let (mut members, faults) = (core.members(), core.faults());
    let dead = dead_voter(core, &members, timer);
    for member in &mut members {
        // A member that makes no progress counts as unresponsive.
        if faults.get(&member.info.raft_id).is_some_and(|fault| fault.affects_quorum()) {
            member.last_contact_ms = None;
        }
    }
    let promote = |learner| ChangeMembers::AddVoterIds(BTreeSet::from([learner]));
    let exchange = |learner, voter| {
        ChangeMembers::Batch(vec![promote(learner), ChangeMembers::RemoveVoters(BTreeSet::from([voter]))])
    };
    let step = voters::next_step(&members, core.raft_id, core.config.max_voters);
    match step.or_else(|| voters::swap(&members, dead?)) {
        Some(Step::Promote { learner }) => core.change(promote(learner), false).await,
        Some(Step::Replace { learner, replaced }) => core.change(exchange(learner, replaced), false).await,
        Some(Step::Swap { spare, dead }) => {
            core.change(exchange(spare, dead), true).await?;
            let name = |raft_id| core.links.peer(raft_id).map(|peer| peer.name);
            tracing::warn!(
                voter = name(dead),
                spare = name(spare),
                after_ms = core.swap_policy.get().map(|policy| policy.after_ms),
                "a spare has replaced a voter that stayed silent; that voter is now a learner, and can return"
            );
            Ok(())
        }
        Some(Step::RemoveLearner { learner }) => {
            core.change(ChangeMembers::RemoveNodes(BTreeSet::from([learner])), false).await
        }
        Some(Step::RemoveVoter { voter, keep_as_learner }) => node.remove_voter(voter, keep_as_learner).await,
        Some(Step::TransferLeadership) => node.transfer(None).await,
        None => Ok(()),
    }
}
