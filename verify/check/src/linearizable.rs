//! Checks metadata operations for linearizability, using their revisions.
//!
//! A revision is a log index, so acknowledged writes and the states that served reads have a known total order. No search is
//! needed: the checker verifies that this order agrees with the responses and with real time.
//!
//! 1. An acknowledged write has a unique revision, above every revision that was returned before the write was called.
//! 2. A linearizable read sees a state at least as new as every revision that was returned before the read was called.
//! 3. Any read, even a stale one, returns the register's value at both its row revision and its cluster revision.
//! 4. A write that was rejected or not done is never read. A write with an unknown outcome takes effect at most once.
//! 5. A retry gets the same response as the original request.
//! 6. With `If-Match`, no other write took effect between the expected revision and the write's own.
//!
//! A write with an unknown outcome is assigned the lowest row revision at which it was read. Its true revision is no higher, and
//! no read falls in between.
//!
//! Caveat: changes to other fields also increase a row's revision, so a row revision does not identify a write.

use std::collections::BTreeMap;

use ruvector_cluster_protocol::ids::Revision;

use super::Violation;
use super::history::{Consistency, Event, MetadataAct, MetadataOp, MetadataRead, Span, WriteOutcome};
use super::writes::{Effect, Write, writes};
pub use super::writes::{MALFORMED, REPEAT_DIFFERS};

/// Rule 1: two writes share a revision.
pub const REVISION_TWICE: &str = "a revision belongs to one write";
/// Rule 1: a write's revision is not above what was known before it.
pub const WRITE_ORDER: &str = "revisions of writes agree with real time";
/// Rule 2.
pub const STALE: &str = "a linearizable read is not stale";
/// Rule 3.
pub const VALUE: &str = "a read returns the value as of its revisions";
/// Rules 3 and 4: a read returned a value that no write could have produced.
pub const PHANTOM: &str = "a read returns only written values";
/// Rule 6.
pub const CONDITION: &str = "a conditional write takes effect only at the expected revision";
/// An acknowledged write was never checked by a later read.
pub const NOT_READ_BACK: &str = "every register is read after its last acknowledged write";

/// Returns every violation of the module's rules.
#[must_use]
pub fn check(ops: &[MetadataOp]) -> Vec<Violation> {
    let mut found = Vec::new();
    let mut all = writes(ops, &mut found);
    let reads: Vec<Read<'_>> = ops.iter().filter_map(Read::of).collect();
    place_unknown(&mut all, &reads, &mut found);
    let registers = Registers::of(&all, &mut found);
    for read in &reads {
        registers.check_read(read, &mut found);
    }
    registers.check_conditions(&all, &mut found);
    check_refused_conditions(ops, &reads, &mut found);
    check_real_time(ops, &all, &reads, &mut found);
    found
}

/// Reports each register with no successful linearizable read after its last acknowledged write, since nothing shows that the
/// write survived.
#[must_use]
pub fn check_read_back(ops: &[MetadataOp]) -> Vec<Violation> {
    let mut last: BTreeMap<&str, (Event, Event)> = BTreeMap::new();
    for op in ops {
        let (written, read) = last.entry(&op.key).or_default();
        match &op.act {
            MetadataAct::Write { outcome: WriteOutcome::Acknowledged { .. }, .. } => {
                *written = op.span.returned.max(*written);
            }
            MetadataAct::Read { consistency: Consistency::Linearizable, answer: Some(_) } => {
                *read = op.span.call.max(*read);
            }
            MetadataAct::Write { .. } | MetadataAct::Read { .. } => {}
        }
    }
    let unread = last.into_iter().filter(|(_, (written, read))| written > read);
    unread.map(|(key, (at, _))| Violation::new(NOT_READ_BACK, format!("{key}, written at {at}"))).collect()
}

struct Read<'a> {
    key: &'a str,
    span: Span,
    linearizable: bool,
    answer: &'a MetadataRead,
    op: &'a MetadataOp,
}

impl<'a> Read<'a> {
    fn of(op: &'a MetadataOp) -> Option<Self> {
        let MetadataAct::Read { consistency, answer: Some(answer) } = &op.act else { return None };
        let linearizable = *consistency == Consistency::Linearizable;
        Some(Self { key: &op.key, span: op.span, linearizable, answer, op })
    }
}

/// Assigns a revision to each write with an unknown outcome that was read. Reports reads of impossible values.
fn place_unknown<'a>(all: &mut [Write<'a>], reads: &[Read<'a>], found: &mut Vec<Violation>) {
    let by_value: BTreeMap<_, _> =
        all.iter().enumerate().map(|(at, write)| ((write.key, write.value), at)).collect();
    for read in reads {
        let Some(value) = read.answer.value.as_deref() else { continue };
        let Some(write) = by_value.get(&(read.key, value)).map(|at| &mut all[*at]) else {
            found.push(Violation::new(PHANTOM, format!("never written: {:?}", read.op)));
            continue;
        };
        if write.effect == Effect::Never {
            found.push(Violation::new(
                PHANTOM,
                format!("its write was rejected or had no effect: {:?}", read.op),
            ));
        }
        if read.span.returned < write.call {
            found.push(Violation::new(
                PHANTOM,
                format!("its write was not called until event {}: {:?}", write.call, read.op),
            ));
        }
        if write.effect == Effect::Maybe {
            let here = read.answer.row_revision;
            write.revision = Some(write.revision.map_or(here, |before| before.min(here)));
        }
    }
}

/// For each register, the revisions at which it changed and its new values.
struct Registers<'a>(BTreeMap<&'a str, Vec<(Revision, &'a str)>>);

impl<'a> Registers<'a> {
    fn of(all: &[Write<'a>], found: &mut Vec<Violation>) -> Self {
        let mut taken = BTreeMap::new();
        for write in all.iter().filter(|write| write.effect == Effect::Done) {
            let Some(revision) = write.revision else { continue };
            if let Some(other) = taken.insert(revision, write.value) {
                let detail = format!("revision {revision}: {other} and {}", write.value);
                found.push(Violation::new(REVISION_TWICE, detail));
            }
        }
        let mut effects: BTreeMap<&str, Vec<(Revision, bool, &str)>> = BTreeMap::new();
        for write in all.iter().filter(|write| write.effect != Effect::Never) {
            let Some(revision) = write.revision else { continue };
            // An unknown write's revision is an upper bound, so it sorts before an acknowledged write at the same revision.
            effects.entry(write.key).or_default().push((revision, write.effect == Effect::Done, write.value));
        }
        let sorted = effects.into_iter().map(|(key, mut effects)| {
            effects.sort_unstable();
            (key, effects.into_iter().map(|(revision, _, value)| (revision, value)).collect())
        });
        Self(sorted.collect())
    }

    fn history(&self, key: &str) -> &[(Revision, &'a str)] {
        self.0.get(key).map_or(&[], Vec::as_slice)
    }

    fn value_at(&self, key: &str, revision: Revision) -> Option<(Revision, &'a str)> {
        let history = self.history(key);
        let upto = history.partition_point(|(at, _)| *at <= revision);
        upto.checked_sub(1).map(|last| history[last])
    }

    fn check_read(&self, read: &Read<'_>, found: &mut Vec<Violation>) {
        let answer = read.answer;
        if answer.row_revision > answer.cluster_revision {
            found.push(Violation::new(VALUE, format!("a row newer than the state: {:?}", read.op)));
        }
        for revision in [answer.row_revision, answer.cluster_revision] {
            let expected = self.value_at(read.key, revision);
            if expected.map(|(_, value)| value) != answer.value.as_deref() {
                let detail = format!("at revision {revision} it is {expected:?}: {:?}", read.op);
                found.push(Violation::new(VALUE, detail));
                return;
            }
        }
    }

    fn check_conditions(&self, all: &[Write<'_>], found: &mut Vec<Violation>) {
        for write in all.iter().filter(|write| write.effect != Effect::Never) {
            let (Some(seen), Some(revision)) = (write.if_match, write.revision) else { continue };
            let history = self.history(write.key);
            let from = history.partition_point(|(at, _)| *at <= seen);
            let between = history[from..].iter().find(|(at, value)| *at < revision && *value != write.value);
            if let Some(between) = between {
                found.push(Violation::new(CONDITION, format!("{between:?} came before {write:?}")));
            }
            if seen >= revision {
                found.push(Violation::new(CONDITION, format!("it expects a later revision: {write:?}")));
            }
        }
    }
}

/// Checks the converse of rule 6: a write is not rejected if its condition held for the whole time that it was in flight.
fn check_refused_conditions(ops: &[MetadataOp], reads: &[Read<'_>], found: &mut Vec<Violation>) {
    // For each revision of each row: when it was first known to exist, and when it was last known to be current.
    let mut first: BTreeMap<(&str, Revision), Event> = BTreeMap::new();
    let mut last: BTreeMap<(&str, Revision), Event> = BTreeMap::new();
    for read in reads {
        let row = (read.key, read.answer.row_revision);
        let at = first.entry(row).or_insert(read.span.returned);
        *at = read.span.returned.min(*at);
        if read.linearizable {
            let at = last.entry(row).or_default();
            *at = read.span.call.max(*at);
        }
    }
    for op in ops {
        let MetadataAct::Write { if_match: Some(seen), outcome: WriteOutcome::Refused { code }, .. } =
            &op.act
        else {
            continue;
        };
        let row = (op.key.as_str(), *seen);
        let stood = first.get(&row).is_some_and(|first| *first < op.span.call)
            && last.get(&row).is_some_and(|last| *last > op.span.returned);
        if stood && code == "precondition_failed" {
            found.push(Violation::new(CONDITION, format!("the row was at the expected revision: {op:?}")));
        }
    }
}

/// An event that is relevant to rules 1 and 2.
#[derive(Clone, Copy)]
enum Point<'a> {
    /// A client received this revision.
    Returned(Revision),
    Write(&'a Write<'a>),
    Read(&'a Read<'a>),
}

fn check_real_time<'a>(
    ops: &[MetadataOp],
    all: &'a [Write<'a>],
    reads: &'a [Read<'a>],
    found: &mut Vec<Violation>,
) {
    let mut points: Vec<(Event, Point<'a>)> = Vec::new();
    for op in ops {
        if let MetadataAct::Write { outcome: WriteOutcome::Acknowledged { revision }, .. } = &op.act {
            points.push((op.span.returned, Point::Returned(*revision)));
        }
    }
    for read in reads {
        points.push((read.span.returned, Point::Returned(read.answer.cluster_revision)));
        points.push((read.span.call, Point::Read(read)));
    }
    points.extend(all.iter().map(|write| (write.call, Point::Write(write))));
    points.sort_by_key(|(at, _)| *at);
    // The highest revision that was returned to a client, and when.
    let mut returned = (Revision(0), 0);
    for (at, point) in points {
        match point {
            Point::Returned(revision) => returned = returned.max((revision, at)),
            Point::Write(write) if write.effect != Effect::Never => {
                if write.revision.is_some_and(|revision| revision <= returned.0) {
                    let detail = format!("{returned:?} (revision, event) came before {write:?}");
                    found.push(Violation::new(WRITE_ORDER, detail));
                }
            }
            Point::Read(read) if read.linearizable && read.answer.cluster_revision < returned.0 => {
                let detail = format!("{returned:?} (revision, event) came before {:?}", read.op);
                found.push(Violation::new(STALE, detail));
            }
            Point::Write(_) | Point::Read(_) => {}
        }
    }
}
