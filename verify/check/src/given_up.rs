//! Checks that a write which its writer gave up does not overtake that writer's later writes.
//!
//! A write with an unknown outcome may otherwise take effect at any time, so linearizability alone allows it to undo everything
//! that its client wrote afterwards. A write's *successor* is the first one to be acknowledged among those with the same key and
//! the same [`DataOp::writer`] that were called after it was given up. The write takes effect before its successor, or never.
//!
//! Caveat: a value identifies a put, but not a delete. Only `wgl::check_data` finds a late delete.

use std::collections::BTreeMap;

use ruvector_cluster_protocol::ids::ShardId;

use super::Violation;
use super::history::{DELETED, DataAct, DataOp, DataRead, DataWriteOutcome, Event, Span};

/// A read returned the value of a write whose successor had already been acknowledged.
pub const LATE: &str = "a write that was given up never takes effect after its writer's next one";

/// Returns each read that shows a put to have taken effect after its successor.
#[must_use]
pub fn check(ops: &[DataOp]) -> Vec<Violation> {
    let successors = successors(ops);
    let mut replaced = BTreeMap::new();
    for op in ops {
        if let DataAct::Write { value, .. } = &op.act
            && value != DELETED
            && let Some(successor) = successors.get(&op.span.call)
        {
            replaced.insert((op.shard, &op.key, value), successor);
        }
    }
    let mut found = Vec::new();
    for op in ops {
        if let DataAct::Read(Some(DataRead { value: Some(value), .. })) = &op.act
            && let Some(successor) = replaced.get(&(op.shard, &op.key, value))
            && successor.returned < op.span.call
        {
            found.push(Violation::new(LATE, format!("the write at {successor:?} came before {op:?}")));
        }
    }
    found
}

/// Returns the span of each given-up write's successor, by the event at which the given-up write was called.
pub(super) fn successors(ops: &[DataOp]) -> BTreeMap<Event, Span> {
    let mut acknowledged: BTreeMap<(ShardId, &str, u64), Vec<Span>> = BTreeMap::new();
    let mut given_up = Vec::new();
    for op in ops {
        let Some(writer) = op.writer else { continue };
        let DataAct::Write { outcome, .. } = &op.act else { continue };
        let group = (op.shard, op.key.as_str(), writer);
        match outcome {
            DataWriteOutcome::Acknowledged { .. } => acknowledged.entry(group).or_default().push(op.span),
            DataWriteOutcome::Unknown => given_up.push((group, op.span)),
            DataWriteOutcome::NotDone => {}
        }
    }
    let mut successors = BTreeMap::new();
    for (group, span) in given_up {
        let later = acknowledged.get(&group).into_iter().flatten().filter(|other| other.call > span.returned);
        if let Some(successor) = later.min_by_key(|other| other.returned) {
            successors.insert(span.call, *successor);
        }
    }
    successors
}
