//! The client for the data nodes. It sends a request to any live node, and retries on another one until it succeeds.
//!
//! The [`RequestLog`] has every request, and every failure with its time, so a successful retry does not hide a failure.

use std::ops::RangeInclusive;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use anyhow::{Result, anyhow};
use ruvector_cluster_protocol::control::{Call, ControlClient};
use ruvector_cluster_protocol::wire::{Node, NodeStatus};
use ruvector_cluster_security::Credentials;
use ruvector_cluster_witness::balancer::{Balancer, Retry};
use ruvector_cluster_witness::requests::{Kind, RequestLog};
use ruvector_cluster_witness::vectors::{Found, Neighbour, SearchResults, VectorClient};
use serde::Deserialize;
use serde_json::{Value, json};

use crate::shard_requests::ShardRequests;

/// The alias that the client reads and searches.
pub(crate) const ALIAS: &str = "digits";
/// Timeout for an operation including its retries. Exceeding it ends the demo.
const OPERATION_TIMEOUT: Duration = Duration::from_secs(60);
/// The delay before a retry.
const PAUSE: Duration = Duration::from_millis(20);
/// The interval for refreshing the list of live data nodes.
const REFRESH: Duration = Duration::from_millis(250);

/// `GET /v1/nodes`.
#[derive(Deserialize)]
pub(crate) struct Nodes {
    /// At most as many as the request's limit.
    pub(crate) nodes: Vec<Node>,
}

/// A point as a write takes it.
pub(crate) fn point(id: &str, vector: &[f32], metadata: Value) -> Value {
    json!({"id": id, "vector": vector, "metadata": metadata})
}

/// Cheap to clone.
#[derive(Clone)]
pub(crate) struct DataClient {
    client: VectorClient,
    /// The collections that each write goes to. There are two during a rebuild.
    written: Arc<Mutex<Vec<&'static str>>>,
    /// Has the addresses of the live data nodes.
    balancer: Balancer<String>,
    /// Held during a refresh, so that an older list never replaces a newer one.
    refreshing: Arc<tokio::sync::Mutex<()>>,
    requests: Arc<ShardRequests>,
    /// The number of shards that a search must cover. During a split or a switch, either end is right.
    shards: Arc<Mutex<RangeInclusive<u32>>>,
}

impl DataClient {
    /// Creates a client that knows no node until [`Self::refresh`] has run.
    pub(crate) fn new(num_shards: u32, credentials: Option<&Credentials>) -> Result<Self> {
        Ok(Self {
            client: VectorClient::new(credentials)?.in_collection(ALIAS),
            written: Arc::new(Mutex::new(vec![ALIAS])),
            balancer: Balancer::new(Vec::new(), Retry::Until { timeout: OPERATION_TIMEOUT, pause: PAUSE }),
            refreshing: Arc::default(),
            requests: Arc::new(ShardRequests::new(num_shards)),
            shards: Arc::new(Mutex::new(num_shards..=num_shards)),
        })
    }

    pub(crate) fn log(&self) -> &RequestLog {
        self.balancer.log()
    }

    /// Returns the request counts per shard.
    pub(crate) fn requests(&self) -> &ShardRequests {
        &self.requests
    }

    /// Sets the number of shards that a search must cover.
    pub(crate) fn expect_shards(&self, shards: RangeInclusive<u32>) {
        *self.shards.lock().unwrap_or_else(PoisonError::into_inner) = shards;
    }

    /// Makes the writes that start from now on go to each of these collections.
    pub(crate) fn write_to(&self, collections: &[&'static str]) {
        *self.written.lock().unwrap_or_else(PoisonError::into_inner) = collections.to_vec();
    }

    fn expected_shards(&self) -> RangeInclusive<u32> {
        self.shards.lock().unwrap_or_else(PoisonError::into_inner).clone()
    }

    /// Refreshes the list of live nodes periodically.
    pub(crate) async fn follow_nodes(self, control: ControlClient) {
        loop {
            self.refresh(&control).await;
            tokio::time::sleep(REFRESH).await;
        }
    }

    /// Refreshes the list once. A failure leaves it unchanged.
    pub(crate) async fn refresh(&self, control: &ControlClient) {
        let _refreshing = self.refreshing.lock().await;
        let call = Call::get("/v1/nodes").query("limit", 1_000);
        if let Ok(response) = control.send::<Nodes>(&call).await {
            let is_up = |node: &Node| node.status != NodeStatus::Down;
            let addrs = response.body.nodes.into_iter().filter(is_up).map(|node| node.addr).collect();
            self.balancer.set_nodes(addrs);
        }
    }

    /// Writes points; on return they are acknowledged.
    pub(crate) async fn write(&self, turn: usize, points: &[Value]) -> Result<()> {
        let collections = self.written.lock().unwrap_or_else(PoisonError::into_inner).clone();
        for collection in collections {
            let client = &self.client.in_collection(collection);
            let send = |target: String| async move {
                client.write(&target, points).await.map_err(|failure| failure.reason)
            };
            self.retry(Kind::Write, turn, send).await?;
        }
        points.iter().filter_map(|point| point["id"].as_str()).for_each(|id| self.requests.wrote(id));
        Ok(())
    }

    /// Reads one vector. Returns `None` if it does not exist.
    pub(crate) async fn read(&self, turn: usize, id: &str) -> Result<Option<Found>> {
        let send = |target: String| async move {
            let response = self.client.read(&target, id).await.map_err(|failure| failure.reason)?;
            if response.is_not_found {
                return Ok(None);
            }
            serde_json::from_value(response.body).map(Some).map_err(|e| e.to_string())
        };
        let found = self.retry(Kind::Read, turn, send).await?;
        self.requests.read(id);
        Ok(found)
    }

    /// Returns the `k` nearest neighbours over all shards. A response that covers fewer shards counts as a failure.
    pub(crate) async fn search(&self, turn: usize, vector: &[f32], k: usize) -> Result<Vec<Neighbour>> {
        let send = |target: String| async move {
            let before = self.expected_shards();
            let response = self.client.search(&target, vector, k).await.map_err(|failure| failure.reason)?;
            let found: SearchResults = serde_json::from_value(response.body).map_err(|e| e.to_string())?;
            // A split or a switch may have begun or ended during the search.
            let (some, after) = (found.shards_searched, self.expected_shards());
            let all = *after.end();
            if [*before.start(), *before.end(), *after.start(), all].contains(&some) {
                Ok(found.results)
            } else {
                Err(format!("searched {some} of {all} shards"))
            }
        };
        let found = self.retry(Kind::Search, turn, send).await?;
        self.requests.searched();
        Ok(found)
    }

    /// Calls `send` with one live node after another until it succeeds.
    async fn retry<T, F>(&self, kind: Kind, turn: usize, send: impl Fn(String) -> F) -> Result<T>
    where
        F: Future<Output = Result<T, String>>,
    {
        let result = self.balancer.send(kind, turn, send).await;
        result.map_err(|last| anyhow!("{kind:?} did not succeed within {OPERATION_TIMEOUT:?}: {last}"))
    }
}
