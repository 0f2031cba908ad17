//! The error of a control node.

use ruvector_cluster_raft::{FatalError, StartError};
use ruvector_cluster_storage::OpenError;

/// Why a control node did not start, or stopped.
#[derive(thiserror::Error)]
pub enum ServerError {
    /// The process lacks something.
    #[error("cannot set up this control node")]
    Setup(#[source] Box<dyn std::error::Error + Send + Sync>),
    /// The data directory.
    #[error("cannot open the data directory")]
    Open(#[from] OpenError),
    /// Consensus.
    #[error("cannot start consensus")]
    Start(#[from] StartError),
    /// It can no longer be relied on, or its cluster refuses it.
    #[error("this control node stopped{}", remedy(.0))]
    Fatal(#[from] FatalError),
    /// The client listener.
    #[error("the client listener failed")]
    Serve(#[source] std::io::Error),
}

ruvector_cluster_client::debug_with_causes!(ServerError);

fn remedy(stopped: &FatalError) -> &'static str {
    match stopped {
        FatalError::Core(_) | FatalError::Storage(_) => {
            ": start it again, and if it stops again see what its log says before"
        }
        // What it says itself.
        FatalError::Refused(_) => "",
    }
}
