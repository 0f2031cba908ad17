//! Defines the outcomes of reports and of refused requests.

use ruvector_cluster_protocol::ids::Epoch;
use ruvector_cluster_protocol::wire::NodeAddr;

/// The coordinator's response to a report.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum ReportOutcome {
    /// Committed.
    Accepted,
    /// Refused with this code. Nothing has changed.
    Refused(String),
    /// No response, 503 or 504. The report may still be committed.
    Unknown,
}

/// Why a client's request was not executed.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum Refusal {
    /// The request was routed by an older epoch than this one: the client should refresh its map. Nothing was done.
    StaleEpoch(Epoch),
    /// This copy is not the primary. Nothing was done.
    NotPrimary {
        /// The epoch for which this is known.
        epoch: Epoch,
        /// The primary, if it is known.
        primary: Option<NodeAddr>,
    },
    /// The primary could not serve in time. Nothing was done.
    Unavailable,
    /// The write's id has been superseded or forgotten. This attempt did nothing.
    Fenced {
        /// A sequence number that the primary accepts for a new call.
        next_sequence: u64,
    },
    /// The write had started, and may or may not take effect.
    OutcomeUnknown,
}
