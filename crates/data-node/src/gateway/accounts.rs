//! Keeps an *account* for each collection that clients use through this node, with the metrics of its requests.
//!
//! Invariant: accounts are keyed by id, never by a client's text. Opening one closes those of purged collections, so their
//! number is bounded by that of the cluster's collections.

use std::collections::BTreeMap;
use std::sync::{Arc, PoisonError, RwLock};

use ruvector_cluster_protocol::ids::CollectionId;
use ruvector_cluster_protocol::recurring::Recurring;
use ruvector_cluster_protocol::wire::{CollectionState, DEFAULT_COLLECTION};

use super::Gateway;
use super::traffic::Traffic;
use crate::store::ShardStore;

/// What the gateway keeps for one collection.
#[derive(Default)]
pub(crate) struct Account {
    pub(crate) traffic: Traffic,
    /// Each collection has its own rate limit, so that a slow one hides no other.
    pub(super) slow_search_log: Recurring,
}

/// The accounts of a node.
#[derive(Default)]
pub(crate) struct Accounts {
    by_id: RwLock<BTreeMap<CollectionId, Arc<Account>>>,
}

impl Accounts {
    pub(crate) fn all(&self) -> BTreeMap<CollectionId, Arc<Account>> {
        self.by_id.read().unwrap_or_else(PoisonError::into_inner).clone()
    }

    fn get_or_open(&self, id: CollectionId, exists: impl Fn(CollectionId) -> bool) -> Arc<Account> {
        if let Some(account) = self.by_id.read().unwrap_or_else(PoisonError::into_inner).get(&id) {
            return account.clone();
        }
        let mut by_id = self.by_id.write().unwrap_or_else(PoisonError::into_inner);
        by_id.retain(|other, _| *other == id || exists(*other));
        by_id.entry(id).or_default().clone()
    }
}

impl<S: ShardStore> Gateway<S> {
    pub(crate) fn account(&self, id: CollectionId) -> Arc<Account> {
        let exists = |id| self.router.cache().load().is_none_or(|map| map.collection_by_id(id).is_some());
        self.accounts.get_or_open(id, exists)
    }

    /// Returns what metrics and logs call a collection, or `None` if it is purged, or is a `default` that this node lacks.
    pub(crate) fn label_of(&self, id: CollectionId) -> Option<String> {
        if id.is_default() {
            return self.peers.layout().map(|_| DEFAULT_COLLECTION.to_owned());
        }
        let map = self.router.cache().load()?;
        let record = map.collection_by_id(id)?.record?;
        // Another collection may have the name of a dropped one.
        Some(if record.state == CollectionState::Dropped { format!("@{id}") } else { record.name.clone() })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn accounts_of_purged_collections_do_not_accumulate() {
        let accounts = Accounts::default();
        for id in 0..100 {
            accounts.get_or_open(CollectionId(id), |other| other.is_default());
        }
        assert_eq!(accounts.all().into_keys().collect::<Vec<_>>(), [CollectionId(0), CollectionId(99)]);
    }
}
