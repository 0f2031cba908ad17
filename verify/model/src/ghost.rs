//! Ghost state: what an omniscient observer has recorded, and the safety properties over it.

use std::collections::BTreeMap;

use ruvector_cluster_data_node::replica::Value;
use ruvector_cluster_protocol::ids::{Epoch, Position};

/// A safety property.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(crate) enum Rule {
    OnePrimary,
    NothingVanishes,
    InSyncHasAll,
    PromotedInSync,
    FailedOverWhenDownOrFenced,
    StopsWithoutLease,
    MembersAreCurrent,
    EpochStored,
    LastCopyStays,
    StateHolds,
    RepeatsChangeNothing,
}

/// A violated property, with a description of the violation.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(crate) struct Broken {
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

/// The observer's records.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub(crate) struct Ghost {
    /// The newest value that was acknowledged or read.
    pub(crate) seen: Seen,
    /// Each epoch under which a request was served, with the node that served it.
    pub(crate) answered: BTreeMap<Epoch, usize>,
    /// Number of acknowledged writes.
    pub(crate) acknowledged: u32,
    /// Whether the shard has ever been initialized.
    pub(crate) opened: bool,
    /// The first violation.
    pub(crate) broken: Option<Broken>,
}

impl Ghost {
    pub(crate) fn broke(&mut self, rule: Rule, how: impl Into<String>) {
        self.broken.get_or_insert_with(|| Broken { rule, how: how.into() });
    }

    /// Returns the highest epoch under which a request was served, or 0.
    pub(crate) fn newest_epoch(&self) -> Epoch {
        self.answered.keys().next_back().copied().unwrap_or_default()
    }

    /// Records that node `at` served a request under `epoch`. No other node may serve under that epoch, and the epoch must not
    /// be below `floor`.
    pub(crate) fn answered_under(&mut self, epoch: Epoch, at: usize, floor: Epoch) {
        let by = *self.answered.entry(epoch).or_insert(at);
        if epoch < floor {
            let how = format!("node {at} serves at epoch {epoch}, after a node served at epoch {floor}");
            self.broke(Rule::OnePrimary, how);
        } else if by != at {
            self.broke(Rule::OnePrimary, format!("nodes {by} and {at} both serve at epoch {epoch}"));
        }
    }

    /// Records an acknowledged write. `began` is the newest position that had been observed when it was called.
    pub(crate) fn wrote(&mut self, began: Position, seen: Seen) {
        if seen.position <= began {
            let how = format!("a write at {:?} comes before what was seen at {began:?}", seen.position);
            self.broke(Rule::NothingVanishes, how);
        }
        self.sees(seen);
    }

    /// Records a read. `began` is the newest position that had been observed when it was called.
    pub(crate) fn read(&mut self, began: Position, seen: Seen) {
        if seen.position < began {
            let how = format!("a read finds {:?}, although {began:?} had been seen", seen.position);
            self.broke(Rule::NothingVanishes, how);
        }
        self.sees(seen);
    }

    fn sees(&mut self, seen: Seen) {
        if seen.position > self.seen.position {
            self.seen = seen;
        }
    }
}
