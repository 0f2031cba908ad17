//! Checks data operations, using the epochs and positions in their responses, and each key's history.
//!
//! 1. Each sequence number in a shard's log belongs to one acknowledged write. Epochs never decrease as the numbers increase.
//! 2. A write's position is above every position of its shard that was returned before the write was called.
//! 3. Let P be the highest position of a shard that was returned before a read was called. The read returns its key's latest
//!    write up to P, or a newer one. So a write that was acknowledged or read is never lost.
//! 4. Each key's history is linearizable, including writes with an unknown outcome. See `zones`.
//! 5. A read returns only a value that was written, at the position of that write.
//! 6. Once a response under an epoch has returned, no later call is served under a lower epoch.
//! 7. Only one node serves as primary in each epoch of a shard.
//! 8. A write that was given up takes effect before its writer's next one, or never. See [`given_up`].
//!
//! No rule depends on leases: a replaced primary may still respond to a call that began before its successor's first response.
//! Stale reads are not part of these histories. [`check_stale_reads`] checks them.
//!
//! After a split, each half continues the undivided shard's log with positions and epochs of its own. So the rules apply to each
//! shard together with everything that its ancestors served before their cuts ([`check_with_cuts`]).
//!
//! Caveat: the rules assume that no operator accepted data loss (`force-primary`, `accept_data_loss`) or restored a backup. Those
//! actions lose writes by design. Check the histories before and after them separately.

use std::collections::{BTreeMap, BTreeSet};

use ruvector_cluster_protocol::hashing::Cuts;
use ruvector_cluster_protocol::ids::{Epoch, NodeId, Position, ShardId};

use super::history::{DataAct, DataOp, DataRead, DataWriteOutcome, Event};
use super::key_set::KeySet;
use super::zones::Register;
use super::{Violation, given_up};

/// Rule 1.
pub const POSITIONS: &str = "positions are unique and increase with the epoch";
/// Rule 2.
pub const WRITE_ORDER: &str = "positions of writes agree with real time";
/// Rule 3.
pub const LOST: &str = "a write that was acknowledged or read is never lost";
/// Rule 4.
pub const ORDER: &str = "each key's history is linearizable";
/// Rule 5.
pub const PHANTOM: &str = "a read returns a written value, at that write's position";
/// Rule 6.
pub const OLD_EPOCH: &str = "no request is served under an epoch that ended before it was sent";
/// Rule 7.
pub const TWO_PRIMARIES: &str = "an epoch of a shard has one primary";
/// The rule of [`check_stale_reads`].
pub const STALE_PHANTOM: &str = "a stale read returns a value that was written to its key";
/// The history is malformed: two writes have the same value.
pub const MALFORMED: &str = "each data write has a unique value";
/// An acknowledged write was never checked by a later read.
pub const NOT_READ_BACK: &str = "every key is read after its last acknowledged write";

/// Returns every violation of the module's rules, in a cluster without splits.
#[must_use]
pub fn check(ops: &[DataOp]) -> Vec<Violation> {
    check_with_cuts(ops, &BTreeMap::new())
}

/// Returns every violation of the module's rules. `cuts` has the final cuts of every shard that has any.
#[must_use]
pub fn check_with_cuts(ops: &[DataOp], cuts: &BTreeMap<ShardId, Cuts>) -> Vec<Violation> {
    let mut found = given_up::check(ops);
    for mut shard in shards(ops, cuts) {
        shard.note_writes(&mut found);
        shard.note_reads(&mut found);
        shard.check_positions(&mut found);
        shard.check_primaries(&mut found);
        shard.check_real_time(&mut found);
        shard.check_keys(&mut found);
    }
    // Both halves report a violation from before their cut.
    let mut reported = BTreeSet::new();
    found.retain(|violation| reported.insert(violation.to_string()));
    found
}

/// Returns each shard's operations, including those that its ancestors may have served.
fn shards<'a>(ops: &'a [DataOp], cuts: &BTreeMap<ShardId, Cuts>) -> Vec<Shard<'a>> {
    let ids: BTreeSet<ShardId> = ops.iter().map(|op| op.shard).chain(cuts.keys().copied()).collect();
    let shard = |id| {
        let cuts = cuts.get(&id).cloned().unwrap_or_default();
        let (origin, keys) = (cuts.first().map_or(id, |cut| cut.from), KeySet::of_shard(id, &cuts));
        let is_in_log = |op: &&DataOp| {
            let separated = keys.separating_cut(KeySet::of_key(origin, &op.key));
            separated.zip(answered(op)).is_none_or(|(cut, (_, epoch))| epoch < cuts[cut].epoch)
        };
        Shard {
            ops: ops.iter().filter(|op| op.shard == origin).filter(is_in_log).collect(),
            ..Shard::default()
        }
    };
    ids.into_iter().map(shard).collect()
}

/// Reports each key with no successful read after its last acknowledged write, since nothing shows that the write survived.
#[must_use]
pub fn check_read_back(ops: &[DataOp]) -> Vec<Violation> {
    let mut last: BTreeMap<(ShardId, &str), (Event, Event)> = BTreeMap::new();
    for op in ops {
        let (written, read) = last.entry((op.shard, &op.key)).or_default();
        match &op.act {
            DataAct::Write { outcome: DataWriteOutcome::Acknowledged { .. }, .. } => {
                *written = op.span.returned.max(*written);
            }
            DataAct::Read(Some(_)) => *read = op.span.call.max(*read),
            DataAct::Write { .. } | DataAct::Read(None) => {}
        }
    }
    let unread = last.into_iter().filter(|(_, (written, read))| written > read);
    let details = unread.map(|((shard, key), (at, _))| format!("shard {shard}, {key}, written at {at}"));
    details.map(|detail| Violation::new(NOT_READ_BACK, detail)).collect()
}

/// Reports each of `stale_reads` that returned a value which no write in `ops` can have stored. The write must have the same key,
/// must have been called before the read returned, and must not have been rejected. If it was acknowledged, the positions must
/// agree. A stale read may always return no value.
#[must_use]
pub fn check_stale_reads(ops: &[DataOp], stale_reads: &[DataOp]) -> Vec<Violation> {
    let writes = ops.iter().filter_map(|op| match &op.act {
        DataAct::Write { value, outcome } => Some(((op.shard, &op.key, value), (op.span.call, outcome))),
        DataAct::Read(_) => None,
    });
    let writes: BTreeMap<_, _> = writes.collect();
    let is_phantom = |op: &&DataOp| {
        let DataAct::Read(Some(DataRead { value: Some(value), position, .. })) = &op.act else {
            return false;
        };
        match writes.get(&(op.shard, &op.key, value)).filter(|(call, _)| *call < op.span.returned) {
            Some((_, DataWriteOutcome::Acknowledged { position: written, .. })) => {
                position.is_some_and(|read| read != *written)
            }
            Some((_, DataWriteOutcome::Unknown)) => false,
            Some((_, DataWriteOutcome::NotDone)) | None => true,
        }
    };
    stale_reads.iter().filter(is_phantom).map(|op| Violation::new(STALE_PHANTOM, format!("{op:?}"))).collect()
}

/// Outcome and position of a write.
#[derive(Clone, Copy)]
struct Write<'a> {
    outcome: &'a DataWriteOutcome,
    position: Option<Position>,
}

/// A shard's operations, and its writes by key and value.
#[derive(Default)]
struct Shard<'a> {
    ops: Vec<&'a DataOp>,
    writes: BTreeMap<(&'a str, &'a str), Write<'a>>,
}

/// Returns the node that served the operation, and its epoch.
fn answered(op: &DataOp) -> Option<(&NodeId, Epoch)> {
    match &op.act {
        DataAct::Write { outcome: DataWriteOutcome::Acknowledged { by, position }, .. } => {
            Some((by, position.epoch))
        }
        DataAct::Read(Some(read)) => Some((&read.by, read.epoch)),
        DataAct::Write { .. } | DataAct::Read(None) => None,
    }
}

impl<'a> Shard<'a> {
    fn note_writes(&mut self, found: &mut Vec<Violation>) {
        for op in &self.ops {
            let DataAct::Write { value, outcome } = &op.act else { continue };
            let position = match outcome {
                DataWriteOutcome::Acknowledged { position, .. } => Some(*position),
                DataWriteOutcome::Unknown | DataWriteOutcome::NotDone => None,
            };
            if self.writes.insert((&op.key, value), Write { outcome, position }).is_some() {
                found.push(Violation::new(MALFORMED, format!("another write has this value: {op:?}")));
            }
        }
    }

    /// Checks rule 5. Also infers the positions of unacknowledged writes from reads.
    fn note_reads(&mut self, found: &mut Vec<Violation>) {
        for op in &self.ops {
            let DataAct::Read(Some(read)) = &op.act else { continue };
            let Some(value) = read.value.as_deref() else { continue };
            let Some(write) = self.writes.get_mut(&(op.key.as_str(), value)) else {
                found.push(Violation::new(PHANTOM, format!("never written: {op:?}")));
                continue;
            };
            if *write.outcome == DataWriteOutcome::NotDone {
                found.push(Violation::new(PHANTOM, format!("its write had no effect: {op:?}")));
            }
            let Some(here) = read.position else { continue };
            if *write.position.get_or_insert(here) != here {
                let detail = format!("its write has {:?}: {op:?}", write.position);
                found.push(Violation::new(PHANTOM, detail));
            }
            if here.epoch > read.epoch {
                found.push(Violation::new(PHANTOM, format!("written under a later epoch: {op:?}")));
            }
        }
    }

    /// Rule 1.
    fn check_positions(&self, found: &mut Vec<Violation>) {
        let placed = self.writes.iter().filter_map(|(name, write)| Some((write.position?, name)));
        let mut by_number: Vec<_> =
            placed.map(|(position, name)| (position.n, position.epoch, name)).collect();
        by_number.sort_unstable();
        for pair in by_number.windows(2) {
            if pair[0].0 == pair[1].0 || pair[0].1 > pair[1].1 {
                let detail = format!("{:?} and {:?} (number, epoch, write)", pair[0], pair[1]);
                found.push(Violation::new(POSITIONS, detail));
            }
        }
    }

    /// Rule 7.
    fn check_primaries(&self, found: &mut Vec<Violation>) {
        let mut primaries: BTreeMap<Epoch, &NodeId> = BTreeMap::new();
        for op in &self.ops {
            let Some((by, epoch)) = answered(op) else { continue };
            let first = *primaries.entry(epoch).or_insert(by);
            if first != by {
                found.push(Violation::new(
                    TWO_PRIMARIES,
                    format!("{first} also served in this epoch: {op:?}"),
                ));
            }
        }
    }

    /// Rules 2, 3 and 6.
    fn check_real_time(&self, found: &mut Vec<Violation>) {
        let mut numbers: BTreeMap<&str, Vec<u64>> = BTreeMap::new();
        for ((key, _), write) in &self.writes {
            numbers.entry(key).or_default().extend(write.position.map(|position| position.n));
        }
        numbers.values_mut().for_each(|numbers| numbers.sort_unstable());
        let calls = self.ops.iter().map(|op| (op.span.call, true, *op));
        let returns = self.ops.iter().map(|op| (op.span.returned, false, *op));
        let mut points: Vec<(Event, bool, &DataOp)> = calls.chain(returns).collect();
        points.sort_by_key(|(at, ..)| *at);
        let mut highest = (0, 0);
        let mut newest = (Epoch(0), 0);
        // What an operation must observe is determined when it is called.
        for (at, is_call, op) in points {
            let Some((_, epoch)) = answered(op) else { continue };
            let number = self.number_of(op);
            if !is_call {
                highest = highest.max((number.unwrap_or(0), at));
                newest = newest.max((epoch, at));
                continue;
            }
            if epoch < newest.0 {
                let detail = format!("{newest:?} (epoch, event) came before {op:?}");
                found.push(Violation::new(OLD_EPOCH, detail));
            }
            match &op.act {
                DataAct::Write { .. } if number.is_some_and(|number| number <= highest.0) => {
                    let detail = format!("{highest:?} (number, event) came before {op:?}");
                    found.push(Violation::new(WRITE_ORDER, detail));
                }
                DataAct::Read(Some(read)) => {
                    let numbers = numbers.get(op.key.as_str()).map_or(&[][..], Vec::as_slice);
                    let upto = numbers.partition_point(|number| *number <= highest.0);
                    let least = upto.checked_sub(1).map_or(0, |last| numbers[last]);
                    if is_older(read, number, least) {
                        let detail =
                            format!("{highest:?} (number, event) and number {least} came before {op:?}");
                        found.push(Violation::new(LOST, detail));
                    }
                }
                DataAct::Write { .. } | DataAct::Read(None) => {}
            }
        }
    }

    /// Returns the sequence number of the write that the operation made or read, if it is known.
    fn number_of(&self, op: &DataOp) -> Option<u64> {
        let value = match &op.act {
            DataAct::Write { value, .. } => Some(value.as_str()),
            DataAct::Read(read) => read.as_ref().and_then(|read| read.value.as_deref()),
        };
        let write = self.writes.get(&(op.key.as_str(), value?))?;
        write.position.map(|position| position.n)
    }

    /// Rule 4.
    fn check_keys(&self, found: &mut Vec<Violation>) {
        let mut keys: BTreeMap<&str, Register<'_>> = BTreeMap::new();
        for op in &self.ops {
            let register = keys.entry(&op.key).or_default();
            match &op.act {
                DataAct::Write { value, outcome } => match outcome {
                    DataWriteOutcome::Acknowledged { .. } => {
                        register.write(value, op.span.call, Some(op.span.returned));
                    }
                    DataWriteOutcome::Unknown => register.write(value, op.span.call, None),
                    DataWriteOutcome::NotDone => {}
                },
                DataAct::Read(Some(read)) => register.read(read.value.as_deref(), op.span),
                DataAct::Read(None) => {}
            }
        }
        for (key, register) in keys {
            let wrong = register.conflicts().into_iter();
            found.extend(wrong.map(|wrong| Violation::new(ORDER, format!("{key}: {wrong}"))));
        }
    }
}

/// Whether the read returned a write with a sequence number below `least`. The number may be unknown if the write's outcome is.
fn is_older(read: &DataRead, number: Option<u64>, least: u64) -> bool {
    match (&read.value, number) {
        (None, _) => least > 0,
        (Some(_), Some(number)) => number < least,
        (Some(_), None) => false,
    }
}
