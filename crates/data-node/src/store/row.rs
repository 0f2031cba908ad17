//! Defines `Row`, the unit that a copy's database stores. A row holds a key, its value, and the position of the write that set
//! the value.

use ruvector_cluster_protocol::ids::Position;

use crate::replica::{Key, Value};

/// A database error of any type. clients/rust/README.md lists the consequences of each kind.
pub type StoreFault = Box<dyn std::error::Error + Send + Sync>;

/// A value and its stamp.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Row {
    /// Its key.
    pub key: Key,
    /// The position of the write that produced it. The database stores it with the value.
    pub position: Position,
    /// The value that a client wrote. Only the author's code interprets it.
    pub value: Value,
}

/// A row without its value.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Stamp {
    /// Its key.
    pub key: Key,
    /// The position that it was written with.
    pub position: Position,
    /// Size of the value, in bytes.
    pub bytes: u64,
}

/// How a database uses its disk space, in bytes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Space {
    /// The size of the database without its garbage. Reclaiming needs this much free space.
    pub live_bytes: u64,
    /// What deleted and overwritten rows take.
    pub garbage_bytes: u64,
    /// The part of `live_bytes` that is already copied. It is positive exactly while reclaiming is in progress.
    pub moved_bytes: u64,
}

impl Space {
    /// Creates a report.
    #[must_use]
    pub fn new(live_bytes: u64, garbage_bytes: u64, moved_bytes: u64) -> Self {
        Self { live_bytes, garbage_bytes, moved_bytes }
    }
}
