//! Derives a node's election timeout from its role, its round trips, the voters' disks and its failed elections. The
//! module is pure.
//!
//! The timeout is never below the configured one, so a fast network keeps its fast failover. A round trip includes the time that
//! either node waits for a CPU, so a starved machine counts as a slow link.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::ops::Range;
use std::time::Duration;

use tokio::time::Instant;

use crate::config::Timing;

/// The election timeout in round trips. Only one heartbeat is in flight to a follower, so the newest acknowledged one is up to
/// two round trips old. The rest is for jitter.
const ROUND_TRIPS_PER_TIMEOUT: u32 = 4;
/// The timeout of a running election, in syncs. A node waits for another to finish one sync and to save a vote, which
/// takes two more. The shortest random timeout is two thirds of this one, which leaves one sync for jitter.
const SYNCS_PER_TIMEOUT: u32 = 6;
/// While openraft waits for the disk, its clock runs this many times slower.
const DISK_WAIT_STRETCH: u32 = 1_000;
/// Adaptation to the network stops here, so that a failover still ends within seconds.
const MAX_TIMEOUT: Duration = Duration::from_secs(2);
/// The least that a leader waits for a quorum before it falls silent. If the round trip suddenly rises to 200 ms, the first slow
/// response still arrives in time. A dead leader is replaced no later, since that depends on the followers' timeouts.
const MIN_LEADER_LEASE: Duration = Duration::from_millis(350);
/// A late response still counts, and tells the round trip.
const MIN_REQUEST_TIMEOUT: Duration = Duration::from_millis(500);
/// On a fast network, a campaign reaches the other voters well within this time.
const MIN_ELECTION_TURN: Duration = Duration::from_millis(10);
/// The number of probes remembered for each member.
const PROBE_WINDOW: usize = 8;
/// A round trip counts as sustained if this many consecutive probes took at least as long.
const SUSTAINED_PROBES: usize = 3;
/// A member counts as responding for this long after a probe, plus its round trip. That is two probe intervals.
const RESPONDING_FOR: Duration = Duration::from_secs(1);
/// A member that is silent for this long no longer lengthens the election timeout.
const MEASUREMENT_TTL: Duration = Duration::from_secs(5);

/// A node's part in the current term.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Role {
    Leader,
    Follower {
        leader: u64,
    },
    /// No leader is known: the node is a candidate, or has voted for one.
    Electing,
}

/// An input of the policy.
pub(crate) enum Observation {
    /// The term, role or membership has changed. A term is established once this node has applied one of its entries.
    State { term: u64, is_established: bool, role: Role, voters: BTreeSet<u64>, members: BTreeSet<u64> },
    /// A periodic probe has ended. It has no round trip if it failed.
    Probe { peer: u64, round_trip: Option<Duration> },
    /// A member has responded to a Raft request. Pipelined appends have no round trip, since they queue behind each other.
    Response { peer: u64, round_trip: Option<Duration> },
    /// A quorum of the voters syncs within this time.
    Disks { latency: Duration },
    /// openraft is blocked on this node's disk.
    DiskWaitBegan,
    /// openraft runs again.
    DiskWaitEnded,
}

/// What is known about the link to one member.
#[derive(Default)]
struct Link {
    /// The round trips of the last successful probes, newest first.
    probes: VecDeque<Duration>,
    /// The second longest of `probes`. One slow response is ignored, but recurring stalls count.
    estimate: Duration,
    /// When the last probe ended, unless it failed.
    probed: Option<Instant>,
    /// The newest round trip of any request, and when it ended.
    latest: Option<(Duration, Instant)>,
    last_response: Option<Instant>,
}

impl Link {
    fn record_probe(&mut self, round_trip: Duration) {
        self.probes.push_front(round_trip);
        self.probes.truncate(PROBE_WINDOW);
        let mut sorted = Vec::from(self.probes.clone());
        sorted.sort_unstable();
        self.estimate = sorted[sorted.len().saturating_sub(2)];
    }

    /// Returns a round trip that rises with the first slow response, or `None` if the member is silent.
    fn worst_case(&self, now: Instant) -> Option<Duration> {
        let (latest, at) = self.latest?;
        (now - at < MEASUREMENT_TTL).then_some(latest.max(self.estimate))
    }

    fn is_responding(&self, now: Instant) -> bool {
        let last = self.probed.zip(self.probes.front());
        last.is_some_and(|(at, round_trip)| now - at < RESPONDING_FOR + *round_trip)
    }

    fn sustained(&self) -> Option<Duration> {
        let shortest = self.probes.iter().take(SUSTAINED_PROBES).min().copied();
        shortest.filter(|_| self.probes.len() >= SUSTAINED_PROBES)
    }
}

pub(super) struct Policy {
    configured: Duration,
    /// The shortest of openraft's random timeouts, at the configured rate.
    configured_min: Duration,
    /// Whether the operator has chosen how long followers wait for a heartbeat.
    is_explicit: bool,
    current: Duration,
    /// What `current` would be on fast disks.
    for_network: Duration,
    role: Role,
    voters: BTreeSet<u64>,
    links: BTreeMap<u64, Link>,
    /// The current term, unless it is established.
    pending_term: Option<u64>,
    /// The number of consecutive terms that ended before they were established.
    failed_elections: u32,
    disk_latency: Duration,
    /// Since when openraft waits for the disk, if it does.
    disk_wait_began: Option<Instant>,
    last_disk_wait: Option<Range<Instant>>,
}

impl Policy {
    pub(super) fn new(timing: &Timing) -> Self {
        let configured = Duration::from_millis(timing.election_max_ms);
        Self {
            configured,
            configured_min: Duration::from_millis(timing.election_min_ms),
            is_explicit: !timing.has_default_election_timeouts(),
            current: configured,
            for_network: configured,
            role: Role::Electing,
            voters: BTreeSet::new(),
            links: BTreeMap::new(),
            pending_term: None,
            failed_elections: 0,
            disk_latency: Duration::ZERO,
            disk_wait_began: None,
            last_disk_wait: None,
        }
    }

    pub(super) fn configured(&self) -> Duration {
        self.configured
    }

    /// Records an observation. Returns the election timeout if it has changed.
    pub(super) fn observe(&mut self, observation: Observation, now: Instant) -> Option<Duration> {
        match observation {
            Observation::State { term, is_established, role, voters, members } => {
                if is_established {
                    self.failed_elections = 0;
                } else if self.pending_term.is_some_and(|pending| pending < term) {
                    self.failed_elections = self.failed_elections.saturating_add(1);
                }
                self.pending_term = (!is_established).then_some(term);
                self.links.retain(|peer, _| members.contains(peer));
                (self.role, self.voters) = (role, voters);
            }
            Observation::Probe { peer, round_trip } => {
                let link = self.links.entry(peer).or_default();
                link.probed = round_trip.map(|_| now);
                if let Some(round_trip) = round_trip {
                    link.record_probe(round_trip);
                    link.latest = Some((round_trip, now));
                }
            }
            Observation::Response { peer, round_trip } => {
                let link = self.links.entry(peer).or_default();
                link.last_response = Some(now);
                link.latest = Some((round_trip?, now));
            }
            Observation::Disks { latency } => self.disk_latency = latency,
            Observation::DiskWaitBegan => self.disk_wait_began = Some(now),
            Observation::DiskWaitEnded => {
                self.last_disk_wait = self.disk_wait_began.take().map(|began| began..now)
            }
        }
        self.for_network = self.network_timeout(now);
        let timeout = if self.disk_wait_began.is_some() {
            self.configured.saturating_mul(DISK_WAIT_STRETCH)
        } else if self.pending_term.is_some() {
            self.for_network.max(self.disk_allowance())
        } else {
            // The heartbeats of an established term need no sync, so slow disks don't delay the detection of a dead
            // leader.
            self.for_network
        };
        (std::mem::replace(&mut self.current, timeout) != timeout).then_some(timeout)
    }

    pub(super) fn disk_allowance(&self) -> Duration {
        self.disk_latency * SYNCS_PER_TIMEOUT
    }

    pub(super) fn last_disk_wait(&self) -> Option<Range<Instant>> {
        self.last_disk_wait.clone()
    }

    pub(super) fn lease(&self) -> Duration {
        self.current
    }

    /// openraft waits for the lease, and then for a random timeout.
    pub(super) fn silence_before_election(&self) -> Duration {
        self.current + self.current.mul_f64(self.configured_min.div_duration_f64(self.configured))
    }

    /// A campaign takes a round trip for the pre-vote, two syncs for the own vote, and then the way to the others.
    pub(super) fn election_turn(&self) -> Duration {
        let round_trips = self.voters.iter().filter_map(|voter| self.links.get(voter)?.sustained());
        let campaign = (round_trips.max().unwrap_or_default() + self.disk_latency) * 2;
        campaign.max(MIN_ELECTION_TURN)
    }

    fn network_timeout(&self, now: Instant) -> Duration {
        let worst_case = |peer: &u64| self.links.get(peer)?.worst_case(now);
        // Any voter may be needed for the quorum at any moment, so the slowest one counts.
        let slowest_voter =
            || self.voters.iter().filter_map(worst_case).max().unwrap_or_default() * ROUND_TRIPS_PER_TIMEOUT;
        let for_network = match self.role {
            Role::Follower { .. } if self.is_explicit => return self.configured,
            // A leader that hears nobody forgets its round trips, and falls silent only briefly. Its followers must notice that.
            Role::Follower { leader } if worst_case(&leader).is_none() => self.configured,
            // A follower near the leader detects its failure quickly, even if other members are far away.
            Role::Follower { leader } => self.link_timeout(leader),
            Role::Leader => slowest_voter().max(MIN_LEADER_LEASE),
            Role::Electing => slowest_voter(),
        };
        // One failed election is an ordinary split vote. More have a cause that probes don't show.
        let backoff = 2_u32.saturating_pow(self.failed_elections.saturating_sub(1));
        self.bounded(for_network.max(self.configured).saturating_mul(backoff))
    }

    fn bounded(&self, timeout: Duration) -> Duration {
        timeout.min(MAX_TIMEOUT).max(self.configured)
    }

    fn link_timeout(&self, peer: u64) -> Duration {
        let round_trip = self.links.get(&peer).map(|link| link.estimate).unwrap_or_default();
        self.bounded(round_trip * ROUND_TRIPS_PER_TIMEOUT)
    }

    pub(super) fn request_timeout(&self, peer: u64) -> Duration {
        self.link_timeout(peer).max(self.for_network).max(MIN_REQUEST_TIMEOUT)
    }

    /// Allows for the way to the leader, and for the leader's round with a quorum, which may include a distant voter.
    pub(super) fn read_index_timeout(&self, leader: u64) -> Duration {
        let timeouts = self.voters.iter().map(|voter| self.link_timeout(*voter));
        self.link_timeout(leader) + timeouts.max().unwrap_or(self.configured)
    }

    pub(super) fn last_response(&self, peer: u64) -> Option<Instant> {
        self.links.get(&peer)?.last_response
    }

    pub(super) fn round_trips(&self, now: Instant) -> BTreeMap<u64, Option<Duration>> {
        let responding = self.links.iter().filter(|(_, link)| link.is_responding(now));
        responding.map(|(peer, link)| (*peer, link.sustained())).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const FOLLOWER: Role = Role::Follower { leader: 2 };

    /// The policy of node 1. Nodes 1 to 3 vote, and node 4 is a learner. Methods return the election timeout in milliseconds.
    struct Node(Policy, Instant);

    impl Node {
        fn new(timing: Timing, role: Role) -> Self {
            let mut node = Self(Policy::new(&timing), Instant::now());
            node.enter(1, true, role);
            node
        }

        fn observe(&mut self, observation: Observation) -> u128 {
            self.0.observe(observation, self.1);
            self.0.current.as_millis()
        }

        fn enter(&mut self, term: u64, is_established: bool, role: Role) -> u128 {
            let (voters, members) = ([1, 2, 3].into(), [1, 2, 3, 4].into());
            self.observe(Observation::State { term, is_established, role, voters, members })
        }

        fn probe(&mut self, peer: u64, ms: u64) -> u128 {
            self.observe(Observation::Probe { peer, round_trip: Some(Duration::from_millis(ms)) })
        }
    }

    #[test]
    fn follower_ignores_one_slow_probe_and_recovers_after_a_slow_period() {
        let mut node = Node::new(Timing::default(), FOLLOWER);
        assert_eq!([1, 900, 1, 200, 900].map(|ms| node.probe(2, ms)), [150, 150, 150, 800, 2_000]);
        assert_eq!([1; 7].map(|ms| node.probe(2, ms))[5..], [800, 150]);
        assert_eq!(node.probe(3, 200), 150, "only the link to the leader counts");
    }

    #[test]
    fn follower_forgets_the_round_trip_of_a_leader_that_does_not_respond() {
        let mut node = Node::new(Timing::default(), FOLLOWER);
        assert_eq!(node.probe(2, 200), 800);
        node.1 += MEASUREMENT_TTL;
        assert_eq!(node.observe(Observation::Probe { peer: 2, round_trip: None }), 150);
    }

    #[test]
    fn leader_follows_the_slowest_responding_voter_at_once() {
        let mut node = Node::new(Timing::default(), Role::Leader);
        assert_eq!([node.probe(2, 1), node.probe(3, 1), node.probe(4, 400)], [350; 3]);
        let round_trip = Some(Duration::from_millis(200));
        assert_eq!(node.observe(Observation::Response { peer: 3, round_trip }), 800);
        node.1 += MEASUREMENT_TTL;
        assert_eq!(node.probe(2, 1), 350);
    }

    #[test]
    fn failed_elections_double_the_timeout_until_a_term_is_established() {
        let mut node = Node::new(Timing::default(), FOLLOWER);
        let timeouts = [2, 3, 3, 4, 5, 6, 7].map(|term| node.enter(term, false, Role::Electing));
        assert_eq!(timeouts, [150, 150, 150, 300, 600, 1_200, 2_000]);
        assert_eq!(node.enter(7, true, FOLLOWER), 150);
    }

    #[test]
    fn slow_disks_lengthen_only_a_running_election() {
        let mut node = Node::new(Timing::default(), FOLLOWER);
        assert_eq!(node.observe(Observation::Disks { latency: Duration::from_secs(1) }), 150);
        assert_eq!(node.observe(Observation::DiskWaitBegan), 150_000);
        assert_eq!(node.observe(Observation::DiskWaitEnded), 150);
        assert_eq!([Role::Electing, FOLLOWER].map(|role| node.enter(2, false, role)), [6_000; 2]);
        assert_eq!(node.enter(2, true, FOLLOWER), 150);
    }

    #[test]
    fn explicit_timeout_binds_followers() {
        let timing = Timing { election_min_ms: 200, election_max_ms: 300, ..Timing::default() };
        let mut node = Node::new(timing, FOLLOWER);
        assert_eq!(node.probe(2, 200), 300);
        assert_eq!(node.enter(2, true, Role::Leader), 800);
    }

    #[test]
    fn only_sustained_round_trips_of_responding_members_are_reported() {
        let mut node = Node::new(Timing::default(), FOLLOWER);
        for (peer, ms) in [(2, 1), (2, 90), (2, 50), (2, 60), (3, 500), (4, 1)] {
            node.probe(peer, ms);
        }
        node.observe(Observation::Probe { peer: 4, round_trip: None });
        assert_eq!(node.0.round_trips(node.1), [(2, Some(Duration::from_millis(50))), (3, None)].into());
        assert_eq!(node.0.round_trips(node.1 + 2 * RESPONDING_FOR), [].into(), "the next probes hang");
    }
}
