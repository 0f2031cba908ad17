//! How far a state machine has applied the Raft log: the last applied entry, and the membership and timestamp as of that entry.
//! This is stored with each snapshot, and with the state machine's key-value pairs on disk.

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
