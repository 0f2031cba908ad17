//! Defines the outcome of a read or a search at one copy, including the damaged rows that it has skipped, or that made it fail.
//!
//! On the wire this is an [`Outcome`] with optional fields for those rows. A build that doesn't know such a field ignores it.

use ruvector_cluster_protocol::ids::Epoch;
use ruvector_cluster_protocol::wire::NodeAddr;
use serde::{Deserialize, Serialize};

use crate::copies::Outcome;
use crate::replica::Key;

/// The damaged rows that keep an in-sync copy from serving a request.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct DamagedRows {
    /// The keys of the first few rows.
    pub(crate) keys: Vec<Key>,
    /// The number of rows, including those in `keys`.
    pub(crate) count: u64,
    /// No copy has the rows intact. Otherwise they wait for their repair.
    pub(crate) are_lost: bool,
}

/// Extends [`Outcome`], which writes use too. Flattening it would copy each result once more while decoding.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(tag = "outcome", rename_all = "snake_case")]
pub(crate) enum ReadOutcome<T> {
    Done {
        epoch: Epoch,
        body: T,
        /// The first lost keys that a search has skipped.
        #[serde(default, skip_serializing_if = "Vec::is_empty")]
        lost: Vec<Key>,
    },
    StaleEpoch {
        epoch: Epoch,
    },
    NotPrimary {
        epoch: Epoch,
        primary: Option<NodeAddr>,
    },
    Unavailable {
        #[serde(default, skip_serializing_if = "Option::is_none")]
        damaged: Option<DamagedRows>,
    },
    Unknown,
    /// The copy's index is not ready. Only for a search that has asked for a warm copy.
    Cold,
}

impl<T> ReadOutcome<T> {
    /// The outcome of a call that got no response.
    pub(crate) const NO_RESPONSE: Self = Self::Unavailable { damaged: None };

    /// Converts `outcome`. Calls `damaged` only if the copy was unavailable.
    pub(crate) fn new(outcome: Outcome<T>, damaged: impl FnOnce() -> Option<DamagedRows>) -> Self {
        Self::with_lost(outcome, |body| (body, Vec::new()), damaged)
    }

    /// Like [`ReadOutcome::new`], for a search whose result comes with the lost keys that it has skipped.
    pub(crate) fn of_search(
        outcome: Outcome<(T, Vec<Key>)>,
        damaged: impl FnOnce() -> Option<DamagedRows>,
    ) -> Self {
        Self::with_lost(outcome, |result| result, damaged)
    }

    fn with_lost<R>(
        outcome: Outcome<R>,
        split: impl FnOnce(R) -> (T, Vec<Key>),
        damaged: impl FnOnce() -> Option<DamagedRows>,
    ) -> Self {
        match outcome {
            Outcome::Done { epoch, body } => {
                let (body, lost) = split(body);
                Self::Done { epoch, body, lost }
            }
            Outcome::StaleEpoch { epoch } => Self::StaleEpoch { epoch },
            Outcome::NotPrimary { epoch, primary } => Self::NotPrimary { epoch, primary },
            Outcome::Unavailable | Outcome::Fenced { .. } => Self::Unavailable { damaged: damaged() },
            Outcome::Unknown => Self::Unknown,
        }
    }

    pub(crate) fn into_parts(self) -> (Outcome<T>, Option<DamagedRows>) {
        match self {
            Self::Done { epoch, body, .. } => (Outcome::Done { epoch, body }, None),
            Self::StaleEpoch { epoch } => (Outcome::StaleEpoch { epoch }, None),
            Self::NotPrimary { epoch, primary } => (Outcome::NotPrimary { epoch, primary }, None),
            Self::Unavailable { damaged } => (Outcome::Unavailable, damaged),
            Self::Cold => (Outcome::Unavailable, None),
            Self::Unknown => (Outcome::Unknown, None),
        }
    }
}

#[cfg(test)]
mod tests {
    use serde_json::{from_str, to_string};

    use super::*;

    #[test]
    fn encoding_extends_that_of_an_outcome() {
        let epoch = Epoch(3);
        for outcome in [
            Outcome::Done { epoch, body: 7 },
            Outcome::StaleEpoch { epoch },
            Outcome::NotPrimary { epoch, primary: None },
            Outcome::Unavailable,
            Outcome::Unknown,
        ] {
            let json = to_string(&outcome).unwrap();
            assert_eq!(to_string(&ReadOutcome::new(outcome.clone(), || None)).unwrap(), json);
            assert_eq!(from_str::<ReadOutcome<u8>>(&json).unwrap().into_parts(), (outcome, None));
        }
        let damaged = Some(DamagedRows { keys: vec!["k".into()], count: 1, are_lost: true });
        let current = to_string(&ReadOutcome::<u8>::Unavailable { damaged }).unwrap();
        assert_eq!(from_str::<Outcome<u8>>(&current).unwrap(), Outcome::Unavailable);
        let incomplete = to_string(&ReadOutcome::Done { epoch, body: 7, lost: vec!["k".into()] }).unwrap();
        assert_eq!(from_str::<Outcome<u8>>(&incomplete).unwrap(), Outcome::Done { epoch, body: 7 });
    }
}
