//! A phase of a run: a data node or a voter of a healthy cluster dies, and another leader is elected before anyone has noticed.
//!
//! From its first response on, the new leader's health must not count that node as healthy.

use std::time::Duration;

use futures::future::try_join;
use http::Method;
use ruvector_cluster_witness::{ApiClient, ApiRequest, ApiResponse, HistoryRecorder};
use serde_json::{Value, json};
use tokio::time::{Instant, sleep, timeout};

use super::{Run, repair};
use crate::api::ApiTransport;
use crate::cluster::Cluster;
use crate::control::End;

const RULE: &str = "health-after-an-election";
/// All messages of a dead node have arrived after this time and a few round trips.
const IN_FLIGHT: Duration = Duration::from_millis(100);
/// This outlasts the time in which a leader notices a dead voter.
const WATCHED: Duration = Duration::from_secs(2);
const POLL: Duration = Duration::from_millis(40);

impl Run {
    /// Runs the phase, and waits for the cluster to become healthy again.
    pub(super) async fn elect_after_death(&mut self) {
        let (cluster, bound) = (self.cluster.clone(), self.world().plan.heal_time);
        match self.watching(timeout(bound, check(&cluster))).await {
            Ok(Ok(())) => {}
            Ok(Err(detail)) => cluster.world.recorder.violation(RULE, detail),
            Err(_) => self.stuck("no other leader was elected after a node had died").await,
        }
        if self.watching(timeout(bound, repair(cluster))).await.is_err() {
            self.stuck("the cluster did not become healthy after its dead node had returned").await;
        }
    }
}

async fn get(cluster: &Cluster, path: &str, holds: impl Fn(&Value) -> bool) -> Result<Value, String> {
    let is_fine = |reply: &ApiResponse| reply.status == 200 && holds(&reply.body);
    Ok(cluster.insist(&ApiRequest::get(path), u32::MAX, is_fine).await.ok_or("no response")?.body)
}

async fn check(cluster: &Cluster) -> Result<(), String> {
    let (world, count) = (&cluster.world, cluster.control().len());
    let has_all = |view: &Value| view["members"].as_array().is_some_and(|members| members.len() == count);
    let view = get(cluster, "/v1/cluster", has_all).await?;
    let is_whole =
        |health: &Value| health["status"] == "healthy" && health["healthy_nodes"] == cluster.data_nodes();
    let before = get(cluster, "/v1/health", is_whole).await?;
    let members = view["members"].as_array().into_iter().flatten();
    let others = members.filter(|member| member["role"] == "voter" && member["id"] != before["leader"]);
    let [successor, victim, ..] = others.map(|member| &member["id"]).collect::<Vec<_>>()[..] else {
        return Err("fewer than three voters".to_owned());
    };
    // The field that must be lower without the node.
    let field = if world.rng.per_mille(500) {
        cluster.with_data(0, |node| node.kill());
        "healthy_nodes"
    } else {
        cluster.control().iter().find(|node| *victim == node.name).ok_or("no voter")?.kill(End::Kill);
        "failures_tolerated"
    };
    world.trace.note(&["a node dies before an election", field]);
    sleep(IN_FLIGHT + Duration::from_millis(2 * world.plan.control_round_trip_ms)).await;

    let old = cluster.leader().map(|node| node.name.clone());
    let elected = async {
        loop {
            match cluster.leader().filter(|node| Some(&node.name) != old.as_ref()) {
                Some(leader) => return leader.addr(),
                None => sleep(Duration::from_millis(2)).await,
            }
        }
    };
    let ask = ApiRequest::write(Method::POST, "/v1/leader/transfer", Some(json!({ "to": successor })));
    let leader = tokio::select! {
        biased;
        leader = elected => leader,
        _ = cluster.insist(&ask, u32::MAX, |_| false) => return Err("no transfer".to_owned()),
    };

    let (client, until) = (ApiClient::new(ApiTransport::new(&world.net, "script")), Instant::now() + WATCHED);
    let watch = async |path: &str| {
        while Instant::now() < until {
            let reply = client.send(&leader, &ApiRequest::get(path)).await.ok();
            if let Some(ApiResponse { body, .. }) = reply.filter(|reply| reply.body["leader"].is_string())
                && (body["status"] == "healthy" || body[field].as_u64() >= before[field].as_u64())
            {
                return Err(format!("{path} counts a dead node in {field}: {body}"));
            }
            sleep(POLL).await;
        }
        Ok(())
    };
    try_join(watch("/v1/health"), watch("/v1/health?consistency=stale")).await.map(drop)
}
