//! A model checker that exhaustively explores the replication protocol, using the production code.
//!
//! The model has one shard, three data nodes, and the coordinator's leader and its successor. Production code makes every
//! decision: the state machine's `apply`, the leader's `handle_heartbeat` and `decide`, and the data node's `Replica`
//! and `Lease`. The model supplies only their environment: the network, time, disks, crashes, and the order of events
//! (`world`, `actions`). verify/README.md ("Model checker") says what the model leaves out.
//!
//! The shard has two or three copies, and two keys. The primaries of a scenario either rely on their leases, as those of a
//! `ShardHandler` do, or are *fenced* by their other copies. The leader's clock runs 5% fast, the worst
//! case that the leases allow. In a short clock step, the other data nodes' clocks run 5% faster than a primary's, the worst case
//! that the copies' promises allow.
//!
//! In some scenarios the shard splits once or twice, with two keys for each shard that can result. The properties hold for each
//! key, across its shards. An undivided copy counts as a copy of both halves.
//!
//! The checker prints the shortest trace that violates one of these properties:
//!
//! - One primary serves the shard in each epoch. Once a primary has served in a newer epoch, no request that starts later is
//!   served in an older one. A primary that relies on its lease does not even finish an earlier request.
//! - No read is stale, and no write is lost once it was acknowledged or read.
//! - A write is on at least `min_in_sync` disks when it is acknowledged.
//! - A conditional write directly follows the write that it expected, so two with the same condition never both succeed. A
//!   condition fails only if the key has another stamp, and that counts as a read.
//! - A failover replaces only a primary that is down or fenced.
//! - With the setting `stop`, a primary serves only while it has a lease.
//! - A primary persists its epoch before serving.
//! - Every in-sync copy is full, and has every value that was acknowledged or read. Every complete copy has the acknowledged
//!   ones. With two disks per write, that holds for all other copies even if a disk is rolled back past its checkpoint.
//! - A new primary was in sync or complete, unless the old primary yielded to it because the new one had later writes.
//! - An in-sync set names its members' current incarnations, and keeps its last copy.
//! - A repeated command or report changes nothing.
//! - Each key has one shard. No copy stores a key that its cuts give to another shard, so a search finds no key twice.
//! - A copy's cuts are a prefix of its shard's. A copy that lacks a cut has adopted at most the cut's epoch, and has adopted
//!   exactly that epoch if its node has the split-off copy.
//! - Without faults, a split fails no request, and no copy leaves an in-sync set.
//! - Without further faults, a write and a read are served within 40 clock steps, and hand-overs and cuts end. With two
//!   disks per write, that holds even after the last in-sync copy has lost its disk.
//! - If the control cluster never returns, a fenced primary with the setting `serve` still serves after its lease has expired,
//!   once all data nodes run. This requires that the primary has not restarted, and that no data node knows a higher epoch.
//!   If the primary knows of a cut, each in-sync copy must have made that cut, or have fetched it since its last restart.
//!   The primary must also have `min_in_sync` in-sync copies.
//!
//! The last two properties are checked in a sample of the states, or in all states with `--good-every 1`.
//!
//! Invariants: the model makes no protocol decision itself. A step is a function of the state and the action, so a trace can be
//! replayed. Actions consume the bounds of a [`scenario::Scenario`] and never restore them, so each state space is finite.
//!
//! Caveat: states are compared by fingerprint, which omits log indices and the order of the messages in flight.

mod actions;
mod attempts;
mod benign;
pub mod checker;
mod control;
mod copy;
mod fingerprint;
mod ghost;
mod key;
#[cfg(test)]
mod names;
mod node;
mod prefix;
pub mod run;
pub mod scenario;
mod trace;
mod world;

#[cfg(test)]
mod tests;
