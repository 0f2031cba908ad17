//! Completes a rolling upgrade by raising the cluster's command version.
//!
//! The *command version* determines which commands exist, and by which rules they are applied. The leader raises the version to
//! the latest one that its build knows, but only after all control nodes support the new version.
//!
//! The leader queries every member, including learners. Once all members support the new version, the leader commits one command
//! of that version. From then on the new rules apply to all commands (`metadata/apply.rs`). Until then a cluster with mixed
//! builds follows the older rules.
//!
//! While any member runs with `--upgrade manual`, the leader leaves that moment to the operator (`POST /v1/cluster/upgrade`).
//!
//! This build proposes nothing else below [`MIN_COMMAND_VERSION`]. A cluster can be there after a restore, or if it has come from
//! an old release or an unfinished upgrade. If the latest version must wait, the leader raises such a cluster to the minimum.
//! Until then it makes no decisions, and writes get 503.
//!
//! A control node with an older build stops at the first command whose version that build doesn't support. The node also refuses
//! to load a stored state that has been upgraded to such a version.

use std::sync::Arc;
use std::time::Duration;

use ruvector_cluster_raft::{MemberVersion, Node};
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;

use crate::engine::metadata::{COMMAND_VERSION, MIN_COMMAND_VERSION, Metadata};
use crate::proposer::upgrade::{Blocker, Holds, entry, plan_minimum, plan_newest, upgrade};

/// How often the other members are queried.
const POLL_EVERY: Duration = Duration::from_secs(1);

/// Attempts the upgrade whenever this node leads. Returns once the version is in force.
pub(super) async fn run(node: Node, mut state: watch::Receiver<Arc<Metadata>>, ending: CancellationToken) {
    let mut leadership = node.leadership();
    let mut logged = None;
    loop {
        let is_bootstrapped = state.borrow_and_update().founded().is_some();
        let in_force = state.borrow().command_version();
        if in_force >= COMMAND_VERSION {
            return;
        }
        let mine = leadership.borrow_and_update().mine;
        if is_bootstrapped && let Some(mine) = mine {
            let plan = |members: &[MemberVersion]| plan_version(members, in_force);
            let blocker = tokio::select! {
                () = ending.cancelled() => return,
                done = upgrade(&node, mine, &mut state, entry("coordinator"), plan) => done.err(),
            };
            if let Some(why) = &blocker
                && blocker != logged
            {
                log_blocker(why, in_force);
            }
            logged = blocker;
        }
        tokio::select! {
            () = ending.cancelled() => return,
            () = tokio::time::sleep(POLL_EVERY) => {}
            // Try again right after a bootstrap that had to use the minimum version.
            Ok(_) = state.wait_for(|state| state.founded().is_some()), if !is_bootstrapped => {}
            // A new leader can do nothing else below the minimum.
            Ok(()) = leadership.changed(), if in_force < MIN_COMMAND_VERSION => {}
        }
    }
}

/// Returns the version to put in force next.
fn plan_version(members: &[MemberVersion], in_force: u32) -> Result<u32, Blocker> {
    match plan_newest(members, Holds::Respected) {
        Err(_) if in_force < MIN_COMMAND_VERSION => plan_minimum(members),
        planned => planned,
    }
}

fn log_blocker(why: &Blocker, in_force: u32) {
    if in_force < MIN_COMMAND_VERSION {
        tracing::error!(
            "the cluster makes no changes until its command version rises from {in_force} to {MIN_COMMAND_VERSION}: {why}"
        );
        return;
    }
    let until = match why {
        Blocker::Held(_) => "",
        Blocker::Unresponsive(_) | Blocker::Older { .. } => " until all control nodes support it",
    };
    tracing::info!("command version {COMMAND_VERSION} stays disabled{until}: {why}");
}
