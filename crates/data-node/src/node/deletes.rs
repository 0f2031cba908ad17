//! Requests that delete many keys.

use ruvector_cluster_protocol::ids::Epoch;

use super::DataNode;
use super::request_error::{GatewayError, RequestError};
use super::store::ShardStore;
use crate::replica::Key;

impl<S: ShardStore> DataNode<S> {
    /// Deletes each key, whether or not it exists. Equivalent to [`DataNode::write`] without values: the same limits and epochs
    /// apply, and the keys of a shard are journaled and replicated together.
    ///
    /// # Errors
    /// [`GatewayError`]. Some of the keys may have been deleted.
    pub async fn delete(&self, keys: Vec<Key>, epoch: Option<Epoch>) -> Result<Option<Epoch>, GatewayError> {
        Ok(self.try_delete(keys, epoch).await?)
    }

    /// Like [`DataNode::delete`], but the error identifies an exceeded limit and carries an HTTP status.
    ///
    /// # Errors
    /// [`RequestError`]. If the request was attempted, some of the keys may have been deleted.
    pub async fn try_delete(
        &self,
        keys: Vec<Key>,
        epoch: Option<Epoch>,
    ) -> Result<Option<Epoch>, RequestError> {
        self.try_write(keys.into_iter().map(|key| (key, None)).collect(), epoch).await
    }
}
