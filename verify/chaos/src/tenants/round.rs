//! The steps that one partitioned collection goes through. Each fails unless the map shows that it took effect.

use std::path::Path;
use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};
use reqwest::Method;
use rustix::process::Signal;
use ruvector_cluster_protocol::hashing::hash_of_key;
use ruvector_cluster_witness::control::is_healthy;
use ruvector_cluster_witness::poll::until_ok;
use ruvector_cluster_witness::vectors::VectorClient;
use ruvector_cluster_witness::{ApiRequest, SharedRng};
use serde_json::{Value, json};

use super::clients::{Clients, DOMINANT, DOMINANT_POINTS, SMALL};
use crate::cluster::{Cluster, POLL_INTERVAL, RECOVERY_TIMEOUT};
use crate::operator::{self, read};
use crate::rounds::DATA_NODES;
use crate::summary::Steps;

/// About the time from the request of a split to its cut.
const SPLIT_MS: u64 = 800;
/// The longest pause of a gateway. It ends even without a cut, since the split may be waiting for a migration to that node.
const MAX_PAUSE: Duration = Duration::from_secs(2);

/// What happens during a split.
#[derive(Clone, Copy, Debug)]
enum Fault {
    /// A node without a copy is paused, so it routes its waiting requests by a map without the cut.
    PauseGateway,
    KillPrimary,
    KillLeader,
}

pub(super) struct Round<'a> {
    pub(super) cluster: &'a mut Cluster,
    pub(super) clients: &'a Clients<'a>,
    /// The name of the collection.
    pub(super) name: &'a str,
    pub(super) rng: SharedRng,
    pub(super) events: &'a mut Steps,
}

impl Round<'_> {
    pub(super) async fn run(&mut self, backup: &Path) -> Result<()> {
        let mut faults = [Fault::PauseGateway, Fault::KillPrimary, Fault::KillLeader];
        faults.rotate_left(self.rng.between(0, 2) as usize);
        // The round follows the shard of one key. It has all of the dominant tenant, then a half, and then a quarter.
        let key = format!("{DOMINANT}/{}", self.rng.bits());
        let spread = json!(format!("{:016x}", hash_of_key(DOMINANT)));
        self.clients.serve_all().await?;
        // A split decides by the primary's last report.
        eventually(async || {
            let shard = self.shard_of(&key).await?;
            ensure!(
                shard["vectors"].as_u64() >= Some(DOMINANT_POINTS as u64 / 2),
                "the shard is too small: {shard}"
            );
            Ok(())
        })
        .await?;

        self.split(&key, faults[0], &spread).await?;
        self.finish("split that spreads a tenant").await?;
        self.move_primary(&key).await?;
        self.finish("move").await?;
        self.split(&key, faults[1], &spread).await?;
        self.finish("split that spreads a tenant").await?;

        let clients = self.clients;
        tokio::try_join!(self.split(&key, faults[2], &Value::Null), clients.delete_tenant(SMALL[0]))?;
        self.finish("split that spreads none").await?;
        self.fail_over(&key).await?;
        self.finish("failover").await?;
        self.restore(backup).await?;
        self.finish("restore of the control nodes").await?;
        tokio::try_join!(self.fail_over(&key), clients.delete_tenant(DOMINANT))?;
        self.finish("failover").await
    }

    /// Counts a step, heals its fault, and requires every tenant to be served.
    async fn finish(&mut self, step: &'static str) -> Result<()> {
        println!("{}: {step}", self.name);
        self.cluster.log(&format!("done: {step}"));
        *self.events.entry(step).or_default() += 1;
        recover(self.cluster).await.with_context(|| format!("after a {step}"))?;
        self.clients.serve_all().await.with_context(|| format!("after a {step}"))
    }

    /// Splits the shard of `key`, and requires the cut to have this `spread`.
    async fn split(&mut self, key: &str, fault: Fault, spread: &Value) -> Result<()> {
        let (shard, before) = (self.shard_of(key).await?, self.cuts().await?.len());
        self.cluster.log(&format!("split shard {} with {fault:?}", shard["id"]));
        self.advance_split(&shard).await.ok();
        match fault {
            Fault::PauseGateway => {
                if let Ok(name) = self.node_without(&shard) {
                    let nodes = self.cluster.data_nodes_mut()?;
                    let at = nodes.position(&name)?;
                    nodes.process(at).signal(Signal::STOP);
                }
                until_ok(MAX_PAUSE, POLL_INTERVAL, async || self.advance_split(&shard).await).await.ok();
            }
            Fault::KillPrimary => {
                self.rng.wait_ms(0, SPLIT_MS).await;
                self.kill_primary(&shard)?;
            }
            Fault::KillLeader => {
                self.rng.wait_ms(0, SPLIT_MS).await;
                let leader = self.cluster.leader().await.unwrap_or_default();
                self.cluster.kill(leader);
            }
        }
        self.rng.wait_ms(0, SPLIT_MS).await;
        self.cluster.heal()?;
        eventually(async || self.advance_split(&shard).await).await?;
        let cuts = self.cuts().await?;
        ensure!(
            cuts.len() == before + 1 && cuts[before]["spread"] == *spread,
            "expected one more cut that spreads {spread}, found {}",
            json!(cuts)
        );
        Ok(())
    }

    /// Succeeds once the shard has more cuts than `before` shows. Until then, requests a split if none is in progress.
    async fn advance_split(&self, before: &Value) -> Result<()> {
        let path = format!("/v1/shards/{}", before["id"]);
        let shard = read(self.cluster, &path).await?;
        if shard["into"] != before["into"] {
            return Ok(());
        }
        if shard["split"].is_null() {
            // A cut raises the epoch, so a delayed request can't cause a second one.
            self.post_once(&format!("{path}/split"), json!({"if_epoch": shard["epoch"]})).await?;
        }
        bail!("the shard has not split: {shard}")
    }

    /// Moves the primary of the shard of `key`, so that the halves of a split have different nodes.
    async fn move_primary(&self, key: &str) -> Result<()> {
        let before = self.shard_of(key).await?;
        eventually(async || {
            let shard = self.shard_of(key).await?;
            if shard["primary"] == before["primary"] {
                let body = json!({"shard": shard["id"], "to": self.node_without(&shard)?});
                self.post_once("/v1/migrations", body).await?;
                bail!("the shard has not moved: {shard}");
            }
            Ok(())
        })
        .await
    }

    /// Kills the primary of the shard of `key`, and waits for its successor.
    async fn fail_over(&mut self, key: &str) -> Result<()> {
        self.rng.wait_ms(0, 200).await;
        let before = eventually(async || {
            let shard = self.shard_of(key).await?;
            ensure!(shard["status"] == "active", "the shard is not active: {shard}");
            Ok(shard)
        })
        .await?;
        self.kill_primary(&before)?;
        eventually(async || {
            let shard = self.shard_of(key).await?;
            ensure!(shard["primary"] != before["primary"], "the shard has not failed over: {shard}");
            Ok(())
        })
        .await
    }

    /// Restores a backup that has no cut, and requires the cluster to learn them all from the data nodes.
    async fn restore(&mut self, backup: &Path) -> Result<()> {
        let (cuts, before) = (self.cuts().await?, read(self.cluster, "/v1/cluster").await?);
        // A restarted node knows the cuts only from its files.
        self.cluster.data_nodes_mut()?.kill(&self.rng);
        operator::restore(self.cluster, backup).await?;
        let (restored, after) = (self.cuts().await?, read(self.cluster, "/v1/cluster").await?);
        ensure!(after["cluster_id"] != before["cluster_id"], "the cluster was not restored: {after}");
        ensure!(restored == cuts, "the cuts {} were restored as {}", json!(cuts), json!(restored));
        Ok(())
    }

    /// Returns the collection's cuts, oldest first.
    async fn cuts(&self) -> Result<Vec<Value>> {
        let map = read(self.cluster, "/v1/map").await?;
        let entry = items(&map["partitioned"]).find(|entry| entry["record"]["name"] == self.name);
        let entry =
            entry.with_context(|| format!("the map lacks the partitioned collection {}", self.name))?;
        let cut = |row: &Value| json!({"id": row["id"], "from": row["from"], "spread": row["spread"]});
        Ok(items(&entry["split_off"]).map(cut).collect())
    }

    async fn shard_of(&self, key: &str) -> Result<Value> {
        let route = read(self.cluster, &format!("/v1/route?collection={}&key={key}", self.name)).await?;
        read(self.cluster, &format!("/v1/shards/{}", route["shard"])).await
    }

    fn node_without(&self, shard: &Value) -> Result<String> {
        let has_copy =
            |name: &str| items(&shard["replicas"]).chain([&shard["primary"]]).any(|node| node == name);
        let name = self.cluster.data_nodes()?.names().into_iter().find(|name| !has_copy(name));
        name.with_context(|| format!("every node has a copy of {shard}"))
    }

    fn kill_primary(&mut self, shard: &Value) -> Result<()> {
        let nodes = self.cluster.data_nodes_mut()?;
        let at = nodes.position(shard["primary"].as_str().context("the shard has no primary")?)?;
        nodes.check();
        nodes.kill_at(at);
        Ok(())
    }

    async fn post_once(&self, path: &str, body: Value) -> Result<()> {
        let request = ApiRequest::write(Method::POST, path, Some(body));
        match self.cluster.api.send(&self.cluster.addr(0), &request).await {
            Ok(response) if response.status < 300 => Ok(()),
            Ok(response) => bail!("POST {path}: {}", response.body),
            Err(error) => bail!("POST {path}: {error:?}"),
        }
    }
}

/// Starts or resumes all nodes, and waits until they are ready and all shards are active.
pub(super) async fn recover(cluster: &mut Cluster) -> Result<()> {
    cluster.heal()?;
    ensure!(cluster.wait_until_serving().await, "the control nodes don't serve");
    let http = VectorClient::new(None)?;
    for addr in cluster.data_nodes()?.addrs() {
        eventually(async || http.query_raw(&addr, "/readyz", None).await).await?;
    }
    eventually(async || {
        let health = read(cluster, "/v1/health").await?;
        ensure!(is_healthy(&serde_json::from_value(health.clone())?, DATA_NODES.into()), "health: {health}");
        Ok(())
    })
    .await
}

async fn eventually<T>(attempt: impl AsyncFnMut() -> Result<T>) -> Result<T> {
    until_ok(RECOVERY_TIMEOUT, POLL_INTERVAL, attempt).await
}

/// Iterates over an array, which may be absent.
fn items(array: &Value) -> impl Iterator<Item = &Value> {
    array.as_array().into_iter().flatten()
}
