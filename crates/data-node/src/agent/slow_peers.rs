//! Finds the other data nodes (*peers*) that this node's primaries keep waiting for. This module does no I/O, and reads no clock.
//!
//! It measures the effect, not the cause, so one sensor covers CPU, disk and network. Each copy times its calls, and compares them
//! with those to the shard's other copies (`copies/task/timing.rs`). The part of a call that neither those nor the distance
//! explain is a *wait*. A peer is *slow* if waits for it recur, and fill a tenth of both halves of the last 20 s.
//!
//! Heartbeats list only the slow peers that stand out from the others, in both halves. If all are slow, or this process itself is often paused, the
//! cause is probably here. The leader combines the lists. Safety never depends on them.

use std::collections::{BTreeMap, VecDeque};

use ruvector_cluster_protocol::ids::NodeId;
use ruvector_cluster_protocol::wire::SlowPeer;

/// Half of the observed period, in seconds.
const HALF_S: u64 = 10;
/// The waits in each half that make a peer slow: a tenth of the time, in at least 3 different seconds.
const SLOW_MS: u64 = HALF_S * 100;
const SLOW_SECONDS: usize = 3;
/// A shorter wait does not count.
const MIN_WAIT_MS: u64 = 50;
/// A peer stands out if it was waited for this many times as long as the median of the others.
const FAR_SLOWER: u64 = 4;
/// How long a round trip counts as recent, in seconds. It is short, so that a route that has become longer soon counts as distance.
const ROUND_TRIP_S: u64 = 3;
/// The minimum interval between the probes of one peer's round trip.
const PROBE_EVERY_MS: u64 = 250;

/// What was observed in one second of the boot clock.
#[derive(Debug, Default)]
struct Second {
    number: u64,
    waited_ms: u64,
    lowest_round_trip_ms: Option<u64>,
}

/// The recent waits for one node.
#[derive(Debug, Default)]
struct History {
    /// The seconds with a call, oldest first.
    seconds: VecDeque<Second>,
    /// The end of the last wait. The waits of different shards overlap, and that time counts once.
    counted_until_ms: u64,
    probe_due_ms: u64,
}

impl History {
    fn expire(&mut self, now_ms: u64) {
        while self.seconds.pop_front_if(|second| second.number + 2 * HALF_S <= now_ms / 1_000).is_some() {}
    }

    fn current(&mut self, now_ms: u64) -> &mut Second {
        if self.seconds.back().is_none_or(|second| second.number < now_ms / 1_000) {
            self.expire(now_ms);
            self.seconds.push_back(Second { number: now_ms / 1_000, ..Second::default() });
        }
        self.seconds.back_mut().expect("the current second exists")
    }

    /// Adds a wait that ends now. One long pause counts as a second at most.
    fn add_wait(&mut self, wait_ms: u64, now_ms: u64) {
        let new_ms = wait_ms.min(now_ms.saturating_sub(self.counted_until_ms));
        self.counted_until_ms = self.counted_until_ms.max(now_ms);
        let second = self.current(now_ms);
        second.waited_ms = (second.waited_ms + new_ms).min(1_000);
    }

    fn round_trip_ms(&self, now_ms: u64) -> Option<u64> {
        let recent = self.seconds.iter().rev().take_while(|one| one.number + ROUND_TRIP_S > now_ms / 1_000);
        recent.filter_map(|second| second.lowest_round_trip_ms).min()
    }

    fn waited_ms(&self) -> u64 {
        self.seconds.iter().map(|second| second.waited_ms).sum()
    }

    /// Returns the waits in each second of the recent half of the period, or of the earlier half.
    fn waits_ms(&self, half: Half, now_ms: u64) -> impl Iterator<Item = u64> + Clone {
        let is_within = move |one: &&Second| (one.number + HALF_S > now_ms / 1_000) == (half == Half::Recent);
        self.seconds.iter().filter(is_within).map(|second| second.waited_ms).filter(|ms| *ms > 0)
    }
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Half {
    Earlier,
    Recent,
}

/// The waits of all of this node's primaries, and what the leader has concluded from those of all nodes.
#[derive(Debug, Default)]
pub(crate) struct SlowPeers {
    /// Whether the node's copies time their calls, and obey `set_aside`. Another host than `Copies` does neither.
    pub(crate) is_supported: bool,
    /// The nodes that the leader considers slow.
    pub(crate) named: Vec<NodeId>,
    /// The node that the leader has set aside.
    pub(crate) set_aside: Option<NodeId>,
    peers: BTreeMap<NodeId, History>,
    own_pauses: History,
}

impl SlowPeers {
    fn history(&mut self, peer: &NodeId) -> &mut History {
        if !self.peers.contains_key(peer) {
            self.peers.insert(peer.clone(), History::default());
        }
        self.peers.get_mut(peer).expect("the peer has a history")
    }

    /// Records a call that involved no disk.
    pub(crate) fn on_round_trip(&mut self, peer: &NodeId, took_ms: u64, now_ms: u64) {
        let lowest_ms = &mut self.history(peer).current(now_ms).lowest_round_trip_ms;
        *lowest_ms = Some(lowest_ms.map_or(took_ms, |lowest_ms| lowest_ms.min(took_ms)));
    }

    /// Records a call, for which the slowest of the other copies has needed `others_ms`. Returns whether to probe the peer's
    /// round trip now. Until that is known, no wait counts.
    pub(crate) fn on_call(&mut self, peer: &NodeId, took_ms: u64, others_ms: u64, now_ms: u64) -> bool {
        let history = self.history(peer);
        // A prompt call makes the peer a measure for the others.
        history.current(now_ms);
        if took_ms <= others_ms + MIN_WAIT_MS {
            return false;
        }
        // A distant peer needs its round trip on top of the work. The usual round trip is somewhat above the lowest.
        let distance_ms = history.round_trip_ms(now_ms).map_or(took_ms, |lowest_ms| lowest_ms * 3 / 2);
        let wait_ms = took_ms.saturating_sub(others_ms + distance_ms);
        if wait_ms > MIN_WAIT_MS {
            history.add_wait(wait_ms, now_ms);
        }
        let is_due = now_ms >= history.probe_due_ms;
        if is_due {
            history.probe_due_ms = now_ms + PROBE_EVERY_MS;
        }
        is_due
    }

    /// Records a call that failed after `took_ms`. A node that is set aside must not count as fast because it has become too slow to
    /// respond. Any other silent node leaves the in-sync sets anyway.
    pub(crate) fn on_failure(&mut self, peer: &NodeId, took_ms: u64, now_ms: u64) {
        if self.set_aside.as_ref() == Some(peer) && took_ms > MIN_WAIT_MS {
            self.history(peer).add_wait(took_ms, now_ms);
        }
    }

    /// Records that this process did not run for `paused_ms`.
    pub(crate) fn on_own_pause(&mut self, paused_ms: u64, now_ms: u64) {
        self.own_pauses.add_wait(paused_ms, now_ms);
    }

    /// Returns the field `slow_peers` of a heartbeat.
    pub(crate) fn report(&mut self, now_ms: u64) -> Option<Vec<SlowPeer>> {
        self.own_pauses.expire(now_ms);
        self.peers.retain(|_, history| {
            history.expire(now_ms);
            !history.seconds.is_empty()
        });
        let mut slow: Vec<_> =
            self.peers.iter().filter(|_| self.own_pauses.waited_ms() < 2 * SLOW_MS).collect();
        for half in [Half::Earlier, Half::Recent] {
            let mut sorted_ms: Vec<u64> =
                self.peers.values().map(|one| one.waits_ms(half, now_ms).sum()).collect();
            sorted_ms.sort_unstable();
            // The lower median of all peers but the slowest.
            let usual_ms = sorted_ms.len().checked_sub(2).map_or(0, |last| sorted_ms[last / 2]);
            slow.retain(|(_, history)| {
                let waits_ms = history.waits_ms(half, now_ms);
                let recurs = waits_ms.clone().count() >= SLOW_SECONDS;
                recurs && usual_ms < SLOW_MS && waits_ms.sum::<u64>() >= SLOW_MS.max(FAR_SLOWER * usual_ms)
            });
        }
        let listed = slow
            .into_iter()
            .map(|(node, history)| SlowPeer::new(node.clone(), history.waited_ms() / (20 * HALF_S)));
        self.is_supported.then(|| listed.take(SlowPeer::MAX_LISTED).collect())
    }
}

#[cfg(test)]
mod tests;
