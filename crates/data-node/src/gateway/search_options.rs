//! Defines which shards and copies a search uses.

use std::collections::BTreeSet;

use ruvector_cluster_protocol::hashing::PartitionHash;
use ruvector_cluster_protocol::ids::ShardId;
use ruvector_cluster_protocol::map::{CollectionView, CompactMap};

use super::piece::Piece;
use super::request_error::GatewayError;
use crate::peers::Consistency;
use crate::replica::Key;

/// Which shards and copies a search uses. The default is the primaries of all shards.
#[derive(Clone, Debug, Default)]
#[non_exhaustive]
pub struct SearchOptions {
    /// Lets any in-sync copy serve the search.
    pub stale: bool,
    /// Skips the shards that can't serve, instead of waiting for a failover.
    pub partial: bool,
    /// Searches only the shards that these keys belong to.
    pub keys: Option<Vec<Key>>,
    /// Searches only the shards that have this piece. It takes precedence over `keys`.
    pub(crate) piece: Option<Piece>,
}

impl SearchOptions {
    pub(super) fn consistency(&self) -> Consistency {
        if self.stale { Consistency::Stale } else { Consistency::Linearizable }
    }

    pub(super) fn shards(
        &self,
        map: &CompactMap,
        collection: CollectionView<'_>,
        partition: Option<PartitionHash>,
    ) -> Result<BTreeSet<ShardId>, GatewayError> {
        if let Some(piece) = &self.piece {
            let unknown = || {
                GatewayError::Unavailable(format!(
                    "this node's shard map has no piece {piece} of collection @{}",
                    collection.id
                ))
            };
            let mut shards = BTreeSet::from_iter(piece.shards(map, collection.id).ok_or_else(unknown)?);
            if let Some(own) = partition.map(|hash| collection.shards_of_partition(hash)) {
                shards.retain(|shard| own.binary_search(shard).is_ok());
            }
            return Ok(shards);
        }
        Ok(match (&self.keys, partition) {
            (Some(keys), _) => keys.iter().map(|key| collection.shard_of_key(key)).collect(),
            (None, Some(hash)) => collection.shards_of_partition(hash).into_iter().collect(),
            (None, None) => collection.shards().map(|shard| shard.id).collect(),
        })
    }
}
