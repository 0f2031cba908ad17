//! The errors of calls between data nodes.

use std::sync::Arc;

use http::StatusCode;

/// The cause of a failed call.
#[derive(Debug, thiserror::Error)]
pub(crate) enum Cause {
    /// HTTP failed.
    #[error(transparent)]
    Http(#[from] reqwest::Error),
    /// The call got no response.
    #[error(transparent)]
    Send(#[from] ruvector_cluster_security::SendError),
    /// The request can't be encoded as JSON, or the response can't be decoded.
    #[error(transparent)]
    Json(#[from] serde_json::Error),
    /// Neither the request nor its response has made progress for too long.
    #[error("the request timed out")]
    Idle,
    /// A different node responds at the address.
    #[error("a different node responds at this address")]
    Misdirected,
    /// The databases of the two nodes hold different kinds of values.
    #[error(
        "the called node is configured for {theirs}, but other nodes for {ours}: start all data nodes with the same database options"
    )]
    OtherLayout {
        /// The layout of the other node's databases.
        theirs: String,
        /// The layout of this node's databases.
        ours: Arc<str>,
    },
}

/// Why a call to another data node failed, classified by whether it may have taken effect.
#[derive(Debug, thiserror::Error)]
pub(crate) enum PeerError {
    /// The node was not reached: nothing was done.
    #[error("the called data node is unreachable")]
    NotReached(#[source] Cause),
    /// The node was reached, or may have been: the call may have taken effect.
    #[error("the called data node did not respond")]
    NoAnswer(#[source] Cause),
    /// The node responded with an error status.
    #[error("the called data node responded with {0}")]
    Status(StatusCode),
}

impl PeerError {
    /// Whether the node itself responded. A 5xx may come from a proxy with no node behind it, or from a node that is still starting.
    pub(crate) fn is_response(&self) -> bool {
        matches!(self, Self::Status(status) if !status.is_server_error())
    }
}

/// Whether the result of a call came from the node that was called.
pub(crate) fn has_responded<T>(result: &Result<T, PeerError>) -> bool {
    result.as_ref().err().is_none_or(PeerError::is_response)
}
