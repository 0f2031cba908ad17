//! Starts an election as soon as the leader's process is gone, instead of after the election timeout.
//!
//! The system closes a dead process's connections, and refuses new ones. So when a stream from the leader ends, a follower tests the
//! leader's port. After two refusals in a row, it ends the leader's lease, and campaigns in its turn.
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
/// A voter with the longest log may need further turns, since the others may have noticed later.
const ROUNDS: u32 = 3;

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

/// Ends the leader's lease, and campaigns in each of this node's turns until the vote changes or the leader is heard again.
async fn campaign(core: &Core, following: &Following) {
    let term = following.vote.leader_id.term;
    tracing::debug!(term, "the leader refuses connections");
    core.links.ended_lease().end(term);
    // Naming this node as the target would start an election without a pre-vote.
    let request = TransferLeaderRequest::new(following.vote, following.leader, None);
    if core.raft.handle_transfer_leader(request).await.is_err() {
        return;
    }

    let turn = core.links.timeouts.election_turn();
    let mut turn_begins = Instant::now() + FIRST_TURN_AFTER;
    for follower in (0..ROUNDS).flat_map(|_| &following.followers) {
        if *follower == core.raft_id {
            sleep_until(turn_begins).await;
            // The metrics show a vote only once it is saved.
            let vote = core.raft.with_raft_state(|state| *state.vote_ref()).await;
            let is_heard = core.links.ended_lease().is_renewed(term, Duration::MAX, Instant::now());
            if is_heard || vote.ok() != Some(following.vote) {
                return;
            }
            // The trigger ignores the switch that keeps unfit voters from campaigning.
            if core.raft.runtime_config().is_elect_enabled() && core.raft.trigger().elect(true).await.is_err()
            {
                return;
            }
        }
        turn_begins += turn;
    }
}
