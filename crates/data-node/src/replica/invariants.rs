//! Checks the state of a [`Replica`] after each input, in builds with debug assertions.
//!
//! These invariants follow from the replica's own code. They assume only that an epoch has one primary, and that store actions
//! complete in order. So they also hold with failing, rolled-back and salvaged stores, and with peers of any build. Nothing is
//! asserted about the log that a store or a peer supplies.
//!
//! Epochs:
//! 1. The epoch of the assignment never decreases. Neither does the adopted epoch, unless the copy is created again.
//! 2. A primary leads the epoch of its assignment, which its copy has adopted. That copy is full, and not rolled back.
//! 3. A primary opens only after its epoch is durable and its shard is initialized. It assigns no position before that.
//!
//! Positions:
//! 4. The copy's last position will be durable once the store actions in flight have completed. Until then, the durable
//!    position may even be the higher one, since an alignment or a fill may be shortening the log.
//! 5. A log gets shorter only by an alignment, the start of a fill, or the creation of the copy.
//! 6. At a primary whose epoch is durable, durable <= last <= assigned. Its buffer has all writes after the last one.
//! 7. Within its epoch, a primary never takes back an assigned position, its opening, or a version of the in-sync set.
//!
//! Writes:
//! 8. The pending writes of an open primary are those after the durable position, in order, and at most one window.
//! 9. A write is acknowledged only once it is durable on this copy.
//!
//! Required copies:
//! 10. Each other required copy that the assignment lists is a peer, so writes are sent to it. The primary is not its own peer.
//! 11. A primary stores a write only once every other required copy has acknowledged it. Together with 9, that makes every
//!     acknowledged write durable on all required copies.
//!
//! Others:
//! 12. A fill belongs to a copy that is not full, and to the stream that the copy follows in its adopted epoch.
//! 13. The queue of client requests stays within its limit.
//!
//! A check takes time in proportion to the shard's copies and the input's outputs. Of a queue, it examines only both ends.
//!
//! Caveat: a violation is ignored while a mutant is enabled. The mutant is there to test another checker, and a panic would
//! preempt that checker.

use mutants::{Mutant, is_on};
use ruvector_cluster_protocol::ids::{Epoch, NodeId, Position};

use super::Replica;
use super::copy::CopyState;
use super::lead::Lead;
use super::output::{Output, Reply};
use super::store::StoreAction;

/// The number of a violated invariant, and what is wrong.
type Violation = (u8, &'static str);

/// The values that must not go back, as they were before an input.
#[derive(Debug)]
pub(super) struct Progress {
    assigned_epoch: Option<Epoch>,
    adopted: Option<Epoch>,
    last: Option<Position>,
    lead: Option<LeadProgress>,
}

#[derive(Debug)]
struct LeadProgress {
    epoch: Epoch,
    assigned: Position,
    opened: bool,
    in_sync_version: u64,
}

fn require(invariant: u8, holds: bool, otherwise: &'static str) -> Result<(), Violation> {
    if holds { Ok(()) } else { Err((invariant, otherwise)) }
}

impl Replica {
    pub(super) fn progress(&self) -> Progress {
        Progress {
            assigned_epoch: self.assignment.as_ref().map(|assignment| assignment.epoch),
            adopted: self.copy.as_ref().map(|copy| copy.adopted),
            last: self.copy.as_ref().map(CopyState::last),
            lead: self.lead.as_ref().map(|lead| LeadProgress {
                epoch: lead.epoch,
                assigned: lead.assigned,
                opened: lead.opened,
                in_sync_version: lead.in_sync.version(),
            }),
        }
    }

    /// Checks the state and the outputs that an input has led to. Panics if they violate an invariant.
    pub(super) fn assert_invariants(&self, before: &Progress) {
        if let Err((invariant, what)) = self.check_invariants(before)
            && !Mutant::ALL.iter().any(|mutant| is_on(*mutant))
        {
            let (shard, node, now) = (self.shard, &self.node, self.progress());
            let durable = self.copy.as_ref().map(|copy| copy.durable);
            panic!(
                "the replica of shard {shard} on {node} violates invariant {invariant}: {what}; before the input: \
                 {before:?}; after it: {now:?}, durable: {durable:?}"
            );
        }
    }

    fn check_invariants(&self, before: &Progress) -> Result<(), Violation> {
        let epoch_holds = self.assignment.as_ref().is_none_or(|now| Some(now.epoch) >= before.assigned_epoch);
        require(1, epoch_holds, "the assignment's epoch has decreased")?;
        require(13, self.held.len() <= self.limits.held, "too many requests are queued")?;
        let Some(copy) = &self.copy else {
            require(2, self.lead.is_none(), "a primary has no copy")?;
            return require(12, self.fill.is_none(), "a fill has no copy");
        };
        self.check_log(copy, before)?;
        let is_streaming = copy.stream.is_some_and(|stream| stream.epoch == copy.adopted);
        require(
            12,
            self.fill.is_none() || (!copy.full && is_streaming),
            "a fill has no stream, or a full copy",
        )?;
        let Some(lead) = &self.lead else { return Ok(()) };
        self.check_primary(lead, copy)?;
        self.check_pending(lead, copy)?;
        self.check_primary_progress(lead, copy, before)
    }

    fn check_log(&self, copy: &CopyState, before: &Progress) -> Result<(), Violation> {
        let has_issued = |is_wanted: fn(&StoreAction) -> bool| {
            self.out
                .outputs
                .iter()
                .any(|output| matches!(output, Output::Store { action, .. } if is_wanted(action)))
        };
        let is_new = || has_issued(|action| matches!(action, StoreAction::Create));
        let is_rewritten =
            || has_issued(|action| matches!(action, StoreAction::Align(_) | StoreAction::BeginFill { .. }));
        require(1, Some(copy.adopted) >= before.adopted || is_new(), "the adopted epoch has decreased")?;
        let finally_durable = self.ops.back().map_or(copy.durable, |op| op.last);
        require(4, finally_durable == copy.last(), "the log differs from what is being stored")?;
        let is_shorter = before.last.is_some_and(|last| copy.last().n < last.n);
        require(5, !is_shorter || is_rewritten() || is_new(), "the log has lost writes")?;
        let is_early = |output: &Output| matches!(output, Output::Reply { reply: Reply::Written { position }, .. } if position.n > copy.durable.n);
        require(9, !self.out.outputs.iter().any(is_early), "an acknowledged write is not durable")
    }

    fn check_primary(&self, lead: &Lead, copy: &CopyState) -> Result<(), Violation> {
        let assignment = self.assignment.as_ref().filter(|assignment| assignment.epoch == lead.epoch);
        let assignment = assignment.ok_or((2, "the primary has no assignment for its epoch"))?;
        require(2, copy.adopted == lead.epoch, "the primary's copy has adopted another epoch")?;
        require(2, copy.full && !self.is_set_back(), "the primary's copy is incomplete")?;

        let may_be_open = lead.adopted && !lead.in_sync.founding;
        require(3, !lead.opened || may_be_open, "the primary has opened too early")?;
        let has_no_writes = lead.pending.is_empty() && lead.assigned == copy.last();
        require(3, lead.opened || has_no_writes, "a position was assigned before the opening")?;

        require(
            6,
            !lead.adopted || copy.durable.n <= copy.last().n,
            "the durable position is beyond the log",
        )?;
        require(6, lead.reaches(copy.last()), "the buffer does not continue the log")?;

        let is_listed = |node: &&NodeId| **node != self.node && assignment.copies.contains_key(*node);
        let are_peers = lead.in_sync.required().filter(is_listed).all(|node| lead.peers.contains_key(node));
        require(10, are_peers, "a required copy is not a peer")?;
        require(10, !lead.peers.contains_key(&self.node), "the primary is its own peer")
    }

    fn check_pending(&self, lead: &Lead, copy: &CopyState) -> Result<(), Violation> {
        let count = lead.pending.len();
        let is_complete = !lead.opened || copy.durable.n + count as u64 == lead.assigned.n;
        require(8, is_complete, "the pending writes are not those after the durable position")?;
        require(8, count <= self.limits.window, "the pending writes exceed the window")?;
        let (Some(oldest), Some(newest)) = (lead.pending.front(), lead.pending.back()) else { return Ok(()) };
        let first = Position { epoch: lead.epoch, n: copy.durable.n + 1 };
        let is_ordered = oldest.position == first && newest.position == lead.assigned;
        require(8, is_ordered, "the pending writes are out of order")
    }

    fn check_primary_progress(
        &self,
        lead: &Lead,
        copy: &CopyState,
        before: &Progress,
    ) -> Result<(), Violation> {
        let Some(earlier) = before.lead.as_ref().filter(|earlier| earlier.epoch == lead.epoch) else {
            return Ok(());
        };
        require(7, lead.assigned.n >= earlier.assigned.n, "a position can be assigned again")?;
        require(7, lead.opened || !earlier.opened, "the primary is no longer open")?;
        require(
            7,
            lead.in_sync.version() >= earlier.in_sync_version,
            "the in-sync set's version has decreased",
        )?;
        // This holds only when the log grows. A copy that joins later may still be catching up.
        let has_log = |node: &NodeId| lead.peers.get(node).is_some_and(|peer| peer.acked.n >= copy.last().n);
        let is_replicated = || lead.in_sync.required().filter(|node| **node != self.node).all(has_log);
        require(
            11,
            before.last == Some(copy.last()) || is_replicated(),
            "a required copy lacks a stored write",
        )
    }
}
