//! The error that says why a control node failed to start, or why it stopped.

use ruvector_cluster_raft::{FatalError, StartError};
use ruvector_cluster_storage::OpenError;

/// Why a control node failed to start, or stopped.
#[derive(thiserror::Error)]
pub enum ServerError {
    /// The process lacks a resource or setting that it needs.
    #[error("cannot set up this control node")]
    Setup(#[source] Box<dyn std::error::Error + Send + Sync>),
    /// The data directory could not be opened.
    #[error("cannot open the data directory")]
    Open(#[from] OpenError),
    /// Raft failed to start.
    #[error("cannot start consensus")]
    Start(#[from] StartError),
    /// The node hit a fatal error, or its cluster rejects it.
    #[error("this control node stopped{}", remedy(.0))]
    Fatal(#[from] FatalError),
    /// The client listener failed.
    #[error("the client listener failed")]
    Serve(#[source] std::io::Error),
}

ruvector_cluster_protocol::debug_with_causes!(ServerError);

fn remedy(stopped: &FatalError) -> &'static str {
    match stopped {
        FatalError::Core(_) | FatalError::Storage(_) => {
            ": start it again; if it stops again, check the earlier lines of its log"
        }
        FatalError::Diverged(_) => {
            ", because the disk of a control node was rolled back; empty no data node, and see \
             \"Rolled-back control nodes\" in the troubleshooting guide"
        }
        // This error has its own remedy.
        FatalError::Refused(_) => "",
    }
}
