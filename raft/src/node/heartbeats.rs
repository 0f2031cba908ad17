//! Triggers the leader's heartbeats at the configured interval.
//!
//! openraft's own timer would slow down with its clock (see [`crate::runtime::clock`]). One distant voter would then delay the
//! heartbeats to nearby followers, whose election timeouts stay short.

use std::sync::Arc;
use std::time::Duration;

use openraft::ReadPolicy;
use openraft::async_runtime::WatchReceiver;
use tokio::time::{Instant, sleep_until, timeout_at};

use super::core::Core;
use crate::member::LeadershipState;

/// Runs until the node stops.
pub(super) async fn run(core: Arc<Core>) {
    let interval = Duration::from_millis(core.config.timing.heartbeat_ms);
    let mut leadership = core.leadership_watch();
    // A new leader needs heartbeats before `mine` is set.
    let is_elected = |state: &LeadershipState| {
        state.mine.is_some() || state.leader.as_ref().is_some_and(|leader| leader.raft_id == core.raft_id)
    };
    while leadership.wait_for(is_elected).await.is_ok() {
        let next = Instant::now() + interval;
        // A sole voter's rounds contact nobody. openraft's timer will do for its learners, which start no elections.
        let is_sole_voter =
            core.raft.server_metrics().borrow_watched().membership_config.voter_ids().count() == 1;
        if core.raft.runtime_config().is_tick_enabled() != is_sole_voter {
            core.raft.runtime_config().tick(is_sole_voter);
        }
        if !is_sole_voter {
            // A read-index round sends a heartbeat to every member. `trigger().heartbeat()` would log each one at level INFO.
            drop(timeout_at(next, core.raft.get_read_linearizer(ReadPolicy::ReadIndex)).await);
        }
        sleep_until(next).await;
    }
}
