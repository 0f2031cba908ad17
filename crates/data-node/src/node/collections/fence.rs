//! Keeps a request from being served under a name that its collection has lost.
//!
//! A gateway resolves a name from its cached map, which may be outdated for any time. So each call carries the name, and the
//! revision of the record that had it. The called node refuses if its own record is newer and lacks the name. The control nodes
//! know when every primary has a record, and so when no new request is served by the old target.

use std::sync::Arc;

use http::StatusCode;
use mutants::{Mutant, is_on};
use ruvector_cluster_protocol::ids::{CollectionId, Revision};
use ruvector_cluster_protocol::map::{CollectionView, CompactMap};
use ruvector_cluster_protocol::wire::CollectionRecord;
use serde::{Deserialize, Serialize};

use super::Collections;
use crate::agent::collections::refuses_name;
use crate::node::peer_error::PeerError;
use crate::node::request_error::RequestError;
use crate::node::store::ShardStore;

/// The name by which a gateway has found a collection.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(in crate::node) struct NameFence {
    pub(super) collection: CollectionId,
    /// The collection's name, an alias or `@ID`.
    pub(super) name: String,
    /// The revision of the gateway's record.
    pub(super) revision: Revision,
}

impl NameFence {
    /// The status of a call that is refused by its fence.
    pub(in crate::node) const REFUSED: StatusCode = StatusCode::GONE;

    fn is_refused_by(&self, record: &CollectionRecord) -> bool {
        refuses_name(record, &self.name, self.revision)
    }

    fn changed(&self) -> RequestError {
        RequestError::CollectionChanged(self.name.clone())
    }
}

/// The collection that a request goes to. Without a fence, that is `default`, under a name that it can't lose.
#[derive(Clone, Debug, Default)]
pub(in crate::node) struct Scope(pub(super) Option<Arc<NameFence>>);

impl Scope {
    pub(in crate::node) fn id(&self) -> CollectionId {
        self.0.as_ref().map_or(CollectionId::DEFAULT, |fence| fence.collection)
    }

    pub(in crate::node) fn fence(&self) -> Option<&NameFence> {
        self.0.as_deref()
    }

    /// Returns the collection in `map`, unless it has lost the name there.
    pub(in crate::node) fn view<'a>(&self, map: &'a CompactMap) -> Result<CollectionView<'a>, RequestError> {
        let has_name = |view: &CollectionView<'_>| {
            self.fence().is_none_or(|fence| view.record.is_some_and(|record| record.has_name(&fence.name)))
        };
        let name = || self.fence().map(|fence| fence.name.clone()).unwrap_or_default();
        map.collection_by_id(self.id())
            .filter(has_name)
            .ok_or_else(|| RequestError::CollectionChanged(name()))
    }

    /// Fails if `response` is another node's refusal of the name.
    pub(in crate::node) fn check<T>(
        &self,
        response: Option<&Result<T, PeerError>>,
    ) -> Result<(), RequestError> {
        match (self.fence(), response) {
            (Some(fence), Some(Err(PeerError::Status(NameFence::REFUSED)))) => Err(fence.changed()),
            _ => Ok(()),
        }
    }
}

impl<S: ShardStore> Collections<S> {
    /// Runs `call` on this node's copies, and returns its result unless the collection has lost the name.
    ///
    /// The name is checked again afterwards. A call may wait until this node is promoted, and the record that comes with the
    /// promotion may lack the name. A write has then taken effect, but is not acknowledged.
    pub(in crate::node) async fn fenced<F: Future>(
        &self,
        fence: Option<&NameFence>,
        call: impl FnOnce() -> F,
    ) -> Result<F::Output, RequestError> {
        let record = || match fence.map(|fence| (fence, self.record(fence.collection))) {
            Some((fence, Some(record))) if fence.is_refused_by(&record) => Err(fence.changed()),
            found => Ok(found.and_then(|(_, record)| record)),
        };
        let had_record = record()?.is_some();
        let result = call().await;
        if is_on(Mutant::NameNotRechecked) {
            return Ok(result);
        }
        match (fence, record()?) {
            // The collection has left this node meanwhile, so its last record is unknown.
            (Some(fence), None) if had_record => Err(fence.changed()),
            _ => Ok(result),
        }
    }
}
