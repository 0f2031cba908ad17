//! What a data node tells its agent at startup.

use ruvector_cluster_protocol::ids::NodeId;
use ruvector_cluster_protocol::wire::RegisterRequest;

/// The configuration of an agent.
#[derive(Clone)]
pub struct AgentConfig {
    /// The node's name.
    pub node: NodeId,
    /// The registration request to send.
    pub registration: RegisterRequest,
    /// How long a long poll of assignments waits, in milliseconds.
    pub poll_wait_ms: u64,
}

impl AgentConfig {
    /// Creates a configuration with long polls of 30 s.
    pub fn new(node: NodeId, registration: RegisterRequest) -> Self {
        Self { node, registration, poll_wait_ms: 30_000 }
    }
}
