//! Attaches a client's write id to a handle (docs/reference/write-ids.md).

use ruvector_cluster_protocol::write_id::WriteId;

use super::{DataNode, RequestError};
use crate::replica::Key;
use crate::store::ShardStore;

impl<S: ShardStore> DataNode<S> {
    /// Returns a handle whose writes belong to the attempt `id`, which [`WriteId::from_header`] finds in a client's request. All
    /// attempts of that call together write each key at most once. A key that is written again counts as written.
    ///
    /// The handle's writes can fail with [`RequestError::Fenced`].
    #[must_use]
    pub fn with_write_id(mut self, id: WriteId) -> Self {
        self.scope.write_id = Some(id);
        self
    }

    /// Returns the handle for a request that reads rows to decide what it writes, such as an update or a delete by filter. Such a
    /// request may succeed without a write. So its searches fail like writes while a shard is below its `min_in_sync`, and the earlier
    /// attempts of its call can't write any more.
    ///
    /// It may change the shards of `keys`. With `None`, those are all shards of the handle's collection or partition.
    ///
    /// # Errors
    /// The same as for [`DataNode::try_write`].
    pub async fn for_selected_rows(mut self, keys: Option<&[Key]>) -> Result<Self, RequestError> {
        self.scope.selects_rows = true;
        // Boxed, so that this rare path doesn't enlarge the future of every request.
        Box::pin(self.inner.gateway.fence_earlier_attempts(&self.scope, keys)).await?;
        Ok(self)
    }
}
