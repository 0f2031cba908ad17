//! Reports whether a key has a row, and whether that is intact. A restore decides by this what to write.

use ruvector_cluster_protocol::ids::Position;
use serde::{Deserialize, Serialize};
use twox_hash::XxHash64;

use super::content::Stage;
use super::row::StoreFault;
use super::{ShardStore, View, read, read_row};
use crate::replica::Key;

/// What a shard has for a key.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(tag = "state", rename_all = "snake_case")]
pub enum RowState {
    /// The key was never written, or is deleted.
    Absent,
    /// The row is intact.
    Present {
        /// The [`digest_of`] its value.
        digest: u64,
    },
    /// No copy has the row intact.
    Lost {
        /// The position of the write whose value is lost.
        stamp: Position,
    },
    /// The row is damaged, but may still be repaired.
    Unreadable,
}

/// Returns the XXH64 of a value, with seed 0.
pub fn digest_of(value: &[u8]) -> u64 {
    XxHash64::oneshot(0, value)
}

/// Returns the state of `key`. Reads its value, which reveals damage that was not known yet.
///
/// # Errors
/// If that read fails. When a search returns the error, the node marks the row as damaged, and repeats the search.
pub fn row_state<S: ShardStore>(view: &View<'_, S>, key: &Key) -> Result<RowState, StoreFault> {
    let known = {
        let content = read(view.content);
        content.entry(key).map(|(_, entry)| (entry.position, content.stage(key)))
    };
    Ok(match known {
        None => RowState::Absent,
        Some((stamp, Some(Stage::Lost))) => RowState::Lost { stamp },
        Some((_, Some(Stage::Found | Stage::Waiting))) => RowState::Unreadable,
        Some((_, None)) => {
            let row = read_row(view.content, view.store, key).map_or(Ok(None), |(_, row)| row)?;
            row.map_or(RowState::Absent, |row| RowState::Present { digest: digest_of(&row.value) })
        }
    })
}
