//! The HTTP client of `vector-node`. It sends each request once, to one node, and never retries.

use std::time::Duration;

use bytes::Bytes;
use reqwest::header::HeaderMap;
use reqwest::{RequestBuilder, StatusCode};
use ruvector_cluster_check::history::{DataAct, DataRead, DataWriteOutcome};
use ruvector_cluster_protocol::causes::with_causes;
use ruvector_cluster_protocol::ids::{Epoch, NodeId, Position};
use ruvector_cluster_security::{Credentials, Https, NodeKind};
use serde::Deserialize;
use serde::de::DeserializeOwned;
use serde_json::{Value, json};

use crate::client::{HttpClient, parse_body};
use crate::ledger::WriteResult;

/// Longer than the 10 s for which a data node may hold a request.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(15);

/// A response with a success status or 404.
#[derive(Debug)]
pub struct Response {
    /// Whether the status is 404.
    pub is_not_found: bool,
    /// The value of `X-Shard-Epoch`.
    pub epoch: Option<Epoch>,
    /// The parsed body, or a JSON string with the raw text if it does not parse.
    pub body: Value,
}

/// A request that failed.
#[derive(Debug)]
pub struct Failure {
    /// The status and body, or the transport error.
    pub reason: String,
    /// [`WriteResult::Rejected`] if a write of one point certainly had no effect, otherwise [`WriteResult::Unknown`].
    pub outcome: WriteResult,
    /// The body of the error response, or null if there was none.
    pub problem: Value,
}

impl Failure {
    /// Describes a response that has a success status, but not the expected body.
    #[must_use]
    pub fn unexpected(body: &Value) -> Self {
        Self {
            reason: format!("unexpected response: {body}"),
            outcome: WriteResult::Unknown,
            problem: Value::Null,
        }
    }
}

/// The body of a response to a read.
#[derive(Debug, Deserialize)]
pub struct Found {
    /// The stored vector.
    pub vector: Vec<f32>,
    /// The stored metadata, or null.
    #[serde(default)]
    pub metadata: Value,
}

/// The body of a response to a search.
#[derive(Debug, Deserialize)]
pub struct SearchResults {
    /// The neighbours, nearest first.
    pub results: Vec<Neighbour>,
    /// How many shards contributed.
    pub shards_searched: u32,
}

/// One result of a search.
#[derive(Debug, Deserialize)]
pub struct Neighbour {
    /// The point's id.
    pub id: String,
    /// The Euclidean distance from the query.
    pub score: f64,
}

/// A client for any data node. Clones share the connection pool.
#[derive(Clone)]
pub struct VectorClient {
    http: HttpClient,
    /// What precedes the routes of `write`, `read` and `search`.
    prefix: String,
    /// The `X-Write-Id` of all requests.
    write_id: Option<String>,
}

impl VectorClient {
    /// Creates a client, which uses TLS and a token if it has `credentials`.
    ///
    /// # Errors
    /// If the HTTP client can't be set up.
    pub fn new(credentials: Option<&Credentials>) -> reqwest::Result<Self> {
        let tls = credentials.map(|credentials| Https::new(credentials, NodeKind::Data));
        Ok(Self { http: HttpClient::new(tls, REQUEST_TIMEOUT)?, prefix: "/v1".to_owned(), write_id: None })
    }

    /// Returns a client that writes, reads and searches the collection `name` instead of `default`.
    #[must_use]
    pub fn in_collection(&self, name: &str) -> Self {
        Self { prefix: format!("/v1/collections/{name}"), ..self.clone() }
    }

    /// Returns a client for one attempt of a [`Writer`](crate::writer::Writer).
    #[must_use]
    pub fn for_attempt(&self, write_id: String) -> Self {
        Self { write_id: Some(write_id), ..self.clone() }
    }

    /// Writes points through the node at `addr`. Returns the epoch in the acknowledgement.
    ///
    /// # Errors
    /// Unless all points were acknowledged.
    pub async fn write(&self, addr: &str, points: &[Value]) -> Result<Option<Epoch>, Failure> {
        let Response { body, epoch, .. } =
            self.post(addr, &format!("{}/vectors", self.prefix), &json!({ "points": points })).await?;
        if body["written"] == points.len() { Ok(epoch) } else { Err(Failure::unexpected(&body)) }
    }

    /// Reads a point through the node at `addr`.
    ///
    /// # Errors
    /// If there is no response, or its status is neither a success nor 404.
    pub async fn read(&self, addr: &str, id: &str) -> Result<Response, Failure> {
        self.get(addr, &format!("{}/vectors/{id}", self.prefix)).await
    }

    /// Searches for the `k` nearest neighbours through the node at `addr`. The body should parse as [`SearchResults`].
    ///
    /// # Errors
    /// As [`Self::read`].
    pub async fn search(&self, addr: &str, vector: &[f32], k: usize) -> Result<Response, Failure> {
        let body = json!({ "vector": vector, "k": k });
        self.post(addr, &format!("{}/search", self.prefix), &body).await
    }

    /// Sends a GET request for `path` to the node at `addr`.
    ///
    /// # Errors
    /// As [`Self::read`].
    pub async fn get(&self, addr: &str, path: &str) -> Result<Response, Failure> {
        self.send(self.request(addr, path, None)).await
    }

    /// Posts `body` to `path` at the node at `addr`.
    ///
    /// # Errors
    /// As [`Self::read`].
    pub async fn post(&self, addr: &str, path: &str, body: &Value) -> Result<Response, Failure> {
        self.send(self.request(addr, path, Some(body))).await
    }

    /// Sends a POST with `body`, or a GET without one, and parses the response body.
    ///
    /// # Errors
    /// As [`Self::query_raw`], or if the body is not a `T`.
    pub async fn query<T: DeserializeOwned>(
        &self,
        addr: &str,
        path: &str,
        body: Option<&Value>,
    ) -> anyhow::Result<T> {
        Ok(serde_json::from_slice(&self.query_raw(addr, path, body).await?.1)?)
    }

    /// Like [`Self::query`], but returns the headers and the unparsed body.
    ///
    /// # Errors
    /// If there is no response, or its status is not a success.
    pub async fn query_raw(
        &self,
        addr: &str,
        path: &str,
        body: Option<&Value>,
    ) -> anyhow::Result<(HeaderMap, Bytes)> {
        let (status, headers, body) = self.http.send(self.request(addr, path, body)).await?;
        anyhow::ensure!(
            status.is_success(),
            "{addr} responded to {path} with {status} {}",
            String::from_utf8_lossy(&body)
        );
        Ok((headers, body))
    }

    fn request(&self, addr: &str, path: &str, body: Option<&Value>) -> RequestBuilder {
        let url = format!("http://{addr}{path}");
        let request = match body {
            Some(body) => self.http.plain.post(url).json(body),
            None => self.http.plain.get(url),
        };
        match &self.write_id {
            Some(write_id) => request.header("x-write-id", write_id),
            None => request,
        }
    }

    async fn send(&self, request: RequestBuilder) -> Result<Response, Failure> {
        let (status, headers, body) = self.http.send(request).await.map_err(|error| {
            let outcome = if error.may_be_delivered() { WriteResult::Unknown } else { WriteResult::Rejected };
            Failure { reason: with_causes(&error), outcome, problem: Value::Null }
        })?;
        let is_not_found = status == StatusCode::NOT_FOUND;
        if !status.is_success() && !is_not_found {
            // A 503 guarantees that nothing was done only for a single point. A batch may have been partly written.
            let outcome = if status == StatusCode::SERVICE_UNAVAILABLE {
                WriteResult::Rejected
            } else {
                WriteResult::Unknown
            };
            let reason = format!("{status} {}", String::from_utf8_lossy(&body));
            return Err(Failure { reason, outcome, problem: parse_body(&body) });
        }
        let epoch = headers.get("x-shard-epoch").and_then(|value| value.to_str().ok()?.parse().ok());
        Ok(Response { is_not_found, epoch: epoch.map(Epoch), body: parse_body(&body) })
    }
}

/// Describes a write for the history. Responses name neither the serving node nor the position, so the record has placeholders.
/// Only checkers that ignore both may use it: `wgl::check_data` and `data::check_read_back`.
pub fn write_act(value: impl ToString, outcome: WriteResult, epoch: Option<Epoch>) -> DataAct {
    let position = Position { epoch: epoch.unwrap_or_default(), n: 0 };
    let outcome = match outcome {
        WriteResult::Acknowledged => DataWriteOutcome::Acknowledged { by: placeholder_node(), position },
        WriteResult::Rejected => DataWriteOutcome::NotDone,
        WriteResult::Unknown => DataWriteOutcome::Unknown,
    };
    DataAct::Write { value: value.to_string(), outcome }
}

/// Describes a successful read for the history, with the same placeholders as [`write_act`].
pub fn read_result(value: Option<String>, epoch: Option<Epoch>) -> DataRead {
    DataRead { by: placeholder_node(), epoch: epoch.unwrap_or_default(), value, position: None }
}

fn placeholder_node() -> NodeId {
    NodeId::new("any").expect("it is a valid node id")
}
