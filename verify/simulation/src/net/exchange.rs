//! HTTP between simulated processes. Requests go through the production router, and event streams arrive in chunks.

use async_trait::async_trait;
use bytes::Bytes;
use futures::StreamExt;
use http_body_util::BodyExt;
use ruvector_cluster_protocol::control::{Body, Exchange, ExchangeError};
use tokio_util::sync::{CancellationToken, DropGuard};

use super::stream::{Pipe, pump};
use super::{CallError, Net, Repeatable, Service, address_of, wait_for};
use crate::host::Host;

/// One process's transport to the client APIs.
pub struct NetExchange {
    net: Net,
    host: Host,
}

impl NetExchange {
    pub(super) fn new(net: Net, host: Host) -> Self {
        Self { net, host }
    }
}

#[async_trait]
impl Exchange for NetExchange {
    async fn exchange(&self, request: http::Request<Bytes>) -> Result<http::Response<Body>, ExchangeError> {
        let addr = address_of(&request.uri().to_string());
        let what = format!("{} {}", request.method(), request.uri().path());
        // Hold back only a node's own reports, not those that others replay in its name.
        let own_reports = format!("/v1/nodes/{}/reports", self.host.name());
        if request.uri().path() == own_reports {
            self.net.pass_gate(request.uri().path(), request.body()).await;
            self.net.trace.note(&[self.host.name(), &String::from_utf8_lossy(request.body())]);
        }
        // Duplicates are safe for writes with an idempotency key, heartbeats and reads.
        let keyed = request.headers().contains_key("idempotency-key");
        let beats = request.uri().path().ends_with("/heartbeat") || request.method() == http::Method::GET;
        let repeatable = if keyed || beats { Repeatable::Yes } else { Repeatable::No };
        let to = self.net.name_at(&addr).unwrap_or_default();
        let (net, own) = (self.net.clone(), self.host.name().to_owned());
        // If the sender dies or gives up, its connection closes, and the server drops the request. Only for a poll of assignments
        // does that matter: the leader takes it as a sign that the data node has failed.
        let closed = CancellationToken::new();
        let connection = request.uri().path().ends_with("/assignments").then(|| closed.clone().drop_guard());
        let answer = self.net.call(&self.host, &addr, repeatable, &what, move |service, at| {
            let (request, net, closed) = (request.clone(), net.clone(), closed.clone());
            let link = (to.clone(), own.clone());
            async move {
                let reset = async {
                    closed.cancelled().await;
                    wait_for(net.arrival(&link.1, &link.0)).await;
                };
                tokio::select! {
                    biased;
                    response = act(service, request, &net, &at, link.clone()) => response,
                    () = reset => None,
                }
            }
        });
        let answer = answer.await;
        drop(connection.map(DropGuard::disarm));
        match answer {
            Ok(Some(response)) => Ok(response),
            Ok(None) | Err(CallError::Refused) => Err(ExchangeError(format!("{addr} refuses connections"))),
            Err(CallError::Broken) => Err(ExchangeError(format!("the connection to {addr} broke"))),
        }
    }
}

/// Handles a request in the receiving process. An event stream is forwarded in chunks, and any other body is returned whole.
async fn act(
    service: Service,
    request: http::Request<Bytes>,
    net: &Net,
    at: &Host,
    link: (String, String),
) -> Option<http::Response<Body>> {
    let Service::Http(router) = service else { return None };
    let streamed = request.headers().get(http::header::ACCEPT).is_some_and(|v| v == "text/event-stream");
    let response = super::secure::answer(router, request, &link.1).await?;
    let (parts, body) = response.into_parts();
    if !streamed || !parts.status.is_success() {
        let whole = body.collect().await.map(http_body_util::Collected::to_bytes).unwrap_or_default();
        let body: Body = futures::stream::iter([Ok(whole)]).boxed();
        return Some(http::Response::from_parts(parts, body));
    }
    let (pipe, pieces) = Pipe::new();
    let data = body.into_data_stream().map(|piece| piece.map_err(|error| error.to_string()));
    drop(at.spawn(pump(net.clone(), link, data.boxed(), pipe)));
    let body: Body = pieces.map(|piece| piece.map_err(ExchangeError)).boxed();
    Some(http::Response::from_parts(parts, body))
}
