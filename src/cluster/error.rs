//! The errors of an embedded `Cluster`. Errors that the caller would handle in the same way share one variant.

mod sentences;

use std::net::SocketAddr;
use std::sync::Arc;

use ruvector_cluster_data_node::node::DataDirError;
use ruvector_cluster_protocol::causes::with_causes;
use ruvector_cluster_protocol::control::ControlError;
use ruvector_cluster_protocol::ids::MigrationId;
use ruvector_cluster_protocol::wire::Problem;

use crate::server::ServerError;

/// The result type of [`Cluster`](super::Cluster)'s methods.
pub type Result<T, E = ClusterError> = std::result::Result<T, E>;

/// An error of an embedded cluster.
#[derive(thiserror::Error)]
pub enum ClusterError {
    /// A field of [`ClusterConfig`](super::ClusterConfig), or an argument, is invalid.
    #[error("{field}: {why}")]
    Config {
        /// The name of the field or argument.
        field: &'static str,
        /// What is wrong, and which values are valid.
        why: String,
    },
    /// The address is in use, or doesn't belong to this machine.
    #[error(
        "{field}: cannot listen on {addr}: stop the process that uses the address, or choose another address of this machine"
    )]
    Listen {
        /// `listen_addr` or `peer_addr`.
        field: &'static str,
        /// The address.
        addr: SocketAddr,
        /// The cause.
        #[source]
        source: std::io::Error,
    },
    /// The call came before [`Cluster::start`](super::Cluster::start) or after [`Cluster::stop`](super::Cluster::stop).
    #[error("the cluster is not running: start it first")]
    NotRunning,
    /// The data node's directory is unusable.
    #[error("data_dir")]
    DataDir(#[from] DataDirError),
    /// The control node failed to start.
    #[error("the control node failed to start")]
    Start(#[source] ServerError),
    /// The control node stopped on a fatal error, so its state is no longer reliable. Start it again.
    #[error("the control node of this process has failed")]
    Failed(#[source] Arc<ServerError>),
    /// The control nodes permanently reject this process as a data node.
    #[error("this process was rejected as a data node: {0}")]
    Registration(String),
    /// The cluster is not bootstrapped yet, because its control nodes have not found each other.
    #[error(
        "the cluster is not bootstrapped yet, so its number of shards is unknown: call wait_for_stable first"
    )]
    NotFounded,
    /// The cluster didn't become stable in time. It may still do so.
    #[error("not stable after {waited_ms} ms (stable_timeout); waiting for {}", .waiting_for.join("; "))]
    NotStable {
        /// How long the call waited.
        waited_ms: u64,
        /// The conditions that were still unmet, one phrase each.
        waiting_for: Vec<String>,
    },
    /// The migration ended without moving anything.
    #[error("migration {id} was aborted: {why}")]
    MigrationAborted {
        /// The migration's id.
        id: MigrationId,
        /// The reason for the abort.
        why: String,
    },
    /// The watch fell behind the retained changes. Read the full state again, then start a new watch.
    #[error("the watched revision was compacted: read the state again, and start a new watch")]
    Compacted(#[source] Box<ControlError>),
    /// The cluster rejected the request, and would reject a retry too.
    #[error("rejected with {} {}: {}", .0.status, .0.code, .0.detail)]
    Refused(Box<Problem>),
    /// No control node responded in time. The request may have taken effect.
    #[error("no response from the control nodes")]
    NoAnswer(#[source] ControlError),
}

impl std::fmt::Debug for ClusterError {
    /// Prints the readable message, since an error that `main` returns is printed with `Debug`.
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(&with_causes(self))
    }
}

impl From<ControlError> for ClusterError {
    fn from(error: ControlError) -> Self {
        match error {
            ControlError::Refused(problem) => Self::Refused(problem),
            other => Self::NoAnswer(other),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn last_copy_error_names_no_unavailable_field() {
        let script = include_str!(
            "../../tests/golden/metadata/another_store_with_the_last_copy_needs_accept_data_loss.script"
        );
        let refusal = script.lines().find(|line| line.contains("last_copy:")).unwrap();
        let text = ClusterError::registration(refusal).to_string();
        assert!(text.contains("force-primary") && !text.contains("accept_data_loss"), "{text}");
    }
}
