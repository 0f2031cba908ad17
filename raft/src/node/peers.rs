//! Sends requests to other control nodes. This module also builds the response to `GET /v1/hello`. That response identifies this
//! node.

use std::time::Duration;

use bytes::Bytes;
use futures::future::join_all;

use super::Node;
use crate::bootstrap;
use crate::bootstrap::messages::Hello;
use crate::codec;
use crate::error::{CallError, GreetError};
use crate::member::{Greeting, MemberInfo, MemberVersion};
use crate::transport::{RpcKind, TransportError};

fn call_failed(error: TransportError) -> CallError {
    match error {
        // A peer refuses a message before it processes it.
        TransportError::Unreachable { .. } | TransportError::Refused { .. } => CallError::Unreachable(error),
        TransportError::NoAnswer { .. } => CallError::NoAnswer(error),
    }
}

impl Node {
    /// Returns the JSON body of `GET /v1/hello`, which identifies this node to callers that know only its client address.
    #[must_use]
    pub fn hello(&self) -> Bytes {
        serde_json::to_vec(&self.core.hello()).map(Bytes::from).unwrap_or_default()
    }

    /// Requests the identity of the control node whose client API is at `addr` (`host:port`).
    ///
    /// # Errors
    /// [`GreetError`].
    pub async fn greet(&self, addr: &str, timeout: Duration) -> Result<Greeting, GreetError> {
        bootstrap::greet(self.core.links.transport().as_ref(), addr, timeout).await
    }

    /// Requests the identity of the control node whose peer listener is at `peer_url`.
    ///
    /// # Errors
    /// [`CallError`].
    pub async fn identify(&self, peer_url: &str, timeout: Duration) -> Result<MemberInfo, CallError> {
        let links = &self.core.links;
        let request =
            links.transport().rpc(peer_url, RpcKind::Hello, links.envelope(None), Bytes::new(), timeout);
        let response = request.await.map_err(call_failed)?;
        let hello: Hello = codec::decode("hello", &response).map_err(|error| {
            CallError::NoAnswer(TransportError::NoAnswer {
                peer: peer_url.to_owned(),
                why: error.to_string(),
            })
        })?;
        Ok(hello.member)
    }

    /// Returns the command version that all members must support, as last published by the local state machine.
    #[must_use]
    pub fn version_in_force(&self) -> u32 {
        (self.core.config.version_in_force)()
    }

    /// Asks all members, including learners, which command versions they support.
    pub async fn member_versions(&self) -> Vec<MemberVersion> {
        let core = &self.core;
        let queries = core.members().into_iter().map(async |member| {
            let hello = if member.info.raft_id == core.raft_id {
                Some(core.hello())
            } else {
                let response = core.probe(&member.info).await.ok();
                response.and_then(|response| codec::decode::<Hello>("hello", &response).ok())
            };
            MemberVersion {
                name: member.info.name,
                role: member.role,
                supported: hello.as_ref().map(|hello| hello.command_version),
                holds_version: hello.is_some_and(|hello| hello.holds_version),
            }
        });
        join_all(queries).await
    }

    /// Returns whether that node responds, and asks never to vote.
    pub async fn refuses_to_vote(&self, other: &MemberInfo) -> bool {
        let Ok(response) = self.core.probe(other).await else { return false };
        codec::decode::<Hello>("hello", &response).is_ok_and(|hello| hello.learner_only)
    }

    /// Sends an application message to a member, and returns its response.
    ///
    /// # Errors
    /// [`CallError`], which shows whether the peer may have processed the message.
    pub async fn call(&self, to_raft_id: u64, body: Bytes, timeout: Duration) -> Result<Bytes, CallError> {
        let core = &self.core;
        if to_raft_id == core.raft_id {
            return Ok(core.app.handle(core.raft_id, body).await);
        }
        let peer = core.links.peer(to_raft_id).ok_or(CallError::UnknownMember { raft_id: to_raft_id })?;
        let request = core.links.call(to_raft_id, &peer.peer_url, RpcKind::App, body, timeout);
        request.await.map_err(call_failed)
    }
}
