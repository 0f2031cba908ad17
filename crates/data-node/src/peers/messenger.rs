//! Carries the calls between copies over HTTP: replication messages, requests to confirm a primary's epoch, and the failure
//! detector's probes.

use async_trait::async_trait;
use ruvector_cluster_protocol::ids::{Epoch, NodeId, ShardId};
use ruvector_cluster_protocol::wire::NodeAddr;

use crate::copies::{Addressee, ConfirmCall, Messenger};
use crate::peers::peer_error::{Cause, PeerError};
use crate::peers::reachability::Reachability;
use crate::peers::{CONFIRM_PATH, Message, Peers, Timeouts};
use crate::replica::fencing::Confirmation;
use crate::replica::fork::Fork;
use crate::replica::wire::{Answer, Request};

/// The idle timeout of a call, in milliseconds. It is longer than the 1 s after which a primary drops an unresponsive copy, so that
/// few duplicates are in flight.
const IDLE_MS: u64 = 3_000;
/// The total timeout of a call, in milliseconds. A transfer of 1 MiB takes this long at 17 kB/s.
const TOTAL_MS: u64 = 60_000;

const TIMEOUTS: Timeouts = Timeouts { idle_ms: IDLE_MS, total_ms: TOTAL_MS };

/// Returns the forks that a shard's local copy has as the primary of an epoch.
pub(super) type ForkSource = Box<dyn Fn(ShardId, Epoch) -> Vec<Fork> + Send + Sync>;

impl Peers {
    /// Makes this client and its clones send a primary's forks. Call it before any copy gets an assignment.
    pub(crate) fn send_forks(&self, source: impl Fn(ShardId, Epoch) -> Vec<Fork> + Send + Sync + 'static) {
        self.forks.get_or_init(|| Box::new(source));
    }

    fn forks_for(&self, shard: ShardId, request: &Request) -> Vec<Fork> {
        match (request, self.forks.get()) {
            (Request::Forward { .. } | Request::Chunk { .. }, _) | (_, None) => Vec::new(),
            (_, Some(source)) => source(shard, request.epoch()),
        }
    }
}

#[async_trait]
impl Messenger for Peers {
    async fn message(
        &self,
        to: &NodeAddr,
        addressee: Option<Addressee>,
        shard: ShardId,
        from: &NodeId,
        request: Request,
    ) -> Option<Answer> {
        let placeholders = matches!(request, Request::Chunk { .. });
        let forks = self.forks_for(shard, &request);
        let message = Message {
            from: from.clone(),
            to: addressee,
            layout: self.layout_hash(),
            placeholders,
            forks,
            request,
        };
        let answer =
            self.post(&to.node, &to.addr, &format!("shards/{shard}/messages"), &message, TIMEOUTS).await;
        let log = |error: &PeerError| tracing::debug!(%shard, to = %to.node, %error, "a replication message failed");
        answer.inspect_err(log).ok()
    }

    async fn confirm(&self, to: &NodeAddr, call: ConfirmCall) -> Option<Vec<Confirmation>> {
        // A request without shards measures the round trip. On a busy connection, it would wait behind the most delayed packet, so
        // a jittery link would look like a long one.
        let idle = call.shards.is_empty().then(|| {
            self.for_round_trips.get_or_init(|| self.for_clients(Reachability::default()).ok()).as_ref()
        });
        let peers = idle.flatten().unwrap_or(self);
        let confirmations = peers.post(&to.node, &to.addr, CONFIRM_PATH, &call, TIMEOUTS).await;
        let log =
            |error: &PeerError| tracing::debug!(to = %to.node, %error, "a request for confirmations failed");
        confirmations.inspect_err(log).ok()
    }

    async fn probe(&self, to: &NodeAddr) -> bool {
        match Peers::probe(self, &to.node, &to.addr, 0, IDLE_MS).await {
            // A node with other database options is misconfigured, but it has not failed.
            Ok(()) | Err(PeerError::NotReached(Cause::OtherLayout { .. })) => true,
            Err(error) => error.is_response(),
        }
    }
}
