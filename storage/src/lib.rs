//! Stores a control node's durable files. The files hold the Raft log, the vote, snapshots, and the state machine's key-value
//! pairs (*rows*).
//!
//! **The state lives in memory, the log is the source of truth, and the rows on disk lag behind the log.** A log record ([`Wal`])
//! is acknowledged only after the `fdatasync` that covers it. A start loads the rows ([`Rows`]), and replays only the log behind
//! them. If they are damaged, it rebuilds them from the latest snapshot ([`SnapshotStore`]) and the log.
//! Messages for operators call the rows the "stored state".
//!
//! This crate deals in indices, keys, bytes and files. It knows nothing about shards or the rules of Raft. No other crate uses
//! sled, the embedded database that holds the rows. All file access except sled's goes through [`Disk`], which a simulation
//! replaces.
//!
//! Log entries that arrive during a sync share the next `pwrite` and `fdatasync`. A snapshot is synced, read back, and then
//! durably renamed into place.
//!
//! The crate is a part of `ruvector-cluster`, and has no other user. Any version may change its interface.
//!
//! Invariants:
//! - Nothing is reported as durable before it is on disk.
//! - The error for a corrupt file gives the file's name, the offset and a remedy ([`Damage`]).
//! - Opening the log truncates it only to remove a torn write at the very end, never to repair other damage.

mod disk;
mod error;
mod identity;
mod open;
mod rows;
mod snapshot;
mod vote;
mod wal;

pub use disk::{Disk, DiskFile, OpenMode, RealDisk};
#[doc(hidden)] // Public only for tests and the simulation.
pub use disk::{DiskCounts, SimDisk};
pub use error::{Damage, REMEDY_REJOIN};
pub use identity::{BindError, Identity, IdentityFile};
pub use open::{OpenError, OpenOptions, Storage};
#[doc(hidden)] // Public only for tests and the simulation.
pub use rows::MemRows;
pub use rows::{MAX_VALUE_BYTES, Rows, RowsBatch, RowsError, RowsImage, RowsIter, SledRows, Verifier};
pub use snapshot::{
    SnapshotBytes, SnapshotDecoder, SnapshotEncoder, SnapshotError, SnapshotFile, SnapshotReceiver,
    SnapshotStore, SnapshotWriter,
};
pub use vote::{SlotError, Slots, VOTE, VoteFile, slot_names};
pub use wal::{AppendDone, Space, Wal, WalError, WalOptions, Written};
