//! Internals for the project's other crates. They are outside the compatibility promise, and any version may change or remove them.

use std::collections::BTreeMap;
use std::sync::Arc;

use ruvector_cluster_storage::Storage;

pub use crate::fitness::MemberFault;
pub use crate::options::NodeOptions;
pub use crate::recover::{Loaded, StateSource};
pub use crate::replay::replay_skipped;
pub use crate::runtime::blocking;
use crate::transport::Transport;
use crate::{AppHandler, MemberInfo, Node, NodeConfig, StartError, StateMachine};

/// Returns where the node got its state when it started.
#[must_use]
pub fn loaded_state(node: &Node) -> Loaded {
    node.core.loaded
}

/// Returns the faults of this node and of the members that respond to it, by Raft id.
#[must_use]
pub fn member_faults(node: &Node) -> BTreeMap<u64, MemberFault> {
    node.core.faults()
}

/// Returns whether requests from other control nodes arrive at this node now, or no other voter can test that.
pub async fn is_reachable(node: &Node) -> bool {
    node.is_reachable().await
}

/// Like [`Node::start`], with further options.
///
/// # Errors
/// The same as for that function.
pub async fn start_node(
    (config, options): (NodeConfig, NodeOptions),
    storage: Storage,
    machine: Box<dyn StateMachine>,
    transport: Arc<dyn Transport>,
    app: Arc<dyn AppHandler>,
) -> Result<Node, StartError> {
    Node::start_with((config, options), storage, machine, transport, app).await
}

/// Returns whether `other` responds, and runs with [`NodeOptions::is_learner_only`].
pub async fn refuses_to_vote(node: &Node, other: &MemberInfo) -> bool {
    node.refuses_to_vote(other).await
}

/// Announces that the client port closes for a graceful stop, so that the node doesn't report it as blocked.
pub fn announce_stop(node: &Node) {
    node.core.fitness().observe_stop();
}
