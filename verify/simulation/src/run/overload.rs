//! A phase of a run: the leader is overloaded again and again, while a node falls silent and the others' assignments change.
//!
//! Two properties hold. No node that keeps sending heartbeats and installing its assignments is declared down. The silent one is,
//! once the leader has been on time for one failure timeout in all.

use std::time::Duration;

use http::Method;
use ruvector_cluster_protocol::ids::NodeId;
use ruvector_cluster_witness::{ApiClient, ApiRequest, HistoryRecorder};
use tokio::time::{Instant, sleep, timeout};

use super::timeouts::{Holder, write};
use super::{Run, repair};
use crate::api::ApiTransport;
use crate::cluster::Cluster;
use crate::control::{ControlNode, Overload};

const RUNNING_STAYS_UP: &str = "overload-fails-no-running-node";
const DEAD_GOES_DOWN: &str = "overload-hides-no-dead-node";
const SHOWS_IN_HEALTH: &str = "overload-shows-in-health";
const POLL: Duration = Duration::from_millis(20);

/// A broken rule, and the details.
type Broken = (&'static str, String);

impl Run {
    /// Runs the phase, and waits for the cluster to become healthy again.
    pub(super) async fn overload_leader(&mut self) {
        let cluster = self.cluster.clone();
        let bound = self.world().plan.heal_time;
        let checked = self.watching(timeout(4 * bound, check(&cluster))).await;
        cluster.control().iter().for_each(|node| node.set_overload(Overload::None));
        match checked {
            Ok(Ok(())) => {}
            Ok(Err((rule, detail))) => return cluster.world.recorder.violation(rule, detail),
            Err(_) => return self.stuck("the overloaded leader's phase did not end").await,
        }
        if self.watching(timeout(bound, repair(cluster))).await.is_err() {
            self.stuck("the cluster did not become healthy after its leader's overload").await;
        }
    }
}

async fn check(cluster: &Cluster) -> Result<(), Broken> {
    cluster.world.trace.note(&["the leader is overloaded"]);
    let registered = Holder::register(cluster, "silent", Some("follows_lease")).await;
    let mut silent = registered.map_err(|why| (DEAD_GOES_DOWN, why))?;
    silent.renew(cluster).await;
    let mut running = cluster.data_names();
    if cluster.world.rng.per_mille(500) {
        // Its failover gives the others new assignments.
        cluster.with_data(0, |node| node.kill());
        running.remove(0);
    }
    tokio::select! {
        biased;
        node = first_down(cluster, &running) => {
            return Err((RUNNING_STAYS_UP, format!("{node} runs, and was declared down")));
        }
        ended = overload(cluster, &silent.name) => ended?,
    }
    write(cluster, Method::DELETE, &format!("/v1/nodes/{}", silent.name), None).await;
    Ok(())
}

/// Waits until one of `nodes` is declared down.
async fn first_down(cluster: &Cluster, nodes: &[String]) -> NodeId {
    loop {
        let state = cluster.newest_state();
        let mut rows = state.iter().flat_map(|state| state.nodes());
        if let Some(row) = rows.find(|row| row.is_down() && nodes.contains(&row.id.to_string())) {
            return row.id.clone();
        }
        sleep(POLL).await;
    }
}

/// Overloads the leader until `silent` is declared down.
async fn overload(cluster: &Cluster, silent: &NodeId) -> Result<(), Broken> {
    let (rng, plan) = (&cluster.world.rng, &cluster.world.plan);
    let timeout_ms = plan.settings.failure_timeout_ms;
    let interval_ms = plan.settings.heartbeat_interval_ms;
    let Some(leader) = cluster.leader() else { return Ok(()) };
    let term = || cluster.leader()?.live()?.node.leadership().borrow().mine.map(|mine| mine.term);
    let first_term = term();

    // Every heartbeat is given up before the leader gets to it.
    let wait = Duration::from_millis(timeout_ms);
    leader.set_overload(Overload::Each(wait));
    sleep(wait * u32::try_from(rng.between(2, 6)).unwrap_or(2)).await;
    leader.set_overload(Overload::None);
    if !is_reported(cluster, &leader).await && term() == first_term {
        return Err((SHOWS_IN_HEALTH, format!("the health of {} lacks leader_overloaded", leader.name)));
    }
    // The probe that still waits counts as lateness.
    leader.set_overload(Overload::Until(Instant::now() + wait));
    sleep(wait).await;

    // A verdict also needs a confirmation and a commit, and the leader's clock may be slow.
    let allowed_ms = timeout_ms + interval_ms + 4 * plan.control_round_trip_ms;
    let mut timely_ms = 0;
    while cluster.newest_state().is_none_or(|state| state.is_alive(silent)) {
        // A new leader starts the timers again.
        if timely_ms > allowed_ms && term() == first_term {
            return Err((DEAD_GOES_DOWN, format!("{silent} is up after {timely_ms} ms of timely service")));
        }
        let gap_ms = rng.between(20, interval_ms);
        sleep(Duration::from_millis(gap_ms)).await;
        timely_ms += gap_ms;
        let stall = Duration::from_millis(rng.between(100, 2 * timeout_ms));
        leader.set_overload(Overload::Until(Instant::now() + stall));
        sleep(stall).await;
    }
    leader.set_overload(Overload::None);
    // A verdict against a running node would follow within this time.
    sleep(wait).await;
    Ok(())
}

/// Returns whether the leader's health says that it is overloaded.
async fn is_reported(cluster: &Cluster, leader: &ControlNode) -> bool {
    let client = ApiClient::new(ApiTransport::new(&cluster.world.net, "script"));
    let reply = client.send(&leader.addr(), &ApiRequest::get("/v1/health")).await;
    reply.is_ok_and(|reply| reply.body["reasons"].to_string().contains("\"leader_overloaded\""))
}
