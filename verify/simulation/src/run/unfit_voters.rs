//! A phase of a run: control nodes of a healthy cluster get a fault that stays, although they still exchange
//! heartbeats.
//!
//! While the fault lasts, the cluster must replace an affected leader, commit a change, count exactly one voter as
//! failed, and then keep its leader. No data node has a fault, so none may be declared down.

use std::time::Duration;

use http::Method;
use ruvector_cluster_witness::{ApiRequest, ApiResponse, HistoryRecorder};
use serde_json::json;
use tokio::time::{sleep, timeout};

use super::{Run, repair};
use crate::cluster::Cluster;
use crate::control::{ControlNode, End};
use crate::plan::VoterFault;

const RULE: &str = "progress-with-unfit-voters";
/// The duration of a sync on a slow disk.
const SLOW_SYNC: Duration = Duration::from_secs(1);
/// The timeout of each step. On slow disks, it allows for several split votes.
const ADAPTS_WITHIN: Duration = Duration::from_secs(45);
/// How long the leader must then stay. This outlasts a lease.
const WATCHED: Duration = Duration::from_secs(5);
const POLL: Duration = Duration::from_millis(50);

impl Run {
    /// Runs the phase, and waits up to `bound` for the cluster to become healthy again.
    pub(super) async fn unfit_voters(&mut self, fault: VoterFault, bound: Duration) {
        let cluster = self.cluster.clone();
        if self.settle(bound).await.is_none() {
            return self.stuck("the cluster did not settle before a voter became unfit").await;
        }
        if let Err(detail) = self.watching(check(&cluster, fault)).await {
            cluster.world.recorder.violation(RULE, format!("{fault:?}: {detail}"));
        }
        if self.watching(timeout(bound, repair(cluster))).await.is_err() {
            self.stuck("the cluster did not become healthy after its voters were repaired").await;
        }
    }
}

async fn check(cluster: &Cluster, fault: VoterFault) -> Result<(), String> {
    let is_ok = |reply: &ApiResponse| reply.status == 200;
    let view = cluster
        .insist_for(&ApiRequest::get("/v1/cluster"), ADAPTS_WITHIN, is_ok)
        .await
        .ok_or("no leader")?
        .body;
    let members = view["members"].as_array().into_iter().flatten();
    let voters: Vec<_> =
        members.filter(|member| member["role"] == "voter").map(|member| &member["id"]).collect();
    let is_victim = |name: &str| {
        let leads = view["leader"]["id"] == name;
        voters.iter().any(|voter| *voter == name) && leads != (fault == VoterFault::FollowerDiskHangs)
    };
    let victim = cluster.control().into_iter().find(|node| is_victim(&node.name)).ok_or("no voter to hit")?;
    let spare = (voters.len().saturating_sub(1) / 2).checked_sub(1).ok_or("fewer than three voters")?;
    cluster.world.trace.note(&["a voter stays unfit", &victim.name, &format!("{fault:?}")]);
    inject(cluster, &victim, fault);
    tokio::select! {
        biased;
        node = first_down(cluster) => Err(format!("{node} was declared down")),
        result = check_progress(cluster, &victim.name, spare) => result,
    }
}

fn inject(cluster: &Cluster, victim: &ControlNode, fault: VoterFault) {
    match fault {
        VoterFault::LeaderDiskHangs | VoterFault::FollowerDiskHangs => victim.disk().set_syncs_held(true),
        VoterFault::SlowDisks => {
            cluster.control().iter().for_each(|node| node.disk().set_sync_time(Some(SLOW_SYNC)));
            victim.kill(End::Kill);
        }
        VoterFault::LeaderBlocked => {
            cluster.names().iter().for_each(|from| cluster.world.net.set_unreached(from, &victim.name, true));
        }
    }
}

/// Waits until a data node is declared down, and returns its name.
async fn first_down(cluster: &Cluster) -> String {
    loop {
        let state = cluster.newest_state();
        if let Some(row) = state.iter().flat_map(|state| state.nodes()).find(|row| row.is_down()) {
            return row.id.to_string();
        }
        sleep(POLL).await;
    }
}

async fn check_progress(cluster: &Cluster, victim: &str, spare: usize) -> Result<(), String> {
    let has_adapted = |ApiResponse { body, .. }: &ApiResponse| {
        let mut reasons = body["reasons"].as_array().into_iter().flatten();
        body["leader"].as_str().is_some_and(|leader| leader != victim)
            && body["failures_tolerated"] == spare
            && reasons.any(|reason| reason["status"] == "degraded" && reason["nodes"] == json!([victim]))
    };
    let health = cluster.insist_for(&ApiRequest::get("/v1/health"), ADAPTS_WITHIN, has_adapted).await;
    health.ok_or_else(|| format!("no other leader counts {victim} as failed"))?;
    let leadership = || cluster.leader()?.live()?.node.leadership().borrow().mine;
    let before = leadership();
    // The labels of the first three data nodes are the clients' registers.
    let change =
        ApiRequest::write(Method::PATCH, "/v1/nodes/d4", Some(json!({ "labels": { "unfit": victim } })));
    cluster
        .insist_for(&change, ADAPTS_WITHIN, |reply| reply.status == 200)
        .await
        .ok_or("no change commits")?;
    sleep(WATCHED).await;
    if leadership() == before { Ok(()) } else { Err("the leader changed again".to_owned()) }
}
