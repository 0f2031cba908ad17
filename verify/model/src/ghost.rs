//! Ghost state: what an omniscient observer has recorded, and the safety properties over it.

use ruvector_cluster_data_node::replica::Value;
use ruvector_cluster_protocol::ids::{Epoch, Position};

/// A safety property.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(crate) enum Rule {
    OnePrimary,
    NothingVanishes,
    InSyncHasAll,
    PromotedInSync,
    FailedOverWhenDown,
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

/// The observer's records.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub(crate) struct Ghost {
    /// The newest value that was acknowledged or read.
    pub(crate) seen: Seen,
    /// The highest epoch under which a request was served, and the node that served it.
    pub(crate) answered: Option<(Epoch, usize)>,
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

    /// Records that a primary served a request under `epoch`. No other node may serve under that epoch, and none under a lower
    /// one afterward.
    pub(crate) fn answered_under(&mut self, epoch: Epoch, at: usize) {
        match self.answered {
            Some((newest, _)) if epoch < newest => {
                self.broke(
                    Rule::OnePrimary,
                    format!("node {at} serves at epoch {epoch}, after a node served at epoch {newest}"),
                );
            }
            Some((newest, by)) if epoch == newest && by != at => {
                self.broke(Rule::OnePrimary, format!("nodes {by} and {at} both serve at epoch {epoch}"));
            }
            Some(_) | None => self.answered = Some((epoch, at)),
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
