//! Fills a copy with a shard's data. An *entry* is a key with its stamp and value. The copy pulls the missing entries from a
//! source copy, one key range at a time. Meanwhile the primary forwards every new write to the copy, in order and without gaps.
//! That sequence of writes is the *stream*.
//!
//! A fill starts over after a gap in the stream, after a restart, and in a new epoch. The entries that the copy already has are
//! then compared with the source's entries (see the module `compare`). So the fill skips existing data, and does not need to
//! persist its progress.
//!
//! The copy ends up equal to the source even though the copy keeps the matching entries instead of pulling them again. The proof
//! uses these names:
//! - `V(k, x)`: the value of key `k` according to the primary's log up to position `x`.
//! - `base`: the position after which the stream starts. The copy applies forwarded writes in order, and a pulled range doesn't
//!   overwrite them.
//! - `at`: the source's position when it read the range that contains `k`. So the source has `V(k, at)`, and `at >= base`.
//! - `last`: the copy's position when the fill ends. The fill ends only when `last >= at`.
//! - `L(k)`: the copy's own entry for `k`, as read for the comparison. The entry may be absent.
//! - `p`: the copy's position when `L(k)` was read.
//!
//! Assume that `L(k)` equals the source's entry, so that the copy keeps `L(k)`. In each of the three possible cases, the copy
//! ends with `V(k, last)`:
//! - If a write of `k` was forwarded between `base` and `p`, then `L(k) = V(k, p)`, and the writes forwarded after `p` bring the
//!   entry to `V(k, last)`.
//! - Otherwise, if a write of `k` is forwarded after `p`, the last such write sets the entry to `V(k, last)`.
//! - Otherwise `k` was not written between `base` and `last`, so `L(k) = V(k, at) = V(k, base) = V(k, last)`.
//!
//! The last case relies on `last >= at`. So the fill always waits until the copy reaches the position `at`. That applies even if
//! the source sent no entries because the range is identical (the response `same`). The proof holds however long ago `L(k)` was
//! read, and however late the source's response arrives, provided that the read happened during the current stream. Entries that
//! were read during an earlier stream are not used.
//!
//! A forwarded delete leaves a tombstone, so that a pulled range doesn't bring the key back. Tombstones are not compared. A
//! pulled range does overwrite a tombstone from an earlier stream, since only keys with a stamp from the current stream are
//! protected. All tombstones are dropped when the fill ends.
//!
//! The source returns a range's entries as a *chunk*. Each request limits the chunk's size with `max_bytes`, which starts at
//! 64 KiB, and adapts between 16 KiB and 1 MiB so that a chunk takes about a second.
//!
//! Comparing an equal range costs one read on each side, and about 150 bytes of traffic. A differing range adds a request, a
//! second read at the source, and 11 bytes per entry.
//!
//! Bounds:
//! - At most one request to the source, one local read and two local writes of pulled ranges are in flight.
//! - `Limits::chunk_bytes` limits how much each side reads at a time. If the source has more data in the range, its response
//!   covers only the start of the range.
//! - The amount of data in a response adapts to the speed of the network link (see the module `pace`).
//! - Comparing a range sends only a hash. So a compared range may be as large as `chunk_bytes`, even on a slow link.

use std::collections::VecDeque;

use ruvector_cluster_protocol::ids::Position;
use ruvector_cluster_protocol::wire::{NodeAddr, Phase, Role};

use super::compare::{Damaged, Own};
use super::copy::Stream;
use super::digest::Digest;
use super::store::StoreAction;
use super::wire::{Answer, Chunk, Request, SameRun};
use super::{CallId, Key, OpId, Replica, Then};

/// The next range is requested only while fewer than this many ranges are being stored.
const MAX_STORING: usize = 2;
/// After this many unanswered requests, the next one omits the local range, in case the source's build can't compare ranges.
const MAX_UNANSWERED: u32 = 3;
/// A call times out after this many times `silence_ms`. The transport should end it earlier, but a slow link needs time.
const WAIT_SILENCES: u64 = 65;
/// A call that fails sooner than this, in milliseconds, says nothing about the speed of the link.
const MIN_LATE_MS: u64 = 1_000;
/// After this many consecutive corrupted responses, the migration is reported as broken.
const MAX_DAMAGED: u32 = 3;

/// The progress of a fill during one stream of forwarded writes.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(super) struct Fill {
    stream: Stream,
    /// The last key of the ranges that are done or being stored; `None` at the beginning.
    after: Option<Key>,
    /// All ranges are done or being stored.
    all_ranges: bool,
    own: Own,
    /// How many bytes of the local copy to read for the next range.
    range_bytes: u64,
    /// The request in flight, and when it was sent.
    call: Option<(CallId, u64)>,
    /// The last request described the local range, so the response may refer to it.
    is_compared: bool,
    /// The ranges that are being stored: the last action of each, and its size in bytes.
    storing: VecDeque<(OpId, u64)>,
    /// The highest position at which a source read a range. Until the stream reaches it, ranges may contain writes that have not
    /// been forwarded yet.
    sources_at: Position,
    quiet_until_ms: u64,
    unanswered: u32,
    damaged: u32,
    bytes_done: u64,
    source_bytes: Option<u64>,
}

impl Fill {
    /// Returns the bytes of the ranges that are complete and durable.
    pub(super) fn bytes_done(&self) -> u64 {
        self.bytes_done
    }

    /// Returns the source's size according to its last response, or the bytes done once all ranges are complete.
    pub(super) fn bytes_total(&self) -> Option<u64> {
        let is_all = self.all_ranges && self.storing.is_empty();
        if is_all { Some(self.bytes_done) } else { self.source_bytes.map(|bytes| bytes.max(self.bytes_done)) }
    }

    /// Whether several consecutive responses were corrupted.
    pub(super) fn is_damaged(&self) -> bool {
        self.damaged >= MAX_DAMAGED
    }
}

impl Replica {
    pub(super) fn begin_fill(&mut self, stream: Stream) {
        let is_blank = self.copy.as_ref().is_some_and(|copy| copy.blank);
        let range_bytes = self.fill_pace.bytes();
        self.filled_bytes = None;
        self.fill = Some(Fill {
            stream,
            after: None,
            all_ranges: false,
            own: if is_blank { Own::Nothing } else { Own::Unread },
            range_bytes,
            call: None,
            is_compared: false,
            storing: VecDeque::new(),
            sources_at: stream.base,
            quiet_until_ms: 0,
            unanswered: 0,
            damaged: 0,
            bytes_done: 0,
            source_bytes: None,
        });
    }

    /// Requests the next range, or completes the fill.
    pub(super) fn pump_fill(&mut self) {
        let source = self.fill_source();
        let (Some(fill), Some(copy)) = (&mut self.fill, &self.copy) else { return };
        let now_ms = self.out.now_ms;
        let wait_ms = self.limits.silence_ms.saturating_mul(WAIT_SILENCES);
        if fill.call.is_some_and(|(_, sent_ms)| now_ms >= sent_ms.saturating_add(wait_ms)) {
            fill.call = None;
        }
        if fill.call.is_some() || fill.storing.len() >= MAX_STORING || now_ms < fill.quiet_until_ms {
            return;
        }
        if fill.all_ranges {
            // A range may contain writes that the stream has not delivered yet (`last >= at` in the proof
            // above).
            if fill.storing.is_empty() && copy.last().n >= fill.sources_at.n {
                self.filled_bytes = Some(fill.bytes_done);
                self.fill = None;
                self.store(StoreAction::EndFill, Then::Nothing);
            }
            return;
        }
        let Some(to) = source else { return };
        let after = fill.after.clone();
        match &fill.own {
            Own::Reading(_) => {}
            Own::Unread => {
                let range = StoreAction::ReadChunk { after, until: None, max_bytes: fill.range_bytes };
                let op = self.store(range, Then::CompareOwn);
                if let Some(fill) = &mut self.fill {
                    fill.own = Own::Reading(op);
                }
            }
            own @ (Own::Read(_) | Own::Nothing) => {
                let Stream { epoch, base } = fill.stream;
                let have = if fill.unanswered < MAX_UNANSWERED { own.range() } else { None };
                fill.is_compared = have.is_some();
                // The response to a single digest for the whole range is small.
                let has_one_digest = have.as_ref().is_some_and(|have| have.entries.is_none());
                let max_bytes = if has_one_digest { fill.range_bytes } else { self.fill_pace.bytes() };
                let request = Request::Chunk { epoch, base, after, max_bytes, have };
                fill.call = Some((self.out.send(to, request), now_ms));
            }
        }
    }

    /// Returns the node to pull from. A learner copy uses its migration's source while the migration is copying. A replica that
    /// left the in-sync set uses its primary.
    fn fill_source(&self) -> Option<NodeAddr> {
        let assignment = self.assignment.as_ref()?;
        let source = match assignment.role {
            Role::Learner => {
                let copying = assignment.migration_to(&self.node, &[Phase::Copying, Phase::Admitting])?;
                copying.source.as_ref().or_else(|| assignment.primary())
            }
            Role::Replica => assignment.primary(),
            Role::Primary | Role::Retiring => None,
        };
        source.filter(|source| source.node != self.node).cloned()
    }

    pub(super) fn is_fill_call(&self, call: CallId) -> bool {
        self.fill.as_ref().and_then(|fill| fill.call).is_some_and(|(waiting, _)| waiting == call)
    }

    pub(super) fn on_fill_failed(&mut self) {
        let took_ms = self.end_fill_call();
        let Some(fill) = &mut self.fill else { return };
        // A quick failure may mean that the source's build rejects the comparison (`MAX_UNANSWERED`).
        if took_ms < MIN_LATE_MS {
            fill.unanswered = fill.unanswered.saturating_add(1);
            return;
        }
        // The response took too long, so the next request asks for less.
        self.fill_pace.failed(fill.range_bytes.max(self.fill_pace.bytes()));
        fill.range_bytes = self.fill_pace.bytes();
        if matches!(fill.own, Own::Read(_)) {
            fill.own = Own::Unread;
        }
    }

    /// Ends the request in flight, and returns how long it took.
    fn end_fill_call(&mut self) -> u64 {
        let now_ms = self.out.now_ms;
        let Some(fill) = &mut self.fill else { return 0 };
        fill.quiet_until_ms = now_ms.saturating_add(self.limits.retry_ms);
        fill.call.take().map_or(0, |(_, sent_ms)| now_ms.saturating_sub(sent_ms))
    }

    pub(super) fn on_fill_answer(&mut self, answer: Answer) {
        let took_ms = self.end_fill_call();
        let Some(fill) = &mut self.fill else { return };
        let in_stream = fill.stream.epoch;
        let accepted = match answer {
            Answer::Chunk { epoch, chunk, same, digest } if epoch == in_stream => {
                self.fill_pace.moved(chunk.size_bytes(), took_ms);
                fill.range_bytes = self.fill_pace.bytes();
                self.take_chunk(chunk, &same, digest)
            }
            Answer::Same { epoch, upto, at, total_bytes } if epoch == in_stream => {
                let same = fill.is_compared.then(|| fill.own.same(upto.as_ref())).ok_or(Damaged).flatten();
                fill.range_bytes = fill.range_bytes.saturating_mul(2).min(self.limits.chunk_bytes);
                same.map(|bytes| self.store_range(Vec::new(), upto, at, bytes, total_bytes))
            }
            Answer::Differs { epoch } if epoch == in_stream => {
                let differs = fill.is_compared.then(|| fill.own.differs()).ok_or(Damaged).flatten();
                if differs.is_ok() && fill.range_bytes > self.fill_pace.bytes() {
                    // The range exceeds this link's transfer size, so compare only its first part.
                    fill.range_bytes = self.fill_pace.bytes();
                    fill.own = Own::Unread;
                }
                differs
            }
            // After any other response the request is retried later. A higher epoch ends this stream.
            _ => return,
        };
        let Some(fill) = &mut self.fill else { return };
        fill.unanswered = 0;
        match accepted {
            Ok(()) => (fill.damaged, fill.quiet_until_ms) = (0, 0),
            Err(Damaged) => fill.damaged = fill.damaged.saturating_add(1),
        }
    }

    fn take_chunk(&mut self, chunk: Chunk, same: &[SameRun], digest: Digest) -> Result<(), Damaged> {
        let Some(fill) = &mut self.fill else { return Ok(()) };
        let is_intact = digest == Digest::of_chunk(&chunk, same);
        let is_asked_for = chunk.after == fill.after && (fill.is_compared || same.is_empty());
        if !is_intact || !is_asked_for || !is_range(&chunk) {
            return Err(Damaged);
        }
        let (upto, at, total_bytes) = (chunk.upto.clone(), chunk.at, chunk.total_bytes);
        let (parts, bytes) = fill.own.parts(chunk, same)?;
        self.store_range(parts, upto, at, bytes, total_bytes);
        Ok(())
    }

    /// Stores `parts`, after which the range up to `upto` equals the source's.
    fn store_range(
        &mut self,
        parts: Vec<Chunk>,
        upto: Option<Key>,
        at: Position,
        bytes: u64,
        total_bytes: Option<u64>,
    ) {
        let Some(fill) = &mut self.fill else { return };
        let Stream { epoch, base } = fill.stream;
        fill.own.done(upto.as_ref());
        fill.sources_at = fill.sources_at.max(at);
        fill.source_bytes = total_bytes.or(fill.source_bytes);
        fill.all_ranges = upto.is_none();
        fill.after = upto;
        let count = parts.len();
        for (chunk, nth) in parts.into_iter().zip(1..) {
            let then = if nth == count { Then::RangeFilled } else { Then::Nothing };
            let chunk = Chunk { total_bytes: None, ..chunk };
            let op = self.store(StoreAction::FillRange { epoch, base, chunk }, then);
            if let Some(fill) = self.fill.as_mut().filter(|_| nth == count) {
                fill.storing.push_back((op, bytes));
            }
        }
        // An identical range needs no store action, so it is complete at once.
        if let Some(fill) = self.fill.as_mut().filter(|_| count == 0) {
            fill.bytes_done = fill.bytes_done.saturating_add(bytes);
        }
    }

    pub(super) fn on_range_filled(&mut self, op: OpId) {
        let Some(fill) = &mut self.fill else { return };
        if let Some((_, bytes)) = fill.storing.pop_front_if(|(storing, _)| *storing == op) {
            fill.bytes_done = fill.bytes_done.saturating_add(bytes);
        }
    }

    /// Accepts a range read from the local copy, unless it was read for an earlier stream.
    pub(super) fn on_own_read(&mut self, op: OpId, chunk: Chunk) {
        if let Some(fill) = self.fill.as_mut().filter(|fill| fill.own == Own::Reading(op)) {
            fill.own = Own::read(chunk);
        }
    }
}

/// Whether the entries are in ascending order and within the range, as stores require.
fn is_range(chunk: &Chunk) -> bool {
    let keys = || chunk.writes.iter().map(|write| &write.key);
    let begins = chunk.after.as_ref().is_none_or(|after| keys().next().is_none_or(|first| after < first));
    let ends = chunk.upto.as_ref().is_none_or(|upto| keys().next_back().is_none_or(|last| last <= upto));
    let moves = chunk.after.as_ref().zip(chunk.upto.as_ref()).is_none_or(|(after, upto)| after < upto);
    begins && ends && moves && keys().is_sorted_by(|a, b| a < b)
}
