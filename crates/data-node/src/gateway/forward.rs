//! Waits for a request that this data node has forwarded to another node, and decides when to abandon the call.
//!
//! The failure detector (`copies/suspects.rs`) observes every such call. A call to a hung or partitioned node could keep the
//! client waiting until the connection is declared dead. So a call is abandoned immediately if the called node is both
//! suspected and *superseded*: the map shows that the shard now has a higher epoch and another primary.

use std::time::Duration;

use ruvector_cluster_protocol::ids::{Epoch, NodeId, ShardId};
use ruvector_cluster_protocol::map::CompactMap;
use ruvector_cluster_protocol::wire::{NodeAddr, NodeStatus};
use tokio::sync::watch;

use super::Gateway;
use crate::peers::peer_error::{PeerError, has_responded};
use crate::store::ShardStore;

/// How much longer to wait for the response of a superseded node that is not suspected, in milliseconds.
const SUPERSEDED_WAIT_MS: u64 = 300;

/// When a call is abandoned, besides the case that its node is superseded and suspected.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum AbandonOnce {
    /// Once the node is suspected. For stale reads and searches, which another copy can serve, and for partial searches.
    Suspected,
    /// Shortly after the node is superseded for all shards of the call, or is down. For linearizable reads and searches, which can
    /// be retried at the new primary.
    Superseded,
    /// Shortly after the node is superseded and down. For writes, whose outcome would be unknown. A node that has handed over and
    /// is merely slow still refuses or acknowledges them.
    Down,
}

impl<S: ShardStore> Gateway<S> {
    /// Waits for `call` to the node `to`. Returns `None` if the call is abandoned. `shards` has the call's shards, and the epochs
    /// that it was routed by.
    pub(super) async fn forward<T>(
        &self,
        to: &NodeAddr,
        shards: &[(ShardId, Option<Epoch>)],
        abandon: AbandonOnce,
        call: impl Future<Output = Result<T, PeerError>>,
    ) -> Option<Result<T, PeerError>> {
        // A response through a relay says nothing about the direct link, which replication uses.
        let relay = self.reachability.relay_for(&to.node, &to.addr);
        let first_hop = relay.as_ref().unwrap_or(to);
        tokio::select! {
            biased;
            result = self.copies.suspects().watch(first_hop, call, has_responded) => Some(result),
            () = self.until_abandoned(&to.node, &first_hop.node, shards, abandon) => None,
        }
    }

    async fn until_abandoned(
        &self,
        node: &NodeId,
        first_hop: &NodeId,
        shards: &[(ShardId, Option<Epoch>)],
        abandon: AbandonOnce,
    ) {
        let suspected = || until(self.copies.suspects().subscribe(), |suspects| suspects.contains(first_hop));
        if abandon == AbandonOnce::Suspected {
            return suspected().await;
        }
        self.until_map(|map| shards.iter().any(|routed| is_superseded(map, node, *routed))).await;
        let is_obsolete = |map: &CompactMap| {
            let status = map.node(node).and_then(|node| node.status());
            let has_lost_all = || shards.iter().all(|routed| is_superseded(map, node, *routed));
            status.is_none_or(|status| status == NodeStatus::Down)
                || (abandon == AbandonOnce::Superseded && has_lost_all())
        };
        let obsolete = async {
            self.until_map(is_obsolete).await;
            tokio::time::sleep(Duration::from_millis(SUPERSEDED_WAIT_MS)).await;
        };
        tokio::select! {
            () = suspected() => {}
            () = obsolete => {}
        }
    }

    /// Whether the failure detector suspects `at`, or its relay if it has one.
    pub(super) fn is_suspected(&self, at: &NodeAddr) -> bool {
        let relay = self.reachability.relay_for(&at.node, &at.addr);
        self.copies.suspects().check(relay.as_ref().unwrap_or(at))
    }

    /// Returns once the suspicion that [`Gateway::is_suspected`] found has ended.
    pub(super) async fn until_cleared(&self, at: &NodeAddr) {
        let relay = self.reachability.relay_for(&at.node, &at.addr);
        let first_hop = &relay.as_ref().unwrap_or(at).node;
        until(self.copies.suspects().subscribe(), |suspects| !suspects.contains(first_hop)).await;
    }

    async fn until_map(&self, holds: impl Fn(&CompactMap) -> bool) {
        let cache = self.router.cache();
        until(cache.subscribe(), |_| cache.load().is_some_and(|map| holds(&map))).await;
    }
}

fn is_superseded(map: &CompactMap, node: &NodeId, (shard, epoch): (ShardId, Option<Epoch>)) -> bool {
    map.shard(shard)
        .is_some_and(|row| Some(row.epoch) > epoch && row.primary().is_none_or(|primary| primary.id != node))
}

/// Returns once the watched value satisfies `holds`.
async fn until<T>(mut values: watch::Receiver<T>, holds: impl FnMut(&T) -> bool) {
    if values.wait_for(holds).await.is_err() {
        // The value is no longer updated, because the node is shutting down.
        std::future::pending::<()>().await;
    }
}
