//! The transport of a simulated data node. It sends the real requests, and counts what they cost.
//!
//! A thousand nodes in one process can't each decode and hold the map. So the map and its changes are received in full, but the
//! node's own code gets only their revisions. A few nodes get everything, and their maps are compared at the end.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};

use async_trait::async_trait;
use bytes::Bytes;
use futures::{StreamExt, stream};
use http::{Request, Response, StatusCode, header};
use ruvector_cluster_protocol::control::{Body, Exchange, ExchangeError, Http, read_body};
use serde_json::json;

use super::tally::Tally;

pub(super) struct Link {
    pub(super) http: Http,
    /// Receives the map without decompressing it. `None` for a node that decodes the map.
    pub(super) undecoded: Option<reqwest::Client>,
    pub(super) has_lease: AtomicBool,
    pub(super) tally: Arc<Tally>,
}

#[async_trait]
impl Exchange for Link {
    async fn exchange(&self, request: Request<Bytes>) -> Result<Response<Body>, ExchangeError> {
        let path = request.uri().path();
        if path.ends_with("/heartbeat") {
            return self.send_heartbeat(request).await;
        }
        match &self.undecoded {
            Some(client) if path.starts_with("/v1/map") => self.fetch_revision(client, request).await,
            _ => self.http.exchange(request).await,
        }
    }
}

impl Link {
    async fn send_heartbeat(&self, request: Request<Bytes>) -> Result<Response<Body>, ExchangeError> {
        let _in_flight = self.tally.heartbeats.clone();
        let (parts, body) = self.http.exchange(request).await?.into_parts();
        let body = read_body(body, u64::MAX).await?;
        if parts.status.is_success() {
            let is_granted = !body.starts_with(br#"{"lease_ms":0,"#);
            if self.has_lease.swap(is_granted, Relaxed) && !is_granted {
                self.tally.refused_leases.add(1);
            }
        }
        Ok(Response::from_parts(parts, body_of(body)))
    }

    /// Receives the response, and replaces its body by an empty one of the same revision.
    async fn fetch_revision(
        &self,
        client: &reqwest::Client,
        request: Request<Bytes>,
    ) -> Result<Response<Body>, ExchangeError> {
        let path = request.uri().path();
        let sending = client.get(request.uri().to_string()).headers(request.headers().clone());
        let mut received = sending.header(header::ACCEPT_ENCODING, "gzip").send().await.map_err(failed)?;
        let mut response = Response::new(body_of(Bytes::new()));
        *response.status_mut() = received.status();
        *response.headers_mut() = received.headers().clone();
        if received.status() != StatusCode::OK {
            *response.body_mut() = body_of(received.bytes().await.map_err(failed)?);
            return Ok(response);
        }
        while let Some(chunk) = received.chunk().await.map_err(failed)? {
            self.tally.map_bytes.add(chunk.len() as u64);
        }
        let revision =
            response.headers().get("x-cluster-revision").and_then(|value| number(value.as_bytes()));
        let query = request.uri().query().unwrap_or_default();
        let from = query.strip_prefix("from=").and_then(|rest| number(rest.as_bytes()));
        if from != revision {
            self.tally.note_activity();
        }
        let empty = match path {
            "/v1/map" => {
                self.tally.map_loads.add(1);
                json!({
                    "generation": 1, "revision": revision, "cluster_id": "", "key_hash": "xxh64", "shard_hash": "jump",
                    "num_shards": 0, "replication_factor": 0, "nodes": {}, "shards": [],
                })
            }
            _ => json!({"generation": 1, "revision": revision}),
        };
        *response.body_mut() = body_of(empty.to_string().into());
        Ok(response)
    }
}

/// Parses the digits at the start of `text`.
fn number(text: &[u8]) -> Option<u64> {
    let digits = text.iter().take_while(|byte| byte.is_ascii_digit()).count();
    str::from_utf8(&text[..digits]).ok()?.parse().ok()
}

fn body_of(bytes: Bytes) -> Body {
    stream::iter([Ok(bytes)]).boxed()
}

fn failed(error: impl std::fmt::Display) -> ExchangeError {
    ExchangeError(error.to_string())
}
