//! Defines the result of a client's request to one shard. There are three cases: the request was executed, it was refused, or
//! its outcome is unknown. A data node that handles a forwarded request returns this result to the node that forwarded it.

use ruvector_cluster_protocol::ids::{Epoch, Position};
use ruvector_cluster_protocol::wire::NodeAddr;
use serde::{Deserialize, Serialize};

use crate::replica::event::Refusal;
use crate::replica::output::Reply;

/// The outcome of a client's request to one shard.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(tag = "outcome", rename_all = "snake_case")]
pub enum Outcome<T> {
    /// The request was executed.
    Done {
        /// The epoch under which it was executed.
        epoch: Epoch,
        /// The result.
        body: T,
    },
    /// The request names an older epoch than this one. Nothing was done.
    StaleEpoch {
        /// The newer epoch.
        epoch: Epoch,
    },
    /// Another node is primary. Nothing was done.
    NotPrimary {
        /// The epoch for which this is known.
        epoch: Epoch,
        /// The primary, if it is known.
        primary: Option<NodeAddr>,
    },
    /// The request can't be executed now. Nothing was done.
    Unavailable,
    /// The write's id has been superseded or forgotten. This attempt did nothing. Only a write with an id gets this outcome.
    Fenced {
        /// A sequence number that the primary accepts for a new call.
        next_sequence: u64,
    },
    /// It may or may not have taken effect.
    Unknown,
}

impl<T> Outcome<T> {
    /// Returns the outcome for a shard that was never assigned to this node and has no copy here.
    pub(crate) fn nowhere() -> Self {
        Self::NotPrimary { epoch: Epoch(0), primary: None }
    }
}

impl<T> From<Refusal> for Outcome<T> {
    fn from(refusal: Refusal) -> Self {
        match refusal {
            Refusal::StaleEpoch(epoch) => Self::StaleEpoch { epoch },
            Refusal::NotPrimary { epoch, primary } => Self::NotPrimary { epoch, primary },
            Refusal::Unavailable => Self::Unavailable,
            Refusal::Fenced { next_sequence } => Self::Fenced { next_sequence },
            Refusal::OutcomeUnknown => Self::Unknown,
        }
    }
}

impl Outcome<Position> {
    /// Converts the reply to a write into an outcome.
    pub(super) fn of_write(reply: Reply) -> Self {
        match reply {
            Reply::Written { position } => Self::Done { epoch: position.epoch, body: position },
            Reply::Repeated { epoch, position } => Self::Done { epoch, body: position },
            // Nodes of 0.1.17 know no other outcome for a skipped write.
            Reply::ConditionFailed { epoch } => Self::Done { epoch, body: Position::default() },
            Reply::Refused(refusal) => refusal.into(),
            Reply::ReadAt { .. } => {
                debug_assert!(false, "a write got the reply to a read");
                Self::Unknown
            }
        }
    }
}
