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
