//! A model checker that exhaustively explores the replication protocol, using the production code.
//!
//! The model has one shard, three data nodes, and the coordinator's leader and its successor. Production code makes every
//! decision: the state machine's `apply`, the leader's `decide` with its leases, and the data node's `Replica` and `Lease`. The
//! model supplies only their environment: the network, time, disks, crashes, and the order of events (`world`, `actions`).
//! verify/README.md ("Model checker") says what the model leaves out.
//!
//! The shard has two or three copies, and two keys. The leader's clock runs 5% fast, the worst case that the leases allow.
//!
//! The checker prints the shortest trace that violates one of these properties:
//!
//! - One primary serves the shard in each epoch. Once a primary has served in a newer epoch, none serves in an older one.
//! - A primary persists its epoch before serving.
//! - Every in-sync copy is full, and has every value that was acknowledged or read.
//! - A new primary was in sync, unless the old primary yielded to it because the new one had later writes.
//! - An in-sync set names its members' current incarnations, and keeps its last copy.
//! - A repeated command or report changes nothing.
//! - Without further faults, a write is acknowledged within 40 clock steps. This property is checked in one of every 64 states,
//!   or in all states with `--good-every 1`.
//!
//! Invariants: the model makes no protocol decision itself. A step is a function of the state and the action, so a trace can be
//! replayed. Actions consume the bounds of a [`scenario::Scenario`] and never restore them, so each state space is finite.
//!
//! Caveat: states are compared by fingerprint, which omits log indices and the order of the messages in flight.

mod actions;
mod benign;
pub mod checker;
mod control;
mod fingerprint;
mod ghost;
mod node;
pub mod run;
pub mod scenario;
mod trace;
mod world;

#[cfg(test)]
mod tests;
