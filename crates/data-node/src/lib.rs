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
//!
//! # The layers of a write
//!
//! The author of a data node implements only [`ShardStore`](node::ShardStore). The other store traits are the points where the
//! model checker, the simulation and tests substitute their own disks.
//!
//! | layer | trait | implemented by |
//! |---|---|---|
//! | opens a node's copies; not called by a write | [`NodeStore`](copies::NodeStore) | the data directory; the simulated disk |
//! | async batches of actions, without threads, so that a simulation is deterministic | [`CopyStore`](copies::CopyStore) | [`Blocking`](copies::Blocking); the simulated disk |
//! | synchronous actions, one method each, without a runtime | [`ReplicaStore`](replica::store::ReplicaStore) | [`Kept`](node::Kept), the journal; [`MemoryStore`](replica::memory::MemoryStore), the model |
//! | adds group commit and maintenance to a `ReplicaStore`, for `Blocking` | [`BlockingStore`](copies::BlockingStore) | `Kept` |
//! | rows by key, without epochs or logs; written after the acknowledgement | [`ShardStore`](node::ShardStore) | the author's database |
//!
//! A store fails with a [`StoreError`](replica::store::StoreError), which clients never see. The replica rejects a request with
//! a [`Refusal`](replica::event::Refusal), which travels between nodes as an [`Outcome`](copies::Outcome). The gateway retries
//! what it can, and returns a [`RequestError`](node::RequestError). A [`BatchError`](node::BatchError) adds the affected keys.

pub mod agent;
pub mod copies;
mod files;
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
        assert_eq!(
            format!("{:?}", NodeError::Serving(busy)),
            "the HTTP server stopped: address already in use"
        );
        let unknown = NodeError::Control(ControlError::NoCoordinators);
        assert_eq!(format!("{unknown:?}"), ControlError::NoCoordinators.to_string());
    }
}
