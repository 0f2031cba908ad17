//! Checks registers for linearizability by search, without using revisions, epochs or positions.
//!
//! This is the algorithm of Wing and Gong ("Testing and verifying concurrent objects", 1993) with Lowe's optimizations ("Testing
//! for linearizability", 2017). It tries operations in call order, and never skips past an operation's return. It explores each
//! combination of linearized operations and register value only once. Linearizability is local, so each register is searched
//! separately (Herlihy and Wing, 1990).
//!
//! A write with an unknown outcome never returns: it may take effect at any point after its call, or never. Such a write is
//! omitted if no read saw it, since any valid order stays valid without it. If a data write has a successor (`given_up.rs`), it
//! can't follow that one. Failed and stale reads are ignored.
//!
//! Caveat: the search is exponential in the worst case, so it is bounded. Exceeding a bound counts as a violation, since the
//! register was not verified.

use std::collections::{BTreeMap, BTreeSet, HashSet};

use ruvector_cluster_protocol::ids::ShardId;

use super::Violation;
use super::given_up::successors;
use super::history::{
    Consistency, DELETED, DataAct, DataOp, DataWriteOutcome, Event, MetadataAct, MetadataOp,
};
use super::writes::{Effect, writes};

/// The register's history is not linearizable.
pub const NOT_LINEARIZABLE: &str = "the history is linearizable";
/// The search exceeded its bounds.
pub const TOO_LARGE: &str = "a register's history is small enough to be searched";

/// Bounds of the search, for each register.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Bounds {
    /// Maximum number of operations in the history.
    pub ops: usize,
    /// Maximum number of search steps.
    pub steps: u64,
}

impl Default for Bounds {
    /// Limits each register to about a second and 100 MB in the worst case. A history with a few clients needs only a few steps
    /// per operation.
    fn default() -> Self {
        Self { ops: 20_000, steps: 2_000_000 }
    }
}

/// Searches for a linearization of each metadata register.
#[must_use]
pub fn check_metadata(ops: &[MetadataOp], bounds: Bounds) -> Vec<Violation> {
    // The `linearizable` checker already reports malformed histories.
    let all = writes(ops, &mut Vec::new());
    let mut registers: BTreeMap<&str, Vec<Op<'_>>> = BTreeMap::new();
    for write in all.iter().filter(|write| write.effect != Effect::Never) {
        let act = Act::Write(Some(write.value));
        let op = Op { call: write.call, returned: write.returned, act, successor: None };
        registers.entry(write.key).or_default().push(op);
    }
    for op in ops {
        let MetadataAct::Read { consistency: Consistency::Linearizable, answer: Some(answer) } = &op.act
        else {
            continue;
        };
        let act = Act::Read(answer.value.as_deref());
        let read = Op { call: op.span.call, returned: op.span.returned, act, successor: None };
        registers.entry(&op.key).or_default().push(read);
    }
    registers.into_iter().filter_map(|(key, ops)| verdict(key, ops, bounds)).collect()
}

/// Searches for a linearization of each data key.
#[must_use]
pub fn check_data(ops: &[DataOp], bounds: Bounds) -> Vec<Violation> {
    let mut registers: BTreeMap<(ShardId, &str), Vec<Op<'_>>> = BTreeMap::new();
    let successors = successors(ops);
    for op in ops {
        let (act, returned) = match &op.act {
            DataAct::Write { value, outcome: DataWriteOutcome::Acknowledged { .. } } => {
                (Act::of_data_write(value), op.span.returned)
            }
            DataAct::Write { value, outcome: DataWriteOutcome::Unknown } => {
                (Act::of_data_write(value), Event::MAX)
            }
            DataAct::Read(Some(read)) => (Act::Read(read.value.as_deref()), op.span.returned),
            DataAct::Write { outcome: DataWriteOutcome::NotDone, .. } | DataAct::Read(None) => continue,
        };
        let successor = successors.get(&op.span.call).map(|successor| successor.call);
        let register = registers.entry((op.shard, &op.key)).or_default();
        register.push(Op { call: op.span.call, returned, act, successor });
    }
    let verdicts = registers
        .into_iter()
        .map(|((shard, key), ops)| verdict(&format!("shard {shard}, {key}"), ops, bounds));
    verdicts.flatten().collect()
}

/// An operation that took effect between its call and its return. If it never returned, it took effect after its call or not at
/// all.
#[derive(Clone, Copy, Debug)]
struct Op<'a> {
    call: Event,
    returned: Event,
    act: Act<'a>,
    /// The call of a write that this one can't follow.
    successor: Option<Event>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Act<'a> {
    /// `None` is a delete.
    Write(Option<&'a str>),
    Read(Option<&'a str>),
}

impl<'a> Act<'a> {
    fn of_data_write(value: &'a str) -> Self {
        Self::Write((value != DELETED).then_some(value))
    }
}

fn verdict(register: &str, mut ops: Vec<Op<'_>>, bounds: Bounds) -> Option<Violation> {
    let read: BTreeSet<Option<&str>> =
        ops.iter().filter_map(|op| if let Act::Read(v) = op.act { Some(v) } else { None }).collect();
    ops.retain(|op| {
        op.returned != Event::MAX || matches!(op.act, Act::Write(value) if read.contains(&value))
    });
    ops.sort_by_key(|op| op.call);
    if ops.len() > bounds.ops {
        return Some(Violation::new(TOO_LARGE, format!("{register}: {} operations", ops.len())));
    }
    let mut search = Search::new(&ops);
    match search.run(bounds.steps) {
        Found::Order => None,
        Found::None => {
            let stuck = search.deepest.map(|at| ops[at]);
            Some(Violation::new(NOT_LINEARIZABLE, format!("{register}: no linearization includes {stuck:?}")))
        }
        Found::TooLarge => Some(Violation::new(TOO_LARGE, format!("{register}: {} steps", bounds.steps))),
    }
}

enum Found {
    Order,
    None,
    TooLarge,
}

/// The search state. The calls and returns that are not linearized yet form a doubly linked list in time order. Entry 0 is its
/// head.
struct Search<'a> {
    ops: &'a [Op<'a>],
    entries: Vec<Entry>,
    next: Vec<usize>,
    before: Vec<usize>,
    /// For each operation, the indices of its call entry and, if it returned, its return entry.
    places: Vec<(usize, Option<usize>)>,
    done: Done,
    value: Option<&'a str>,
    /// Number of operations that returned and are not linearized yet.
    required: usize,
    /// The operation with the latest return at which the search got stuck. Start debugging there.
    deepest: Option<usize>,
    deepest_entry: usize,
}

#[derive(Clone, Copy)]
enum Entry {
    Head,
    Call(usize),
    Return(usize),
}

impl<'a> Search<'a> {
    fn new(ops: &'a [Op<'a>]) -> Self {
        let calls = ops.iter().enumerate().map(|(at, op)| (op.call, Entry::Call(at)));
        let returning = ops.iter().enumerate().filter(|(_, op)| op.returned != Event::MAX);
        let returns = returning.map(|(at, op)| (op.returned, Entry::Return(at)));
        let mut timed: Vec<(Event, Entry)> = calls.chain(returns).collect();
        timed.sort_by_key(|(at, _)| *at);
        let mut entries = vec![Entry::Head];
        entries.extend(timed.into_iter().map(|(_, entry)| entry));
        let mut places = vec![(0, None); ops.len()];
        for (at, entry) in entries.iter().enumerate() {
            match entry {
                Entry::Head => {}
                Entry::Call(op) => places[*op].0 = at,
                Entry::Return(op) => places[*op].1 = Some(at),
            }
        }
        let required = places.iter().filter(|(_, returned)| returned.is_some()).count();
        Self {
            ops,
            next: (1..=entries.len()).collect(),
            before: (0..=entries.len()).map(|at| at.saturating_sub(1)).collect(),
            entries,
            places,
            done: Done::new(ops.len()),
            value: None,
            required,
            deepest: None,
            deepest_entry: 0,
        }
    }

    fn run(&mut self, max_steps: u64) -> Found {
        let mut explored: HashSet<(usize, Vec<u64>, Option<&'a str>)> = HashSet::new();
        let mut path: Vec<(usize, Option<&'a str>)> = Vec::new();
        let mut steps = 0;
        let mut at = self.next[0];
        while self.required > 0 {
            match self.entries.get(at).copied() {
                Some(Entry::Call(op)) => {
                    steps += 1;
                    if steps > max_steps {
                        return Found::TooLarge;
                    }
                    at = match self.after(op) {
                        Some(value) if self.is_new(op, value, &mut explored) => {
                            path.push((op, self.value));
                            self.value = value;
                            self.take(op);
                            self.next[0]
                        }
                        _ => self.next[at],
                    };
                }
                entry => {
                    if let Some(Entry::Return(op)) = entry
                        && at > self.deepest_entry
                    {
                        (self.deepest, self.deepest_entry) = (Some(op), at);
                    }
                    let Some((op, value)) = path.pop() else { return Found::None };
                    self.value = value;
                    self.put_back(op);
                    at = self.next[self.places[op].0];
                }
            }
        }
        Found::Order
    }

    /// Returns the register's value after the operation, or `None` if the operation can't come next.
    fn after(&self, op: usize) -> Option<Option<&'a str>> {
        if let Some(successor) = self.ops[op].successor
            && self.done.contains(self.ops.partition_point(|other| other.call < successor))
        {
            return None;
        }
        match self.ops[op].act {
            Act::Write(value) => Some(value),
            Act::Read(value) => (value == self.value).then_some(self.value),
        }
    }

    fn is_new(
        &mut self,
        op: usize,
        value: Option<&'a str>,
        explored: &mut HashSet<(usize, Vec<u64>, Option<&'a str>)>,
    ) -> bool {
        self.done.flip(op);
        let (from, words) = self.done.compact();
        self.done.flip(op);
        explored.insert((from, words, value))
    }

    fn take(&mut self, op: usize) {
        self.done.flip(op);
        let (call, returned) = self.places[op];
        self.unlink(call);
        if let Some(returned) = returned {
            self.unlink(returned);
            self.required -= 1;
        }
    }

    fn put_back(&mut self, op: usize) {
        self.done.flip(op);
        let (call, returned) = self.places[op];
        if let Some(returned) = returned {
            self.relink(returned);
            self.required += 1;
        }
        self.relink(call);
    }

    fn unlink(&mut self, entry: usize) {
        let (before, next) = (self.before[entry], self.next[entry]);
        self.next[before] = next;
        self.before[next] = before;
    }

    fn relink(&mut self, entry: usize) {
        let (before, next) = (self.before[entry], self.next[entry]);
        self.next[before] = entry;
        self.before[next] = entry;
    }
}

/// A bit set of the linearized operations. It is mostly a run of ones followed by a run of zeros, so it is short once the leading
/// full words and trailing empty words are trimmed.
struct Done {
    words: Vec<u64>,
    /// Number of leading words with all bits set.
    full: usize,
    /// All words from this index on are zero.
    used: usize,
}

impl Done {
    fn new(ops: usize) -> Self {
        Self { words: vec![0; ops.div_ceil(64)], full: 0, used: 0 }
    }

    fn contains(&self, op: usize) -> bool {
        self.words[op / 64] & (1 << (op % 64)) != 0
    }

    fn flip(&mut self, op: usize) {
        let word = op / 64;
        self.words[word] ^= 1 << (op % 64);
        self.full = self.full.min(word);
        while self.words.get(self.full) == Some(&u64::MAX) {
            self.full += 1;
        }
        self.used = self.used.max(word + 1);
        while self.used > 0 && self.words[self.used - 1] == 0 {
            self.used -= 1;
        }
    }

    fn compact(&self) -> (usize, Vec<u64>) {
        (self.full, self.words[self.full.min(self.used)..self.used].to_vec())
    }
}
