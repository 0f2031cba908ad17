//! The transport of clients and watchers over the simulated network.

use std::sync::Arc;

use bytes::Bytes;
use futures::StreamExt;
use ruvector_cluster_protocol::control::Exchange;
use ruvector_cluster_witness::{Body, NoResponse, Transport};

use crate::host::Host;
use crate::net::{Net, NetExchange};

/// A simulated process that sends requests to control nodes.
#[derive(Clone)]
pub struct ApiTransport {
    exchange: Arc<NetExchange>,
}

impl ApiTransport {
    /// Creates the transport of a new process with this name.
    #[must_use]
    pub fn new(net: &Net, name: &str) -> Self {
        Self { exchange: net.exchange(&Host::new(name)) }
    }
}

impl Transport for ApiTransport {
    async fn send(&self, request: http::Request<Bytes>) -> Result<http::Response<Body>, NoResponse> {
        let answer = self.exchange.exchange(request).await;
        let answer = answer.map_err(|error| match error.0.ends_with("refuses connections") {
            true => NoResponse::NotDelivered,
            false => NoResponse::MaybeDelivered,
        })?;
        Ok(answer.map(|body| body.map(|piece| piece.map_err(|_| NoResponse::MaybeDelivered)).boxed()))
    }
}
