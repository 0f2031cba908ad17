//! The checks that each request passes before a data node acts on it.

use bytes::Bytes;
use futures::stream::Stream;
use http::header::CONTENT_LENGTH;
use http::request::Parts;
use http::{HeaderMap, HeaderName};

use super::limits::{self, ReceivedBody};
use super::request_error::{Misdirected, RequestError};
use super::store::ShardStore;
use super::{DataNode, Inner};
use crate::control::{CLUSTER_ID, NODE_ID};
use crate::origin::{self, AllowedOrigins};

impl<S: ShardStore> DataNode<S> {
    /// Reads the body of a request of a client or another node, within the node's limits. Refuses a request that is meant for
    /// another node, and a change that a web page of another origin asks for. Call this before anything else is done with the
    /// request, and keep the returned body until the request is answered.
    ///
    /// # Errors
    /// [`RequestError`]. The body was read to its end even then, so that the client reads the response.
    pub async fn receive<E>(
        &self,
        head: &Parts,
        body: impl Stream<Item = Result<Bytes, E>>,
    ) -> Result<ReceivedBody, RequestError> {
        let Inner { gateway, host, .. } = &*self.inner;
        let length = head.headers.get(CONTENT_LENGTH).and_then(|length| length.to_str().ok()?.parse().ok());
        let body = limits::receive(&gateway.limits.rooms, head.uri.path(), length, body).await?;
        self.check_addressee(&head.headers)?;
        origin::check(&head.method, &head.headers, &AllowedOrigins::default(), |page| page == host)?;
        Ok(body)
    }

    /// Checks the headers `X-Cluster-Id` and `X-Node-Id`, if the request has them. The address in a client's map may have passed to
    /// another node, even one of another cluster, whose shards have the same epochs.
    fn check_addressee(&self, headers: &HeaderMap) -> Result<(), Misdirected> {
        let Inner { node_id, peers, .. } = &*self.inner;
        let named = |name: HeaderName| headers.get(name).map(|value| value.to_str().unwrap_or_default());
        let cluster = peers.cluster();
        let is_other_cluster = named(CLUSTER_ID).is_some_and(|named| cluster.as_deref() != Some(named));
        if is_other_cluster || named(NODE_ID).is_some_and(|named| named != node_id.as_str()) {
            return Err(Misdirected {
                node: node_id.clone(),
                cluster: cluster.as_deref().map(str::to_owned),
            });
        }
        Ok(())
    }
}
