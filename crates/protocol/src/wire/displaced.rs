//! API types for *displaced rows*: rows that a copy has moved into a file, because its primary had continued without them.

use std::fmt;
use std::str::FromStr;

use serde::{Deserialize, Serialize};

use crate::ids::ShardId;

/// A data node's file of displaced rows.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[serde(default)]
#[non_exhaustive]
pub struct DisplacedRows {
    /// The shard that the rows had when they were displaced.
    pub shard: ShardId,
    /// The number of rows, including deletes.
    pub rows: u64,
    /// Whether the primary lacked so few writes that all may have been in flight, and never acknowledged.
    pub may_be_in_flight: bool,
    /// The file's path. At most 512 bytes.
    pub file: String,
}

/// What a verification does with displaced rows, instead of scrubbing copies.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[serde(rename_all = "snake_case")]
#[non_exhaustive]
pub enum DisplacedAction {
    /// Writes them to their collection again, except those whose key has been written since.
    Restore,
    /// Deletes their files.
    Discard,
}

impl fmt::Display for DisplacedAction {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Restore => "restore",
            Self::Discard => "discard",
        })
    }
}

impl FromStr for DisplacedAction {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        match text {
            "restore" => Ok(Self::Restore),
            "discard" => Ok(Self::Discard),
            _ => Err("expected `restore` or `discard`"),
        }
    }
}
