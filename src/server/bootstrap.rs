//! Bootstraps the cluster: the first leader commits the cluster's id and settings.
//!
//! The *command version* determines which commands the cluster may use. If all control nodes support the latest version that this
//! build knows, the cluster starts at that version. Otherwise it starts at the minimum version, and `upgrade.rs` raises the version
//! later. A cluster with an external CA always starts at the latest version, since no older build can be a member.

use std::sync::Arc;
use std::time::Duration;

use ruvector_cluster_raft::{Leadership, MemberVersion, Node, ReadError};
use tokio::sync::watch;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

use crate::engine::metadata::{COMMAND_VERSION, Command, FirstTokens, LogEntry, Metadata, Settings};
use crate::proposer::upgrade::{Blocker, Holds, plan_minimum, plan_newest, upgrade};

/// The retry interval while neither the state nor the leadership changes.
const RETRY_EVERY: Duration = Duration::from_millis(200);

/// How long the leader waits for a control node to report its command version. A node that is only slow responds within this
/// time, and a dead one must not block the bootstrap.
const VERSION_TIMEOUT: Duration = Duration::from_secs(3);

/// Proposes the bootstrap command whenever this node leads, until the cluster is bootstrapped. A duplicate is harmless. With
/// `first`, the cluster enforces security from the start.
pub(super) async fn run(
    node: Node,
    mut state: watch::Receiver<Arc<Metadata>>,
    settings: Settings,
    first: Option<FirstTokens>,
    ending: CancellationToken,
) {
    let mut leadership = node.leadership();
    let mut first_attempt = None;
    let mut logged = None;
    loop {
        if state.borrow_and_update().founded().is_some() {
            ending.run_until_cancelled(log_ignored_flags(&node, &state, &settings)).await;
            return;
        }
        let mine = leadership.borrow_and_update().mine;
        if let (Some(mine), Some(cluster_id)) = (mine, node.cluster_id()) {
            let command =
                Command::Bootstrap { cluster_id, settings: settings.clone(), first_tokens: first.clone() };
            let deadline = *first_attempt.get_or_insert_with(Instant::now) + VERSION_TIMEOUT;
            let attempted =
                ending.run_until_cancelled(attempt(&node, mine, &mut state, command, deadline)).await;
            // A member that is merely silent is no news during a bootstrap.
            if let Some(Err(blocker @ Blocker::Older { .. })) = attempted
                && logged.as_ref() != Some(&blocker)
            {
                tracing::error!("cannot bootstrap the cluster: {blocker}");
                logged = Some(blocker);
            }
        }
        tokio::select! {
            () = ending.cancelled() => return,
            _ = state.changed() => {}
            _ = leadership.changed() => {}
            () = tokio::time::sleep(RETRY_EVERY) => {}
        }
    }
}

/// Proposes the bootstrap command, unless a control node has not reported its version and `deadline` has not passed.
async fn attempt(
    node: &Node,
    leadership: Leadership,
    state: &mut watch::Receiver<Arc<Metadata>>,
    command: Command,
    deadline: Instant,
) -> Result<(), Blocker> {
    let is_external =
        matches!(&command, Command::Bootstrap { first_tokens: Some(first), .. } if first.trust.is_domain());
    let plan = |members: &[MemberVersion]| match plan_newest(members, Holds::Ignored) {
        Err(silent @ Blocker::Unresponsive(_)) if Instant::now() < deadline => Err(silent),
        Err(Blocker::Unresponsive(_)) if is_external => plan_minimum(members).map(|_| COMMAND_VERSION),
        Err(older) if is_external => Err(older),
        Err(_) => plan_minimum(members),
        Ok(version) => Ok(version),
    };
    let proposed =
        upgrade(node, leadership, state, LogEntry::upgrading("coordinator", command), plan).await?;
    match proposed.map(|outcome| outcome.result) {
        Ok(Ok(_)) => tracing::info!("bootstrapped the cluster"),
        Ok(Err(refusal)) => tracing::warn!(%refusal, "the bootstrap command was rejected"),
        Err(error) => tracing::info!(%error, "bootstrap failed; retrying"),
    }
    Ok(())
}

/// Waits until this node has caught up, since one that replays the log sees the settings of the bootstrap first.
async fn log_ignored_flags(node: &Node, state: &watch::Receiver<Arc<Metadata>>, flags: &Settings) {
    node.hears_leader().await;
    while let Err(ReadError::NoLeader | ReadError::Timeout) = node.read_index().await {}
    let in_force = state.borrow().settings_in_force();
    let ignored = in_force.map(|in_force| ignored_flags(flags, &in_force)).unwrap_or_default();
    if !ignored.is_empty() {
        tracing::info!(
            "ignoring flags that apply only at bootstrap; the cluster keeps: {}",
            ignored.join(", ")
        );
    }
}

/// Describes this node's flags that differ from the cluster's settings.
fn ignored_flags(mine: &Settings, founded: &Settings) -> Vec<String> {
    let ms = |of: u64| format!("{of}ms");
    let flags = [
        ("num-shards", mine.num_shards.to_string(), founded.num_shards.to_string()),
        ("replication-factor", mine.replication_factor.to_string(), founded.replication_factor.to_string()),
        ("failure-timeout", ms(mine.failure_timeout_ms), ms(founded.failure_timeout_ms)),
        ("heartbeat-interval", ms(mine.heartbeat_interval_ms), ms(founded.heartbeat_interval_ms)),
    ];
    let differing = flags.into_iter().filter(|(_, mine, founded)| mine != founded);
    differing.map(|(flag, mine, founded)| format!("--{flag} {founded}, not {mine}")).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn flags_that_differ_from_bootstrap_settings_are_named() {
        let founded = Settings {
            num_shards: 64,
            replication_factor: 3,
            failure_timeout_ms: 5_000,
            lease_ms: 4_000,
            heartbeat_interval_ms: 1_000,
        };
        assert!(ignored_flags(&founded, &founded).is_empty());
        let mine =
            Settings { num_shards: 128, failure_timeout_ms: 10_000, lease_ms: 8_000, ..founded.clone() };
        let expected = ["--num-shards 64, not 128", "--failure-timeout 5000ms, not 10000ms"];
        assert_eq!(ignored_flags(&mine, &founded), expected);
    }
}
