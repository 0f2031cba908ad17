//! Starts the cluster under test, and queries it and moves its shards through the control nodes.

use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};
use reqwest::Method;
use ruvector_cluster_local::processes::{CONTROL_NODES, Processes};
use ruvector_cluster_protocol::control::{Call, ControlClient};
use ruvector_cluster_protocol::ids::{NodeId, Revision, ShardId};
use ruvector_cluster_protocol::wire::{
    Event, FullShardMap, Health, MapShard, MigrateRequest, Migration, RebalancePolicy, ShardMap, WatchEvent,
};
use ruvector_cluster_security::Credentials;
use ruvector_cluster_witness::control::{self, Update, is_healthy};
use ruvector_cluster_witness::poll::until_ok;
use serde::Deserialize;
use serde::de::DeserializeOwned;
use serde_json::{Value, json};
use tokio::time::Instant;
use tokio_util::task::AbortOnDropHandle;

/// Timeout for each wait.
const STEP_TIMEOUT: Duration = Duration::from_secs(120);
/// The polling interval.
const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// A cluster whose shards have not changed for this long has finished its initial placement.
const SETTLED_AFTER: Duration = Duration::from_secs(3);

/// One page of `GET /v1/events`.
#[derive(Deserialize)]
struct EventPage {
    events: Vec<Event>,
    next_cursor: Option<String>,
}

/// A client for the control nodes.
#[derive(Clone)]
pub(crate) struct Cluster {
    control: ControlClient,
}

impl Cluster {
    /// Starts all nodes and waits until every shard has its copies. A secure cluster needs `credentials`.
    pub(crate) async fn start(
        processes: &mut Processes,
        vector_nodes: u16,
        credentials: Option<&Credentials>,
    ) -> Result<Self> {
        let cluster = Self::start_control_nodes(processes, credentials).await?;
        for n in 1..=vector_nodes {
            processes.start_vector(n, &format!("r{n}"))?;
        }
        cluster.wait_until_healthy(processes, vector_nodes).await?;
        Ok(cluster)
    }

    /// Starts only the control nodes, and waits for their quorum.
    pub(crate) async fn start_control_nodes(
        processes: &mut Processes,
        credentials: Option<&Credentials>,
    ) -> Result<Self> {
        for n in 1..=CONTROL_NODES {
            processes.start_control(n)?;
        }
        let cluster = Self { control: control::connect(processes.coordinators(), credentials)? };
        cluster.wait_for_quorum().await?;
        Ok(cluster)
    }

    /// Disables balancing, so that only the benchmark moves shards.
    pub(crate) async fn disable_balancing(&self) -> Result<()> {
        let policy = RebalancePolicy { enabled: false, ..self.get("/v1/rebalance/policy").await? };
        control::write::<Value>(&self.control, Method::PUT, "/v1/rebalance/policy", &policy).await.map(drop)
    }

    /// Waits until the control nodes serve a linearizable read, which needs a quorum.
    pub(crate) async fn wait_for_quorum(&self) -> Result<()> {
        let map = until_ok(STEP_TIMEOUT, POLL_INTERVAL, async || self.map().await).await;
        map.map(drop).context("the control cluster has no quorum")
    }

    /// Counts the `failover` events after revision `since`. Each event is about one shard.
    pub(crate) async fn failovers_since(&self, since: Revision) -> Result<usize> {
        let first = Call::get("/v1/events").query("kind", "failover").query("since", since);
        let (mut call, mut count) = (first.clone(), 0);
        loop {
            let page = self.control.send::<EventPage>(&call).await.context("listing the failovers")?.body;
            count += page.events.iter().filter(|event| event.kind == "failover").count();
            let Some(cursor) = page.next_cursor else { return Ok(count) };
            call = first.clone().query("cursor", cursor);
        }
    }

    /// Waits until the cluster is healthy and no shard has changed for [`SETTLED_AFTER`].
    pub(crate) async fn wait_until_settled(&self, processes: &mut Processes, nodes: u16) -> Result<()> {
        let begun = Instant::now();
        loop {
            self.wait_until_healthy(processes, nodes).await?;
            let before = self.map().await?;
            tokio::time::sleep(SETTLED_AFTER).await;
            let after = self.map().await?;
            if before.shards == after.shards {
                return Ok(());
            }
            ensure!(begun.elapsed() < STEP_TIMEOUT, "shards still change after {STEP_TIMEOUT:?}");
        }
    }

    pub(crate) fn control(&self) -> &ControlClient {
        &self.control
    }

    /// Reads `path` as JSON.
    pub(crate) async fn get<T: DeserializeOwned>(&self, path: &str) -> Result<T> {
        control::get(&self.control, path).await
    }

    /// Reads the map linearizably.
    pub(crate) async fn map(&self) -> Result<ShardMap> {
        self.get("/v1/map").await
    }

    /// Returns the rows of all shards, including the split-off ones.
    pub(crate) async fn shards(&self) -> Result<Vec<MapShard>> {
        let full: FullShardMap = self.get("/v1/map").await?;
        Ok(full.map.shards.into_iter().chain(full.split_off.into_iter().map(|off| off.shard)).collect())
    }

    /// Sends `settings` to `PATCH /v1/settings`.
    pub(crate) async fn change_settings(&self, settings: &Value) -> Result<()> {
        let changed = control::write::<Value>(&self.control, Method::PATCH, "/v1/settings", settings).await;
        changed.map(drop).with_context(|| format!("setting {settings}"))
    }

    /// Waits until `nodes` nodes are healthy, all copies are in sync, and no shard is migrating.
    pub(crate) async fn wait_until_healthy(&self, processes: &mut Processes, nodes: u16) -> Result<()> {
        let begun = Instant::now();
        loop {
            processes.check()?;
            let health = self.get::<Health>("/v1/health").await;
            if health.as_ref().is_ok_and(|health| is_healthy(health, nodes.into())) {
                return Ok(());
            }
            ensure!(
                begun.elapsed() < STEP_TIMEOUT,
                "timed out after {STEP_TIMEOUT:?} waiting for a healthy cluster: {health:?}"
            );
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }

    /// Requests a migration of the primary of `shard` to `to`. If `to` has an in-sync copy, only the primary role moves. Retries,
    /// up to a timeout, while `to` is still deleting a copy from an earlier migration.
    pub(crate) async fn migrate(&self, shard: ShardId, to: &NodeId) -> Result<Migration> {
        let request = MigrateRequest { shard, to: to.clone(), from: None, if_epoch: None };
        let begun = Instant::now();
        loop {
            let call = Call::write(Method::POST, "/v1/migrations", &request)?;
            match self.control.send::<Migration>(&call).await {
                Ok(response) => return Ok(response.body),
                Err(error) if matches!(error.status(), Some(409 | 422)) && begun.elapsed() < STEP_TIMEOUT => {
                    tokio::time::sleep(POLL_INTERVAL).await;
                }
                Err(error) => return Err(error).with_context(|| format!("moving shard {shard} to {to}")),
            }
        }
    }

    /// Waits until a migration has ended.
    pub(crate) async fn ended(&self, migration: &Migration) -> Result<Migration> {
        let begun = Instant::now();
        while begun.elapsed() < STEP_TIMEOUT {
            let call = Call::get(format!("/v1/migrations/{}", migration.id))
                .query("wait_ms", 10_000)
                .within(15_000, 30_000);
            let now = self.control.send::<Migration>(&call).await?.body;
            if now.phase.is_ended() {
                return Ok(now);
            }
        }
        bail!("{migration:?} did not end within {STEP_TIMEOUT:?}: {}", json!(self.map().await?))
    }

    /// Passes each change after revision `from` to `on_change`, until the returned task is dropped. Revision 0 starts at the
    /// present.
    pub(crate) fn follow_changes(
        &self,
        from: Revision,
        mut on_change: impl FnMut(WatchEvent) + Send + 'static,
    ) -> AbortOnDropHandle<()> {
        AbortOnDropHandle::new(tokio::spawn(control::follow_watch(
            self.control.clone(),
            from,
            move |update| {
                if let Update::Change(event, _) = update {
                    on_change(event);
                }
            },
        )))
    }
}

/// Counts the shards whose epoch differs between two maps.
pub(crate) fn epoch_changes(before: &ShardMap, after: &ShardMap) -> usize {
    before.shards.iter().zip(&after.shards).filter(|(before, after)| before.epoch != after.epoch).count()
}

/// Whether `node` holds a full copy.
pub(crate) fn holds(shard: &MapShard, node: &NodeId) -> bool {
    shard.primary.as_ref() == Some(node) || shard.replicas.contains(node)
}
