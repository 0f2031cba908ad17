//! A phase of a run: the failure timeout rises and falls, while data nodes go silent at the worst moments.
//!
//! These nodes hold no copies, and speak only HTTP. Each knows when its lease ends. None may be declared down before that. Once a
//! lowered timeout is in force, a node that follows its heartbeats must be declared down within it.

use std::time::Duration;

use futures::future::join_all;
use http::Method;
use ruvector_cluster_protocol::ids::NodeId;
use ruvector_cluster_witness::{ApiClient, ApiRequest, ApiResponse, HistoryRecorder};
use serde_json::{Value, json};
use tokio::time::{Instant, sleep, timeout};

use super::Run;
use crate::api::ApiTransport;
use crate::cluster::Cluster;

const RULE: &str = "down-waits-for-the-lease";
/// The raised timeout, as a multiple of the first one.
const RAISED: u64 = 3;
const POLL: Duration = Duration::from_millis(20);

impl Run {
    /// Runs the phase. It ends with the first timeout, and without its nodes.
    pub(super) async fn change_timeouts(&mut self) {
        let (cluster, bound) = (self.cluster.clone(), 2 * self.world().plan.heal_time);
        match self.watching(timeout(bound, check(&cluster))).await {
            Ok(Ok(())) => {}
            Ok(Err(detail)) => cluster.world.recorder.violation(RULE, detail),
            Err(_) => self.stuck("a change of the failure timeout did not take effect").await,
        }
    }

    /// Sets the first timeout again, and waits until no longer lease is left. The later phases rely on its length.
    pub(super) async fn restore_timeout(&mut self) {
        let (cluster, plan) = (self.cluster.clone(), self.world().plan.clone());
        let restore = async {
            let first_ms = plan.settings.failure_timeout_ms;
            set_timeout(&cluster, first_ms).await;
            let is_in_force = |reply: &ApiResponse| reply.body["longest_failure_timeout_ms"] == first_ms;
            cluster.insist(&ApiRequest::get("/v1/settings"), u32::MAX, is_in_force).await;
        };
        if self.watching(timeout(plan.heal_time, restore)).await.is_err() {
            self.stuck("the first failure timeout did not come into force again").await;
        }
    }
}

pub(super) async fn write(cluster: &Cluster, method: Method, path: &str, body: Option<Value>) {
    cluster.insist(&ApiRequest::write(method, path, body), u32::MAX, |reply| reply.status == 200).await;
}

async fn set_timeout(cluster: &Cluster, timeout_ms: u64) {
    write(cluster, Method::PATCH, "/v1/settings", Some(json!({ "failure_timeout_ms": timeout_ms }))).await;
}

/// Runs `step` while `running` send heartbeats.
async fn beside<T>(cluster: &Cluster, running: &mut [Holder], step: impl Future<Output = T>) -> T {
    let interval = Duration::from_millis(cluster.world.plan.settings.heartbeat_interval_ms);
    let beat = async {
        loop {
            join_all(running.iter_mut().map(|holder| holder.heartbeat(cluster))).await;
            sleep(interval).await;
        }
    };
    tokio::select! {
        biased;
        output = step => output,
        never = beat => never,
    }
}

async fn check(cluster: &Cluster) -> Result<(), String> {
    let (world, first_ms) = (&cluster.world, cluster.world.plan.settings.failure_timeout_ms);
    world.trace.note(&["the failure timeout rises and falls"]);
    set_timeout(cluster, RAISED * first_ms).await;
    let mut holders = Vec::new();
    // The state records no longer lease for a node that is fenced by copies, so only the leader's wait protects the second.
    let (follows, fenced) = (Some("follows_lease"), Some("fenced_by_copies"));
    for (name, declares) in [("h1", follows), ("h2", fenced), ("h3", follows), ("h4", None)] {
        holders.push(Holder::register(cluster, name, declares).await?);
    }
    let names: Vec<NodeId> = holders.iter().map(|holder| holder.name.clone()).collect();

    // The leader was elected under the first timeout.
    let mut holder = holders.remove(0);
    holder.renew(cluster).await;
    beside(cluster, &mut holders, holder.wait_for_verdict(cluster)).await?;

    // This one has a long lease when the timeout is lowered, and the leader may change.
    let mut holder = holders.remove(0);
    holder.renew(cluster).await;
    let lower = async {
        set_timeout(cluster, first_ms).await;
        if world.rng.per_mille(500) {
            write(cluster, Method::POST, "/v1/leader/transfer", Some(json!({}))).await;
        }
        holder.wait_for_verdict(cluster).await?;
        let events = ApiRequest::get("/v1/events?kind=failure_timeout_lowered");
        let has_one = |reply: &ApiResponse| reply.body["events"][0].is_object();
        cluster.insist(&events, u32::MAX, has_one).await;
        sleep(Duration::from_millis(first_ms)).await;
        Ok::<(), String>(())
    };
    beside(cluster, &mut holders, lower).await?;

    // The lowered timeout applies to the third, but the fourth keeps the lease length of its registration.
    join_all(holders.iter_mut().map(|holder| holder.renew(cluster))).await;
    let silent_since = Instant::now();
    holders[0].wait_for_verdict(cluster).await?;
    if silent_since.elapsed() > Duration::from_millis(2 * first_ms) {
        return Err(format!("the lowered timeout took {:?}", silent_since.elapsed()));
    }
    holders[1].wait_for_verdict(cluster).await?;

    for name in names {
        write(cluster, Method::DELETE, &format!("/v1/nodes/{name}"), None).await;
    }
    Ok(())
}

/// A data node that holds nothing but a lease.
pub(super) struct Holder {
    pub(super) name: NodeId,
    client: ApiClient<ApiTransport>,
    /// The response to its registration.
    registered: Value,
    /// The field of its heartbeats that is true. Without one, it keeps the lease length of its registration.
    declares: Option<&'static str>,
    lease_end: Instant,
}

impl Holder {
    pub(super) async fn register(
        cluster: &Cluster,
        name: &str,
        declares: Option<&'static str>,
    ) -> Result<Self, String> {
        let mut holder = Self {
            name: NodeId::new(name).map_err(|error| error.to_string())?,
            client: ApiClient::new(ApiTransport::new(&cluster.world.net, name)),
            registered: Value::Null,
            declares,
            lease_end: Instant::now(),
        };
        let body = json!({"addr": format!("{name}:7100"), "store_id": name, "capacity": 0});
        let request = ApiRequest::write(Method::PUT, format!("/v1/nodes/{name}"), Some(body));
        while holder.registered.is_null() {
            sleep(POLL).await;
            holder.registered = holder.send(cluster, &request).await.unwrap_or_default();
        }
        Ok(holder)
    }

    async fn send(&self, cluster: &Cluster, request: &ApiRequest) -> Option<Value> {
        let reply = self.client.send(&cluster.leader()?.addr(), request).await.ok()?;
        (reply.status == 200).then_some(reply.body)
    }

    /// Returns whether a lease was granted.
    async fn heartbeat(&mut self, cluster: &Cluster) -> bool {
        let body = json!({
            "incarnation": self.registered["incarnation"],
            "installed_revision": self.registered["revision"],
            self.declares.unwrap_or("follows_lease"): self.declares.is_some(),
        });
        let request =
            ApiRequest::write(Method::POST, format!("/v1/nodes/{}/heartbeat", self.name), Some(body));
        let sent = Instant::now();
        let granted = self.send(cluster, &request).await.filter(|response| response["lease_ms"] != 0);
        let Some(response) = granted else { return false };
        let source = if self.declares.is_some() { &response } else { &self.registered };
        let lease = Duration::from_millis(source["lease_ms"].as_u64().unwrap_or(0));
        self.lease_end = self.lease_end.max(sent + lease);
        true
    }

    pub(super) async fn renew(&mut self, cluster: &Cluster) {
        while !self.heartbeat(cluster).await {
            sleep(POLL).await;
        }
    }

    /// Waits until the node is declared down. Fails if its lease lasts longer.
    async fn wait_for_verdict(&self, cluster: &Cluster) -> Result<(), String> {
        let is_down = || cluster.newest_state().is_some_and(|state| !state.is_alive(&self.name));
        while !is_down() {
            sleep(POLL).await;
        }
        match self.lease_end.checked_duration_since(Instant::now()) {
            Some(left) => Err(format!("{} is down, but its lease lasts for another {left:?}", self.name)),
            None => Ok(()),
        }
    }
}
