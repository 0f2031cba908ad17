//! The library for building a data node. It implements the node's protocol with the control nodes, and replication between data
//! nodes. Programs use this library through the crate `ruvector-cluster-client`. The compatibility promise covers only what that
//! crate exports, which is a small part of `replica` and `copies`.
//!
//! - [`node`]: a complete data node, except for the database and the HTTP server.
//! - [`handler`]: delivers assignments as trait calls, for data nodes that do their own replication.
//! - [`agent`]: talks to the control nodes: registration, heartbeats, lease, assignments and reports.
//! - [`replica`]: the replication state machine of one copy, whether or not the copy is a primary. The state machine does no I/O.
//! - [`copies`]: the tasks, queues and timers that run those state machines on the caller's storage and transport.
//! - `testing` (feature): an in-memory mock of the control plane, for tests of data nodes.
//!
//! `node` depends on `agent`, `replica` and `copies`. `agent` and `replica` depend on no other module in this list.
//!
//! `node` only assembles these private layers, and exports their public types. Each imports only from those before it:
//! `disk` (the file interface), `store` (the trait for a database), `storage` (the data directory), `peers` (calls to other data nodes), and then
//! `integrity` (repairs and scrubs) and `gateway` (clients' requests).
//!
//! # The layers of a write
//!
//! Storage is layered into the five traits below. The first opens a node's copies, and a write passes through the other four. The
//! author of a data node implements only the last, [`ShardStore`](node::ShardStore). The other traits let tests, the simulation
//! and the model checker substitute their own disks. An *action* is a storage operation that a state machine requests.
//!
//! 1. [`NodeStore`](copies::NodeStore) lists and opens a node's copies. The data directory and the simulated disk implement it.
//! 2. [`CopyStore`](copies::CopyStore) executes batches of actions asynchronously. An implementation needs no threads, so a
//!    simulation can be deterministic. The simulated disk implements this trait, and so does the adapter
//!    [`Blocking`](copies::Blocking).
//! 3. [`BlockingStore`](copies::BlockingStore) is what that adapter wraps. It adds group commit and maintenance to the next trait.
//!    The type [`Kept`](node::Kept) implements it.
//! 4. [`ReplicaStore`](replica::store::ReplicaStore) executes actions synchronously, with one method for each kind of action, and
//!    needs no async runtime. `Kept` implements this trait with a write-ahead journal, and
//!    [`MemoryStore`](replica::memory::MemoryStore) implements it in memory.
//! 5. [`ShardStore`](node::ShardStore) stores values by key, without epochs or logs. A write is acknowledged once it is in the
//!    journal, and reaches the `ShardStore` later. The author's database implements this trait.
//!
//! A failure passes through these error types:
//! - Storage fails with a [`StoreError`](replica::store::StoreError), which clients never see.
//! - The state machine rejects a request with a [`Refusal`](replica::event::Refusal), which travels between nodes as an
//!   [`Outcome`](copies::Outcome).
//! - The node that received the request from the client retries it if a retry is safe. If no attempt succeeds, the node returns
//!   a [`RequestError`](node::RequestError). For a batch, a [`BatchError`](node::BatchError) adds the affected keys.

pub mod agent;
mod audience;
mod authority;
mod control_thread;
pub mod copies;
mod disk;
mod files;
mod gateway;
pub mod handler;
mod index_transfer;
mod integrity;
mod key_map;
pub mod node;
mod peers;
pub mod replica;
pub mod security;
mod storage;
mod store;
mod system_memory;
#[cfg(any(test, feature = "testing"))]
pub mod testing;
#[doc(hidden)]
pub mod unstable;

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
