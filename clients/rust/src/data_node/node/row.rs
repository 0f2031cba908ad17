//! What databases of shards store.

use crate::ids::Position;
use crate::replica::{Key, Value};

/// Why a database can't do what was asked; any error type will do. docs/data-nodes.md lists what follows from each kind.
pub type StoreFault = Box<dyn std::error::Error + Send + Sync>;

/// A value and its stamp.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Row {
    /// Its key.
    pub key: Key,
    /// The position of the write that made it; the database stores it beside the value.
    pub position: Position,
    /// What a client wrote. Only the author's code knows its meaning.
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
