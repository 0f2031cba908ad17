//! Detects and reports that the cluster has removed this node.
//!
//! The cluster doesn't notify a removed node. The leader stops replicating to the node, often before the node has the entry that
//! records the removal. The node then still considers itself a voter, but it hears from no leader, and its pre-votes are
//! rejected. So a node that has had no leader contact for a while asks its peers whether it is still a member (see
//! [`super::membership_query`]).
//!
//! A node that was removed before its process started stops with a fatal error. A node that is removed while running doesn't
//! stop. It considers itself a member again if it later hears from a leader and is listed in the membership.

use std::sync::Arc;
use std::time::Duration;

use openraft::async_runtime::WatchReceiver;
use tokio::sync::watch;

use super::Node;
use super::core::Core;
use crate::bootstrap::address_change::announce_addresses_again;
use crate::bootstrap::phase::Phase;
use crate::error::{FatalError, REMOVED, REMOVED_BEFORE};

/// The check interval, and how long the leader may be silent before this node asks its peers. Covers many election timeouts.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);

impl Node {
    /// Subscribes to whether the cluster has removed this node, as far as the node knows.
    #[must_use]
    pub fn removed(&self) -> watch::Receiver<bool> {
        self.core.removed.subscribe()
    }
}

/// Checks the membership periodically until the node stops.
pub(super) async fn run(core: Arc<Core>) {
    let mut was_member_in_this_run = false;
    loop {
        tokio::time::sleep(CHECK_INTERVAL).await;
        // During bootstrap, the phase already reports what the node is waiting for.
        if *core.phase.borrow() != Phase::Running {
            continue;
        }
        let Some(is_member) = check_membership(&core).await else { continue };
        was_member_in_this_run |= is_member;
        if !was_member_in_this_run && core.leader_contact.borrow().is_none() {
            core.stop_with(FatalError::Refused(REMOVED_BEFORE.to_owned()));
            return;
        }
        let was_member = !core.removed.send_replace(!is_member);
        match (was_member, is_member) {
            (true, false) => tracing::error!(node = core.config.name, "{REMOVED}"),
            (false, true) => {
                tracing::warn!(node = core.config.name, "this control node is a member of the cluster again")
            }
            (true, true) | (false, false) => {}
        }
    }
}

/// Returns whether this node is a member, or `None` if no responding peer is sure.
async fn check_membership(core: &Core) -> Option<bool> {
    if !core.is_member() {
        return Some(false);
    }
    let has_leader = core.leader_contact.borrow().is_some_and(|contact| contact.elapsed() < CHECK_INTERVAL);
    if has_leader || core.leadership().mine.is_some() {
        return Some(true);
    }
    let others = core.members().into_iter().map(|member| member.info);
    let is_member = core.query_own_membership(others.filter(|other| other.raft_id != core.raft_id)).await;
    if is_member == Some(true) {
        announce_addresses_again(core).await;
    }
    is_member
}

/// Records in the data directory that this node is a member, once the entry that adds it is committed.
pub(super) async fn save_membership(core: Arc<Core>) {
    let mut server = core.raft.server_metrics();
    let mut applied = core.applied.clone();
    loop {
        let listed = {
            let membership = server.borrow_and_update().membership_config.clone();
            let own = membership.membership().get_node(&core.raft_id).is_some();
            (*membership.log_id()).filter(|_| own)
        };
        let Some(listed) = listed else {
            if server.changed().await.is_err() {
                return;
            }
            continue;
        };
        if applied.wait_for(|applied| *applied >= listed.index()).await.is_err() {
            return;
        }
        // Another leader's entry may have replaced the one that lists this node.
        if *server.borrow_watched().membership_config.log_id() == Some(listed) {
            break;
        }
    }
    if let Err(error) = core.bootstrap.remember_member().await {
        core.stop_with(FatalError::Storage(error.to_string()));
    }
}
