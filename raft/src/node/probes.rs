//! Measures the round trip to each other member, and collects the inputs of [`crate::fitness`].
//!
//! Heartbeats tell only the leader about its links. A follower needs the round trip too, before an election starts. So every node
//! probes every other one with a hello request, which all releases understand.
//!
//! Probes use a long-lived connection, which a firewall may exempt. So every node also opens test connections.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::StreamExt;
use futures::stream::FuturesUnordered;
use tokio::time::{Instant, MissedTickBehavior};

use super::Node;
use super::core::Core;
use crate::bootstrap::messages::Hello;
use crate::codec;
use crate::fitness::{Port, Response};
use crate::member::MemberInfo;
use crate::timeouts::Observation;
use crate::transport::{Envelope, RpcKind};

pub(super) const INTERVAL: Duration = Duration::from_millis(500);
/// Far above any round trip that works, so that health can still name such a link.
const TIMEOUT: Duration = Duration::from_secs(2);
/// The transport allows its own connections as long.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(1);
/// An inbound probe shows for this long that the node is reachable. That is short compared to a data node's lease.
const FRESH: Duration = Duration::from_millis(100);
/// The body of a probe that asks for one in return.
const PROBE_BACK: &[u8] = b"probe-back";

impl Node {
    /// Returns the members that respond to this node, by Raft id, each with the shortest round trip of its last three probes.
    /// The round trip is `None` until there are three.
    #[must_use]
    pub fn round_trips(&self) -> BTreeMap<u64, Option<Duration>> {
        self.core.links.timeouts.round_trips()
    }

    /// Returns whether requests from other control nodes arrive here now, which a quorum's responses don't show. Also
    /// returns `true` if no other voter can test that.
    pub async fn is_reachable(&self) -> bool {
        let core = &self.core;
        let mut probed = core.probed.subscribe();
        let is_fresh = probed.borrow_and_update().is_some_and(|at| at.elapsed() < FRESH);
        if is_fresh || !core.fitness().expects_probes() {
            return true;
        }
        for member in others(core) {
            core.spawn_probe(member, Bytes::from_static(PROBE_BACK));
        }
        tokio::time::timeout(INTERVAL, probed.changed()).await.is_ok()
    }
}

impl Core {
    /// Records a hello request if it is a probe, and probes back if its body asks for that.
    pub(crate) fn observe_hello(self: &Arc<Self>, envelope: &Envelope, body: &[u8]) {
        if envelope.to.is_none() || envelope.cluster_id.is_some() {
            return;
        }
        let Some(sender) = self.links.peer(envelope.from) else { return };
        self.fitness().observe_probe_from(envelope.from);
        self.probed.send_replace(Some(Instant::now()));
        if body == PROBE_BACK {
            self.spawn_probe(sender.info(envelope.from), Bytes::new());
        }
    }

    /// Sends a probe whose response doesn't matter.
    fn spawn_probe(self: &Arc<Self>, member: MemberInfo, body: Bytes) {
        let core = self.clone();
        self.scope.spawn(async move { send_probe(&core, &member, body).await });
    }
}

/// One test of a member.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Check {
    Probe,
    Connect(Port),
}

/// Tests the members until the node stops. Each has at most one check of a kind in flight, and a silent one delays no
/// other.
pub(super) async fn run(core: Arc<Core>) {
    let mut ticks = tokio::time::interval(INTERVAL);
    ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
    let (mut checks, mut in_flight) = (FuturesUnordered::new(), BTreeSet::new());
    // A connection costs more than a probe, so an open port is tested only in every other interval.
    let mut tests_open_ports = true;
    loop {
        tokio::select! {
            biased;
            Some(ended) = checks.next() => {
                in_flight.remove(&ended);
            }
            _ = ticks.tick() => {
                tests_open_ports = !tests_open_ports;
                for member in others(&core) {
                    let is_due = |port: &Port| tests_open_ports || core.fitness().is_closed(member.raft_id, *port);
                    let connections = Port::ALL.into_iter().filter(is_due).map(Check::Connect);
                    for check in std::iter::once(Check::Probe).chain(connections) {
                        if in_flight.insert((member.raft_id, check)) {
                            checks.push(run_check(&core, member.clone(), check));
                        }
                    }
                }
            }
        }
    }
}

/// Returns the other members. One may have announced a new address that the membership lacks yet.
fn others(core: &Core) -> impl Iterator<Item = MemberInfo> {
    let ids = core.members().into_iter().map(|member| member.info.raft_id).filter(|id| *id != core.raft_id);
    ids.filter_map(|id| Some(core.links.peer(id)?.info(id)))
}

async fn run_check(core: &Core, member: MemberInfo, check: Check) -> (u64, Check) {
    match check {
        Check::Probe => measure(core, &member).await,
        Check::Connect(port) => {
            let url = if port == Port::Peer { &member.peer_url } else { &member.client_url };
            let result = core.links.transport().test_connection(url, CONNECT_TIMEOUT).await;
            core.fitness().observe_connection(member.raft_id, port, &result);
        }
    }
    (member.raft_id, check)
}

async fn measure(core: &Core, member: &MemberInfo) {
    let (peer, sent) = (member.raft_id, Instant::now());
    let hello = send_probe(core, member, Bytes::new()).await;
    core.links
        .timeouts
        .observe(Observation::Probe { peer, round_trip: hello.as_ref().map(|_| sent.elapsed()) });
    let hello = hello.filter(|hello| hello.cluster_id == core.links.cluster_id());
    if let Some(term) = hello.as_ref().and_then(|hello| hello.report.as_ref()?.led_term) {
        core.end_terms_before(term);
    }
    let response = hello.map(|hello| Response { report: hello.report, is_disk_full: hello.disk_full });
    core.fitness().observe_response(peer, response);
}

async fn send_probe(core: &Core, member: &MemberInfo, body: Bytes) -> Option<Hello> {
    // Given a cluster id, a leader would confirm the sender's membership with a quorum before it responds.
    let envelope = Envelope { from: core.raft_id, to: Some(member.raft_id), cluster_id: None };
    let request = core.links.transport().rpc(&member.peer_url, RpcKind::Hello, envelope, body, TIMEOUT);
    codec::decode("hello", &request.await.ok()?).ok()
}
