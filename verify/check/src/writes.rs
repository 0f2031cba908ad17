//! Merges each metadata write with its retries, to determine its outcome as known to the clients.

use std::collections::BTreeMap;

use ruvector_cluster_protocol::ids::Revision;

use super::Violation;
use super::history::{Event, MetadataAct, MetadataOp, WriteOutcome};

/// Retries with the same idempotency key got different responses.
pub const REPEAT_DIFFERS: &str = "a retried request gets its original response";
/// The history is malformed: a value or an idempotency key is used for two different writes.
pub const MALFORMED: &str = "each write has a unique value";

/// Whether a write took effect.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Effect {
    Done,
    Maybe,
    Never,
}

/// A write and all its retries.
#[derive(Clone, Debug)]
pub(super) struct Write<'a> {
    pub(super) key: &'a str,
    pub(super) value: &'a str,
    pub(super) if_match: Option<Revision>,
    /// When its first request was called.
    pub(super) call: Event,
    /// When it was first acknowledged. Without an acknowledgement, it may take effect at any later time.
    pub(super) returned: Event,
    pub(super) effect: Effect,
    pub(super) revision: Option<Revision>,
    refusal: Option<&'a str>,
}

/// Returns the merged writes of a history, in no particular order.
pub(super) fn writes<'a>(ops: &'a [MetadataOp], found: &mut Vec<Violation>) -> Vec<Write<'a>> {
    let mut all: Vec<Write<'a>> = Vec::new();
    let mut repeated: BTreeMap<&str, usize> = BTreeMap::new();
    let mut by_value: BTreeMap<(&str, &str), usize> = BTreeMap::new();
    for op in ops {
        let MetadataAct::Write { value, if_match, idempotency, outcome } = &op.act else { continue };
        let known = idempotency.as_deref().and_then(|key| repeated.get(key).copied());
        let at = known.unwrap_or(all.len());
        if known.is_none() {
            all.push(Write {
                key: &op.key,
                value,
                if_match: *if_match,
                call: op.span.call,
                returned: Event::MAX,
                effect: Effect::Never,
                revision: None,
                refusal: None,
            });
        }
        let write = &mut all[at];
        if (write.key, write.value, write.if_match) != (&op.key, value, *if_match) {
            found.push(Violation::new(MALFORMED, format!("one idempotency key, two bodies: {op:?}")));
        }
        if *by_value.entry((&op.key, value)).or_insert(at) != at {
            found.push(Violation::new(MALFORMED, format!("another write has this value: {op:?}")));
        }
        if let Some(key) = idempotency {
            repeated.insert(key, at);
        }
        write.call = write.call.min(op.span.call);
        fold(write, op, outcome, found);
    }
    all
}

fn fold<'a>(write: &mut Write<'a>, op: &MetadataOp, outcome: &'a WriteOutcome, found: &mut Vec<Violation>) {
    let differs = |before: String| Violation::new(REPEAT_DIFFERS, format!("{before} before, and now {op:?}"));
    match outcome {
        WriteOutcome::Acknowledged { revision } => {
            if let Some(code) = write.refusal {
                found.push(differs(format!("rejected with {code}")));
            }
            if let Some(before) = write.revision.filter(|before| before != revision) {
                found.push(differs(format!("revision {before}")));
            }
            write.effect = Effect::Done;
            write.revision.get_or_insert(*revision);
            write.returned = write.returned.min(op.span.returned);
        }
        WriteOutcome::Refused { code } => {
            if let Some(before) = write.revision {
                found.push(differs(format!("revision {before}")));
            }
            if let Some(before) = write.refusal.filter(|before| before != code) {
                found.push(differs(format!("rejected with {before}")));
            }
            write.refusal = Some(code);
            if write.effect == Effect::Maybe {
                write.effect = Effect::Never;
            }
        }
        WriteOutcome::Unknown if write.effect == Effect::Never && write.refusal.is_none() => {
            write.effect = Effect::Maybe;
        }
        WriteOutcome::Unknown | WriteOutcome::NotDone => {}
    }
}
