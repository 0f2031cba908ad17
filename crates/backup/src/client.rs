//! Sends requests to a data node, and retries those that may succeed later. All requests must be safe to repeat.
//!
//! Only the TLS client, [`Https`], holds the access token, so the token is never sent without TLS.

mod endpoint;
mod gateways;
#[cfg(test)]
pub(crate) mod tests;

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::{StreamExt, stream};
use http::{HeaderMap, Method, StatusCode, header};
use ruvector_cluster_process::arguments::{host_port, is_https};
use ruvector_cluster_protocol::causes::with_causes;
use ruvector_cluster_protocol::control::{CLUSTER_ID, ControlClient, ControlOptions};
use ruvector_cluster_protocol::ids::CollectionId;
use ruvector_cluster_protocol::wire::{Node, NodeStatus, Problem};
use ruvector_cluster_security::{Access, Credentials, Https, NodeKind, SendError, TOKEN_VARIABLE, send};
use ruvector_cluster_server::raw::BINARY;
use tokio::time::{Instant, sleep, timeout};

use crate::{UsageError, progress};
pub(crate) use endpoint::collection_name;
pub use endpoint::{Connection, Endpoint};
use gateways::Gateways;

const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);
/// Allows for the node's deadline of 12.5 s, and for a body of 16 MiB on a slow link.
const ATTEMPT_TIMEOUT: Duration = Duration::from_secs(60);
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

    /// Returns the number of data nodes that the client may use.
    pub(crate) fn count_of_nodes(&self) -> usize {
        self.gateways.as_ref().map_or(1, |gateways| gateways.addresses.len())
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

    /// If the address is that of a control node, replaces it with that of a data node that serves the collection.
    ///
    /// # Errors
    /// If no data node responds.
    pub async fn find_data_node(&mut self) -> Result<(), RequestError> {
        #[derive(serde::Deserialize)]
        struct Nodes {
            nodes: Vec<Node>,
        }
        let info = self.path("info");
        match self.get(&info).await {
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
        let Ok(Nodes { nodes }) = serde_json::from_slice(&listed) else { return Ok(()) };
        let detail = format!("{} is a control node, and its cluster has no live data node", self.address);
        let mut failure = RequestError::Rejected { status: StatusCode::SERVICE_UNAVAILABLE, detail };
        for node in nodes.into_iter().filter(|node| node.status == NodeStatus::Alive) {
            let candidate = Self { address: node.addr, ..self.clone() };
            match timeout(CONNECT_TIMEOUT, candidate.attempt(Method::GET, &info, Bytes::new())).await {
                Ok(Ok(_)) => {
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

    /// Sends all later requests to the collection that has served `info`, even if its name moves. A token that covers only an
    /// alias may not use the id. The requests then fail once the alias has moved.
    ///
    /// # Errors
    /// If the node does not serve the collection.
    pub async fn pin_collection(&mut self) -> Result<(), RequestError> {
        if self.collection.is_none() {
            return Ok(());
        }
        self.pinned = collection_id(&self.request(Method::GET, &self.path("info"), Bytes::new()).await?.1);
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
        if let Some((address, gateways)) = self.preferred.as_ref().zip(self.gateways.as_ref())
            && !gateways.avoids(address)
        {
            let node = Self { address: address.clone(), ..self.clone() };
            match node.attempt(method.clone(), path, body.clone()).await {
                Err(error) if is_wrong_node(&error, path) => gateways.avoid(address),
                Err(RequestError::Transient(_)) => {}
                result => return result,
            }
        }
        let (started, mut first_failure, mut delay) = (Instant::now(), None, FIRST_DELAY);
        loop {
            let why = match self.attempt_at_gateway(&method, path, &body).await {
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

    /// Makes one attempt at the current gateway. Skips the nodes that can't serve the request, such as those that don't hold
    /// `default`. After a transient error, the next attempt goes to the next node.
    async fn attempt_at_gateway(
        &self,
        method: &Method,
        path: &str,
        body: &Bytes,
    ) -> Result<Served, RequestError> {
        let Some(gateways) = &self.gateways else {
            return self.attempt(method.clone(), path, body.clone()).await;
        };
        let (count, mut skipped) = (gateways.addresses.len(), 0);
        let first = gateways.current();
        loop {
            let index = (first + skipped) % count;
            let node = Self { address: gateways.addresses[index].clone(), ..self.clone() };
            let result = node.attempt(method.clone(), path, body.clone()).await;
            skipped += 1;
            match &result {
                Err(error) if is_wrong_node(error, path) && skipped < count => continue,
                Err(RequestError::Transient(_)) => gateways.move_past(index),
                Ok(_) | Err(_) => gateways.stay_at(index),
            }
            return result;
        }
    }

    async fn attempt(&self, method: Method, path: &str, body: Bytes) -> Result<Served, RequestError> {
        let timed_out = |_| {
            Err(RequestError::Transient(format!(
                "{} did not respond within {ATTEMPT_TIMEOUT:?}",
                self.address
            )))
        };
        let response =
            timeout(ATTEMPT_TIMEOUT, self.exchange(method, path, body)).await.unwrap_or_else(timed_out);
        if let (Err(_), Some(gateways)) = (&response, &self.gateways) {
            gateways.avoid(&self.address);
        }
        let (status, (body, headers)) = response?;
        if let Some((pinned, now)) =
            self.pinned.zip(collection_id(&headers)).filter(|(pinned, now)| pinned != now)
        {
            let detail = format!(
                "the alias has moved from the collection @{pinned} to @{now}, which got the last request"
            );
            return Err(RequestError::Rejected { status: StatusCode::CONFLICT, detail });
        }
        if status == StatusCode::OK { Ok((body, headers)) } else { Err(self.error_of(status, path, &body)) }
    }

    /// Fails only if there is no response.
    async fn exchange(
        &self,
        method: Method,
        path: &str,
        body: Bytes,
    ) -> Result<(StatusCode, Served), RequestError> {
        let no_response = |error: &dyn std::error::Error| {
            let causes = with_causes(error);
            let root_cause = causes.rsplit(": ").next().unwrap_or_default();
            RequestError::Transient(format!("no response from {}: {root_cause}", self.address))
        };
        // `Https` uses TLS regardless of the scheme.
        let request = self.http.request(method, format!("http://{}{path}", self.address));
        let mut request = request.header(header::CONTENT_TYPE, self.content_type).body(body);
        if let Some(gateways) = &self.gateways {
            request = request.header(CLUSTER_ID, &gateways.cluster_id);
        }
        let mut response = send(self.tls.as_ref(), request).await.map_err(|error| match error {
            SendError::Untrusted(error) => RequestError::Untrusted(error.to_string()),
            error => no_response(&error),
        })?;
        let (status, headers) = (response.status(), std::mem::take(response.headers_mut()));
        let body = response.bytes().await.map_err(|error| no_response(&error))?;
        Ok((status, (body, headers)))
    }

    fn error_of(&self, status: StatusCode, path: &str, body: &[u8]) -> RequestError {
        let summary = format!("{} responded to {path} with {status}", self.address);
        let problem = serde_json::from_slice::<Problem>(body).ok();
        let lacks_collection = problem.as_ref().is_some_and(|problem| problem.code == "no_collection");
        let detail = match (status.as_u16(), problem.map(|problem| problem.detail)) {
            (408 | 429 | 503 | 504, Some(detail)) => {
                return RequestError::Transient(format!("{summary}: {detail}"));
            }
            (408 | 429 | 503 | 504, None) => return RequestError::Transient(summary),
            (400 | 413 | 422, Some(detail)) => detail,
            (401 | 403, _) if self.tls.is_none() => format!("{summary}: pass --access for a secure cluster"),
            (404, Some(detail)) if lacks_collection && self.collection.is_some() => detail,
            (404, _) if lacks_collection => {
                format!("{} holds only named collections: pass --collection", self.address)
            }
            (404, _) => {
                format!("{summary}: pass the address of a node in --url, and upgrade it if it is older")
            }
            (_, Some(detail)) => format!("{summary}: {detail}"),
            (_, None) => format!("{summary}: check that --url is the address of a data node"),
        };
        RequestError::Rejected { status, detail }
    }
}

fn collection_id(headers: &HeaderMap) -> Option<u32> {
    headers.get("x-collection-id")?.to_str().ok()?.parse().ok()
}

/// Whether another node may serve the request that one has failed with `error`.
fn is_wrong_node(error: &RequestError, path: &str) -> bool {
    match error {
        // A node that predates the raw routes demands the role `writer` before it finds that it lacks them.
        RequestError::Rejected { status: StatusCode::FORBIDDEN, .. } => {
            path.rsplit('/').nth(1) == Some("raw")
        }
        RequestError::Rejected { status, .. } => matches!(status.as_u16(), 404 | 421),
        RequestError::Untrusted(_) => true,
        RequestError::Transient(_) => false,
    }
}
