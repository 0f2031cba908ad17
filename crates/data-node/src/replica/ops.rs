//! Tracks the store actions that a replica has in flight, and continues the work that waits for each of them.

use ruvector_cluster_protocol::ids::{Epoch, NodeId, Position};

use super::copy::CopyState;
use super::output::Output;
use super::store::{StoreAction, StoreResult};
use super::wire::{Alignment, Answer, OwnRange};
use super::{OpId, Replica, Ticket, compare};

/// The continuation to run once a store action is durable.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(super) enum Then {
    Nothing,
    /// Start leading this epoch, which is now adopted.
    Lead {
        epoch: Epoch,
        /// The previously adopted epoch.
        before: Epoch,
    },
    /// Align a peer, using the entries that were read.
    Align {
        node: NodeId,
        expect: Position,
        common: Position,
        /// The number of keys requested.
        keys: usize,
    },
    /// Respond to a chunk request with the range that was read, or with its difference from the requester's range.
    ServeChunk {
        ticket: Ticket,
        epoch: Epoch,
        have: Option<Box<OwnRange>>,
    },
    /// Compare the range that was read from the local copy with the source.
    CompareOwn,
    RangeFilled,
}

impl Then {
    /// Returns the ticket of the chunk request that waits for the action, if any.
    pub(super) fn chunk_request(&self) -> Option<Ticket> {
        match self {
            Self::ServeChunk { ticket, .. } => Some(*ticket),
            Self::Nothing | Self::Lead { .. } | Self::Align { .. } | Self::CompareOwn | Self::RangeFilled => {
                None
            }
        }
    }
}

/// A store action in flight.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(super) struct Op {
    id: OpId,
    /// The copy's last position after the action.
    pub(super) last: Position,
    pub(super) then: Then,
    /// Responses to send once the action is durable.
    pub(super) answers: Vec<(Ticket, Answer)>,
}

impl Replica {
    /// Emits a store action, and applies it to the in-memory state of the copy.
    pub(super) fn store(&mut self, action: StoreAction, then: Then) -> OpId {
        match (&action, &mut self.copy) {
            (StoreAction::Create, copy) => *copy = Some(CopyState::empty()),
            (StoreAction::Delete, copy) => *copy = None,
            (action, Some(copy)) => copy.apply(action),
            (_, None) => {}
        }
        let last = self.copy.as_ref().map_or(Position::default(), CopyState::last);
        let id = OpId(self.out.next());
        self.ops.push_back(Op { id, last, then, answers: Vec::new() });
        self.out.push(Output::Store { op: id, action });
        id
    }

    pub(super) fn on_stored(&mut self, id: OpId, result: StoreResult) {
        // The results of actions that were in flight when the copy was lost match nothing.
        let Some(op) = self.ops.pop_front_if(|op| op.id == id) else { return };
        if result == StoreResult::Failed {
            // The requests that wait for this action need a response too.
            self.ops.push_front(op);
            return self.on_copy_lost();
        }
        if let Some(copy) = &mut self.copy {
            copy.durable = op.last;
        }
        for (ticket, answer) in op.answers {
            self.out.push(Output::Answer { ticket, answer });
        }
        match (op.then, result) {
            (Then::Lead { epoch, before }, _) => self.on_adopted(epoch, before),
            (Then::Align { node, expect, common, keys }, StoreResult::Writes(writes)) => {
                // A store returns fewer keys if they exceed one message, or if a row is damaged.
                let is_whole = writes.len() == keys;
                let alignment = Alignment { expect, common, tail: Vec::new(), writes, last: op.last };
                self.align_peer(id, &node, alignment, is_whole);
            }
            (Then::ServeChunk { ticket, epoch, have }, StoreResult::Chunk(chunk)) => {
                let answer = compare::answer(epoch, have.as_deref(), chunk);
                self.out.push(Output::Answer { ticket, answer });
            }
            (Then::CompareOwn, StoreResult::Chunk(chunk)) => self.on_own_read(id, chunk),
            (Then::RangeFilled, _) => self.on_range_filled(id),
            // A read has no data if the shell skipped it, because a deletion of the copy follows.
            (Then::Nothing | Then::Align { .. } | Then::ServeChunk { .. } | Then::CompareOwn, _) => {}
        }
    }

    /// Handles a permanent store failure. The copy is treated and reported as lost.
    pub(super) fn on_copy_lost(&mut self) {
        self.step_down();
        self.lost_upto = self.known_epoch();
        self.copy = None;
        self.fill = None;
        self.forget_checkpoint();
        for op in std::mem::take(&mut self.ops) {
            let chunk = op.then.chunk_request();
            for ticket in op.answers.into_iter().map(|(ticket, _)| ticket).chain(chunk) {
                self.out.push(Output::Answer { ticket, answer: Answer::NoCopy });
            }
        }
    }
}
