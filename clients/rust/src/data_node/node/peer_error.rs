//! The errors of calls between data nodes.

use std::sync::Arc;

use http::StatusCode;

/// The cause of a failed call.
#[derive(Debug, thiserror::Error)]
pub(super) enum Cause {
    /// HTTP failed.
    #[error(transparent)]
    Http(#[from] reqwest::Error),
    /// The call got no response.
    #[error(transparent)]
    Send(#[from] ruvector_cluster_security::SendError),
    /// The call can't be written as JSON, or the answer can't be read as such.
    #[error(transparent)]
    Json(#[from] serde_json::Error),
    /// Neither the call nor its answer has made progress for too long.
    #[error("nothing has moved for too long")]
    Idle,
    /// Another node answers at the address.
    #[error("another node answers at its address")]
    Misdirected,
    /// The databases of the two nodes hold different kinds of values.
    #[error("it holds {theirs}, and others {ours}: start it with their options")]
    OtherLayout {
        /// What the databases of the other node hold.
        theirs: String,
        /// What those of this node hold.
        ours: Arc<str>,
    },
}

/// Why a call to another data node failed, by what that means for its effect.
#[derive(Debug, thiserror::Error)]
pub(super) enum PeerError {
    /// The node was not reached: nothing was done.
    #[error("not reached")]
    NotReached(#[source] Cause),
    /// The node was reached, or may have been: the call may have taken effect.
    #[error("no answer")]
    NoAnswer(#[source] Cause),
    /// The node answered with an error status.
    #[error("answered with {0}")]
    Status(StatusCode),
}
