//! Starts an election as soon as the leader's process is gone, instead of after the election timeout.
//!
//! The system closes a dead process's connections, and refuses new ones. So when a stream from the leader ends, a follower tests the
//! leader's port. After two refusals in a row, it ends the leader's lease, and campaigns in its turns.
//!
//! Each follower counts the turns from its own detection, so two turns may coincide and split the vote. Or the only follower with
//! the longest log may have its turn before the others have noticed. So the rounds go on until there is a leader, and each is twice
//! as long as the last. No two followers then wait equally long for their next turns, so the same two don't collide twice in a row.
//!
//! Invariants:
//! - The campaign begins with a pre-vote, which only voters without a lease grant. So a majority must have seen the refusals, and
//!   one firewall rule can't depose a healthy leader. [`crate::ended_lease`] keeps that true after a false alarm.
//! - Safety doesn't depend on this module, since no read and no data node's lease relies on Raft's leader lease.
//!
//! Caveat: openraft's timer still applies if the leader hangs, loses power, is behind a proxy, or listens again at once.

use std::sync::Arc;
use std::time::Duration;

use openraft::async_runtime::WatchReceiver;
use openraft::raft::TransferLeaderRequest;
use tokio::time::{Instant, sleep, sleep_until};

use super::core::Core;
use crate::transport::TransportError;
use crate::types::Vote;

/// A single refusal may come from a listener that is being replaced.
const REFUSALS: u32 = 2;
/// A dying process may close its listener after its connections, so the first tests can still succeed.
const TESTS: u32 = 6;
/// The pause after the first test that succeeds. It doubles each time.
const TEST_PAUSE: Duration = Duration::from_millis(1);
/// Allows for the longest supported round trip.
const TEST_TIMEOUT: Duration = Duration::from_millis(500);
/// Lets the other followers end their leases before the first pre-vote arrives.
const FIRST_TURN_AFTER: Duration = Duration::from_millis(2);
/// A rival may save its vote one save later than this node. Then its voters save theirs, and it saves its win. The fourth is a margin.
const SAVES_UNTIL_WINNER_IS_HEARD: u32 = 4;

/// Runs until the node stops.
pub(super) async fn run(core: Arc<Core>) {
    loop {
        // A stream that ends during a campaign causes another. Its last messages may have arrived after the refusals.
        core.leader_stream_ended.notified().await;
        let Some(following) = Following::of(&core) else { continue };
        if refuses_connections(&core, following.leader).await {
            campaign(&core, &following).await;
        }
    }
}

/// This node's place among the voters that follow a leader.
struct Following {
    vote: Vote,
    leader: u64,
    /// The voters other than the leader, in the order of their turns.
    followers: Vec<u64>,
}

impl Following {
    /// Returns `None` unless this node is a voter that follows a leader.
    fn of(core: &Core) -> Option<Self> {
        let metrics = core.raft.server_metrics().borrow_watched().clone();
        let leader = metrics.current_leader?;
        let followers: Vec<u64> = metrics.membership_config.voter_ids().filter(|id| *id != leader).collect();
        followers.contains(&core.raft_id).then_some(Self { vote: metrics.vote, leader, followers })
    }
}

async fn refuses_connections(core: &Core, leader: u64) -> bool {
    let Some(peer) = core.links.peer(leader) else { return false };
    let mut refusals = 0;
    for test in 0..TESTS {
        match core.links.transport().test_connection(&peer.peer_url, TEST_TIMEOUT).await {
            Err(TransportError::Unreachable { .. }) => refusals += 1,
            Err(TransportError::NoAnswer { .. } | TransportError::Refused { .. }) => return false,
            Ok(()) => {
                refusals = 0;
                sleep(TEST_PAUSE * 2_u32.pow(test)).await;
            }
        }
        if refusals == REFUSALS {
            return true;
        }
    }
    false
}

/// Ends the leader's lease, and campaigns in each of this node's turns while that is needed.
async fn campaign(core: &Core, following: &Following) {
    let term = following.vote.leader_id.term;
    tracing::debug!(term, "the leader refuses connections");
    core.links.ended_lease().end(term);
    // Naming this node as the target would start an election without a pre-vote.
    let request = TransferLeaderRequest::new(following.vote, following.leader, None);
    if core.raft.handle_transfer_leader(request).await.is_err() {
        return;
    }

    let began = Instant::now();
    let mut turn = core.links.timeouts.election_turn();
    let mut turn_begins = began + FIRST_TURN_AFTER;
    loop {
        for follower in &following.followers {
            let turn_ends = turn_begins + turn;
            if *follower == core.raft_id {
                // By then, openraft's timer starts the elections.
                if turn_begins - began > core.links.timeouts.silence_before_election() {
                    return;
                }
                sleep_until(turn_begins).await;
                if !needs_leader(core, following).await {
                    return;
                }
                // Candidates that have waited for their disks would otherwise all use their overdue turns at once.
                let is_on_time = Instant::now() < turn_ends;
                // The trigger ignores the switch that keeps unfit voters from campaigning.
                let is_fit = core.raft.runtime_config().is_elect_enabled();
                let may_campaign = is_on_time && is_fit && !may_have_lost(core, began);
                if may_campaign && core.raft.trigger().elect(true).await.is_err() {
                    return;
                }
            }
            turn_begins = turn_ends;
        }
        turn *= 2;
    }
}

/// Returns whether a rival may have won against this node's campaign, and not be heard yet. Its voters have no lease until they hear
/// it, so they would grant a pre-vote. The higher term would depose the winner, and its leases would then hold up the next election.
///
/// The turns don't allow for disks that have only just become slow, so this uses the time that this node took to save its vote.
fn may_have_lost(core: &Core, since: Instant) -> bool {
    let Some(save) = core.links.timeouts.last_disk_wait() else { return false };
    save.start >= since && save.end.elapsed() < (save.end - save.start) * SAVES_UNTIL_WINNER_IS_HEARD
}

/// Returns whether the old leader is still silent, or this node is a candidate that has not won.
async fn needs_leader(core: &Core, following: &Following) -> bool {
    // The metrics show a vote only once it is saved.
    let Ok(vote) = core.raft.with_raft_state(|state| *state.vote_ref()).await else { return false };
    if vote == following.vote {
        return !core.links.ended_lease().is_renewed(vote.leader_id.term, Duration::MAX, Instant::now());
    }
    // A node that has voted for another leaves the turns to that one. Its own campaign could depose a winner that it has yet to hear.
    !vote.committed && vote.leader_id.voted_for == core.raft_id
}
