//! Builds the header `X-Control-Nodes`, which lists the URLs of all control nodes. Each response to a data node's heartbeat has
//! this header.

use std::sync::{Mutex, PoisonError};
use std::time::Duration;

use http::HeaderValue;
use ruvector_cluster_raft::Node;
use tokio::time::Instant;

/// Reading the members copies Raft's metrics, which is too much work for each heartbeat.
const CACHED_FOR: Duration = Duration::from_millis(200);

/// Equals the number of control nodes that a client retains.
const MAX_LISTED: usize = 32;

/// The cached value of `X-Control-Nodes`.
#[derive(Debug, Default)]
pub(crate) struct ControlNodes(Mutex<Option<(Instant, Option<HeaderValue>)>>);

impl ControlNodes {
    /// Returns the header value, or `None` if a URL is not valid in a header.
    pub(crate) fn header(&self, node: &Node) -> Option<HeaderValue> {
        let mut cached = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        cached.take_if(|(at, _)| at.elapsed() >= CACHED_FOR);
        let read = || {
            let members = node.members().into_iter().take(MAX_LISTED);
            let urls: Vec<String> = members.map(|member| member.info.client_url).collect();
            (Instant::now(), HeaderValue::try_from(urls.join(",")).ok())
        };
        cached.get_or_insert_with(read).1.clone()
    }
}
