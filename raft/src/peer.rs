//! Handles messages from other control nodes.
//!
//! Invariants:
//! - A message that is addressed to another node's Raft id is never processed. Such messages arrive when a node restarts at its
//!   old address with a new data directory, and so with a new Raft id.
//! - Raft traffic is accepted only from this node's cluster. During bootstrap, a node has no cluster yet, but may have promised
//!   to join a proposed cluster. When the first Raft message from the proposed cluster arrives, the node stores that cluster id
//!   in its data directory.

use std::sync::{Arc, OnceLock};

use async_trait::async_trait;
use bytes::Bytes;
use futures::StreamExt;
use openraft::ReadPolicy;
use openraft::raft::{SnapshotResponse, StreamAppendError};
use serde::Serialize;
use serde::de::DeserializeOwned;

use crate::bootstrap::messages::{Hello, JoinRequest, Proposal, ReleaseRequest, ReleaseResponse};
use crate::calls::{self, Lane};
use crate::codec::{self, CodecError};
use crate::machine_store::describe;
use crate::node::core::Core;
use crate::transport::{Envelope, Messages, PeerHandler, Refusal, RpcKind, TransportError};
use crate::types::Vote;
use crate::wire::{AppendResponse, RequestVote};

/// The handler of the peer listener. Refuses all messages until its node is set.
#[derive(Default)]
pub(crate) struct PeerService {
    core: OnceLock<Arc<Core>>,
}

impl PeerService {
    pub(crate) fn set(&self, core: Arc<Core>) {
        if self.core.set(core).is_err() {
            tracing::error!("the peer service is already bound to a node");
        }
    }

    /// Returns the node if the message is addressed to it and comes from its cluster. Hello and bootstrap messages may come from
    /// any cluster.
    async fn admit(&self, kind: RpcKind, envelope: &Envelope) -> Result<&Arc<Core>, Refusal> {
        let core = self.core.get().ok_or_else(|| Refusal::Unable("the node is still starting".to_owned()))?;
        if envelope.to.is_some_and(|to| to != core.raft_id) {
            if let Some(theirs) = envelope.cluster_id.as_deref().filter(|_| core.links.cluster_id().is_none())
            {
                core.announcements.record_cluster(theirs);
            }
            return Err(Refusal::WrongNode);
        }
        if matches!(kind, RpcKind::Hello | RpcKind::Promise | RpcKind::Release | RpcKind::Join) {
            return Ok(core);
        }
        let theirs = envelope.cluster_id.as_deref().ok_or(Refusal::WrongCluster)?;
        match core.links.cluster_id() {
            Some(own) if own == theirs => Ok(core),
            Some(_) => Err(Refusal::WrongCluster),
            None => match core.adopt(theirs).await {
                Ok(true) => Ok(core),
                Ok(false) => Err(Refusal::WrongCluster),
                Err(error) => Err(Refusal::Unable(error.to_string())),
            },
        }
    }
}

fn decode<T: DeserializeOwned>(kind: RpcKind, body: &[u8]) -> Result<T, Refusal> {
    codec::decode(kind.name(), body).map_err(malformed)
}

fn encode<T: Serialize>(kind: RpcKind, value: &T) -> Result<Bytes, Refusal> {
    codec::encode(kind.name(), value).map_err(unable)
}

fn malformed(error: CodecError) -> Refusal {
    Refusal::Malformed(error.to_string())
}

fn unable(error: impl ToString) -> Refusal {
    Refusal::Unable(error.to_string())
}

#[async_trait]
impl PeerHandler for PeerService {
    async fn rpc(&self, kind: RpcKind, envelope: Envelope, body: Bytes) -> Result<Bytes, Refusal> {
        let core = self.admit(kind, &envelope).await?;
        core.handle(kind, &envelope, body).await
    }

    async fn duplex(
        &self,
        kind: RpcKind,
        envelope: Envelope,
        messages: Messages,
    ) -> Result<Messages, Refusal> {
        let core = self.admit(kind, &envelope).await?.clone();
        let messages = match kind {
            RpcKind::AppendStream | RpcKind::UrgentStream => signalling_end(&core, envelope.from, messages),
            _ => messages,
        };
        match kind {
            RpcKind::AppendStream => Ok(append_stream(core, envelope.from, messages)),
            RpcKind::AppStream => Ok(serve_calls(core, Lane::App, envelope, messages)),
            RpcKind::UrgentStream => Ok(serve_calls(core, Lane::Urgent, envelope, messages)),
            RpcKind::Snapshot => {
                let from = envelope.from;
                let installed = async move {
                    let installed = install(&core, messages).await;
                    installed.map_err(|refusal| TransportError::Refused { peer: from.to_string(), refusal })
                };
                Ok(futures::stream::once(installed).boxed())
            }
            _ => Err(Refusal::Malformed(format!(
                "{} must be sent as a single request, not as a stream",
                kind.name()
            ))),
        }
    }
}

impl Core {
    /// Processes one admitted message.
    async fn handle(
        self: &Arc<Self>,
        kind: RpcKind,
        envelope: &Envelope,
        body: Bytes,
    ) -> Result<Bytes, Refusal> {
        let raft = &self.raft;
        match kind {
            RpcKind::Hello => {
                if envelope.cluster_id.is_some() && self.links.cluster_id().is_none() {
                    self.announcements.record_member(&body);
                }
                self.observe_hello(envelope, &body);
                let requester_is_member = self.is_sender_member(envelope).await;
                encode(kind, &Hello { requester_is_member, report: Some(self.report()), ..self.hello() })
            }
            RpcKind::Promise => {
                let proposal: Proposal = decode(kind, &body)?;
                self.announcements.check_no_cluster(&self.config.seeds).map_err(unable)?;
                self.promise(proposal).await.map_err(unable)?;
                encode(kind, &())
            }
            RpcKind::Release => {
                let request: ReleaseRequest = decode(kind, &body)?;
                encode(kind, &ReleaseResponse { released: self.bootstrap.withdraw(&request).await })
            }
            RpcKind::Join => {
                let request: JoinRequest = decode(kind, &body)?;
                encode(kind, &self.handle_join(envelope, request).await)
            }
            RpcKind::Append => {
                self.record_leader_contact();
                let request = codec::decode_append(body).map_err(malformed)?;
                self.check_history(&request).map_err(unable)?;
                let result = raft.append_entries(request).await.map_err(unable)?;
                encode(kind, &AppendResponse::from(result))
            }
            RpcKind::Vote => {
                encode(kind, &raft.vote(decode::<RequestVote>(kind, &body)?.into()).await.map_err(unable)?)
            }
            RpcKind::PreVote => {
                let request = decode::<RequestVote>(kind, &body)?.into();
                let mut response = raft.pre_vote(request).await.map_err(unable)?;
                response.vote_granted &= self.links.may_grant_pre_vote(response.vote.leader_id.term);
                encode(kind, &response)
            }
            RpcKind::TransferLeader => {
                // The target waits for the leader's last entries, and that wait must follow the node's clock.
                let handling = self.scope.enter(raft.handle_transfer_leader(decode(kind, &body)?));
                encode(kind, &handling.await.map_err(unable)?)
            }
            RpcKind::ReadIndex => {
                let round = raft.get_read_linearizer(ReadPolicy::ReadIndex).await.map_err(unable)?;
                encode(kind, &round.read_log_id().index())
            }
            RpcKind::App => Ok(self.app.handle(envelope.from, body).await),
            RpcKind::AppendStream | RpcKind::Snapshot | RpcKind::AppStream | RpcKind::UrgentStream => {
                Err(Refusal::Malformed(format!(
                    "{} must be sent as a stream, not as a single request",
                    kind.name()
                )))
            }
        }
    }
}

/// Signals the end of a stream from the leader when dropped.
struct StreamEnd {
    core: Arc<Core>,
    sender: u64,
}

impl Drop for StreamEnd {
    fn drop(&mut self) {
        if self.core.leader().is_some_and(|leader| leader.raft_id == self.sender) {
            self.core.leader_stream_ended.notify_one();
        }
    }
}

/// A broken connection may end the stream, or drop it unfinished. Both drop the guard.
fn signalling_end(core: &Arc<Core>, sender: u64, messages: Messages) -> Messages {
    let guard = StreamEnd { core: core.clone(), sender };
    futures::stream::unfold((messages, guard), async |(mut messages, guard)| {
        Some((messages.next().await?, (messages, guard)))
    })
    .fuse()
    .boxed()
}

fn serve_calls(core: Arc<Core>, lane: Lane, envelope: Envelope, messages: Messages) -> Messages {
    let (scope, envelope) = (core.scope.clone(), Arc::new(envelope));
    calls::serve(&scope, lane, messages, move |kind, body| {
        let (core, envelope) = (core.clone(), envelope.clone());
        async move { core.handle(kind, &envelope, body).await }
    })
}

fn append_stream(core: Arc<Core>, from: u64, messages: Messages) -> Messages {
    let raft = core.raft.clone();
    // An undecodable request ends the stream. The leader opens a new one, starting after the last response.
    let requests = messages
        .map(move |message| {
            let message = message.ok()?;
            core.record_leader_contact();
            codec::decode_append(message).ok().filter(|request| core.check_history(request).is_ok())
        })
        .take_while(|request| std::future::ready(request.is_some()))
        .filter_map(std::future::ready);
    let broken = move |why: String| TransportError::NoAnswer { peer: from.to_string(), why };
    let responses = raft.stream_append(requests);
    responses
        .map(move |result| {
            let result = result.map_err(|fatal| broken(fatal.to_string()))?.map_err(StreamAppendError::from);
            codec::encode(RpcKind::AppendStream.name(), &result).map_err(|error| broken(error.to_string()))
        })
        .boxed()
}

/// Receives the leader's vote and a snapshot file, then installs it. The file is verified as it arrives, and is durable before
/// the installation.
async fn install(core: &Core, mut messages: Messages) -> Result<Bytes, Refusal> {
    let head = messages
        .next()
        .await
        .ok_or_else(|| unable("the snapshot stream ended before its header"))?
        .map_err(unable)?;
    let vote: Vote = decode(RpcKind::Snapshot, &head)?;
    let mut receiver = core.snapshots.receiver().await.map_err(unable)?;
    while let Some(chunk) = messages.next().await {
        receiver.write(chunk.map_err(unable)?).await.map_err(unable)?;
    }
    let file = receiver.finish().await.map_err(unable)?;
    let snapshot = describe(file).map_err(unable)?;
    let installed: SnapshotResponse<_> =
        core.raft.install_full_snapshot(vote, snapshot).await.map_err(unable)?;
    encode(RpcKind::Snapshot, &installed)
}
