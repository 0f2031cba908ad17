//! Keeps an *account* for each collection that clients use through this node: its limits, and the metrics of its requests.
//!
//! Invariant: accounts are keyed by id, never by a client's text. Opening one closes those of purged collections, so their
//! number is bounded by that of the cluster's collections.

use std::collections::BTreeMap;
use std::sync::{Arc, PoisonError, RwLock};

use ruvector_cluster_protocol::ids::CollectionId;
use ruvector_cluster_protocol::recurring::Recurring;
use ruvector_cluster_protocol::wire::{CollectionState, DEFAULT_COLLECTION};

use super::Gateway;
use super::limits::ClientLimits;
use super::traffic::Traffic;
use crate::store::ShardStore;

/// What the gateway keeps for one collection.
pub(crate) struct Account {
    pub(crate) limits: ClientLimits,
    pub(crate) traffic: Traffic,
    /// Each collection has its own rate limit, so that a slow one hides no other.
    pub(super) slow_search_log: Recurring,
}

/// The accounts of a node.
pub(crate) struct Accounts {
    by_id: RwLock<BTreeMap<CollectionId, Arc<Account>>>,
    /// The limits of each account are siblings of these.
    template: ClientLimits,
}

impl Accounts {
    pub(super) fn new(cores: usize) -> Self {
        Self { by_id: RwLock::default(), template: ClientLimits::new(cores) }
    }

    pub(crate) fn all(&self) -> BTreeMap<CollectionId, Arc<Account>> {
        self.by_id.read().unwrap_or_else(PoisonError::into_inner).clone()
    }

    fn get_or_open(&self, id: CollectionId, exists: impl Fn(CollectionId) -> bool) -> Arc<Account> {
        if let Some(account) = self.by_id.read().unwrap_or_else(PoisonError::into_inner).get(&id) {
            return account.clone();
        }
        let mut by_id = self.by_id.write().unwrap_or_else(PoisonError::into_inner);
        by_id.retain(|other, _| *other == id || exists(*other));
        let open = || {
            let limits = self.template.sibling();
            Arc::new(Account { limits, traffic: Traffic::default(), slow_search_log: Recurring::default() })
        };
        by_id.entry(id).or_insert_with(open).clone()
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
        let accounts = Accounts::new(1);
        for id in 0..100 {
            accounts.get_or_open(CollectionId(id), |other| other.is_default());
        }
        assert_eq!(accounts.all().into_keys().collect::<Vec<_>>(), [CollectionId(0), CollectionId(99)]);
    }

    #[test]
    fn collection_at_its_limit_leaves_permits_for_the_others() {
        let accounts = Accounts::new(1);
        let take_all = |id| {
            let account = accounts.get_or_open(CollectionId(id), |_| true);
            std::iter::from_fn(|| account.limits.searches.take().ok()).collect::<Vec<_>>()
        };
        let held = [1, 1, 2, 3].map(take_all);
        assert_eq!(held.each_ref().map(Vec::len), [64, 0, 32, 0]);
        drop(held);
        assert_eq!(take_all(3).len(), 64);
    }
}
