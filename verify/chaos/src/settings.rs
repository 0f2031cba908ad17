//! Reads and writes the cluster's settings.

use std::time::Duration;

use clap::ValueEnum;
use reqwest::Method;
use ruvector_cluster_witness::registers::POLICY_PATH;
use ruvector_cluster_witness::{ApiRequest, ApiResponse, HistoryRecorder};
use serde_json::json;

use crate::cluster::{Cluster, retry_until};
use crate::config::WithoutQuorum;

pub(crate) const PATH: &str = "/v1/settings";
/// A cluster without faults must respond within this time, even on a busy machine.
const TIMEOUT: Duration = Duration::from_secs(60);
/// The down grace of a run whose faults have to outlast it. A restarted node must be able to report within it.
pub(crate) const SHORT_DOWN_GRACE: Duration = Duration::from_secs(4);

/// Changes the setting. Records a violation if the cluster does not accept the change.
pub(crate) async fn write(cluster: &Cluster, value: WithoutQuorum) {
    let name = match value {
        WithoutQuorum::Serve => "serve",
        WithoutQuorum::Stop => "stop",
    };
    set(cluster, "without_quorum", json!(name)).await;
}

/// Changes any setting of the cluster.
pub(crate) async fn set(cluster: &Cluster, name: &str, value: serde_json::Value) {
    cluster.log(&format!("set {name}={value}"));
    let request = ApiRequest::write(Method::PATCH, PATH, Some(json!({ name: value })));
    // A response has a number for `min_in_sync`, and shows `auto` as its mode.
    let shown = if value == "auto" { format!("{name}_mode") } else { name.to_owned() };
    let is_set = |response: &ApiResponse| response.status == 200 && response.body[&shown] == value;
    if let Err(why) = cluster.retry_until(&request, TIMEOUT, is_set).await {
        cluster.recorder.violation("the cluster accepts a change of its settings", why);
    }
}

/// Returns `min_in_sync` to its default. That is 1 while an older control node keeps the command version below 13.
pub(crate) async fn reset_minimum(cluster: &Cluster) {
    let default = if cluster.config.has_mixed_control_nodes() { json!(1) } else { json!("auto") };
    set(cluster, "min_in_sync", default).await;
}

/// Sets [`SHORT_DOWN_GRACE`]. Call this before the clients start, since they keep writing the policy that they first read.
pub(crate) async fn shorten_down_grace(cluster: &Cluster) -> Result<(), String> {
    let is_ok = |response: &ApiResponse| response.status == 200;
    let mut policy = cluster.retry_until(&ApiRequest::get(POLICY_PATH), TIMEOUT, is_ok).await?.body;
    policy["down_grace_ms"] = json!(SHORT_DOWN_GRACE.as_millis() as u64);
    cluster
        .retry_until(&ApiRequest::write(Method::PUT, POLICY_PATH, Some(policy)), TIMEOUT, is_ok)
        .await
        .map(drop)
}

/// Reads the setting at every control node. Returns `None` if they differ.
///
/// # Errors
/// If a control node does not respond, or returns an unknown value.
pub(crate) async fn read(cluster: &Cluster) -> Result<Option<WithoutQuorum>, String> {
    let mut values = Vec::new();
    for node in cluster.members() {
        let is_final = |response: &ApiResponse| response.status == 200;
        let response =
            retry_until(&cluster.api, &[cluster.addr(node)], &ApiRequest::get(PATH), TIMEOUT, is_final)
                .await?;
        values.push(match response.body["without_quorum"].as_str() {
            Some(name) => WithoutQuorum::from_str(name, false)?,
            None => return Err(format!("GET {PATH}: {} {}", response.status, response.body)),
        });
    }
    Ok(values.first().copied().filter(|first| values.iter().all(|value| value == first)))
}
