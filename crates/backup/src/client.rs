//! Sends requests to a cluster's data nodes, and retries those that may succeed later. A request that changes rows gets an id
//! ([`Client::write`]), and all others must be safe to repeat.
//!
//! Only the TLS client, [`Https`], holds the access token, so the token is never sent without TLS.

mod attempt;
mod discovery;
mod endpoint;
mod gateways;
mod node_list;
mod retry;
#[cfg(test)]
pub(crate) mod tests;
mod write;

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use http::{HeaderMap, Method, StatusCode};
use ruvector_cluster_process::arguments::{host_port, is_https};
use ruvector_cluster_protocol::ids::CollectionId;
use ruvector_cluster_protocol::write_id::Writers;
use ruvector_cluster_security::{Access, Credentials, Https, NodeKind, TOKEN_VARIABLE};
use ruvector_cluster_server::raw::{BINARY, MissingRows, WRITE_MISSING};
use ruvector_cluster_server::refusal::Refusal;

use crate::UsageError;
use attempt::collection_id;
use endpoint::URL_VARIABLE;
pub(crate) use endpoint::collection_name;
pub use endpoint::{Connection, Endpoint};
use gateways::Gateways;
use node_list::NodeList;
use retry::Retries;
use write::WriteAttempts;

const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);
/// How many nodes are probed at once.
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
        /// What the node refused, for the program.
        refusal: Refusal,
    },
    /// The server is not a node of the cluster in the access file.
    #[error("{0}")]
    Untrusted(String),
    /// The request may succeed later. It may also have taken effect.
    #[error("{0}")]
    Transient(String),
    /// Some primaries have refused a write's id, and others have made their part of it. No attempt is still on its way.
    #[error("a primary has forgotten this client, and the write is incomplete")]
    PartlyFenced {
        /// The keys that were not written, if the request was a batch.
        not_done: Option<Vec<String>>,
    },
}

impl RequestError {
    /// A rejection that the client itself decides on.
    pub(crate) fn rejected(status: StatusCode, detail: String) -> Self {
        Self::Rejected { status, detail, refusal: Refusal::default() }
    }
}

/// The body and the headers of a response.
type Served = (Bytes, HeaderMap);

/// A client of any of its `gateways`. Clones share the connections.
#[derive(Clone)]
pub struct Client {
    http: reqwest::Client,
    tls: Option<Https>,
    credentials: Option<Credentials>,
    /// The addresses from the options, at least one.
    given: Arc<[String]>,
    /// The node of a single attempt.
    address: String,
    gateways: Arc<Gateways>,
    /// The node that gets a request before any gateway does.
    preferred: Option<String>,
    content_type: &'static str,
    collection: Option<String>,
    /// The id of the collection that must serve every request.
    pinned: Option<u32>,
    retry_for: Duration,
    writers: Writers,
    /// Set while the client sends a write.
    write: Option<WriteAttempts>,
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
        let unusable = |error| UsageError(format!("--access: {error}"));
        let access = endpoint.access.as_ref().map(Access::read).transpose().map_err(unusable)?;
        let credentials = access.as_ref().map(Credentials::of_client).transpose().map_err(unusable)?;
        let urls = endpoint.urls(std::env::var(URL_VARIABLE).ok(), access.map(|access| access.urls))?;
        if credentials.is_none() && (has_token || urls.iter().any(|url| is_https(url))) {
            anyhow::bail!(UsageError(format!(
                "https and {TOKEN_VARIABLE} need the cluster's CA: pass --access"
            )));
        }
        let given: Vec<String> = urls.iter().map(|url| host_port(url).to_owned()).collect();
        let http = reqwest::Client::builder().no_proxy().redirect(reqwest::redirect::Policy::none());
        Ok(Self {
            http: http.connect_timeout(CONNECT_TIMEOUT).build()?,
            tls: credentials.as_ref().map(|credentials| Https::new(credentials, NodeKind::Data)),
            credentials,
            address: given[0].clone(),
            gateways: Arc::new(Gateways::new(given.clone(), None)),
            given: given.into(),
            preferred: None,
            content_type: "application/json",
            collection: None,
            pinned: None,
            retry_for: Duration::from_millis(endpoint.retry_for_ms),
            writers: Writers::default(),
            write: None,
        })
    }

    fn at_node(&self, address: &str) -> Self {
        Self { address: address.to_owned(), ..self.clone() }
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

    /// Returns the id of the collection, after [`Client::pin_collection`].
    #[must_use]
    pub fn pinned_id(&self) -> CollectionId {
        self.pinned.map_or(CollectionId::DEFAULT, CollectionId)
    }

    /// Writes those of the rows that are missing. Returns the body of the response, which is a `WrittenRows`.
    ///
    /// # Errors
    /// If the node rejects the request, or the retries end.
    pub async fn write_missing(&self, request: &MissingRows) -> Result<Bytes, RequestError> {
        let binary = Self { content_type: BINARY, ..self.clone() };
        let path = self.path(WRITE_MISSING);
        let body = Bytes::from(request.encode());
        match binary.write(&path, body.clone()).await {
            // The request is sent again as a whole. Its written rows are no longer missing, so they are skipped.
            Err(RequestError::PartlyFenced { .. }) => binary.write(&path, body).await,
            result => result,
        }
    }

    pub(crate) async fn request(
        &self,
        method: Method,
        path: &str,
        body: Bytes,
    ) -> Result<Served, RequestError> {
        let (mut retries, mut is_direct) = (Retries::within(self.retry_for), true);
        loop {
            let direct = if is_direct { self.attempt_directly(&method, path, &body).await } else { None };
            is_direct = direct.is_some();
            let result = match direct {
                Some(result) => result,
                None => self.attempt_at_gateway(&method, path, &body).await,
            };
            match result {
                Ok(served) => return Ok(served),
                Err(failure) => retries.wait(failure).await?,
            }
        }
    }
}
