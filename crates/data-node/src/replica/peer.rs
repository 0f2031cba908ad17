//! Tracks one other copy (a *peer*) for a shard's primary. The primary records how up to date the peer is, and whether it
//! responds. The primary has at most one request in flight to each peer.

use ruvector_cluster_protocol::ids::{Epoch, Incarnation, Position};
use ruvector_cluster_protocol::wire::NodeAddr;

use super::fencing::Confirmations;
use super::pace::TransferSize;
use super::wire::{Alignment, Answer};
use super::{CallId, Limits, OpId};

/// A request's timeout is extended by its size, at this rate in bytes per millisecond, if the copy is required.
const REQUIRED_BYTES_PER_MS: u64 = 4 << 10;
/// The rate for any other copy, which may have a slow link.
const SLOWEST_BYTES_PER_MS: u64 = 32;

/// The stage of bringing a peer up to date, which determines the next request.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(super) enum PeerState {
    /// The peer's state is unknown. The primary asks it to adopt the epoch and return its position.
    Probe,
    /// The primary is reading the keys in which the peer may differ.
    Reading(OpId),
    /// The primary sends the changes that make the peer equal.
    Align(Box<Alignment>),
    /// The primary asks the peer to start a fill with this base.
    Opening(Position),
    /// The peer receives the stream of writes.
    Stream,
}

/// The state of one copy in one epoch of this primary.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(super) struct Peer {
    pub(super) at: NodeAddr,
    pub(super) incarnation: Incarnation,
    pub(super) down: bool,
    /// Its node has probably failed.
    pub(super) is_suspected: bool,
    /// The link to its node loses packets.
    pub(super) is_lossy: bool,
    /// Its node is slow, so it is in sync only if the shard needs it.
    pub(super) is_set_aside: bool,
    pub(super) confirmations: Confirmations,
    /// It is a migration's target that is not in sync yet.
    pub(super) learner: bool,
    pub(super) state: PeerState,
    /// Its last position on disk while it streams. Before that, the position with which its stream will begin.
    pub(super) acked: Position,
    pub(super) full: bool,
    /// It can't be aligned, and has to be filled once no write needs it.
    pub(super) unfit: bool,
    /// It responded that it isn't full. Its store may only be failing temporarily, so it is probed again before it is filled.
    pub(super) probe_again: bool,
    /// The request in flight, and when it was sent.
    pub(super) call: Option<(CallId, u64)>,
    /// When the first request since its last response was sent.
    pub(super) silent_since_ms: Option<u64>,
    /// When it stopped streaming.
    pub(super) unsettled_since_ms: u64,
    pub(super) quiet_until_ms: u64,
    pub(super) sent_ms: u64,
    /// The transfer size for its link.
    pub(super) pace: TransferSize,
    /// Bytes of the last request.
    sent_bytes: u64,
    /// Whether the copy was required when the last request was sent.
    was_required: bool,
    /// The timeout extension for the data sent since its last response.
    transfer_ms: u64,
}

/// What a peer's response means for the primary.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Learned {
    /// At most the peer's state has changed.
    Progress,
    /// There is a higher epoch, so this copy is no longer primary.
    Deposed,
    /// The logs diverge after `common`. The primary has to read the affected keys.
    Differs { last: Position, common: Position, tail: Vec<super::tail::TailEntry> },
}

impl Peer {
    pub(super) fn new(at: NodeAddr, incarnation: Incarnation, now_ms: u64, pace: TransferSize) -> Self {
        Self {
            at,
            incarnation,
            down: false,
            is_suspected: false,
            is_lossy: false,
            is_set_aside: false,
            confirmations: Confirmations::default(),
            learner: false,
            state: PeerState::Probe,
            acked: Position::default(),
            full: false,
            unfit: false,
            probe_again: false,
            call: None,
            silent_since_ms: None,
            unsettled_since_ms: now_ms,
            quiet_until_ms: 0,
            sent_ms: now_ms,
            pace,
            sent_bytes: 0,
            was_required: false,
            transfer_ms: 0,
        }
    }

    /// Whether its acknowledgements count.
    pub(super) fn is_settled(&self) -> bool {
        self.full && self.state == PeerState::Stream
    }

    /// Whether it has left requests unanswered for too long.
    pub(super) fn is_silent(&self, now_ms: u64, limits: &Limits) -> bool {
        self.silent_since_ms.is_some_and(|since| now_ms >= self.deadline_ms(since, limits))
    }

    /// Whether the request in flight has timed out.
    pub(super) fn is_late(&self, now_ms: u64, limits: &Limits) -> bool {
        self.call.is_some_and(|(_, sent_ms)| now_ms >= self.deadline_ms(sent_ms, limits))
    }

    fn deadline_ms(&self, since_ms: u64, limits: &Limits) -> u64 {
        since_ms.saturating_add(limits.silence_ms).saturating_add(self.transfer_ms)
    }

    /// Whether it may stay in the in-sync set.
    pub(super) fn is_fit(&self, now_ms: u64, limits: &Limits) -> bool {
        !self.is_awaited_suspect() && self.is_fit_despite_suspicion(now_ms, limits)
    }

    /// Like [`Peer::is_fit`], but a suspected peer counts as fit until it times out.
    pub(super) fn is_fit_despite_suspicion(&self, now_ms: u64, limits: &Limits) -> bool {
        !self.is_silent(now_ms, limits) && !self.has_failed(now_ms, limits)
    }

    /// Like [`Peer::is_fit`], but a peer that is only slow to store gets more time. Its node still responds, so it delays no read.
    pub(super) fn is_fit_despite_slowness(&self, now_ms: u64, limits: &Limits) -> bool {
        let is_overdue = |since_ms: u64| {
            now_ms >= since_ms.saturating_add(limits.needed_silence_ms).saturating_add(self.transfer_ms)
        };
        !self.is_awaited_suspect()
            && !self.silent_since_ms.is_some_and(is_overdue)
            && !self.has_failed(now_ms, limits)
    }

    fn is_awaited_suspect(&self) -> bool {
        self.is_suspected && (self.silent_since_ms.is_some() || self.confirmations.is_awaited())
    }

    /// Whether it is down, confirms no reads, or doesn't become equal to the primary.
    fn has_failed(&self, now_ms: u64, limits: &Limits) -> bool {
        let is_settling = now_ms < self.unsettled_since_ms.saturating_add(limits.settle_ms);
        self.down
            || self.unfit
            || self.confirmations.have_failed(now_ms, limits.silence_ms.saturating_add(self.transfer_ms))
            || !(self.is_settled() || is_settling)
    }

    /// Whether it has to be filled. A `required` copy never is, since that would discard a copy that counts as in sync.
    pub(super) fn is_to_fill(&self, required: bool) -> bool {
        !required && ((self.unfit && !self.probe_again) || (self.learner && !self.full))
    }

    /// Records that a request with `bytes` of keys and values was sent. `required` is whether writes wait for the copy.
    pub(super) fn sent(&mut self, call: CallId, now_ms: u64, bytes: u64, required: bool) {
        self.call = Some((call, now_ms));
        self.sent_ms = now_ms;
        self.silent_since_ms.get_or_insert(now_ms);
        (self.sent_bytes, self.was_required) = (bytes, required);
        let bytes_per_ms = if required { REQUIRED_BYTES_PER_MS } else { SLOWEST_BYTES_PER_MS };
        self.transfer_ms = self.transfer_ms.max(bytes / bytes_per_ms);
    }

    pub(super) fn failed(&mut self, now_ms: u64, limits: &Limits) {
        // An immediately refused connection says nothing about the speed of the link.
        if self.call.take().is_some_and(|(_, sent_ms)| now_ms >= sent_ms.saturating_add(limits.silence_ms)) {
            self.pace.failed(self.sent_bytes);
        }
        self.quiet_until_ms = now_ms.saturating_add(limits.retry_ms);
        // A forward can simply be repeated. After any other lost request, the peer's state is unknown.
        if self.state != PeerState::Stream {
            self.state = PeerState::Probe;
        }
    }

    /// Schedules another probe after `wait_ms`.
    pub(super) fn probe(&mut self, now_ms: u64, wait_ms: u64) {
        if self.is_settled() {
            self.unsettled_since_ms = now_ms;
        }
        self.state = PeerState::Probe;
        self.quiet_until_ms = now_ms.saturating_add(wait_ms);
    }

    fn streams(&mut self, last: Position, full: bool) {
        self.state = PeerState::Stream;
        self.acked = last;
        self.full = full;
        self.unfit &= !full;
    }

    /// Processes the response to the request in flight. `reachable` returns whether the primary's buffer has all writes after a
    /// position.
    pub(super) fn learn(
        &mut self,
        epoch: Epoch,
        answer: Answer,
        now_ms: u64,
        limits: &Limits,
        reachable: impl Fn(Position) -> bool,
    ) -> Learned {
        if answer == Answer::Damaged {
            // The request is retried, but a copy that receives only corrupted messages counts as unresponsive.
            self.failed(now_ms, limits);
            return Learned::Progress;
        }
        if let Some((_, sent_ms)) = self.call.take() {
            self.pace.moved(self.sent_bytes, now_ms.saturating_sub(sent_ms));
        }
        self.silent_since_ms = None;
        self.transfer_ms = 0;
        match answer {
            Answer::StaleEpoch { epoch: higher } if higher > epoch => return Learned::Deposed,
            Answer::Adopted { epoch: adopted, last, full, common, tail } if adopted == epoch => {
                return self.adopted(last, full, common, tail, reachable);
            }
            Answer::Have { epoch: adopted, last, full } if adopted == epoch => {
                match &self.state {
                    PeerState::Opening(base) if *base == last => self.streams(last, full),
                    PeerState::Align(alignment) if alignment.last == last => self.streams(last, full),
                    PeerState::Stream if last >= self.acked => {
                        self.streams(last, full);
                        // Its acknowledgements no longer count. Once its store works again it may continue with this stream.
                        self.unfit |= !full && (self.was_required || !self.learner);
                        self.probe_again |= self.unfit;
                    }
                    // The position is not the one that the request should have led to, so the logs are
                    // compared again.
                    _ => self.probe(now_ms, limits.retry_ms),
                }
            }
            _ => {
                // The peer refused a fill, perhaps because it doesn't need one.
                self.probe_again |= matches!(self.state, PeerState::Opening(_));
                self.probe(now_ms, limits.retry_ms);
            }
        }
        Learned::Progress
    }

    fn adopted(
        &mut self,
        last: Position,
        full: bool,
        common: Option<Position>,
        tail: Vec<super::tail::TailEntry>,
        reachable: impl Fn(Position) -> bool,
    ) -> Learned {
        // An in-sync copy that lacks writes it acknowledged was rolled back. It is aligned in one step, so that it can't pass its
        // checkpoint while it still lacks later writes.
        let has_regressed = self.was_required && last.n < self.acked.n;
        match common {
            Some(common)
                if full && common == last && tail.is_empty() && reachable(last) && !has_regressed =>
            {
                self.streams(last, true);
                Learned::Progress
            }
            Some(common) if full => Learned::Differs { last, common, tail },
            _ => {
                // The peer is not full, or the tails have no position in common, so only a fill can repair
                // it.
                self.full = false;
                self.unfit = true;
                self.probe_again = self.was_required;
                self.state = PeerState::Probe;
                Learned::Progress
            }
        }
    }
}
