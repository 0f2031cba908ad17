//! Sends requests to a data node, and retries those that may succeed later. All requests must be safe to repeat.
//!
//! Only the TLS client, [`Https`], holds the access token, so the token is never sent without TLS.

use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use bytes::Bytes;
use http::{Method, StatusCode, header};
use ruvector_cluster_process::arguments::{duration_ms, host_port, is_https};
use ruvector_cluster_protocol::causes::with_causes;
use ruvector_cluster_protocol::control::{CLUSTER_ID, ControlClient, ControlOptions};
use ruvector_cluster_protocol::ids::{CollectionId, NodeId, check_host_port};
use ruvector_cluster_protocol::wire::{Node, NodeStatus, Problem};
use ruvector_cluster_security::{Access, Credentials, Https, NodeKind, SendError, TOKEN_VARIABLE, send};
use tokio::time::{Instant, sleep, timeout};

use super::{UsageError, progress};

const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);
/// Allows for the node's deadline of 12.5 s, and for a body of 16 MiB on a slow link.
const ATTEMPT_TIMEOUT: Duration = Duration::from_secs(60);
/// The delay before a retry doubles from the first value to the second.
const FIRST_DELAY: Duration = Duration::from_millis(100);
const MAX_DELAY: Duration = Duration::from_secs(2);

/// The options that say how to reach one collection.
#[derive(clap::Args)]
pub(super) struct Connection {
    #[command(flatten)]
    endpoint: Endpoint,
    /// The collection: its name, an alias or @ID. Defaults to the collection `default`.
    #[arg(long, value_name = "NAME", value_parser = collection_name, help_heading = "Connection options")]
    collection: Option<String>,
}

/// The options that say how to reach the cluster.
#[derive(clap::Args)]
#[command(next_help_heading = "Connection options")]
pub(super) struct Endpoint {
    /// The address of any node, as HOST:PORT or a URL.
    #[arg(long, default_value = "127.0.0.1:7100", value_parser = node_url)]
    pub(super) url: String,
    /// An access file with the CA and a token, for a secure cluster. RUVECTOR_CLUSTER_TOKEN overrides the token.
    #[arg(long, value_name = "FILE", env = "RUVECTOR_CLUSTER_ACCESS")]
    pub(super) access: Option<PathBuf>,
    /// How long to retry a request while the node is unreachable, unavailable or overloaded.
    #[arg(long = "retry-for", value_name = "DURATION", default_value = "60s", value_parser = duration_ms)]
    pub(super) retry_for_ms: u64,
}

fn node_url(text: &str) -> Result<String, String> {
    check_host_port(host_port(text)).map(|()| text.to_owned())
}

pub(super) fn collection_name(text: &str) -> Result<String, String> {
    let is_name = NodeId::new(text).is_ok() && text.bytes().any(|byte| byte != b'.');
    let is_valid = is_name || CollectionId::from_reference(text).is_some();
    is_valid
        .then(|| text.to_owned())
        .ok_or_else(|| "expected 1 to 64 characters from A-Z a-z 0-9 . _ -, or @ID".to_owned())
}

/// Why a request failed.
#[derive(Debug, thiserror::Error)]
pub(super) enum RequestError {
    /// The node responded with an error that a retry would not fix.
    #[error("{detail}")]
    Rejected { status: StatusCode, detail: String },
    /// The server is not a node of the cluster in the access file.
    #[error("{0}")]
    Untrusted(String),
    /// The request may succeed later. It may also have taken effect.
    #[error("{0}")]
    Transient(String),
}

/// The body of a response, and the id of the collection that its header names.
type Served = (Bytes, Option<u32>);

/// The data nodes of a cluster that a client may use. It stays with one node until that fails.
struct Gateways {
    cluster_id: String,
    addresses: Vec<String>,
    /// The index of the node in use.
    current: AtomicUsize,
}

/// A client of one data node, or of any of its `gateways`. Clones share the connections.
#[derive(Clone)]
pub(super) struct Client {
    http: reqwest::Client,
    tls: Option<Https>,
    credentials: Option<Credentials>,
    address: String,
    gateways: Option<Arc<Gateways>>,
    collection: Option<String>,
    /// The id of the collection that must serve every request.
    pinned: Option<u32>,
    retry_for: Duration,
}

impl Client {
    /// Reads the access file. Does not connect yet.
    pub(super) fn new(connection: &Connection) -> anyhow::Result<Self> {
        Ok(Self { collection: connection.collection.clone(), ..Self::at(&connection.endpoint)? })
    }

    /// Like [`Client::new`], for the collection `default`.
    pub(super) fn at(endpoint: &Endpoint) -> anyhow::Result<Self> {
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
            collection: None,
            pinned: None,
            retry_for: Duration::from_millis(endpoint.retry_for_ms),
        })
    }

    /// Returns a client of the cluster's control nodes. If the address is that of a data node, also returns that address.
    pub(super) async fn find_control_nodes(&self) -> anyhow::Result<(ControlClient, Option<String>)> {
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
    pub(super) fn through(self, cluster_id: String, addresses: Vec<String>) -> Self {
        let gateways = Gateways { cluster_id, addresses, current: AtomicUsize::new(0) };
        Self { gateways: (!gateways.addresses.is_empty()).then(|| Arc::new(gateways)), ..self }
    }

    /// Returns the number of data nodes that the client may use.
    pub(super) fn count_of_nodes(&self) -> usize {
        self.gateways.as_ref().map_or(1, |gateways| gateways.addresses.len())
    }

    /// Returns a client of the collection with this id. Unlike a name, an id never moves to another collection.
    pub(super) fn of_collection(&self, id: CollectionId) -> Self {
        Self { collection: (!id.is_default()).then(|| format!("@{id}")), ..self.clone() }
    }

    /// Returns the path of an operation on the collection, such as `scroll`.
    pub(super) fn path(&self, operation: &str) -> String {
        match &self.collection {
            Some(name) => format!("/v1/collections/{name}/{operation}"),
            None => format!("/v1/{operation}"),
        }
    }

    /// If the address is that of a control node, replaces it with that of a data node that serves the collection.
    pub(super) async fn find_data_node(&mut self) -> Result<(), RequestError> {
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
    pub(super) async fn pin_collection(&mut self) -> Result<(), RequestError> {
        if self.collection.is_none() {
            return Ok(());
        }
        self.pinned = self.request(Method::GET, &self.path("info"), Bytes::new()).await?.1;
        let Some(by_id) = self.pinned.map(|id| format!("@{id}")) else { return Ok(()) };
        match self.get(&format!("/v1/collections/{by_id}/info")).await {
            Err(RequestError::Rejected { status: StatusCode::FORBIDDEN, .. }) => Ok(()),
            info => info.map(|_| self.collection = Some(by_id)),
        }
    }

    /// Returns the body of the response.
    pub(super) async fn get(&self, path: &str) -> Result<Bytes, RequestError> {
        self.request(Method::GET, path, Bytes::new()).await.map(|(body, _)| body)
    }

    /// Sends a JSON body, and returns the body of the response.
    pub(super) async fn post(&self, path: &str, json: Vec<u8>) -> Result<Bytes, RequestError> {
        self.request(Method::POST, path, json.into()).await.map(|(body, _)| body)
    }

    async fn request(&self, method: Method, path: &str, body: Bytes) -> Result<Served, RequestError> {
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
        let Some(gateways) = &self.gateways else { return self.timed_attempt(method, path, body).await };
        let (count, mut skipped) = (gateways.addresses.len(), 0);
        let first = gateways.current.load(Ordering::Relaxed);
        loop {
            let index = (first + skipped) % count;
            let node = Self { address: gateways.addresses[index].clone(), ..self.clone() };
            let result = node.timed_attempt(method, path, body).await;
            let is_wrong_node = match &result {
                Err(RequestError::Rejected { status, .. }) => matches!(status.as_u16(), 404 | 421),
                Err(RequestError::Untrusted(_)) => true,
                Ok(_) | Err(RequestError::Transient(_)) => false,
            };
            skipped += 1;
            if !is_wrong_node || skipped == count {
                let has_failed = matches!(result, Err(RequestError::Transient(_)));
                gateways.current.store(index + usize::from(has_failed), Ordering::Relaxed);
                return result;
            }
        }
    }

    async fn timed_attempt(&self, method: &Method, path: &str, body: &Bytes) -> Result<Served, RequestError> {
        timeout(ATTEMPT_TIMEOUT, self.attempt(method.clone(), path, body.clone())).await.unwrap_or_else(
            |_| {
                Err(RequestError::Transient(format!(
                    "{} did not respond within {ATTEMPT_TIMEOUT:?}",
                    self.address
                )))
            },
        )
    }

    async fn attempt(&self, method: Method, path: &str, body: Bytes) -> Result<Served, RequestError> {
        let no_response = |error: &dyn std::error::Error| {
            let causes = with_causes(error);
            let root_cause = causes.rsplit(": ").next().unwrap_or_default();
            RequestError::Transient(format!("no response from {}: {root_cause}", self.address))
        };
        // `Https` uses TLS regardless of the scheme.
        let request = self.http.request(method, format!("http://{}{path}", self.address));
        let mut request = request.header(header::CONTENT_TYPE, "application/json").body(body);
        if let Some(gateways) = &self.gateways {
            request = request.header(CLUSTER_ID, &gateways.cluster_id);
        }
        let response = send(self.tls.as_ref(), request).await.map_err(|error| match error {
            SendError::Untrusted(error) => RequestError::Untrusted(error.to_string()),
            error => no_response(&error),
        })?;
        let status = response.status();
        let collection =
            response.headers().get("x-collection-id").and_then(|id| id.to_str().ok()?.parse().ok());
        let body = response.bytes().await.map_err(|error| no_response(&error))?;
        if let Some((pinned, now)) = self.pinned.zip(collection).filter(|(pinned, now)| pinned != now) {
            let detail = format!(
                "the alias has moved from the collection @{pinned} to @{now}, which got the last request"
            );
            return Err(RequestError::Rejected { status: StatusCode::CONFLICT, detail });
        }
        if status == StatusCode::OK {
            Ok((body, collection))
        } else {
            Err(self.error_of(status, path, &body))
        }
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

#[cfg(test)]
pub(super) mod tests {
    use axum::Router;
    use axum::routing::get;

    use super::*;

    /// Serves `router` in place of a data node, and returns a client of it.
    pub(in crate::files) async fn client_of(router: Router, retry_for_ms: u64) -> Client {
        let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
        let url = listener.local_addr().unwrap().to_string();
        tokio::spawn(axum::serve(listener, router).into_future());
        Client::at(&Endpoint { url, access: None, retry_for_ms }).unwrap()
    }

    /// Returns a router that responds to `GET /` with each status in turn.
    fn responding(statuses: &'static [u16]) -> Router {
        let count = Arc::new(AtomicUsize::new(0));
        let next = move || statuses[count.fetch_add(1, Ordering::SeqCst) % statuses.len()];
        Router::new().route("/", get(async move || StatusCode::from_u16(next()).unwrap()))
    }

    #[tokio::test]
    async fn only_transient_errors_are_retried() {
        let client = client_of(responding(&[408, 200, 429, 200, 503, 200, 504, 200, 500, 200]), 60_000).await;
        for _ in 0..4 {
            client.get("/").await.unwrap();
        }
        assert!(matches!(client.get("/").await, Err(RequestError::Rejected { status, .. }) if status == 500));
    }

    #[tokio::test]
    async fn retries_end_after_the_time_limit() {
        let error = client_of(responding(&[503]), 200).await.get("/").await.unwrap_err().to_string();
        let (_, rest) = error.split_once("503 Service Unavailable; gave up after ").expect(&error);
        assert!(rest.split_once(" s").unwrap().0.parse::<f64>().unwrap() >= 0.2, "{error}");
    }

    #[tokio::test]
    async fn client_moves_on_to_a_gateway_that_serves_and_stays_there() {
        let mut addresses = Vec::new();
        for statuses in [&[404, 500][..], &[503, 500], &[421, 500], &[200]] {
            addresses.push(client_of(responding(statuses), 0).await.address);
        }
        let client = client_of(Router::new(), 60_000).await.through("c".to_owned(), addresses);
        for _ in 0..2 {
            client.get("/").await.unwrap();
        }
        let unknown = client.get("/unknown").await;
        assert!(matches!(unknown, Err(RequestError::Rejected { status, .. }) if status == 404));
    }

    #[test]
    fn https_requires_an_access_file() {
        let endpoint = Endpoint { url: "https://127.0.0.1:1".to_owned(), access: None, retry_for_ms: 0 };
        assert!(Client::at(&endpoint).is_err_and(|error| error.is::<UsageError>()));
    }
}
