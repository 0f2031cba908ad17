//! Measures the round trip to each other member.
//!
//! Heartbeats tell only the leader about its links. A follower needs the round trip too, before an election starts. So every node
//! probes every other one with a hello request, which all releases understand.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::StreamExt;
use futures::stream::FuturesUnordered;
use tokio::time::{Instant, MissedTickBehavior};

use super::Node;
use super::core::Core;
use crate::member::MemberInfo;
use crate::timeouts::Observation;
use crate::transport::{Envelope, RpcKind};

const INTERVAL: Duration = Duration::from_millis(500);
/// Far above any round trip that works, so that health can still name such a link.
const TIMEOUT: Duration = Duration::from_secs(2);

impl Node {
    /// Returns the members that respond to this node, by Raft id, each with the shortest round trip of its last three probes.
    /// The round trip is `None` until there are three.
    #[must_use]
    pub fn round_trips(&self) -> BTreeMap<u64, Option<Duration>> {
        self.core.links.timeouts.round_trips()
    }
}

/// Probes the members until the node stops. Each has at most one probe in flight, and a silent one delays no other.
pub(super) async fn run(core: Arc<Core>) {
    let mut ticks = tokio::time::interval(INTERVAL);
    ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
    let (mut probes, mut in_flight) = (FuturesUnordered::new(), BTreeSet::new());
    loop {
        tokio::select! {
            biased;
            Some((peer, round_trip)) = probes.next() => {
                in_flight.remove(&peer);
                core.links.timeouts.observe(Observation::Probe { peer, round_trip });
            }
            _ = ticks.tick() => {
                for member in core.members().into_iter().map(|member| member.info) {
                    if member.raft_id != core.raft_id && in_flight.insert(member.raft_id) {
                        probes.push(measure(&core, member));
                    }
                }
            }
        }
    }
}

async fn measure(core: &Core, member: MemberInfo) -> (u64, Option<Duration>) {
    // Given a cluster id, a leader would confirm the sender's membership with a quorum before it responds.
    let envelope = Envelope { from: core.raft_id, to: Some(member.raft_id), cluster_id: None };
    // A member may have announced a new address that the membership lacks yet.
    let url = core.links.peer(member.raft_id).map_or(member.peer_url, |peer| peer.peer_url);
    let sent = Instant::now();
    let request = core.links.transport().rpc(&url, RpcKind::Hello, envelope, Bytes::new(), TIMEOUT);
    (member.raft_id, request.await.ok().map(|_| sent.elapsed()))
}
