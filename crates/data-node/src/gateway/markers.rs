//! Fences the earlier attempts of a request that may write nothing, such as an update or a delete by filter.
//!
//! A primary knows only the attempts that have written to its shard. If a repeat skips a row, a late first attempt could still
//! change that row after the call has returned. So a repeat of such a request first logs a marker (`replica/writers.rs`) in each shard
//! that it could change. A first attempt needs none.
//!
//! Such a request also acknowledges the rows that it finds already changed. A shard below its minimum may have those on one disk,
//! so it refuses the request's searches (`search.rs`).

use ruvector_cluster_protocol::ids::ShardId;
use ruvector_cluster_protocol::map::CompactMap;

use super::fence::Scope;
use super::request_error::RequestError;
use super::write::ByShard;
use super::{Attempts, Gateway};
use crate::replica::Key;
use crate::replica::input::ClientWrite;
use crate::store::ShardStore;

impl<S: ShardStore> Gateway<S> {
    /// Logs a marker in the shards of `keys`, or in all shards of the scope, if the scope's attempt is a repeat.
    pub(crate) async fn fence_earlier_attempts(
        &self,
        scope: &Scope,
        keys: Option<&[Key]>,
    ) -> Result<(), RequestError> {
        if scope.write_id.is_none_or(|id| id.attempt == 1) {
            return Ok(());
        }
        let attempts = Attempts::new(scope, &self.server_state);
        let tenant = self.tenant_of_keys(scope, keys.into_iter().flatten().map(|key| &**key));
        let _permit = self.limits.writes.take(tenant)?;
        let markers = {
            let map = self.map(&attempts).await?;
            let collection = scope.view(&map)?;
            let shards = match (keys, &scope.partition) {
                (Some(keys), _) => keys.iter().map(|key| collection.shard_of_key(key)).collect(),
                (None, Some(partition)) => collection.shards_of_partition(partition.hash()),
                (None, None) => collection.shards().map(|shard| shard.id).collect(),
            };
            for_shards(&map, shards)
        };
        self.write_shards(markers, None, attempts).await.map(drop).map_err(|failed| failed.error)
    }
}

/// Returns one marker for each of `shards`.
pub(super) fn for_shards(map: &CompactMap, shards: Vec<ShardId>) -> ByShard {
    let marker = |shard| {
        let cut_count = map.cut_count(shard);
        ((shard, cut_count), vec![ClientWrite::marker(cut_count)])
    };
    shards.into_iter().map(marker).collect()
}
