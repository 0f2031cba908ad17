//! The requests that backups and restores need: a search of one piece, and a write of rows that are missing.

use ruvector_cluster_protocol::ids::Position;

use super::{DataNode, RequestError, SearchOptions};
use crate::gateway::piece::Piece;
use crate::replica::input::ClientWrite;
use crate::replica::{Key, Value};
use crate::store::ShardStore;

/// A row to write only if it is missing.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct MissingRow {
    /// Its key.
    pub key: Key,
    /// Its value.
    pub value: Value,
    /// The stamp of the lost row that it replaces. With `None`, the key must be absent.
    pub lost_at: Option<Position>,
}

/// Returns the options for a linearizable search of exactly the keys of `piece`.
pub fn search_options_of(piece: Piece) -> SearchOptions {
    SearchOptions { piece: Some(piece), ..SearchOptions::default() }
}

/// Writes the rows that are still missing. Returns the keys of the others, in no particular order.
///
/// # Errors
/// Those of [`DataNode::try_write`]. The rows of other shards may be written even then.
pub async fn write_missing<S: ShardStore>(
    node: &DataNode<S>,
    rows: Vec<MissingRow>,
) -> Result<Vec<Key>, RequestError> {
    let begun = tokio::time::Instant::now();
    let keys: Vec<Key> = rows.iter().map(|row| row.key.clone()).collect();
    node.inner.gateway.fence_earlier_attempts(&node.scope, Some(&keys)).await?;
    // No row has the default position, and on the wire it stands for `None`.
    let (unstamped, rows): (Vec<_>, Vec<_>) =
        rows.into_iter().partition(|row| row.lost_at == Some(Position::default()));
    let write = |MissingRow { key, value, lost_at }| ClientWrite {
        if_stamp: lost_at,
        if_missing: true,
        ..ClientWrite::new(key, Some(value))
    };
    let writes: Vec<ClientWrite> = rows.into_iter().map(write).collect();
    let written = node.inner.gateway.write(&node.scope, writes, None).await.map_err(|failed| failed.error)?;
    node.inner.write_seconds.observe(begun.elapsed().as_secs_f64());
    Ok(written.skipped.into_iter().chain(unstamped.into_iter().map(|row| row.key)).collect())
}
