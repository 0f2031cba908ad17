//! The data node runtime: a node's protocol with the control nodes, and replication. Programs use it through
//! `ruvector-cluster-client`.
//!
//! - [`node`]: a complete data node, except for the database and the HTTP server.
//! - [`handler`]: delivers assignments as trait calls, for data nodes that do their own replication.
//! - [`agent`]: registration, heartbeats, lease, assignments and reports.
//! - [`replica`]: the replication protocol of one shard copy, as a pure step function.
//! - [`copies`]: the shell (tasks, queues, timers) that runs a node's replicas on the caller's stores and transport.
//! - `testing` (feature): an in-memory coordinator for tests of data nodes.
//!
//! `node` depends on all the others except `handler`. `agent` and `replica` depend on none of them.

pub mod agent;
pub mod copies;
pub mod handler;
pub mod node;
pub mod replica;
pub mod security;
#[cfg(any(test, feature = "testing"))]
pub mod testing;

ruvector_cluster_protocol::debug_with_causes!(
    agent::AgentError,
    agent::HostError,
    handler::DutyError,
    node::CopyError,
    node::DataDirError,
    node::GatewayError,
    node::NodeError,
    node::RequestError,
);

#[cfg(test)]
mod tests {
    use std::io;

    use ruvector_cluster_protocol::control::ControlError;

    use crate::node::NodeError;

    #[test]
    fn debug_output_includes_causes() {
        let busy = io::Error::new(io::ErrorKind::AddrInUse, "address already in use");
        assert_eq!(format!("{:?}", NodeError::Serving(busy)), "serving ended: address already in use");
        let unknown = NodeError::Control(ControlError::NoCoordinators);
        assert_eq!(format!("{unknown:?}"), "no address of a control node is known");
    }
}
