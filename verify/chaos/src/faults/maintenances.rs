//! The fault `maintenances`: several data nodes request maintenance at once, and each is killed as soon as it may stop.
//!
//! Each node has its own operator, which knows nothing of the others, as in a fleet that is patched by a script on each machine.
//! Some operators end the maintenance before their node has caught up. In half of the faults, the leader is killed meanwhile.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use anyhow::{Error, Result};
use futures::stream::{FuturesUnordered, StreamExt};
use reqwest::Method;
use ruvector_cluster_protocol::ids::ShardId;
use ruvector_cluster_protocol::wire::MapShard;
use ruvector_cluster_witness::{ApiClient, ApiRequest, ApiResponse, HistoryRecorder, SharedRng};
use serde_json::{Value, json};

use super::disks::{health_reasons, wait_until_healthy};
use super::outage::{shards_of, wait_for_baseline};
use super::{Faults, Kind};
use crate::api::HttpTransport;
use crate::cluster::{Cluster, RECOVERY_TIMEOUT, retry_until};
use crate::settings;

const TURN: &str = "every node in maintenance gets its turn to stop";
const SAFE: &str =
    "a node that is called safe to stop leaves the other copies of its shards running and in sync";
/// The duration of a maintenance. None expires during the fault.
const DURATION_MS: u64 = 3_600_000;
/// The wait of one request for the turn. It is below the client's timeout.
const WAIT_MS: u64 = 2_000;
/// The range of the time for which a process stays dead. Some return within a lease, and some after it.
const DEAD_MS: (u64, u64) = (0, 5_000);

type Shards = BTreeMap<ShardId, MapShard>;

/// What an operator does next. Each step but the first begins with an action on a process.
enum Step {
    Request(String),
    /// The node was called safe to stop. The map was read right after that.
    Kill(String, Shards),
    Restart(String),
    /// Kills the leader after a while.
    AwaitLeaderKill,
    KillLeader,
    RestartLeader,
}

/// Does the waiting between the steps. It doesn't borrow the cluster, whose processes change meanwhile.
struct Operator {
    api: ApiClient<HttpTransport>,
    addrs: Vec<String>,
    rng: SharedRng,
    /// The limit on the wait for a turn: the time to recover, for each node in the queue.
    turn_within: Duration,
}

impl Operator {
    async fn send(&self, request: ApiRequest) -> Result<Value, String> {
        let is_ok = |response: &ApiResponse| response.status == 200;
        Ok(retry_until(&self.api, &self.addrs, &request, RECOVERY_TIMEOUT, is_ok).await?.body)
    }

    /// Waits for the step that follows `step`, if there is one.
    async fn after(&self, step: Step) -> Result<Option<Step>, String> {
        let next = match step {
            Step::Request(node) => return self.wait_for_turn(node).await.map(Some),
            Step::Restart(node) => {
                if self.rng.per_mille(500) {
                    self.rng.wait_ms(0, 3_000).await;
                }
                self.send(ApiRequest::write(Method::DELETE, format!("/v1/nodes/{node}/maintenance"), None))
                    .await?;
                return Ok(None);
            }
            Step::RestartLeader => return Ok(None),
            Step::Kill(node, _) => Step::Restart(node),
            Step::AwaitLeaderKill => Step::KillLeader,
            Step::KillLeader => Step::RestartLeader,
        };
        self.rng.wait_ms(DEAD_MS.0, DEAD_MS.1).await;
        Ok(Some(next))
    }

    async fn wait_for_turn(&self, node: String) -> Result<Step, String> {
        let body = json!({ "duration_ms": DURATION_MS });
        self.send(ApiRequest::write(Method::POST, format!("/v1/nodes/{node}/maintenance"), Some(body)))
            .await?;
        let request = ApiRequest::get(format!("/v1/nodes/{node}?wait_for=safe_to_stop&wait_ms={WAIT_MS}"));
        let is_safe = |response: &ApiResponse| response.body["stop"]["safe"] == true;
        retry_until(&self.api, &self.addrs, &request, self.turn_within, is_safe).await?;
        let map = serde_json::from_value(self.send(ApiRequest::get("/v1/map")).await?);
        Ok(Step::Kill(node, shards_of(&map.map_err(|error| error.to_string())?)))
    }
}

impl Faults {
    /// Restarts two or more data nodes in the order that the leader grants, and waits until the cluster has recovered.
    pub(crate) async fn run_maintenances(&mut self, cluster: &mut Cluster) -> Result<()> {
        self.wait_for_splits(cluster).await;
        let min_in_sync = self.rng.between(1, 2) as usize;
        settings::set(cluster, "min_in_sync", json!(min_in_sync)).await;
        let Some(baseline) = wait_for_baseline(cluster).await else { return Ok(()) };
        // A shard may lack only one of its copies, so nodes that share one must take turns.
        let copies = baseline.shards().values().map(|shard| shard.in_sync.len()).min().unwrap_or(0);
        let needed = min_in_sync.max(copies.saturating_sub(1));
        let known_reasons = health_reasons(cluster).await.map_err(Error::msg)?;
        let mut queue = cluster.data_nodes()?.names();
        queue.sort_by_cached_key(|_| self.rng.bits());
        queue.truncate(self.rng.between(2, queue.len() as u64 + 1) as usize);
        cluster.log(&format!("maintenances of {queue:?}"));
        *self.counts.entry(Kind::Maintenances).or_default() += 1;

        let operator = Operator {
            api: cluster.api.clone(),
            addrs: cluster.members().into_iter().map(|node| cluster.addr(node)).collect(),
            rng: self.rng.fork(),
            turn_within: RECOVERY_TIMEOUT * queue.len() as u32,
        };
        let kills_leader = self.rng.per_mille(500).then_some(Step::AwaitLeaderKill);
        let first = queue.into_iter().map(Step::Request).chain(kills_leader);
        let mut waits: FuturesUnordered<_> = first.map(|step| operator.after(step)).collect();
        let mut stopped = BTreeSet::new();
        while let Some(next) = waits.next().await {
            match next {
                Ok(Some(step)) => {
                    self.carry_out(cluster, &step, &mut stopped, needed).await?;
                    waits.push(operator.after(step));
                }
                Ok(None) => {}
                Err(why) => {
                    cluster.recorder.violation(TURN, why);
                    return Ok(());
                }
            }
        }
        cluster.heal()?;
        if cluster.wait_until_serving().await && wait_until_healthy(cluster, &known_reasons).await? {
            settings::reset_minimum(cluster).await;
            cluster.recorder.recovered();
        }
        Ok(())
    }

    /// Kills or starts the process of `step`. `stopped` has the data nodes that are dead. Each shard must retain `needed`
    /// in-sync copies on other nodes.
    async fn carry_out(
        &mut self,
        cluster: &mut Cluster,
        step: &Step,
        stopped: &mut BTreeSet<String>,
        needed: usize,
    ) -> Result<()> {
        match step {
            Step::Kill(node, shards) => {
                stopped.insert(node.clone());
                if let Some(why) = endangered(shards, node, stopped, needed) {
                    cluster.recorder.violation(SAFE, why);
                }
                let nodes = cluster.data_nodes_mut()?;
                nodes.check();
                nodes.kill_at(nodes.position(node)?);
                self.safe_stops += 1;
            }
            Step::Restart(node) => {
                stopped.remove(node);
                cluster.log(&format!("start {node}"));
                let nodes = cluster.data_nodes_mut()?;
                nodes.start(nodes.position(node)?)?;
            }
            Step::KillLeader => drop(self.begin(cluster, Kind::KillLeader).await?),
            Step::RestartLeader => cluster.members().into_iter().try_for_each(|node| cluster.start(node))?,
            Step::Request(_) | Step::AwaitLeaderKill => {}
        }
        Ok(())
    }
}

/// Describes a shard that needs the copy on `node`, which is the latest of the `stopped` nodes.
fn endangered(shards: &Shards, node: &str, stopped: &BTreeSet<String>, needed: usize) -> Option<String> {
    let needs_node = |shard: &MapShard| {
        let left = shard.in_sync.iter().filter(|copy| !stopped.contains(copy.as_str())).count();
        left < needed && shard.in_sync.iter().any(|copy| copy.as_str() == node)
    };
    let (id, shard) = shards.iter().find(|(_, shard)| needs_node(shard))?;
    Some(format!(
        "{node} was called safe although its shards need {needed} other copies; {stopped:?} are stopped; shard {id} is {shard:?}"
    ))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn stop_endangers_a_shard_only_if_too_few_other_copies_are_in_sync_and_running() {
        let is_endangered = |in_sync: &[&str], stopped: &[&str], needed| {
            let shard = json!({ "epoch": 1, "primary": "d3", "replicas": ["d1", "d2"], "in_sync": in_sync });
            let shards = Shards::from([(ShardId(0), serde_json::from_value(shard).unwrap())]);
            let stopped = stopped.iter().map(|node| (*node).to_owned()).collect();
            endangered(&shards, "d1", &stopped, needed).is_some()
        };
        let all = ["d1", "d2", "d3"];
        assert!(!is_endangered(&all, &["d1", "d4"], 2));
        assert!(is_endangered(&all, &["d1", "d2"], 2));
        assert!(!is_endangered(&all, &["d1", "d2"], 1));
        assert!(is_endangered(&["d1", "d3"], &["d1"], 2), "d2 has not caught up");
        assert!(!is_endangered(&["d3"], &["d1"], 2), "the copy on d1 is of no use");
    }
}
