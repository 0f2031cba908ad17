//! Handles the requests that a copy receives from the shard's other copies.
//!
//! The primary may ask this copy to:
//! - adopt an epoch;
//! - apply changes that make this copy equal to the primary's copy (*align*);
//! - start being filled;
//! - store forwarded writes.
//!
//! This copy may also be the source for filling another copy. That other copy then asks for ranges of keys.

use mutants::{Mutant, is_on};
use ruvector_cluster_protocol::ids::{Epoch, Position};

use super::copy::{CopyState, Stream};
use super::output::Output;
use super::store::StoreAction;
use super::wire::{Alignment, Answer, LogEntry, OwnRange, Request};
use super::writers::WriterTable;
use super::{Replica, Then, Ticket};

impl Replica {
    pub(super) fn on_request(&mut self, ticket: Ticket, request: Request) {
        if !request.is_intact() {
            return self.out.push(Output::Answer { ticket, answer: Answer::Damaged });
        }
        // A rolled-back copy poses as missing, so that no primary counts it or fills another copy from it.
        if self.is_set_back() {
            return self.out.push(Output::Answer { ticket, answer: Answer::NoCopy });
        }
        if self.store_is_failing() && (self.copy.is_some() || self.is_unread()) {
            return self.answer_while_failing(ticket, &request);
        }
        let Some(copy) = &self.copy else {
            return self.out.push(Output::Answer { ticket, answer: Answer::NoCopy });
        };
        let epoch = request.epoch();
        if epoch < copy.adopted && !is_on(Mutant::EpochUnchecked) {
            // Even this response waits for the disk, so that a restart can't take the higher epoch back.
            let answer = Answer::StaleEpoch { epoch: copy.adopted };
            return self.answer_when_durable(ticket, answer);
        }
        let answer = match request {
            Request::Adopt { marks, .. } => self.on_adopt(epoch, &marks),
            Request::Align { alignment, .. } => self.on_align(epoch, alignment),
            Request::Open { base, writers, .. } => self.on_open(epoch, base, writers),
            Request::Forward { prev, writes, .. } => self.on_forward(epoch, prev, writes),
            Request::Chunk { base, after, max_bytes, have, .. } => {
                let until = have.as_ref().and_then(|have| have.upto.clone());
                let max_bytes = max_bytes.min(self.limits.chunk_bytes);
                let range = StoreAction::ReadChunk { after, until, max_bytes };
                return self.on_chunk_request(ticket, epoch, base, range, have);
            }
        };
        self.answer_when_durable(ticket, answer);
    }

    /// Sends the response once all earlier store actions are durable, since it may depend on any of them.
    fn answer_when_durable(&mut self, ticket: Ticket, answer: Answer) {
        match self.ops.back_mut() {
            Some(op) if !is_on(Mutant::EpochNotStored) => op.answers.push((ticket, answer)),
            Some(_) | None => self.out.push(Output::Answer { ticket, answer }),
        }
    }

    /// Adopts `epoch`, unless it is adopted already. It must not be below the adopted one.
    pub(super) fn adopt(&mut self, epoch: Epoch) {
        if self.copy.as_ref().is_some_and(|copy| copy.adopted < epoch) {
            self.step_down();
            self.fill = None;
            self.store(StoreAction::Adopt(epoch), Then::Nothing);
        }
    }

    /// Builds the response with the copy's last position. `epoch` is the request's, and is already adopted.
    fn have(&self, epoch: Epoch) -> Answer {
        let copy = self.copy.as_ref();
        copy.map_or(Answer::NoCopy, |copy| Answer::Have { epoch, last: copy.last(), full: copy.full })
    }

    fn gap(&self) -> Answer {
        let copy = self.copy.as_ref();
        copy.map_or(Answer::NoCopy, |copy| Answer::Gap { epoch: copy.adopted, last: copy.last() })
    }

    fn on_adopt(&mut self, epoch: Epoch, marks: &[Position]) -> Answer {
        self.adopt(epoch);
        if let Some(last) = marks.last() {
            self.on_primary_position(*last);
        }
        let Some(copy) = &mut self.copy else { return Answer::NoCopy };
        let common = copy.tail.common_with(marks);
        let tail = common.map(|common| copy.tail.entries_after(common).cloned().collect());
        // The copy's whole log is part of the primary's, so it needs no alignment.
        copy.aligned |= copy.full && common == Some(copy.last());
        Answer::Adopted { epoch, last: copy.last(), full: copy.full, common, tail: tail.unwrap_or_default() }
    }

    fn on_align(&mut self, epoch: Epoch, alignment: Alignment) -> Answer {
        let Some(copy) = &self.copy else { return Answer::NoCopy };
        // Only a full replica can be aligned, and only by the primary whose epoch it has adopted.
        if !is_adopted(copy, epoch) || !copy.full || self.lead.is_some() {
            return self.gap();
        }
        // A late duplicate must not undo later writes. Its `expect` no longer matches, which identifies it.
        let follows =
            alignment.tail.last().map_or(alignment.common, |entry| entry.position) == alignment.last;
        if copy.last() == alignment.expect && alignment.common.n >= copy.tail.floor.n && follows {
            self.store(StoreAction::Align(alignment), Then::Nothing);
            return self.have(epoch);
        }
        // If the first response was lost, the repeated request finds its work done.
        if copy.aligned && copy.last() == alignment.last { self.have(epoch) } else { self.gap() }
    }

    fn on_open(&mut self, epoch: Epoch, base: Position, writers: WriterTable) -> Answer {
        let assignment = self.assignment.as_ref().filter(|assignment| assignment.epoch == epoch);
        if assignment.is_none_or(|assignment| assignment.in_sync.contains(&self.node)) || self.lead.is_some()
        {
            // An in-sync copy is never emptied. The assignment must first show that this copy is out of sync.
            return Answer::NotYet { epoch };
        }
        self.adopt(epoch);
        let Some(copy) = &mut self.copy else { return Answer::NoCopy };
        let stream = Stream { epoch, base };
        // A duplicate must not restart the fill.
        if copy.stream == Some(stream) {
            return self.have(epoch);
        }
        // This is a late request for an earlier stream, which would move the log backwards.
        if copy.last().epoch == epoch && base.n < copy.last().n {
            return self.gap();
        }
        copy.stream = Some(stream);
        self.on_primary_position(base);
        self.begin_fill(stream);
        let writers = if is_on(Mutant::FillForgetsWriters) { WriterTable::default() } else { writers };
        self.store(StoreAction::BeginFill { base, writers }, Then::Nothing);
        self.have(epoch)
    }

    fn on_forward(&mut self, epoch: Epoch, prev: Position, mut writes: Vec<LogEntry>) -> Answer {
        let Some(copy) = &mut self.copy else { return Answer::NoCopy };
        let last = copy.last();
        let streams = copy.full || copy.stream.is_some_and(|stream| stream.epoch == epoch);
        let chained =
            (prev.n + 1..).zip(&writes).all(|(n, entry)| entry.write.position == Position { epoch, n });
        // Within an epoch, a repeated batch may overlap the log. The epoch's first batch must continue it
        // exactly.
        let follows = if last.epoch == epoch { prev.n <= last.n } else { prev == last };
        if !is_adopted(copy, epoch) || !streams || !chained || !follows || self.lead.is_some() {
            if copy.adopted == epoch && !copy.full {
                // The stream has a gap, so the primary has to open another one.
                copy.stream = None;
                self.fill = None;
            }
            return self.gap();
        }
        copy.aligned |= copy.full;
        // The log has the overlap already (invariant 2 of the replica).
        writes.retain(|entry| entry.write.position.n > last.n);
        if !writes.is_empty() {
            self.store(StoreAction::Append(writes), Then::Nothing);
        }
        self.have(epoch)
    }

    fn on_chunk_request(
        &mut self,
        ticket: Ticket,
        epoch: Epoch,
        base: Position,
        range: StoreAction,
        have: Option<Box<OwnRange>>,
    ) {
        // The requester gets only the writes after `base` forwarded, so its source must have all up to
        // `base`, and none that the primary lacks.
        let ready = self.copy.as_ref().is_some_and(|copy| {
            let prefix = copy.is_prefix_in(epoch) || (self.lead.is_some() && copy.adopted == epoch);
            prefix && copy.last().n >= base.n
        });
        if !ready {
            return self.answer_when_durable(ticket, Answer::NotYet { epoch });
        }
        self.store(range, Then::ServeChunk { ticket, epoch, have });
    }
}

/// Whether the copy has adopted `epoch`.
fn is_adopted(copy: &CopyState, epoch: Epoch) -> bool {
    copy.adopted == epoch || (is_on(Mutant::EpochUnchecked) && copy.adopted > epoch)
}
