//! Checks observations of the control nodes against Raft's safety properties.
//!
//! 1. A term has at most one leader.
//! 2. Once any node has applied an index, every node has the same entry at that index, forever.
//! 3. Nodes at the same applied index have the same state.
//! 4. Term and vote never regress, even across restarts. A node votes once per term.
//! 5. The commit index and the applied index never decrease within a run. Once a later run has caught up, it is at least as far
//!    as every earlier run.
//! 6. A node applies only entries that it knows to be committed.
//! 7. An entry that a node knew to be committed and had persisted stays on its disk.
//!
//! A node here is a Raft id, i.e. a data directory. A wiped node comes back with a new id.
//!
//! Caveat: rule 5 does not compare a run with earlier ones until it has caught up. The commit index is not synced to disk, since
//! Raft doesn't need that: after a power failure, a node learns it again from the leader.

use std::collections::BTreeMap;

use super::Violation;
use super::history::{Event, NodeRecord, Seen, Standing};

/// Rule 1.
pub const ONE_LEADER: &str = "a term has one leader";
/// Rule 2.
pub const COMMITTED_CHANGED: &str = "a committed entry never changes";
/// Rule 3.
pub const STATE_DIFFERS: &str = "equal applied index means equal state";
/// Rule 4.
pub const TERM_WENT_BACK: &str = "a term never decreases";
/// Rule 4.
pub const VOTE_CHANGED: &str = "a node votes once in a term";
/// Rule 5.
pub const COMMITTED_WENT_BACK: &str = "the commit index never decreases";
/// Rule 5.
pub const APPLIED_WENT_BACK: &str = "the applied index never decreases";
/// Rule 6.
pub const APPLIED_UNCOMMITTED: &str = "only committed entries are applied";
/// Rule 7.
pub const LOG_LOST: &str = "a committed, persisted entry is never lost";

/// Returns every violation of the module's rules. Records are checked in the order of their event numbers.
#[must_use]
pub fn check(records: &[NodeRecord]) -> Vec<Violation> {
    let mut sorted: Vec<&NodeRecord> = records.iter().collect();
    sorted.sort_by_key(|record| record.at);
    let mut found = Vec::new();
    let mut observed = Observed::default();
    for record in sorted {
        let node = record.raft_id;
        match &record.seen {
            Seen::Leads { term } => observed.leaders.see(*term, node, record, ONE_LEADER, &mut found),
            Seen::Applied { index, digest } => {
                observed.entries.see(*index, *digest, record, COMMITTED_CHANGED, &mut found);
            }
            Seen::State { index, hash } => {
                observed.states.see(*index, *hash, record, STATE_DIFFERS, &mut found);
            }
            Seen::Standing(standing) => {
                let before = observed.nodes.entry(node).or_insert_with(|| Past::new(*standing));
                before.check(standing, record, &mut found);
                before.learn(standing);
            }
        }
    }
    found
}

/// The state accumulated from the records so far.
#[derive(Default)]
struct Observed {
    leaders: Agreed,
    entries: Agreed,
    states: Agreed,
    nodes: BTreeMap<u64, Past>,
}

/// Values that all nodes must agree on. Maps a term or index to the first value seen, with its node and event.
#[derive(Default)]
struct Agreed(BTreeMap<u64, (u64, u64, Event)>);

impl Agreed {
    fn see(
        &mut self,
        of: u64,
        value: u64,
        record: &NodeRecord,
        rule: &'static str,
        found: &mut Vec<Violation>,
    ) {
        let (first, node, at) = *self.0.entry(of).or_insert((value, record.raft_id, record.at));
        if first != value {
            found.push(Violation::new(
                rule,
                format!("{first} at {of} by node {node}, event {at}: {record:?}"),
            ));
        }
    }
}

/// The last state of a node, and the highest indices that it has had.
struct Past {
    last: Standing,
    committed: u64,
    applied: u64,
    /// The highest index that was observed to be both committed and on disk.
    kept: u64,
}

impl Past {
    fn new(first: Standing) -> Self {
        Self { last: first, committed: 0, applied: 0, kept: 0 }
    }

    fn check(&self, now: &Standing, record: &NodeRecord, found: &mut Vec<Violation>) {
        let last = &self.last;
        let mut wrong = |rule, before: String| {
            found.push(Violation::new(rule, format!("before: {before}; now: {record:?}")));
        };
        if now.term < last.term {
            wrong(TERM_WENT_BACK, format!("{last:?}"));
        }
        if now.term == last.term && last.vote.is_some() && now.vote.is_some() && now.vote != last.vote {
            wrong(VOTE_CHANGED, format!("{last:?}"));
        }
        let (committed, applied) = match (now.run == last.run, now.caught_up) {
            (_, true) => (self.committed, self.applied),
            (true, false) => (last.committed, last.applied),
            (false, false) => (0, 0),
        };
        if now.committed < committed {
            wrong(COMMITTED_WENT_BACK, committed.to_string());
        }
        if now.applied < applied {
            wrong(APPLIED_WENT_BACK, applied.to_string());
        }
        if now.applied > now.committed {
            wrong(APPLIED_UNCOMMITTED, String::from("nothing"));
        }
        if now.durable < self.kept {
            wrong(LOG_LOST, self.kept.to_string());
        }
    }

    fn learn(&mut self, now: &Standing) {
        self.last = *now;
        self.committed = self.committed.max(now.committed);
        self.applied = self.applied.max(now.applied);
        self.kept = self.kept.max(now.committed.min(now.durable));
    }
}
