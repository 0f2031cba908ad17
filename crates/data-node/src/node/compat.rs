//! Keeps the superseded parts of the data node's API working. Each part only delegates to its replacement.

#![allow(deprecated, reason = "defines the deprecated items")]

use std::io;

use bytes::Bytes;
use http::StatusCode;
use ruvector_cluster_protocol::ids::Epoch;
use ruvector_cluster_security::Proof;

use super::{DataNode, GatewayError, Kept, RequestError, ShardStore};
use crate::replica::store::StoreError;
use crate::replica::{Key, Value};

impl<S: ShardStore> DataNode<S> {
    /// Like [`DataNode::try_write`], but reports an exceeded limit as [`GatewayError::Unavailable`].
    ///
    /// # Errors
    /// [`GatewayError`]. Some of the writes may have taken effect.
    #[deprecated(note = "use `try_write`, whose error identifies an exceeded limit")]
    pub async fn write(
        &self,
        writes: Vec<(Key, Option<Value>)>,
        epoch: Option<Epoch>,
    ) -> Result<Option<Epoch>, GatewayError> {
        Ok(self.try_write(writes, epoch).await?)
    }

    /// Like [`DataNode::try_delete`], but reports an exceeded limit as [`GatewayError::Unavailable`].
    ///
    /// # Errors
    /// [`GatewayError`]. Some of the keys may have been deleted.
    #[deprecated(note = "use `try_delete`, whose error identifies an exceeded limit")]
    pub async fn delete(&self, keys: Vec<Key>, epoch: Option<Epoch>) -> Result<Option<Epoch>, GatewayError> {
        Ok(self.try_delete(keys, epoch).await?)
    }

    /// Like [`DataNode::try_read`], but reports an exceeded limit as [`GatewayError::Unavailable`].
    ///
    /// # Errors
    /// [`GatewayError`].
    #[deprecated(note = "use `try_read`, whose error identifies an exceeded limit")]
    pub async fn read(
        &self,
        key: &Key,
        epoch: Option<Epoch>,
    ) -> Result<(Epoch, Option<Value>), GatewayError> {
        Ok(self.try_read(key, epoch).await?)
    }

    /// Like [`DataNode::try_search`], but reports an exceeded limit as [`GatewayError::Unavailable`].
    ///
    /// # Errors
    /// [`GatewayError`].
    #[deprecated(note = "use `try_search`, whose error identifies an exceeded limit")]
    pub async fn search(&self, query: S::Query) -> Result<Vec<S::Found>, GatewayError> {
        Ok(self.try_search(query).await?)
    }

    /// Like [`DataNode::answer_peer`], for open clusters. It can't identify the sender, so it rejects every request once security
    /// is enforced. The [`PEER_PATH`](super::PEER_PATH) prefix of `path` is optional.
    #[deprecated(note = "use `answer_peer`, which also works in a secure cluster")]
    pub async fn answer(&self, path: &str, body: &[u8]) -> http::Response<Bytes> {
        self.answer_proved(&Proof::default(), path, body).await
    }
}

/// For callers that handle only [`GatewayError`]. An exceeded limit is named in the message of [`GatewayError::Unavailable`].
impl From<RequestError> for GatewayError {
    fn from(error: RequestError) -> Self {
        match error {
            RequestError::Failed(error) => error,
            refused => Self::Unavailable(refused.to_string()),
        }
    }
}

/// Converts the error to an HTTP status and message. Many HTTP frameworks accept such a pair as a response.
impl From<GatewayError> for (StatusCode, String) {
    fn from(error: GatewayError) -> Self {
        let error = RequestError::Failed(error);
        (error.status(), error.to_string())
    }
}

impl<S: ShardStore> Kept<S> {
    /// Like [`Kept::try_search`], with the superseded error type.
    ///
    /// # Errors
    /// [`CopyError`] if there is no readable copy, or it can't be searched.
    #[deprecated(note = "use `try_search`, which returns a `StoreError`")]
    pub fn search(&self, query: &S::Query) -> Result<S::Found, CopyError> {
        self.try_search(query).map_err(|error| match error {
            StoreError::Missing => CopyError::Missing,
            StoreError::Damaged(why) => CopyError::Damaged(why),
            StoreError::Full => CopyError::Io(io::ErrorKind::StorageFull.into()),
            StoreError::Unreachable(cause) => {
                CopyError::Io(cause.downcast::<io::Error>().map_or_else(io::Error::other, |error| *error))
            }
        })
    }
}

/// Why a call on a copy failed.
#[deprecated(note = "use `replica::store::StoreError`")]
#[derive(thiserror::Error)]
pub enum CopyError {
    /// There is no copy.
    #[error("this node has no copy of the shard")]
    Missing,
    /// Its files are damaged.
    #[error("the shard's copy is damaged: {0}")]
    Damaged(String),
    /// The system returned an error.
    #[error("cannot read or write the shard's files")]
    Io(#[from] io::Error),
}

ruvector_cluster_protocol::debug_with_causes!(CopyError);

impl From<CopyError> for StoreError {
    fn from(error: CopyError) -> Self {
        match error {
            CopyError::Missing => Self::Missing,
            CopyError::Damaged(why) => Self::Damaged(why),
            CopyError::Io(error) => error.into(),
        }
    }
}
