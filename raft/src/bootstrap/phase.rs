//! Describes a control node's progress in bootstrapping or joining its cluster. The types here say what the node is still waiting
//! for, and why an attempt failed.

use super::promise::PromiseError;
use crate::error::FatalError;

/// The bootstrap phase of a node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Phase {
    /// The node is not in a cluster yet, or its cluster has not responded yet.
    Waiting {
        /// What the node is waiting for, as a sentence. Names any conflicting flags.
        why: String,
        /// Whether the node has an empty data directory, and has found a cluster that it could not join.
        is_outside_cluster: bool,
    },
    /// The node is a member of its cluster.
    Running,
}

impl Phase {
    pub(crate) fn starting() -> Self {
        Self::Waiting { why: "starting".to_owned(), is_outside_cluster: false }
    }
}

/// Why a bootstrap attempt did not make this node a member.
pub(super) enum BootstrapError {
    /// The attempt is retried. Holds what the node is waiting for, as a sentence.
    Waiting(String),
    /// Like `Waiting`, for a fresh node that has found a cluster. Only that cluster's leader can let it join.
    OutsideCluster(String),
    /// The node is listening for announcements, as it briefly does on every first start with a single seed. Not logged.
    Listening,
    /// The attempt is not retried.
    Fatal(FatalError),
}

impl From<PromiseError> for BootstrapError {
    fn from(error: PromiseError) -> Self {
        match error {
            PromiseError::Storage(why) => Self::Fatal(FatalError::Storage(why)),
            PromiseError::Listening => Self::Listening,
            error @ PromiseError::AddressOfMember(_) => Self::OutsideCluster(error.to_string()),
            other => Self::Waiting(format!("this control node cannot bootstrap a cluster: {other}")),
        }
    }
}

/// Ends the current attempt with a retryable error.
pub(super) fn wait<T>(why: impl Into<String>) -> Result<T, BootstrapError> {
    Err(BootstrapError::Waiting(why.into()))
}
