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

    /// Keeps the earlier attempts of this handle's call from writing to the shards of `keys`. With `None`, it covers all shards of
    /// the handle's collection or partition. It does nothing for a first attempt, or without an id.
    ///
    /// Call this before a request reads the rows that decide what it writes. A request that always writes all its keys doesn't need it.
    ///
    /// # Errors
    /// The same as for [`DataNode::try_write`].
    pub async fn fence_earlier_attempts(&self, keys: Option<&[Key]>) -> Result<(), RequestError> {
        // Boxed, so that this rare path doesn't enlarge the future of every request.
        Box::pin(self.inner.gateway.fence_earlier_attempts(&self.scope, keys)).await
    }
}
