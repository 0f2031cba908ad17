//! Implements `Cluster::wait_for_stable`. A cluster is stable once it has a leader, all voters have caught up, this process is
//! registered and alive, the leader has heard from all live data nodes, every shard of `default` is assigned, and no migration
//! is active.

use std::time::Duration;

use ruvector_cluster_protocol::control::Call;
use ruvector_cluster_protocol::ids::{CollectionId, NodeId, Revision};
use ruvector_cluster_protocol::wire::{ClusterView, Health, MemberRole};
use ruvector_cluster_raft::Phase;
use tokio::time::Instant;

use super::live::Live;
use super::{ClusterError, Result, millis};
use crate::engine::health::code::Code;

/// The polling interval. Not every condition is a change of the replicated state.
pub(super) const POLL_INTERVAL: Duration = Duration::from_millis(50);
/// How long all conditions must hold without a state change. The leader decides again 50 ms after a change, so no migration is
/// active for that long between two waves.
const QUIET: Duration = Duration::from_millis(300);

pub(super) async fn wait(live: &Live, timeout: Duration) -> Result<()> {
    let began = Instant::now();
    let deadline = began + timeout;
    let mut quiet: Option<(Revision, Instant)> = None;
    loop {
        if let Some(why) = live.refused.borrow().clone() {
            return Err(ClusterError::registration(&why));
        }
        if let Some(failure) = live.failure() {
            return Err(failure);
        }
        let waiting_for = match tokio::time::timeout_at(deadline, missing(live)).await {
            Ok(missing) if missing.is_empty() => {
                let revision = live.state.borrow().revision();
                match quiet {
                    Some((then, since)) if then == revision && since.elapsed() >= QUIET => {
                        warn_of_other_settings(live);
                        return Ok(());
                    }
                    Some((then, _)) if then == revision => {}
                    Some(_) | None => quiet = Some((revision, Instant::now())),
                }
                vec!["the cluster state to stop changing".to_owned()]
            }
            Ok(missing) => {
                quiet = None;
                missing
            }
            Err(_) => vec!["a response from the leader".to_owned()],
        };
        if Instant::now() >= deadline {
            return Err(ClusterError::NotStable { waited_ms: millis(began.elapsed()), waiting_for });
        }
        tokio::time::sleep_until(deadline.min(Instant::now() + POLL_INTERVAL)).await;
    }
}

/// Returns the unmet conditions, one phrase each.
async fn missing(live: &Live) -> Vec<String> {
    if let Phase::Waiting { why, .. } = &*live.phase.borrow() {
        return vec![format!("this control node to find its cluster (seeds): {why}")];
    }
    if live.leadership.borrow().leader.is_none() {
        return vec!["a leader: a majority of the voters must be running and connected".to_owned()];
    }
    let mut missing = Vec::new();
    {
        let state = live.state.borrow();
        if state.founded().is_none() {
            return vec!["the cluster to be bootstrapped".to_owned()];
        }
        match state.node(&live.name) {
            None => {
                let why = live.control.stranger().map(|why| format!(" ({why})")).unwrap_or_default();
                missing.push(format!("{} to be registered as a data node{why}", live.name));
            }
            Some(row) if row.is_down() => missing.push(format!("{} to be alive again", live.name)),
            Some(_) => {}
        }
        let unassigned = state.shard_counts_in(CollectionId::DEFAULT).unassigned;
        if unassigned > 0 {
            missing.push(format!("unassigned shards ({unassigned}) to be assigned and opened"));
        }
        let active = state.active_migrations().count();
        if active > 0 {
            missing.push(format!("active migrations ({active}) to end"));
        }
    }
    if missing.is_empty() {
        match live.request::<ClusterView>(Call::get("/v1/cluster")).await {
            Ok(view) => missing.extend(lagging(&view)),
            Err(error) => missing.push(format!("a response from the leader ({error})")),
        }
    }
    // A new leader starts no balancing before it has heard from the data nodes.
    if missing.is_empty() {
        match live.request::<Health>(Call::get("/v1/health")).await {
            Ok(health) => {
                let unheard =
                    health.reasons.into_iter().filter(|reason| reason.code == Code::NodesUnheard.as_str());
                missing.extend(unheard.map(|reason| reason.detail));
            }
            Err(error) => missing.push(format!("a response from the leader ({error})")),
        }
    }
    missing
}

/// Warns if the bootstrap settings differ from this process's configuration. The bootstrap settings win.
fn warn_of_other_settings(live: &Live) {
    let state = live.state.borrow();
    let Some(founded) = state.settings_in_force() else { return };
    if founded != live.configured {
        tracing::warn!(node = %live.name, ?founded, asked = ?live.configured, "ignoring the configured settings: the cluster was bootstrapped with different ones");
    }
}

/// Describes the voters that are behind the revision in `view`.
fn lagging(view: &ClusterView) -> impl Iterator<Item = String> {
    let is_leader = |id: &NodeId| view.leader.as_ref().is_some_and(|leader| leader.id == *id);
    let behind = view.members.iter().filter(move |member| {
        let has = member.matched.unwrap_or(0);
        member.role == MemberRole::Voter && !is_leader(&member.id) && has < view.revision.0
    });
    behind.map(|member| {
        let has = member.matched.unwrap_or(0);
        format!("control node {} to catch up: it has {has} of {} log entries", member.id, view.revision)
    })
}
