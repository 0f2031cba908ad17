//! Ghost state: what an omniscient observer has recorded, and the safety properties over it.

use std::collections::{BTreeMap, BTreeSet};

use ruvector_cluster_data_node::replica::Value;
use ruvector_cluster_protocol::ids::{Epoch, Position};

use crate::copy::CopyId;
use crate::key::Key;

/// A safety property.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(crate) enum Rule {
    OnePrimary,
    NothingIsLost,
    InSyncHasAll,
    EnoughCopies,
    PromotedInSync,
    FailedOverWhenDownOrFenced,
    StopsWithoutLease,
    MembersAreCurrent,
    EpochStored,
    LastCopyStays,
    StateHolds,
    RepeatsChangeNothing,
    OneShardPerKey,
    CutsBeforeEpoch,
    SplitFailsNothing,
    ConditionHeld,
    FailureJustified,
    OnceWithinCall,
}

/// A violated property, with a description of the violation.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(crate) struct Violation {
    pub(crate) rule: Rule,
    pub(crate) how: String,
}

/// A key's value, with the position of its write.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub(crate) struct Seen {
    pub(crate) position: Position,
    pub(crate) value: Option<Value>,
}

/// What had been observed when a client called.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(crate) struct Began {
    /// The newest position that was acknowledged or read.
    pub(crate) position: Position,
    /// The highest epoch that had served. `None` at a node that relies on its lease, which must not serve even an earlier
    /// request once a newer epoch has served.
    pub(crate) epoch: Option<Epoch>,
}

/// The observer's records of one key. They continue across cuts, since both halves have higher epochs than the undivided shard.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub(crate) struct History {
    /// The newest value that was acknowledged or read.
    pub(crate) seen: Seen,
    /// The position of the newest acknowledged write.
    pub(crate) acknowledged: Position,
    /// The stamp of the first write, which precedes the exploration.
    pub(crate) first_stamp: Position,
    /// The conditions of the acknowledged conditional writes.
    pub(crate) met_conditions: BTreeSet<Position>,
    /// Each epoch under which a request was served, with the copy that served it.
    pub(crate) answered: BTreeMap<Epoch, CopyId>,
}

/// The observer's records.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub(crate) struct Ghost {
    /// The history of each of the scenario's keys.
    pub(crate) keys: Vec<History>,
    /// Number of acknowledged writes.
    pub(crate) acknowledged: u32,
    /// The position at which each value of an attempt took effect.
    pub(crate) effects: BTreeMap<&'static str, Position>,
    /// The position after which a value must not take effect any more.
    pub(crate) fenced_after: BTreeMap<&'static str, Position>,
    /// Whether the shard has ever been initialized.
    pub(crate) opened: bool,
    /// The first violation.
    pub(crate) violation: Option<Violation>,
}

impl Ghost {
    pub(crate) fn violate(&mut self, rule: Rule, how: impl Into<String>) {
        self.violation.get_or_insert_with(|| Violation { rule, how: how.into() });
    }

    /// Returns the highest epoch under which the key was served, or 0.
    pub(crate) fn newest_epoch(&self, key: Key) -> Epoch {
        self.keys[key.0].answered.keys().next_back().copied().unwrap_or_default()
    }

    /// Records that the copy `at` served `key` under `epoch`. No other copy may serve under that epoch, and the epoch must not
    /// be below `floor`.
    pub(crate) fn served_under(&mut self, key: Key, epoch: Epoch, at: CopyId, floor: Epoch) {
        let by = *self.keys[key.0].answered.entry(epoch).or_insert(at);
        if epoch < floor {
            let how = format!("{at:?} serves {key:?} at epoch {epoch}, after a node served at epoch {floor}");
            self.violate(Rule::OnePrimary, how);
        } else if by != at {
            self.violate(Rule::OnePrimary, format!("{by:?} and {at:?} both serve {key:?} at epoch {epoch}"));
        }
    }

    /// Records an acknowledged write. `began` is the newest position that had been observed when it was called.
    pub(crate) fn wrote(&mut self, key: Key, began: Position, seen: Seen) {
        if seen.position <= began {
            let how = format!("a write at {:?} comes before what was seen at {began:?}", seen.position);
            self.violate(Rule::NothingIsLost, how);
        }
        let history = &mut self.keys[key.0];
        history.acknowledged = history.acknowledged.max(seen.position);
        self.observe(key, seen);
    }

    /// Records a read. `began` is the newest position that had been observed when it was called.
    pub(crate) fn read(&mut self, key: Key, began: Position, seen: Seen) {
        if seen.position < began {
            let how =
                format!("a read of {key:?} finds {:?}, although {began:?} had been seen", seen.position);
            self.violate(Rule::NothingIsLost, how);
        }
        self.observe(key, seen);
    }

    fn observe(&mut self, key: Key, seen: Seen) {
        let history = &mut self.keys[key.0];
        if history.first_stamp == Position::default() {
            history.first_stamp = seen.position;
        }
        if seen.position > history.seen.position {
            history.seen = seen;
        }
    }
}
