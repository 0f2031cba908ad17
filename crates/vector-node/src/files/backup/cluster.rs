//! Connects to a cluster through any of its nodes, and reads what both commands need to know about it.

use anyhow::{Context, bail};
use ruvector_cluster_protocol::control::{Call, ControlClient};
use ruvector_cluster_protocol::ids::CollectionId;
use ruvector_cluster_protocol::wire::{Collection, CollectionConfig, CollectionState, Node, NodeStatus};
use serde::Deserialize;
use serde_json::Value;
use tokio::time::{Duration, Instant};

use super::manifest::Layout;
use crate::files::client::{Client, Endpoint};

/// The duration of one long poll.
const POLL_MS: u64 = 2_000;
/// The fields of `GET /v1/info` that are also fields of a config.
const CONFIG_FIELDS: [&str; 4] = ["dimensions", "metric", "index", "quantization"];

pub(super) struct Cluster {
    pub(super) id: String,
    pub(super) control: ControlClient,
    /// The data nodes that were not down when the command connected.
    pub(super) nodes: Vec<Node>,
    /// The collections at that time, without the dropped ones, and without `default` if no data node holds it.
    pub(super) collections: Vec<Collection>,
    data: Client,
    wait_limit: Duration,
}

impl Cluster {
    pub(super) async fn connect(endpoint: &Endpoint) -> anyhow::Result<Self> {
        #[derive(Deserialize)]
        struct Nodes {
            nodes: Vec<Node>,
        }
        let client = Client::at(endpoint)?;
        let (control, given) = client.find_control_nodes().await?;
        let mut collections = control.collections().await.context("cannot list the collections")?;
        collections.retain(|one| one.record.state != CollectionState::Dropped);
        collections.retain(|one| one.shards > 0 || !one.record.id.is_default());
        let listed = control.send::<Nodes>(&Call::get("/v1/nodes").query("limit", 1_000)).await;
        let mut nodes = listed.context("cannot list the data nodes")?.body.nodes;
        nodes.retain(|node| node.status != NodeStatus::Down);
        if nodes.is_empty() && given.is_none() {
            bail!("the cluster has no live data node: `ruvector-cluster health` shows why");
        }
        nodes.sort_by_key(|node| node.status != NodeStatus::Alive);
        let others = nodes.iter().map(|node| &node.addr).filter(|addr| Some(*addr) != given.as_ref());
        let addresses = given.iter().chain(others).cloned().collect();
        let id = control.cluster_id().context("the control nodes did not name their cluster")?.to_string();
        let (data, wait_limit) =
            (client.through(id.clone(), addresses), Duration::from_millis(endpoint.retry_for_ms));
        Ok(Self { id, control, nodes, collections, data, wait_limit })
    }

    /// Looks up a collection by its name, an alias or `@ID`.
    pub(super) fn find(&self, name: &str) -> Option<&Collection> {
        self.collections.iter().find(|one| one.record.has_name(name))
    }

    pub(super) fn client_of(&self, id: CollectionId) -> Client {
        self.data.of_collection(id)
    }

    /// Returns a collection's layout, and the config that would create one like it. Only data nodes know that of `default`.
    pub(super) async fn describe(&self, id: CollectionId) -> anyhow::Result<(Layout, CollectionConfig)> {
        let client = self.client_of(id);
        let body = client.get(&client.path("info")).await?;
        let unexpected = "the response is not that of a vector-node";
        let mut config: CollectionConfig = serde_json::from_slice(&body).context(unexpected)?;
        config.retain(|field, _| CONFIG_FIELDS.contains(&field.as_str()));
        Ok((serde_json::from_value(Value::Object(config.clone())).context(unexpected)?, config))
    }

    /// Waits until a collection is no longer being created. Returns the error of a data node that can't create it.
    pub(super) async fn wait_for_creation(&self, id: CollectionId) -> anyhow::Result<Option<String>> {
        let started = Instant::now();
        loop {
            let Collection { record, error, .. } =
                self.control.collection(&format!("@{id}"), POLL_MS).await?;
            if record.state != CollectionState::Creating {
                return Ok(None);
            }
            if error.is_some() {
                return Ok(error);
            }
            if started.elapsed() >= self.wait_limit {
                bail!("{} is still being created: `ruvector-cluster health` shows why", record.name);
            }
        }
    }
}
