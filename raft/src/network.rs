//! Implements openraft's network on a [`Transport`]. This module chooses the address, message kind and deadline of each request.
//!
//! [`Links`] holds the latest address of each member. [`Links`] also holds this node's Raft id and cluster id, which every
//! message carries. Each request looks the address up again, because a member may restart at a new address while openraft keeps
//! replicating to that member.
//!
//! Heartbeats share a long-lived stream with other small RPCs (see [`crate::calls`]). Each vote request is a separate HTTP
//! request.
//!
//! Caveat: openraft suggests deadlines that ignore the network and the follower's disk, but it accepts late responses. So
//! heartbeats take their deadlines from [`crate::timeouts`], and streams of entries from [`crate::pipeline`].

use std::collections::BTreeMap;
use std::future::Future;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, RwLock};
use std::task::Poll;
use std::time::Duration;

use bytes::Bytes;
use futures::{Stream, StreamExt, TryStreamExt};
use openraft::base::{BoxFuture, BoxStream};
use openraft::errors::{NetworkError, RPCError, ReplicationClosed, StreamingError};
use openraft::network::{RPCOption, RaftNetworkFactory, RaftNetworkV2, stream_append_sequential};
use openraft::raft::{
    AppendEntriesRequest, AppendResult, SnapshotResponse, TransferLeaderRequest, TransferLeaderResponse,
    VoteRequest, VoteResponse,
};
use ruvector_cluster_storage::SnapshotFile;
use serde::Serialize;
use serde::de::DeserializeOwned;
use tokio::time::Instant;

use crate::calls::Calls;
use crate::codec;
use crate::config::Timing;
use crate::ended_lease::EndedLease;
use crate::fitness::STALLED_DISK;
use crate::outage::Outage;
use crate::pipeline;
use crate::runtime::Scope;
use crate::timeouts::{Observation, Timeouts};
use crate::transport::{Envelope, Messages, RpcKind, Transport, TransportError};
use crate::types::{Membership, Peer, TypeConfig, Vote};
use crate::wire::{AppendResponse, RequestVote};

type Snapshot = openraft::Snapshot<crate::types::CommittedLeaderId, Membership, SnapshotFile>;

/// The size of one snapshot chunk on the wire.
const SNAPSHOT_CHUNK_BYTES: usize = 256 << 10;
const OPEN_TIMEOUT: Duration = Duration::from_secs(2);
/// A vote takes up to three syncs, on a disk that may just have turned slow. Waiting delays no later election.
const VOTE_TIMEOUT: Duration = STALLED_DISK.saturating_mul(4);

/// This node's transport, peer addresses and timeouts.
pub(crate) struct Links {
    pub(crate) timeouts: Arc<Timeouts>,
    transport: Arc<dyn Transport>,
    calls: Calls,
    raft_id: u64,
    state: RwLock<LinksState>,
    ended_lease: Mutex<EndedLease>,
}

#[derive(Default)]
struct LinksState {
    cluster_id: Option<String>,
    peers: BTreeMap<u64, Peer>,
}

impl Links {
    pub(crate) fn new(
        transport: Arc<dyn Transport>,
        scope: Arc<Scope>,
        timing: &Timing,
        raft_id: u64,
        cluster_id: Option<String>,
    ) -> Arc<Self> {
        let state = LinksState { cluster_id, peers: BTreeMap::new() };
        let timeouts = Arc::new(Timeouts::new(timing, scope.clone()));
        let calls = Calls::new(transport.clone(), scope);
        Arc::new(Self {
            timeouts,
            transport,
            calls,
            raft_id,
            state: RwLock::new(state),
            ended_lease: Mutex::default(),
        })
    }

    pub(crate) fn ended_lease(&self) -> MutexGuard<'_, EndedLease> {
        self.ended_lease.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Returns false while openraft would hold the lease of `term`, had this node not ended it.
    pub(crate) fn may_grant_pre_vote(&self, term: u64) -> bool {
        let lease = self.timeouts.lease();
        !self.ended_lease().is_renewed(term, lease, Instant::now())
    }

    /// Returns false while openraft would not campaign in `term`, had this node not ended its lease.
    fn may_request_pre_vote(&self, term: u64) -> bool {
        let silence = self.timeouts.silence_before_election();
        !self.ended_lease().is_renewed(term, silence, Instant::now())
    }

    pub(crate) fn transport(&self) -> &Arc<dyn Transport> {
        &self.transport
    }

    pub(crate) fn cluster_id(&self) -> Option<String> {
        self.state.read().unwrap_or_else(PoisonError::into_inner).cluster_id.clone()
    }

    pub(crate) fn set_cluster_id(&self, cluster_id: String) {
        self.state.write().unwrap_or_else(PoisonError::into_inner).cluster_id = Some(cluster_id);
    }

    /// Replaces the peers with those of the latest membership.
    pub(crate) fn set_peers(&self, peers: BTreeMap<u64, Peer>) {
        self.state.write().unwrap_or_else(PoisonError::into_inner).peers = peers;
    }

    /// Sets the address that a member announced, until the next [`Links::set_peers`].
    pub(crate) fn set_address(&self, raft_id: u64, peer_url: &str) {
        let mut state = self.state.write().unwrap_or_else(PoisonError::into_inner);
        if let Some(peer) = state.peers.get_mut(&raft_id) {
            peer_url.clone_into(&mut peer.peer_url);
        }
    }

    pub(crate) fn peer(&self, raft_id: u64) -> Option<Peer> {
        self.state.read().unwrap_or_else(PoisonError::into_inner).peers.get(&raft_id).cloned()
    }

    pub(crate) fn envelope(&self, to: Option<u64>) -> Envelope {
        Envelope { from: self.raft_id, to, cluster_id: self.cluster_id() }
    }

    /// Sends a request to node `to` at `peer_url`, over a multiplexed stream if that node supports them.
    pub(crate) async fn call(
        &self,
        to: u64,
        peer_url: &str,
        kind: RpcKind,
        body: Bytes,
        timeout: Duration,
    ) -> Result<Bytes, TransportError> {
        self.calls.call(to, peer_url, kind, self.envelope(Some(to)), body, timeout).await
    }
}

/// What a link is used for.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Purpose {
    Entries,
    Heartbeat,
}

/// openraft's network factory.
pub(crate) struct Network {
    links: Arc<Links>,
}

impl Network {
    pub(crate) fn new(links: Arc<Links>) -> Self {
        Self { links }
    }

    fn link(&self, target: u64, node: &Peer, purpose: Purpose) -> Link {
        Link { links: self.links.clone(), target, node: node.clone(), purpose, outage: Outage::default() }
    }
}

impl RaftNetworkFactory<TypeConfig> for Network {
    type Network = Link;

    async fn new_client(&mut self, target: u64, node: &Peer) -> Link {
        self.link(target, node, Purpose::Entries)
    }

    async fn new_heartbeat_client(&mut self, target: u64, node: &Peer) -> Link {
        self.link(target, node, Purpose::Heartbeat)
    }
}

/// openraft's connection to one peer.
#[derive(Clone)]
pub(crate) struct Link {
    links: Arc<Links>,
    target: u64,
    node: Peer,
    purpose: Purpose,
    outage: Outage,
}

impl Link {
    fn log_outage(&mut self, error: Option<&TransportError>) {
        let (now, member) = (Instant::now(), &self.node.name);
        match error {
            Some(error) => {
                if let Some(unresponsive) = self.outage.record_failure(now) {
                    tracing::warn!(member, silent_ms = unresponsive.as_millis(), %error, "a control node is not responding");
                }
            }
            None => {
                if let Some(unresponsive) = self.outage.record_response(now) {
                    tracing::info!(
                        member,
                        silent_ms = unresponsive.as_millis(),
                        "a control node is responding again"
                    );
                }
            }
        }
    }

    fn url(&self) -> String {
        self.links.peer(self.target).map_or_else(|| self.node.peer_url.clone(), |peer| peer.peer_url)
    }

    /// Must precede openraft's handling of the response, so that a slow one lengthens the lease that it renews.
    fn record_response(&self, round_trip: Option<Duration>) {
        self.links.timeouts.observe(Observation::Response { peer: self.target, round_trip });
    }

    #[expect(clippy::result_large_err, reason = "openraft defines the error")]
    async fn rpc<Q: Serialize, A: DeserializeOwned>(
        &self,
        kind: RpcKind,
        request: &Q,
    ) -> Result<A, RPCError<TypeConfig>> {
        let body = codec::encode(kind.name(), request)?;
        let envelope = self.links.envelope(Some(self.target));
        let (sent, timeout) = (Instant::now(), self.links.timeouts.request(self.target));
        let timeout = if kind == RpcKind::Vote { timeout.max(VOTE_TIMEOUT) } else { timeout };
        let response = self.links.transport.rpc(&self.url(), kind, envelope, body, timeout).await?;
        self.record_response(Some(sent.elapsed()));
        Ok(codec::decode(kind.name(), &response)?)
    }
}

impl RaftNetworkV2<TypeConfig> for Link {
    type SnapshotData = SnapshotFile;

    async fn append_entries(
        &mut self,
        request: AppendEntriesRequest<TypeConfig>,
        _option: RPCOption,
    ) -> Result<AppendResult<TypeConfig>, RPCError<TypeConfig>> {
        let body = codec::encode_append(&request)?;
        let (url, sent, timeout) = (self.url(), Instant::now(), self.links.timeouts.request(self.target));
        let response = self.links.call(self.target, &url, RpcKind::Append, body, timeout).await;
        self.log_outage(response.as_ref().err());
        let response: AppendResponse = codec::decode(RpcKind::Append.name(), &response?)?;
        self.record_response(Some(sent.elapsed()));
        let invalid =
            || NetworkError::from_string("the follower reported a conflict before the first entry").into();
        response.into_result(&request).ok_or_else(invalid)
    }

    fn stream_append<'s, S>(
        &'s mut self,
        input: S,
        option: RPCOption,
    ) -> BoxFuture<
        's,
        Result<BoxStream<'s, Result<AppendResult<TypeConfig>, RPCError<TypeConfig>>>, RPCError<TypeConfig>>,
    >
    where
        S: Stream<Item = AppendEntriesRequest<TypeConfig>> + Send + Unpin + 'static,
    {
        if self.purpose == Purpose::Heartbeat {
            return stream_append_sequential(self, input, option);
        }
        let link = self.clone();
        let responses = async move {
            // Connect only after the first request arrives, because openraft applies its reconnect backoff in the request stream.
            let (first, rest) = input.into_future().await;
            match first {
                Some(first) => link.stream_entries(futures::stream::iter([first]).chain(rest)).await,
                None => futures::stream::empty().boxed(),
            }
        };
        Box::pin(std::future::ready(Ok(futures::stream::once(responses).flatten().boxed())))
    }

    async fn vote(
        &mut self,
        request: VoteRequest<TypeConfig>,
        _option: RPCOption,
    ) -> Result<VoteResponse<TypeConfig>, RPCError<TypeConfig>> {
        self.rpc(RpcKind::Vote, &RequestVote::from(request)).await
    }

    async fn pre_vote(
        &mut self,
        request: VoteRequest<TypeConfig>,
        _option: RPCOption,
    ) -> Result<VoteResponse<TypeConfig>, RPCError<TypeConfig>> {
        // The request names the next term.
        if !self.links.may_request_pre_vote(request.vote.leader_id.term.saturating_sub(1)) {
            return Err(NetworkError::from_string("the leader still sends heartbeats").into());
        }
        self.rpc(RpcKind::PreVote, &RequestVote::from(request)).await
    }

    async fn transfer_leader(
        &mut self,
        request: TransferLeaderRequest<TypeConfig>,
        _option: RPCOption,
    ) -> Result<TransferLeaderResponse<TypeConfig>, RPCError<TypeConfig>> {
        self.rpc(RpcKind::TransferLeader, &request).await
    }

    async fn full_snapshot(
        &mut self,
        vote: Vote,
        snapshot: Snapshot,
        cancel: impl Future<Output = ReplicationClosed> + Send + 'static,
        option: RPCOption,
    ) -> Result<SnapshotResponse<TypeConfig>, StreamingError<TypeConfig>> {
        let sending = tokio::time::timeout(option.hard_ttl(), self.send_snapshot(vote, snapshot));
        tokio::select! {
            closed = cancel => Err(StreamingError::Closed(closed)),
            response = sending => match response {
                Ok(response) => response.map_err(StreamingError::from),
                Err(_) => Err(NetworkError::from_string("timed out sending the snapshot").into()),
            },
        }
    }
}

impl Link {
    /// Streams requests to the follower and returns the responses. Yields a single error if the follower is unreachable.
    async fn stream_entries<S>(self, mut requests: S) -> BoxStream<'static, pipeline::Response>
    where
        S: Stream<Item = AppendEntriesRequest<TypeConfig>> + Send + Unpin + 'static,
    {
        let (send, messages) = pipeline::channel();
        let (url, envelope) = (self.url(), self.links.envelope(Some(self.target)));
        let transport = self.links.transport.clone();
        // After a renewal, the stream ends and openraft opens another. Otherwise all followers would cut their streams at once,
        // when the old certificate expires.
        let version = transport.credentials_version();
        let watched = transport.clone();
        let requests = futures::stream::poll_fn(move |context| {
            if watched.credentials_version() == version {
                requests.poll_next_unpin(context)
            } else {
                Poll::Ready(None)
            }
        });
        match transport.duplex(&url, RpcKind::AppendStream, envelope, messages, OPEN_TIMEOUT).await {
            Ok(responses) => pipeline::run(requests, send, responses, self.links.timeouts.disk_allowance())
                .inspect_ok(move |_| self.record_response(None))
                .boxed(),
            Err(error) => futures::stream::iter([Err(error.into())]).boxed(),
        }
    }

    /// Sends the vote, then the raw snapshot file, whose header holds all other metadata.
    #[expect(clippy::result_large_err, reason = "openraft defines the error")]
    async fn send_snapshot(
        &self,
        vote: Vote,
        snapshot: Snapshot,
    ) -> Result<SnapshotResponse<TypeConfig>, RPCError<TypeConfig>> {
        let head = codec::encode(RpcKind::Snapshot.name(), &vote)?;
        let chunks = chunks(snapshot.snapshot.clone(), 0);
        let messages = futures::stream::once(std::future::ready(head)).chain(chunks).boxed();
        let (url, envelope) = (self.url(), self.links.envelope(Some(self.target)));
        let opening = self.links.transport.duplex(&url, RpcKind::Snapshot, envelope, messages, OPEN_TIMEOUT);
        let mut responses: Messages = opening.await?;
        let response = responses.next().await;
        // The follower rejects a damaged file. Once that is marked, the next attempt gets a new snapshot.
        if !matches!(response, Some(Ok(_))) && snapshot.snapshot.verify().await.is_err() {
            tracing::warn!(file = snapshot.snapshot.path(), "the snapshot is corrupt; building a new one");
        }
        let response = response
            .ok_or_else(|| NetworkError::from_string("the follower did not respond to the snapshot"))?;
        Ok(codec::decode(RpcKind::Snapshot.name(), &response?)?)
    }
}

/// Streams a snapshot file in chunks. A read error ends the stream early, which the receiver detects by the checksum.
fn chunks(file: SnapshotFile, from: u64) -> impl Stream<Item = Bytes> + Send {
    futures::stream::unfold((file, from), |(file, at)| async move {
        match file.raw(at, SNAPSHOT_CHUNK_BYTES).await {
            Ok(chunk) if chunk.is_empty() => None,
            Ok(chunk) => {
                let next = at + chunk.len() as u64;
                Some((chunk, (file, next)))
            }
            Err(error) => {
                tracing::error!(%error, "cannot read the snapshot to send it to a follower");
                None
            }
        }
    })
}

#[cfg(test)]
mod tests {
    use futures::FutureExt;

    use super::*;
    use crate::memory::MemoryNetwork;

    /// Connecting eagerly would bypass the backoff, and retry a dead follower thousands of times a second.
    #[tokio::test(start_paused = true)]
    async fn connects_to_follower_only_on_first_request() {
        let links = Links::new(
            MemoryNetwork::new().transport("leader:1"),
            Scope::new(Some(1)),
            &Timing::default(),
            1,
            None,
        );
        let node = Peer { peer_url: "http://nobody:1".to_owned(), ..Peer::default() };
        let mut link = Network::new(links).new_client(2, &node).await;
        let (send, requests) = futures::channel::mpsc::unbounded();
        let option = RPCOption::new(Duration::from_millis(30));
        let mut responses = link.stream_append(requests, option).await.unwrap();
        assert!(responses.next().now_or_never().is_none(), "connected before the first request");
        let vote = Vote::new_committed(1, 1);
        let request = AppendEntriesRequest { vote, prev_log_id: None, entries: vec![], leader_commit: None };
        send.unbounded_send(request).unwrap();
        assert!(matches!(responses.next().await, Some(Err(RPCError::Unreachable(_)))));
        assert!(responses.next().await.is_none());
    }
}
