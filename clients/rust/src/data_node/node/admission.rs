//! The checks that each request passes before a data node acts on it.

use bytes::Bytes;
use futures::stream::Stream;
use http::header::CONTENT_LENGTH;
use http::request::Parts;
use http::{HeaderMap, HeaderName};
use ruvector_cluster_security::{Denied, Identity, Need, Peer, Proof};

use super::limits::{self, ReceivedBody};
use super::request_error::{Misdirected, RequestError};
use super::store::ShardStore;
use super::{DataNode, Inner, PEER_PATH};
use crate::control::{CLUSTER_ID, NODE_ID};
use crate::origin::{self, AllowedOrigins};

impl<S: ShardStore> DataNode<S> {
    /// Reads the body of a request of a client or another node, within the node's limits. Refuses a request that is meant for
    /// another node, and a change that a web page of another origin asks for. Call this before anything else is done with the
    /// request, and keep the returned body until the request is answered.
    ///
    /// In a secure cluster `GET` and `HEAD` need a reader, other methods a writer, and paths under [`PEER_PATH`] a data node.
    ///
    /// # Errors
    /// [`RequestError`]. The body was read to its end even then, so that the client reads the response.
    pub async fn receive<E>(
        &self,
        head: &Parts,
        body: impl Stream<Item = Result<Bytes, E>>,
    ) -> Result<ReceivedBody, RequestError> {
        let need = match head.method {
            _ if head.uri.path().starts_with(PEER_PATH) => Need::DataNode,
            http::Method::GET | http::Method::HEAD => Need::Reader,
            _ => Need::Writer,
        };
        self.receive_from(need, head, body).await
    }

    /// As [`DataNode::receive`], for a route with another need: [`Need::Reader`] for a search by `POST`.
    ///
    /// # Errors
    /// As there.
    pub async fn receive_from<E>(
        &self,
        need: Need,
        head: &Parts,
        body: impl Stream<Item = Result<Bytes, E>>,
    ) -> Result<ReceivedBody, RequestError> {
        let proof = Peer::proof(&head.headers, &head.extensions);
        let revision =
            || self.inner.security.as_ref().map(|security| security.credentials().roster().revision);
        let judged_by = revision();
        if let Err(denied) = self.admit(&proof, need).await {
            limits::discard(body, 0).await;
            return Err(denied.into());
        }
        let Inner { gateway, host, .. } = &*self.inner;
        let length = head.headers.get(CONTENT_LENGTH).and_then(|length| length.to_str().ok()?.parse().ok());
        let body = limits::receive(&gateway.limits.rooms, head.uri.path(), length, body).await?;
        // The token may have been revoked while the body arrived.
        if revision() != judged_by {
            self.admit(&proof, need).await?;
        }
        self.check_addressee(&head.headers)?;
        origin::check(&head.method, &head.headers, &AllowedOrigins::default(), |page| page == host)?;
        Ok(body)
    }

    /// Answers another data node's `POST` under [`PEER_PATH`].
    pub async fn answer_peer(&self, head: &Parts, body: &[u8]) -> http::Response<Bytes> {
        self.answer_proved(&Peer::proof(&head.headers, &head.extensions), head.uri.path(), body).await
    }

    /// As [`DataNode::answer_peer`], for open clusters: it knows no sender, so it refuses all once security is enforced. `path` may
    /// or may not begin with [`PEER_PATH`].
    pub async fn answer(&self, path: &str, body: &[u8]) -> http::Response<Bytes> {
        self.answer_proved(&Proof::default(), path, body).await
    }

    async fn answer_proved(&self, proof: &Proof, path: &str, body: &[u8]) -> http::Response<Bytes> {
        let sender = match self.admit(proof, Need::DataNode).await {
            Ok(sender) => sender,
            Err(denied) => return RequestError::from(denied).response(),
        };
        let (gateway, answering) = (&self.inner.gateway, self.inner.answer(sender.as_ref(), path, body));
        match gateway.limits.answer(path) {
            Ok(None) => answering.await,
            Ok(Some(_place)) => gateway.run_answer(answering).await,
            Err(refused) => refused.response(),
        }
    }

    async fn admit(&self, proof: &Proof, need: Need) -> Result<Option<Identity>, Denied> {
        match &self.inner.security {
            Some(security) => security.admit(proof, need).await,
            None => Ok(None),
        }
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
