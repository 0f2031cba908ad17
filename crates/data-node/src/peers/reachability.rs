//! Records which links to other data nodes work, and which node can relay around a link that doesn't. `link_checks.rs`
//! does the I/O.
//!
//! A node's heartbeats may reach the leader although other data nodes can't reach that node, because of a firewall, a
//! wrong address or a bad cable. So the data nodes check each other, in rounds. They form a ring, ordered by name, and
//! each node checks its [`SUCCESSORS`]. So every node, even one without copies, is checked by that many others. A node
//! also checks the peers that its failure detector suspects. It lists the bad links in its heartbeats, and the leader
//! decides what to do.
//!
//! A link that failed or was slow is *watched* for [`WATCHED_ROUNDS`]:
//!
//! - Its packet loss is measured. A slow response alone proves nothing, since the peer may be busy. Lost
//!   handshakes do, and so do responses that arrive much sooner through another node.
//! - If it failed or loses packets, the peer is also probed through other nodes. If such a probe succeeds while the
//!   direct one fails, the link is at fault and not the peer. Client requests then go through that node, the *relay*.
//!
//! Nothing is stored for other links. Safety never depends on this module.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound::{Excluded, Unbounded};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use ruvector_cluster_protocol::ids::NodeId;
use ruvector_cluster_protocol::wire::{NodeAddr, UnreachableNode};

/// How many successors in the ring each node checks. With three, a node that is itself partitioned is outvoted.
const SUCCESSORS: usize = 3;
/// While a link is bad, this many nodes from all around the ring are checked too. Successors may share a failed rack.
const SPREAD: usize = 6;
/// The maximum number of further peers that a round checks because they are suspected or watched.
const MAX_WATCHED: usize = 64;
/// Consecutive failures before a node counts as unreachable.
const FAILURES: u32 = 2;
/// How many rounds a link is watched after its last symptom.
const WATCHED_ROUNDS: u64 = 20;
/// How many relays a round tries for one link.
const RELAYS_TRIED: usize = 2;
/// The number of TCP handshakes in one measurement of packet loss.
pub(crate) const HANDSHAKES: usize = 16;
/// A link is lossy once two measurements in a row lose this many. At 20 % loss in each direction, 96 % of the measurements
/// do, and at 1 % loss, 0.4 % do. One is not enough, since a burst of clients may overflow the peer's accept queue.
const LOSSY_HANDSHAKES: usize = 3;
/// Races are a sequential test (Wald, 1945): each adds its [`Race::weight`] to a score, until that reaches a bound.
/// Four lost races reach the upper bound, even with a few level ones between them.
const LOSSY_SCORE: i32 = 20;
/// At 30 % loss in each direction, half of the races are lost, so about 1 test in 10,000 ends at this bound.
const CLEAN_SCORE: i32 = -16;
/// A lossy link has recovered after this many rounds without a loss.
const CLEAN_ROUNDS: u64 = 5;
/// The pause after the measurements have cleared a link, in rounds. A distant or busy peer is slow in every round.
const MEASURE_PAUSE_ROUNDS: u64 = 5;

/// What a round does for one peer, besides probing it directly.
#[derive(Clone, Debug)]
pub(crate) struct Check {
    pub(crate) peer: NodeAddr,
    /// The nodes to probe it through, the preferred one first.
    pub(crate) relays: Vec<NodeAddr>,
    pub(crate) measures_loss: bool,
}

/// The result of a direct probe.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Probe {
    Prompt,
    /// The response took long enough for a packet to have been sent again.
    Slow,
    /// With the cause, for operators.
    Failed(String),
}

/// The result of a race between a direct and a relayed probe.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Race {
    /// The direct probe was so much slower that it must have lost a packet.
    Lost,
    Level,
    /// The relayed probe was much slower. So something besides this link causes delays.
    Won,
}

impl Race {
    /// The score rises on average if more than one race in seven is lost.
    fn weight(&self) -> i32 {
        match self {
            Self::Lost => 6,
            Self::Level => -1,
            Self::Won => -3,
        }
    }
}

/// The result of a [`Check`].
#[derive(Clone, Debug)]
pub(crate) struct Checked {
    pub(crate) peer: NodeAddr,
    pub(crate) direct: Probe,
    /// The first relay through which the peer responded.
    pub(crate) relay: Option<NodeAddr>,
    /// How many of the [`HANDSHAKES`] timed out, if the loss was measured.
    pub(crate) lost: Option<usize>,
    /// The races of that measurement. There are none if no relay responded.
    pub(crate) races: Vec<Race>,
}

/// A watched link. Times are numbers of rounds.
#[derive(Clone, Debug, Default)]
struct Link {
    addr: String,
    /// Consecutive failures of the direct probe, and the last one's cause.
    failures: u32,
    cause: String,
    watched_until: u64,
    tries_relays_until: u64,
    measures_from: u64,
    /// The handshakes that the last measurement lost.
    lost: usize,
    /// The sum of the races' weights since the link was last cleared.
    score: i32,
    lossy_until: Option<u64>,
    /// How often the direct probe has failed while a relayed one succeeded.
    bypassed: u32,
    relay: Option<NodeAddr>,
}

impl Link {
    fn is_good(&self) -> bool {
        self.failures == 0 && self.lossy_until.is_none() && self.relay.is_none()
    }

    /// Describes the link's fault, if it is confirmed.
    fn fault(&self) -> Option<String> {
        let cause = match self.lossy_until {
            Some(_) => "the link loses packets",
            None if self.failures >= FAILURES => &self.cause,
            None if self.bypassed > 1 && self.relay.is_some() => "the link fails repeatedly",
            None => return None,
        };
        let detour = self.relay.as_ref().map(|relay| format!("; requests go through {}", relay.node));
        Some(format!("{cause}{}", detour.unwrap_or_default()))
    }

    fn record(&mut self, checked: Checked, round: u64) {
        self.record_loss(checked.lost, &checked.races, round);
        let is_lossy = self.lossy_until.is_some();
        if checked.direct != Probe::Prompt || is_lossy {
            self.watched_until = round + WATCHED_ROUNDS;
        }
        if let Probe::Failed(cause) = checked.direct {
            (self.failures, self.cause) = (self.failures.saturating_add(1), cause);
            // The link may have changed since it was cleared.
            self.measures_from = round;
            // One long outage counts once, so the link is trusted again as soon as it is repaired.
            let is_new = self.failures == 1 || self.relay.is_none();
            self.bypassed = self.bypassed.saturating_add((is_new && checked.relay.is_some()).into());
        } else {
            self.failures = 0;
        }
        if self.failures > 0 || is_lossy {
            self.tries_relays_until = round + WATCHED_ROUNDS;
        } else if round >= self.tries_relays_until {
            self.bypassed = 0;
        }
        // A peer that comes back between the two probes of a round is bypassed once. If that repeats, the link is
        // unreliable, and one success doesn't bring the requests back to it.
        let needs_relay = self.failures > 0 || is_lossy || self.bypassed > 1;
        self.relay = checked.relay.filter(|_| needs_relay);
    }

    fn record_loss(&mut self, lost: Option<usize>, races: &[Race], round: u64) {
        // A link that loses everything is broken, which the probes report.
        if let Some(lost) = lost.filter(|lost| *lost < HANDSHAKES) {
            // Without races, two measurements without a lost handshake clear the link.
            let weight =
                if races.is_empty() { CLEAN_SCORE / 2 } else { races.iter().map(Race::weight).sum() };
            self.score = (self.score + weight).clamp(CLEAN_SCORE, LOSSY_SCORE);
            let is_proven = lost.min(self.lost) >= LOSSY_HANDSHAKES || self.score == LOSSY_SCORE;
            let has_loss = lost > 0 || races.contains(&Race::Lost);
            if has_loss && (self.lossy_until.is_some() || is_proven) {
                self.lossy_until = Some(round + CLEAN_ROUNDS);
            } else if !has_loss && self.score == CLEAN_SCORE {
                (self.score, self.measures_from) = (0, round + MEASURE_PAUSE_ROUNDS);
            }
            self.lost = lost;
        }
        self.lossy_until.take_if(|until| round >= *until);
    }
}

#[derive(Debug, Default)]
struct State {
    round: u64,
    links: BTreeMap<NodeId, Link>,
    /// The peers that this round checks regardless of their symptoms.
    sample: BTreeSet<NodeId>,
    /// If this node is cut off: the peers that it still reaches.
    reaches_only: Option<BTreeSet<NodeId>>,
}

impl State {
    fn link(&self, peer: &NodeAddr) -> Option<&Link> {
        self.links.get(&peer.node).filter(|link| link.addr == peer.addr)
    }

    /// Plans the check of `peer`. `good` has the peers that may relay.
    fn check(&self, peer: &NodeAddr, good: &[&NodeAddr], suspects: &BTreeSet<NodeId>) -> Check {
        let link = self.link(peer);
        // Handshakes with a paused process would fill its accept queue, so a failing peer gets none.
        let is_due = |link: &Link| link.failures == 0 && self.round >= link.measures_from;
        let measures_loss = link.is_some_and(|link| link.lossy_until.is_some() || is_due(link));
        let mut relays = Vec::new();
        if measures_loss
            || suspects.contains(&peer.node)
            || link.is_some_and(|link| self.round < link.tries_relays_until)
        {
            // The current relay stays while it works. The other candidates take turns.
            let current = link.and_then(|link| link.relay.as_ref()).filter(|relay| good.contains(relay));
            let first = usize::try_from(self.round).unwrap_or(0).checked_rem(good.len()).unwrap_or(0);
            let others = good[first..].iter().chain(&good[..first]).copied();
            let others = others.filter(|other| *other != peer && Some(*other) != current);
            relays.extend(current.into_iter().chain(others).take(RELAYS_TRIED).cloned());
        }
        Check { peer: peer.clone(), relays, measures_loss }
    }
}

/// The results of the checks. Clones share them.
#[derive(Clone, Debug, Default)]
pub(crate) struct Reachability(Arc<Mutex<State>>);

impl Reachability {
    fn state(&self) -> MutexGuard<'_, State> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Returns the peers whose links are broken or lose packets, in ascending order.
    pub(crate) fn unreachable(&self) -> Vec<UnreachableNode> {
        let report = |(node, link): (&NodeId, &Link)| {
            Some(UnreachableNode { node: node.clone(), addr: link.addr.clone(), detail: link.fault()? })
        };
        self.state().links.iter().filter_map(report).collect()
    }

    /// Returns the peers whose links lose packets. Some calls may still pass on a link that needs a relay.
    pub(crate) fn lossy(&self) -> BTreeSet<NodeId> {
        let state = self.state();
        let lossy = state.links.iter().filter(|(_, link)| link.lossy_until.is_some() || link.relay.is_some());
        lossy.map(|(node, _)| node.clone()).collect()
    }

    /// Returns the node through which client requests go to `node`, if they don't go directly.
    pub(crate) fn relay_for(&self, node: &NodeId, addr: &str) -> Option<NodeAddr> {
        self.state().links.get(node).filter(|link| link.addr == addr)?.relay.clone()
    }

    /// Whether the link to `peer` is good enough to relay other nodes' requests.
    pub(crate) fn may_relay_to(&self, peer: &NodeAddr) -> bool {
        self.state().link(peer).is_none_or(|link| link.fault().is_none())
    }

    /// If this node reaches most peers neither directly nor through a relay, returns those that it does reach.
    pub(crate) fn reaches_only(&self) -> Option<BTreeSet<NodeId>> {
        self.state().reaches_only.clone()
    }

    /// Plans a round. `nodes` has the addresses of the data nodes that are not down, and `suspects` those that were
    /// suspected or failed a call since the last round.
    pub(crate) fn begin_round(
        &self,
        own: &NodeId,
        nodes: &BTreeMap<NodeId, String>,
        suspects: &BTreeSet<NodeId>,
    ) -> Vec<Check> {
        let mut state = self.state();
        state.round += 1;
        let watched_until = state.round + WATCHED_ROUNDS;
        for (node, addr) in suspects.iter().filter_map(|node| nodes.get_key_value(node)) {
            let new = || Link { addr: addr.clone(), ..Link::default() };
            state.links.entry(node.clone()).or_insert_with(new).watched_until = watched_until;
        }
        let after = nodes.range::<NodeId, _>((Excluded(own), Unbounded));
        let ring = after.chain(nodes.range::<NodeId, _>(..own)).map(|(node, _)| node);
        state.sample = ring.clone().take(SUCCESSORS).cloned().collect();
        if !state.links.values().all(Link::is_good) {
            let step = nodes.len().div_ceil(SPREAD + 1).max(1);
            state.sample.extend(ring.clone().skip(SUCCESSORS).step_by(step).take(SPREAD).cloned());
        }
        let watched = ring.filter(|node| state.links.contains_key(*node));
        let peers: BTreeSet<&NodeId> = watched.take(MAX_WATCHED).chain(&state.sample).collect();
        let at = |node: &NodeId| NodeAddr { node: node.clone(), addr: nodes[node].clone() };
        let peers: Vec<NodeAddr> = peers.into_iter().map(at).collect();
        let is_good =
            |peer: &&NodeAddr| !suspects.contains(&peer.node) && state.link(peer).is_none_or(Link::is_good);
        let good: Vec<&NodeAddr> = peers.iter().filter(is_good).collect();
        peers.iter().map(|peer| state.check(peer, &good, suspects)).collect()
    }

    /// Records the results of a round, and forgets the peers that it did not check.
    pub(crate) fn end_round(&self, results: Vec<Checked>) {
        let mut state = self.state();
        let (round, mut known, mut reached) =
            (state.round, std::mem::take(&mut state.links), BTreeSet::new());
        for checked in results {
            let NodeAddr { node, addr } = checked.peer.clone();
            let earlier = known.remove(&node).filter(|link| link.addr == addr);
            let mut link = earlier.unwrap_or_else(|| Link { addr, ..Link::default() });
            link.record(checked, round);
            if link.failures < FAILURES || link.relay.is_some() {
                reached.insert(node.clone());
            }
            if round < link.watched_until {
                state.links.insert(node, link);
            }
        }
        let is_cut_off = 2 * state.sample.difference(&reached).count() > state.sample.len();
        state.reaches_only = is_cut_off.then_some(reached);
    }
}

#[cfg(test)]
mod tests;
