//! Defines `Position`, which says how far a state machine has applied the Raft log. A `Position` consists of the last applied
//! entry's log id, and the membership and timestamp as of that entry. A `Position` is stored with each snapshot, and with the
//! state machine's key-value pairs on disk.
//!
//! This type is unrelated to the position of a vector write.

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use crate::codec::{self, CodecError};
use crate::types::{LogId, StoredMembership};

/// A state's last applied entry, latest membership and log time.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub(crate) struct Position {
    pub(crate) applied: Option<LogId>,
    pub(crate) membership: StoredMembership,
    pub(crate) time_ms: u64,
}

impl Position {
    pub(crate) fn index(&self) -> u64 {
        self.applied.map_or(0, |applied| applied.index())
    }

    pub(crate) fn encode(&self) -> Result<Bytes, CodecError> {
        codec::encode("position", self)
    }

    pub(crate) fn decode(bytes: &[u8]) -> Result<Self, CodecError> {
        codec::decode("position", bytes)
    }
}
