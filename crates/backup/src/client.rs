//! Sends requests to a data node, and retries those that may succeed later. All requests must be safe to repeat.
//!
//! Only the TLS client, [`Https`], holds the access token, so the token is never sent without TLS.

mod attempt;
mod endpoint;
mod gateways;
mod node_list;
#[cfg(test)]
pub(crate) mod tests;

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::{StreamExt, stream};
use http::{HeaderMap, Method, StatusCode};
use ruvector_cluster_process::arguments::{host_port, is_https};
use ruvector_cluster_protocol::control::{ControlClient, ControlOptions};
use ruvector_cluster_protocol::ids::CollectionId;
use ruvector_cluster_protocol::wire::NodeStatus;
use ruvector_cluster_security::{Access, Credentials, Https, NodeKind, TOKEN_VARIABLE};
use ruvector_cluster_server::raw::BINARY;
use tokio::time::{Instant, sleep, timeout};

use crate::{UsageError, progress};
use attempt::collection_id;
pub(crate) use endpoint::collection_name;
pub use endpoint::{Connection, Endpoint};
use gateways::Gateways;
pub(crate) use node_list::NodeList;

const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);
/// The delay before a retry doubles from the first value to the second.
const FIRST_DELAY: Duration = Duration::from_millis(100);
const MAX_DELAY: Duration = Duration::from_secs(2);
/// How many nodes are asked at once whether they have a route.
const PARALLEL_PROBES: usize = 64;

/// Why a request failed.
#[derive(Debug, thiserror::Error)]
pub enum RequestError {
    /// The node responded with an error that a retry would not fix.
    #[error("{detail}")]
    Rejected {
        /// The status of the response.
        status: StatusCode,
        /// The cause, for the user.
        detail: String,
    },
    /// The server is not a node of the cluster in the access file.
    #[error("{0}")]
    Untrusted(String),
    /// The request may succeed later. It may also have taken effect.
    #[error("{0}")]
    Transient(String),
}

/// The body and the headers of a response.
type Served = (Bytes, HeaderMap);

/// A client of one data node, or of any of its `gateways`. Clones share the connections.
#[derive(Clone)]
pub struct Client {
    http: reqwest::Client,
    tls: Option<Https>,
    credentials: Option<Credentials>,
    address: String,
    gateways: Option<Arc<Gateways>>,
    /// The node that gets a request before any gateway does.
    preferred: Option<String>,
    content_type: &'static str,
    collection: Option<String>,
    /// The id of the collection that must serve every request.
    pinned: Option<u32>,
    retry_for: Duration,
}

impl Client {
    /// Reads the access file. Does not connect yet.
    ///
    /// # Errors
    /// If the options lack a usable access file.
    pub fn new(connection: &Connection) -> anyhow::Result<Self> {
        Ok(Self { collection: connection.collection.clone(), ..Self::at(&connection.endpoint)? })
    }

    /// Like [`Client::new`], for the collection `default`.
    ///
    /// # Errors
    /// If the options lack a usable access file.
    pub fn at(endpoint: &Endpoint) -> anyhow::Result<Self> {
        let has_token = std::env::var_os(TOKEN_VARIABLE).is_some_and(|token| !token.is_empty());
        let credentials = match &endpoint.access {
            Some(path) => {
                let credentials = Access::read(path).and_then(|access| Credentials::of_client(&access));
                Some(credentials.map_err(|error| UsageError(format!("--access: {error}")))?)
            }
            None if has_token || is_https(&endpoint.url) => {
                anyhow::bail!(UsageError(format!(
                    "https and {TOKEN_VARIABLE} need the cluster's CA: pass --access"
                )))
            }
            None => None,
        };
        let http = reqwest::Client::builder().no_proxy().redirect(reqwest::redirect::Policy::none());
        Ok(Self {
            http: http.connect_timeout(CONNECT_TIMEOUT).build()?,
            tls: credentials.as_ref().map(|credentials| Https::new(credentials, NodeKind::Data)),
            credentials,
            address: host_port(&endpoint.url).to_owned(),
            gateways: None,
            preferred: None,
            content_type: "application/json",
            collection: None,
            pinned: None,
            retry_for: Duration::from_millis(endpoint.retry_for_ms),
        })
    }

    /// Returns a client of the cluster's control nodes. If the address is that of a data node, also returns that address.
    pub(crate) async fn find_control_nodes(&self) -> anyhow::Result<(ControlClient, Option<String>)> {
        #[derive(serde::Deserialize)]
        struct Listed {
            coordinators: Vec<String>,
        }
        let (coordinators, data_node) = match self.get("/v1/coordinators").await {
            Ok(body) => {
                let foreign = |_| anyhow::anyhow!("{} is not a node of a cluster: check --url", self.address);
                let Listed { coordinators } = serde_json::from_slice(&body).map_err(foreign)?;
                (coordinators, Some(self.address.clone()))
            }
            // A control node has no such route, and its certificate is not that of a data node.
            Err(
                RequestError::Rejected { status: StatusCode::NOT_FOUND, .. } | RequestError::Untrusted(_),
            ) => (vec![self.address.clone()], None),
            Err(error) => return Err(error.into()),
        };
        let mut options = ControlOptions::new(coordinators);
        options.deadline_ms = u64::try_from(self.retry_for.as_millis())?.max(options.attempt_timeout_ms);
        let control = match &self.credentials {
            Some(credentials) => ControlClient::secure(options, credentials)?,
            None => ControlClient::new(options)?,
        };
        Ok((control, data_node))
    }

    /// Makes the client use the data nodes at `addresses`, in that order. A node of another cluster rejects its requests.
    pub(crate) fn through(self, cluster_id: String, addresses: Vec<String>) -> Self {
        let gateways = Gateways::new(cluster_id, addresses);
        Self { gateways: (!gateways.addresses.is_empty()).then(|| Arc::new(gateways)), ..self }
    }

    /// Returns a client of the collection with this id. Unlike a name, an id never moves to another collection.
    pub(crate) fn of_collection(&self, id: CollectionId) -> Self {
        Self { collection: (!id.is_default()).then(|| format!("@{id}")), ..self.clone() }
    }

    /// Returns a client that uses an alias. Its requests fail once that refers to another collection than `id`.
    pub(crate) fn of_alias(&self, alias: &str, id: CollectionId) -> Self {
        Self { collection: Some(alias.to_owned()), pinned: Some(id.0), ..self.clone() }
    }

    /// Returns a client that first tries the node at `address`. If that fails, a gateway gets the request at once.
    pub(crate) fn preferring(&self, address: Option<&str>) -> Self {
        Self { preferred: address.map(str::to_owned), ..self.clone() }
    }

    /// Returns the path of an operation on the collection, such as `scroll`.
    pub fn path(&self, operation: &str) -> String {
        match &self.collection {
            Some(name) => format!("/v1/collections/{name}/{operation}"),
            None => format!("/v1/{operation}"),
        }
    }

    /// Returns a cheap request whose response has the collection's id. A primary must confirm an alias, and `info` chooses one
    /// that may be unrelated to `partition`. A scroll needs only that partition's shards.
    fn probe(&self, partition: Option<&str>) -> (Method, String, Bytes) {
        let Some(name) = partition.filter(|_| self.collection.is_some()) else {
            return (Method::GET, self.path("info"), Bytes::new());
        };
        let body = serde_json::json!({"partition": name, "limit": 1});
        (Method::POST, self.path("scroll"), Bytes::from(body.to_string()))
    }

    /// If the address is that of a control node, replaces it with that of a data node that serves the collection. With a
    /// `partition`, only its shards have to serve.
    ///
    /// # Errors
    /// If no data node responds.
    pub async fn find_data_node(&mut self, partition: Option<&str>) -> Result<(), RequestError> {
        let (method, path, body) = self.probe(partition);
        match self.request(method.clone(), &path, body.clone()).await {
            // A control node has no such route, and its certificate is not that of a data node.
            Err(
                RequestError::Rejected { status: StatusCode::NOT_FOUND, .. } | RequestError::Untrusted(_),
            ) => {}
            Err(error @ RequestError::Transient(_)) => return Err(error),
            // Later requests report any other error, with its context.
            Ok(_) | Err(RequestError::Rejected { .. }) => return Ok(()),
        }
        let tls = self.credentials.as_ref().map(|credentials| Https::new(credentials, NodeKind::Control));
        let listed = match (Self { tls, ..self.clone() }).get("/v1/nodes?limit=1000").await {
            Err(
                RequestError::Rejected { status: StatusCode::NOT_FOUND, .. } | RequestError::Untrusted(_),
            ) => return Ok(()),
            listed => listed?,
        };
        let Ok(listed) = serde_json::from_slice::<NodeList>(&listed) else { return Ok(()) };
        let nodes = listed.with_rows()?;
        let detail = format!("{} is a control node, and its cluster has no live data node", self.address);
        let mut failure = RequestError::Rejected { status: StatusCode::SERVICE_UNAVAILABLE, detail };
        for node in nodes.into_iter().filter(|node| node.status == NodeStatus::Alive) {
            let candidate = Self { address: node.addr, ..self.clone() };
            match timeout(CONNECT_TIMEOUT, candidate.attempt(method.clone(), &path, body.clone())).await {
                Ok(Ok(_)) => {
                    *self = candidate;
                    return Ok(());
                }
                // The caller explains why the collection can't have this partition.
                Ok(Err(RequestError::Rejected { status: StatusCode::UNPROCESSABLE_ENTITY, .. }))
                    if partition.is_some() =>
                {
                    *self = candidate;
                    return Ok(());
                }
                Ok(Err(error)) => failure = error,
                Err(_) => {
                    failure = RequestError::Transient(format!(
                        "the data node {} did not respond",
                        candidate.address
                    ))
                }
            }
        }
        Err(failure)
    }

    /// Sends all later requests to the collection that has the name now, even if that moves. A token that covers only an
    /// alias may not use the id. The requests then fail once the alias has moved. With a `partition`, only its shards have
    /// to serve.
    ///
    /// # Errors
    /// If the node does not serve the collection.
    pub async fn pin_collection(&mut self, partition: Option<&str>) -> Result<(), RequestError> {
        if self.collection.is_none() {
            return Ok(());
        }
        let (method, path, body) = self.probe(partition);
        let (_, headers) = match self.request(method, &path, body).await {
            // The collection may have no partitions, which the caller learns from `info`.
            Err(RequestError::Rejected { .. }) if partition.is_some() => {
                self.request(Method::GET, &self.path("info"), Bytes::new()).await?
            }
            served => served?,
        };
        self.pinned = collection_id(&headers);
        let Some(by_id) = self.pinned.map(|id| format!("@{id}")) else { return Ok(()) };
        match self.get(&format!("/v1/collections/{by_id}/info")).await {
            Err(RequestError::Rejected { status: StatusCode::FORBIDDEN, .. }) => Ok(()),
            info => info.map(|_| self.collection = Some(by_id)),
        }
    }

    /// Returns the body of the response.
    ///
    /// # Errors
    /// If the node rejects the request, or the retries end.
    pub async fn get(&self, path: &str) -> Result<Bytes, RequestError> {
        self.request(Method::GET, path, Bytes::new()).await.map(|(body, _)| body)
    }

    /// Sends a JSON body, and returns the body of the response.
    ///
    /// # Errors
    /// If the node rejects the request, or the retries end.
    pub async fn post(&self, path: &str, json: Vec<u8>) -> Result<Bytes, RequestError> {
        self.request(Method::POST, path, json.into()).await.map(|(body, _)| body)
    }

    /// Like [`Client::post`], for a binary body.
    pub(crate) async fn post_bytes(&self, path: &str, body: Bytes) -> Result<Bytes, RequestError> {
        let binary = Self { content_type: BINARY, ..self.clone() };
        binary.request(Method::POST, path, body).await.map(|(body, _)| body)
    }

    /// Whether a node responds to `GET path` with 404, and no node serves it.
    pub(crate) async fn lacks_route(&self, path: &str) -> bool {
        let probe = |address: String| async move {
            let node = Self { address, ..self.clone() };
            match timeout(CONNECT_TIMEOUT, node.exchange(Method::GET, path, Bytes::new())).await {
                Ok(Ok((status, _))) => Some(status),
                Ok(Err(_)) | Err(_) => None,
            }
        };
        let (first, all) = match &self.gateways {
            Some(gateways) => (gateways.addresses[gateways.current()].clone(), gateways.addresses.clone()),
            None => (self.address.clone(), Vec::new()),
        };
        let others = stream::iter(all).map(probe).buffer_unordered(PARALLEL_PROBES);
        let (mut statuses, mut is_unknown) =
            (std::pin::pin!(stream::once(probe(first)).chain(others)), false);
        while let Some(status) = statuses.next().await {
            if status == Some(StatusCode::OK) {
                return false;
            }
            is_unknown |= status == Some(StatusCode::NOT_FOUND);
        }
        is_unknown
    }

    pub(crate) async fn request(
        &self,
        method: Method,
        path: &str,
        body: Bytes,
    ) -> Result<Served, RequestError> {
        let mut is_direct = true;
        let (started, mut first_failure, mut delay) = (Instant::now(), None, FIRST_DELAY);
        loop {
            let direct = if is_direct { self.attempt_directly(&method, path, &body).await } else { None };
            is_direct = direct.is_some();
            let result = match direct {
                Some(result) => result,
                None => self.attempt_at_gateway(&method, path, &body).await,
            };
            let why = match result {
                Err(RequestError::Transient(why)) => why,
                result => return result,
            };
            let (is_first, limit) = (first_failure.is_none(), self.retry_for);
            let left = limit.saturating_sub(first_failure.get_or_insert_with(Instant::now).elapsed());
            if left.is_zero() {
                let remedy = "check --url and the cluster's health, or raise --retry-for";
                let elapsed_s = started.elapsed().as_secs_f64();
                return Err(RequestError::Transient(format!(
                    "{why}; gave up after {elapsed_s:.1} s: {remedy}"
                )));
            }
            if is_first {
                progress::print_line(&format!("warning: {why}; retrying for up to {limit:?}"));
            }
            sleep(delay.min(left)).await;
            delay = MAX_DELAY.min(delay * 2);
        }
    }
}
