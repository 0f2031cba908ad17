//! Checks a request before the data node acts on it. All of these conditions must hold:
//! - The request is meant for this node.
//! - The caller is authorized, or is in the node's audience while security is not enforced.
//! - The request is not from a foreign web page.
//! - The request fits the node's limits.

use std::borrow::Cow;
use std::net::{IpAddr, Ipv4Addr};

use bytes::Bytes;
use futures::stream::Stream;
use http::header::CONTENT_LENGTH;
use http::request::Parts;
use http::{HeaderMap, HeaderName};
use percent_encoding::percent_decode_str;
use ruvector_cluster_protocol::control::{CLUSTER_ID, NODE_ID};
use ruvector_cluster_protocol::origin::{self, AllowedOrigins};
use ruvector_cluster_protocol::wire::DEFAULT_COLLECTION;
use ruvector_cluster_security::{Denied, Identity, Need, Peer, Proof};

use super::{Caller, DataNode, Inner, PEER_PATH};
use crate::gateway::limits::{self, ReceivedBody};
use crate::gateway::request_error::{Misdirected, RequestError};
use crate::store::ShardStore;

impl<S: ShardStore> DataNode<S> {
    /// Reads the request body of a client or another node, within the node's limits. Rejects requests that are addressed to
    /// another node, callers that the node doesn't serve, and foreign web pages. Call this before doing anything else with the
    /// request, and keep the returned body until you have responded.
    ///
    /// The caller's address is the request's extension [`CallerAddress`](ruvector_cluster_security::CallerAddress). Without it,
    /// the caller counts as being at the node's own advertised address.
    ///
    /// In a secure cluster, `GET` and `HEAD` require the reader role, and other methods the writer role. Paths under
    /// [`PEER_PATH`] require a data node. A token that is limited to collections must cover the `NAME` of a path under
    /// `/v1/collections/NAME/`, or `default` for any other path.
    ///
    /// # Errors
    /// [`RequestError`]. The body is drained even on error, so that the client can read the response.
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

    /// Like [`DataNode::receive`], for a route that requires a different role, such as [`Need::Reader`] for a search by `POST`.
    ///
    /// # Errors
    /// The same as for `receive`.
    pub async fn receive_from<E>(
        &self,
        need: Need,
        head: &Parts,
        body: impl Stream<Item = Result<Bytes, E>>,
    ) -> Result<ReceivedBody, RequestError> {
        let proof = Peer::proof(&head.headers, &head.extensions);
        let revision =
            || self.inner.security.as_ref().map(|security| security.credentials().roster().revision);
        let authorized_at = revision();
        let collection = self.collection_in(head.uri.path());
        let mut identity = match self.admit(Some(&collection), &proof, need).await {
            Ok(identity) => identity,
            Err(denied) => {
                limits::discard(body, 0).await;
                return Err(denied.into());
            }
        };
        let Inner { gateway, host, .. } = &*self.inner;
        let length = head.headers.get(CONTENT_LENGTH).and_then(|length| length.to_str().ok()?.parse().ok());
        let mut body =
            limits::receive(&gateway.limits.budgets, head.uri.path(), &collection, length, body).await?;
        // The token may have been revoked while the body arrived.
        let received_at = revision();
        if received_at != authorized_at {
            identity = self.admit(Some(&collection), &proof, need).await?;
        }
        if let (Some(_), Some(revision)) = (identity, received_at) {
            body.caller = Caller::new(&proof, need, &collection, revision);
        }
        self.check_addressee(&head.headers)?;
        origin::check(&head.method, &head.headers, &AllowedOrigins::default(), |page| page == host)?;
        let audience = self.inner.audience.gate.audience();
        origin::check_host(head, audience, &AllowedOrigins::default(), |requested| requested == host)?;
        Ok(body)
    }

    /// Returns a handle whose requests name `caller` to the other data nodes, as do the handles that come from it. Those nodes then
    /// refuse a token that was revoked without this node's knowledge, with [`RequestError::TokenRefused`].
    ///
    /// A request that names no caller is refused, and retried until its deadline, while this node has missed any revocation.
    #[must_use]
    pub fn on_behalf_of(&self, caller: &Caller) -> Self {
        let mut handle = self.clone();
        handle.scope.caller = caller.clone();
        handle
    }

    /// Decodes a client's JSON body to plain UTF-8, as [`decode_json_body`](ruvector_cluster_protocol::decode_json_body) does,
    /// within the node's limits. Keep the result until you have responded.
    ///
    /// # Errors
    /// [`RequestError::Undecodable`] and [`RequestError::Overloaded`].
    pub async fn decode_json(
        &self,
        headers: &HeaderMap,
        body: ReceivedBody,
    ) -> Result<ReceivedBody, RequestError> {
        limits::decode_json(headers, body).await
    }

    /// Handles another data node's `POST` under [`PEER_PATH`].
    pub async fn answer_peer(&self, head: &Parts, body: &[u8]) -> http::Response<Bytes> {
        let proof = Peer::proof(&head.headers, &head.extensions);
        let path = head.uri.path();
        let sender = match self.admit(None, &proof, Need::DataNode).await {
            Ok(sender) => sender,
            Err(denied) => return RequestError::from(denied).response(),
        };
        let (gateway, answering) = (&self.inner.gateway, self.inner.answer(sender.as_ref(), path, body));
        match gateway.limits.answer(path) {
            Ok(None) => answering.await,
            // A relay reads no store, and the connection that it may open must not run on the read pool.
            Ok(Some(_permit)) if super::serve::is_relayed(path) => answering.await,
            Ok(Some(_permit)) => gateway.run_answer(answering).await,
            Err(refused) => refused.response(),
        }
    }

    /// Returns the name that a token's scope must cover. `@ID` counts as the name of that collection.
    fn collection_in<'a>(&self, path: &'a str) -> Cow<'a, str> {
        let Some((name, _)) = path.strip_prefix("/v1/collections/").and_then(|rest| rest.split_once('/'))
        else {
            return DEFAULT_COLLECTION.into();
        };
        let name = percent_decode_str(name).decode_utf8_lossy();
        let map = name.starts_with('@').then(|| self.router().cache().load()).flatten();
        match map.as_ref().and_then(|map| map.collection(&name)) {
            Some(view) => view.record.map_or(DEFAULT_COLLECTION, |record| &record.name).to_owned().into(),
            None => name,
        }
    }

    async fn admit(
        &self,
        collection: Option<&str>,
        proof: &Proof,
        need: Need,
    ) -> Result<Option<Identity>, Denied> {
        let identity = match &self.inner.security {
            Some(security) => security.admit_to(collection, proof, need).await?,
            None => None,
        };
        if identity.is_none() && need != Need::Anyone {
            self.inner.audience.admit(proof.address.unwrap_or_else(|| self.own_address())).await?;
        }
        Ok(identity)
    }

    /// Returns the advertised IP address. For a host name, returns one that only a node that serves anyone admits.
    fn own_address(&self) -> IpAddr {
        match self.inner.host.as_str() {
            "localhost" => Ipv4Addr::LOCALHOST.into(),
            host => host.parse().unwrap_or(Ipv4Addr::UNSPECIFIED.into()),
        }
    }

    /// Checks the `X-Cluster-Id` and `X-Node-Id` headers, if present. The address in a client's map may have been reassigned to
    /// another node, even to one in another cluster whose shards have the same epochs.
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
