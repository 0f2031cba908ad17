//! A data node's failure detector. It finds the other data nodes that have probably failed: the *suspects*.
//!
//! The detector probes another node (a *peer*) only in these cases, so it causes no traffic between idle nodes:
//! - A call to the peer has failed.
//! - For 100 ms, no call in flight has had a response, or the peer's own messages have stopped.
//!
//! The peer becomes a suspect if two probes in a row are refused (they fail quickly instead of timing out), or if it has been
//! silent for 1 s. Any response clears the suspicion.
//!
//! A suspicion has three effects. This node reports the suspect to the leader immediately. This node's primaries ask the
//! coordinator to remove the suspect's copies from the in-sync sets, instead of waiting for those copies. A request that was
//! forwarded to the suspect stops waiting for it as soon as the shard has a new primary. Safety never depends on a suspicion.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use ruvector_cluster_protocol::ids::NodeId;
use ruvector_cluster_protocol::wire::{NodeAddr, SuspectedNode, Symptom};
use tokio::sync::{Notify, watch};
use tokio::time::timeout;

use super::{Parts, unpoison};

/// The silence after which a node is probed. Also the interval at which a suspect is probed again.
const QUIET_MS: u64 = 100;
/// The timeout of a probe. With `QUIET_MS`, this is the 1 s after which a primary drops a silent copy.
const PROBE_TIMEOUT_MS: u64 = 900;
/// Probes that fail within this time were refused. A timeout for connecting takes longer.
const AT_ONCE_MS: u64 = 400;
/// If a probe times out this much too late, this process was paused or starved, and the probe proves nothing.
const OVERSLEPT_MS: u64 = 200;
/// The minimum interval between the probes that failed calls trigger.
const RETRY_MS: u64 = 20;
/// The leader's suspicion of a node is ignored for this long after the node has responded.
const TRUSTED_MS: u64 = 500;
/// A suspect that nothing has called for this long is forgotten. By then the leader has normally declared it down.
const FORGOTTEN_MS: u64 = 10_000;

/// Why a node is a suspect.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Evidence {
    /// The leader says so. This node does not report that back, or the suspicion would sustain itself.
    Leader,
    Probe(Symptom),
}

/// What this node knows about another.
struct Link {
    addr: String,
    calls: usize,
    /// The node has sent a message since the last probe.
    is_sending: bool,
    /// A call has failed since the last probe.
    has_failed: bool,
    quiet_since_ms: u64,
    used_ms: u64,
    responded_ms: Option<u64>,
    probed_ms: Option<u64>,
    evidence: Option<Evidence>,
    /// Wakes the task that probes the node. `None` if no such task runs.
    task: Option<Arc<Notify>>,
}

impl Link {
    fn new(addr: String, now_ms: u64) -> Self {
        Self {
            addr,
            calls: 0,
            is_sending: false,
            has_failed: false,
            quiet_since_ms: now_ms,
            used_ms: now_ms,
            responded_ms: None,
            probed_ms: None,
            evidence: None,
            task: None,
        }
    }

    /// Returns when the next probe is due, or `None` if there is no reason for one.
    fn probe_due(&self, now_ms: u64) -> Option<u64> {
        let after_last = |pause_ms: u64| self.probed_ms.map_or(now_ms, |probed_ms| probed_ms + pause_ms);
        match self.evidence {
            Some(_) => (now_ms < self.used_ms + FORGOTTEN_MS).then(|| after_last(QUIET_MS)),
            None if self.has_failed => Some(after_last(RETRY_MS)),
            None => (self.calls > 0 || self.is_sending).then(|| self.quiet_since_ms + QUIET_MS),
        }
    }

    /// Returns the next step of the task that probes the node, and records that the task takes it.
    fn next(&mut self, now_ms: u64) -> Next {
        match self.probe_due(now_ms) {
            Some(due_ms) if now_ms < due_ms => Next::Wait(Duration::from_millis(due_ms - now_ms)),
            Some(_) => {
                (self.is_sending, self.has_failed, self.probed_ms) = (false, false, Some(now_ms));
                Next::Probe(self.addr.clone())
            }
            None => {
                (self.is_sending, self.has_failed, self.evidence, self.task) = (false, false, None, None);
                Next::Stop
            }
        }
    }

    fn on_response(&mut self, now_ms: u64) {
        (self.responded_ms, self.quiet_since_ms, self.evidence) = (Some(now_ms), now_ms, None);
    }
}

/// A step of the task that probes a node.
enum Next {
    Probe(String),
    Wait(Duration),
    Stop,
}

struct Shared {
    parts: Arc<Parts>,
    links: Mutex<BTreeMap<NodeId, Link>>,
    /// The addresses of the nodes that share a shard with this one.
    addresses: Mutex<BTreeMap<NodeId, String>>,
    suspected: watch::Sender<BTreeSet<NodeId>>,
    recent: Mutex<BTreeSet<NodeId>>,
    lossy: Mutex<BTreeSet<NodeId>>,
}

/// A handle to the failure detector. Cloning is cheap.
#[derive(Clone)]
pub(crate) struct Suspects(Arc<Shared>);

/// A call in flight.
struct Calling<'a> {
    suspects: &'a Suspects,
    to: &'a NodeAddr,
    /// `None` until the call ends.
    has_responded: Option<bool>,
}

impl Drop for Calling<'_> {
    fn drop(&mut self) {
        self.suspects.update(&self.to.node, None, |link, now_ms| {
            link.calls = link.calls.saturating_sub(1);
            match self.has_responded.filter(|_| link.addr == self.to.addr) {
                Some(true) => link.on_response(now_ms),
                Some(false) => link.has_failed = true,
                None => {}
            }
        });
    }
}

impl Suspects {
    pub(super) fn new(parts: Arc<Parts>) -> Self {
        let (links, addresses, suspected, recent, lossy) = Default::default();
        Self(Arc::new(Shared { parts, links, addresses, suspected, recent, lossy }))
    }

    /// Runs a call to another node, and observes it. `has_responded` says whether its result came from that node.
    pub(crate) async fn watch<T>(
        &self,
        to: &NodeAddr,
        call: impl Future<Output = T>,
        has_responded: impl FnOnce(&T) -> bool,
    ) -> T {
        self.update(&to.node, Some(&to.addr), |link, now_ms| {
            if link.calls == 0 && !link.is_sending {
                link.quiet_since_ms = now_ms;
            }
            (link.calls, link.used_ms) = (link.calls + 1, now_ms);
        });
        let mut calling = Calling { suspects: self, to, has_responded: None };
        let result = call.await;
        calling.has_responded = Some(has_responded(&result));
        result
    }

    /// Whether the node at this address is a suspect. The check counts as a use of the node, so the detector keeps probing a
    /// suspect that callers avoid.
    pub(crate) fn check(&self, at: &NodeAddr) -> bool {
        let is_suspect = || self.0.suspected.borrow().contains(&at.node);
        if !is_suspect() {
            return false;
        }
        self.update(&at.node, Some(&at.addr), |link, now_ms| link.used_ms = now_ms);
        is_suspect()
    }

    /// Subscribes to the set of suspects.
    pub(crate) fn subscribe(&self) -> watch::Receiver<BTreeSet<NodeId>> {
        self.0.suspected.subscribe()
    }

    /// Returns the nodes that were suspects, or failed a call, since this was last asked.
    pub(crate) fn take_recent(&self) -> BTreeSet<NodeId> {
        let mut recent = std::mem::take(&mut *unpoison(&self.0.recent));
        recent.extend(self.0.suspected.borrow().iter().cloned());
        recent
    }

    /// Replaces the set of nodes whose links lose packets.
    pub(crate) fn set_lossy(&self, nodes: BTreeSet<NodeId>) {
        let before = std::mem::replace(&mut *unpoison(&self.0.lossy), nodes.clone());
        if before != nodes {
            // The copies read both sets when this one signals a change.
            self.0.suspected.send_modify(|_| {});
        }
    }

    pub(super) fn lossy(&self) -> BTreeSet<NodeId> {
        unpoison(&self.0.lossy).clone()
    }

    /// Replaces the addresses of the nodes that share a shard with this one.
    pub(super) fn set_addresses(&self, addresses: BTreeMap<NodeId, String>) {
        *unpoison(&self.0.addresses) = addresses;
    }

    /// Records a message from `node`. If its messages stop, it is probed once.
    pub(super) fn on_message(&self, node: &NodeId) {
        let Some(addr) = unpoison(&self.0.addresses).get(node).cloned() else { return };
        self.update(node, Some(&addr), |link, now_ms| {
            (link.is_sending, link.used_ms) = (true, now_ms);
            // The link may work in one direction only, so a message doesn't excuse a missing response.
            if link.calls == 0 {
                link.quiet_since_ms = now_ms;
            }
        });
    }

    /// Takes over the leader's suspicion of the nodes that share a shard with this one, until a probe shows otherwise. A new
    /// primary then need not wait for its predecessor to time out.
    pub(super) fn on_leader_suspects(&self, nodes: &[NodeAddr]) {
        let is_known = |at: &&NodeAddr| unpoison(&self.0.addresses).get(&at.node) == Some(&at.addr);
        for at in nodes.iter().filter(|at| at.node != self.0.parts.node).filter(is_known) {
            self.update(&at.node, Some(&at.addr), |link, now_ms| {
                if link.responded_ms.is_none_or(|responded_ms| now_ms >= responded_ms + TRUSTED_MS) {
                    (link.evidence, link.used_ms) = (link.evidence.or(Some(Evidence::Leader)), now_ms);
                }
            });
        }
    }

    /// Returns the suspects that this node has found itself, for heartbeats.
    pub(super) fn reports(&self) -> Vec<SuspectedNode> {
        let report = |(node, link): (&NodeId, &Link)| match link.evidence? {
            Evidence::Leader => None,
            Evidence::Probe(symptom) => {
                Some(SuspectedNode::new(NodeAddr { node: node.clone(), addr: link.addr.clone() }, symptom))
            }
        };
        unpoison(&self.0.links).iter().filter_map(report).collect()
    }

    /// Changes the link to `node`, and acts on the result. With `addr`, first creates the link or moves it to that address.
    fn update(&self, node: &NodeId, addr: Option<&String>, change: impl FnOnce(&mut Link, u64)) {
        let (now_ms, mut links) = (self.0.parts.clock.boot_ms(), unpoison(&self.0.links));
        if let Some(addr) = addr.filter(|_| !links.contains_key(node)) {
            links.insert(node.clone(), Link::new(addr.clone(), now_ms));
        }
        let Some(link) = links.get_mut(node) else { return };
        let (evidence, had_failed) = (link.evidence, link.has_failed);
        if let Some(addr) = addr.filter(|addr| **addr != link.addr) {
            *link = Link { calls: link.calls, task: link.task.take(), ..Link::new(addr.clone(), now_ms) };
        }
        change(link, now_ms);
        if link.evidence != evidence {
            self.publish(node, evidence, link.evidence);
        }
        if link.has_failed {
            unpoison(&self.0.recent).insert(node.clone());
        }
        match &link.task {
            Some(task) if link.has_failed && !had_failed => task.notify_one(),
            None if link.probe_due(now_ms).is_some() => {
                let probing =
                    self.clone().probe_while_due(node.clone(), link.task.insert(Arc::default()).clone());
                drop(links);
                self.0.parts.spawn.spawn("failure detector", Box::pin(probing));
            }
            Some(_) | None => {}
        }
    }

    fn publish(&self, node: &NodeId, before: Option<Evidence>, now: Option<Evidence>) {
        let change = |all: &mut BTreeSet<NodeId>| {
            if now.is_some() { all.insert(node.clone()) } else { all.remove(node) }
        };
        self.0.suspected.send_if_modified(change);
        unpoison(&self.0.recent).insert(node.clone());
        match (before, now) {
            (_, Some(Evidence::Probe(symptom))) => {
                tracing::warn!(peer = %node, ?symptom, "another data node does not respond, reporting it to the leader");
            }
            (Some(Evidence::Probe(_)), _) => {
                tracing::info!(peer = %node, "no longer reporting the data node as unresponsive")
            }
            _ => return,
        }
        self.0.parts.lease.renew_soon();
    }

    /// Probes the node whenever a probe is due. Returns once there is no reason for another.
    async fn probe_while_due(self, node: NodeId, wake: Arc<Notify>) {
        loop {
            let mut next = Next::Stop;
            self.update(&node, None, |link, now_ms| next = link.next(now_ms));
            match next {
                Next::Stop => return,
                Next::Wait(pause) => drop(timeout(pause, wake.notified()).await),
                Next::Probe(addr) => self.probe(&NodeAddr { node: node.clone(), addr }).await,
            }
        }
    }

    async fn probe(&self, to: &NodeAddr) {
        let (began_ms, messenger) = (self.0.parts.clock.boot_ms(), &self.0.parts.messenger);
        // The first attempt may only have found a connection that was closed earlier.
        let attempts = async { messenger.probe(to).await || messenger.probe(to).await };
        let has_responded = timeout(Duration::from_millis(PROBE_TIMEOUT_MS), attempts).await.unwrap_or(false);
        self.update(&to.node, None, |link, now_ms| {
            let is_outdated =
                link.addr != to.addr || link.responded_ms.is_some_and(|responded_ms| responded_ms > began_ms);
            match now_ms.saturating_sub(began_ms) {
                _ if has_responded && link.addr == to.addr => link.on_response(now_ms),
                _ if is_outdated => {}
                took_ms if took_ms >= PROBE_TIMEOUT_MS + OVERSLEPT_MS => link.has_failed = true,
                took_ms if took_ms < AT_ONCE_MS => link.evidence = Some(Evidence::Probe(Symptom::Refused)),
                _ => link.evidence = Some(Evidence::Probe(Symptom::Silent)),
            }
        });
    }
}
