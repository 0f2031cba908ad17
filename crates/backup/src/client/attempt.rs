//! Makes one attempt at a request: chooses the node, sends the request, and classifies the response.

use bytes::Bytes;
use http::{HeaderMap, Method, StatusCode, header};
use ruvector_cluster_protocol::causes::with_causes;
use ruvector_cluster_protocol::control::CLUSTER_ID;
use ruvector_cluster_protocol::wire::Problem;
use ruvector_cluster_security::{SendError, send};
use ruvector_cluster_server::raw::BINARY;
use tokio::time::{Duration, Instant, timeout};

use super::{Client, RequestError, Served};

/// Allows for the node's deadline of 12.5 s, and for a body of 16 MiB on a slow link.
const ATTEMPT_TIMEOUT: Duration = Duration::from_secs(60);

impl Client {
    /// Makes one attempt at the preferred node. Returns `None` if a gateway should get the request instead.
    pub(super) async fn attempt_directly(
        &self,
        method: &Method,
        path: &str,
        body: &Bytes,
    ) -> Option<Result<Served, RequestError>> {
        let gateways = self.gateways.as_ref()?;
        let address = self.preferred.clone().filter(|address| !gateways.avoids(address))?;
        let node = Self { address, ..self.clone() };
        let (status, served) = node.timed_exchange(method.clone(), path, body.clone()).await.ok()?;
        match node.interpret(status, path, served) {
            Err(error) if is_wrong_node(&error, path) => {
                gateways.avoid(&node.address, Duration::ZERO);
                None
            }
            // A detour would only add to the load of an overloaded node.
            Err(RequestError::Transient(_)) if status != StatusCode::TOO_MANY_REQUESTS => None,
            result => Some(result),
        }
    }

    /// Makes one attempt at the current gateway. Skips the nodes that can't serve the request, such as those that don't hold
    /// `default`. After a transient error, the next attempt goes to the next node.
    pub(super) async fn attempt_at_gateway(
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

    pub(super) async fn attempt(
        &self,
        method: Method,
        path: &str,
        body: Bytes,
    ) -> Result<Served, RequestError> {
        let (status, served) = self.timed_exchange(method, path, body).await?;
        self.interpret(status, path, served)
    }

    async fn timed_exchange(
        &self,
        method: Method,
        path: &str,
        body: Bytes,
    ) -> Result<(StatusCode, Served), RequestError> {
        let started = Instant::now();
        let timed_out = |_| {
            Err(RequestError::Transient(format!(
                "{} did not respond within {ATTEMPT_TIMEOUT:?}",
                self.address
            )))
        };
        let response =
            timeout(ATTEMPT_TIMEOUT, self.exchange(method, path, body)).await.unwrap_or_else(timed_out);
        if let (Err(_), Some(gateways)) = (&response, &self.gateways) {
            gateways.avoid(&self.address, started.elapsed());
        }
        response
    }

    fn interpret(
        &self,
        status: StatusCode,
        path: &str,
        (body, headers): Served,
    ) -> Result<Served, RequestError> {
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
    pub(super) async fn exchange(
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
        // A node that predates the raw routes decodes a body as text before it finds that it lacks them.
        let wants_text =
            problem.as_ref().is_some_and(|problem| problem.detail.starts_with("the body is not JSON"));
        let status = if wants_text && self.content_type == BINARY { StatusCode::NOT_FOUND } else { status };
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

pub(super) fn collection_id(headers: &HeaderMap) -> Option<u32> {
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
