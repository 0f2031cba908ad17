//! Remembers which changes of collections have *settled*: no request that starts later is served by a name that the collection
//! has lost.
//!
//! A change has settled once every primary has it, and the read promises to earlier primaries have expired. It stays settled,
//! even if a later failover makes the leader wait for a primary again.

use std::collections::BTreeMap;
use std::sync::{Mutex, PoisonError};
use std::time::Duration;

use mutants::{Mutant, is_on};
use ruvector_cluster_protocol::ids::{CollectionId, Revision};
use ruvector_cluster_protocol::wire::Collection;
use tokio::time::Instant;

use crate::engine::metadata::collections::MAX_COLLECTIONS;

/// A copy's promise lets a replaced primary serve reads for 107 ms (`BOUND_MS` in the data node's `replica/fencing.rs`).
const PROMISES_EXPIRE: Duration = Duration::from_millis(110);

/// For each collection, its last revision that all primaries were seen to have, and when that revision is settled.
#[derive(Default)]
pub(crate) struct Settlements(Mutex<BTreeMap<CollectionId, (Revision, Instant)>>);

impl Settlements {
    /// Corrects the `waiting_for` of each collection, and returns once each one without any has settled.
    pub(crate) async fn confirm(&self, collections: &mut [Collection]) {
        if let Some(settled_at) = collections.iter_mut().filter_map(|one| self.settled_at(one)).max() {
            tokio::time::sleep_until(settled_at).await;
        }
    }

    fn settled_at(&self, Collection { record, waiting_for, .. }: &mut Collection) -> Option<Instant> {
        // A collection that has never changed has lost no name.
        let waiting_for = waiting_for.as_mut().filter(|_| record.revision != record.created)?;
        let mut known = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some((_, settled_at)) =
            known.get(&record.id).filter(|(revision, _)| *revision == record.revision)
        {
            waiting_for.clear();
            return Some(*settled_at);
        }
        if !waiting_for.is_empty() {
            return None;
        }
        // Purged collections leave entries. Forgetting a live one only repeats its wait.
        if known.len() > 2 * MAX_COLLECTIONS {
            known.clear();
        }
        let wait = if is_on(Mutant::SettledBeforePromises) { Duration::ZERO } else { PROMISES_EXPIRE };
        let settled_at = Instant::now() + wait;
        known.insert(record.id, (record.revision, settled_at));
        Some(settled_at)
    }
}

#[cfg(test)]
mod tests {
    use ruvector_cluster_protocol::ids::NodeId;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn change_settles_after_promises_expire_and_stays_settled() {
        let settlements = Settlements::default();
        let confirm = async |revision, primaries: &[&str]| {
            let (mut collections, began) = ([Collection::default()], Instant::now());
            collections[0].record.revision = Revision(revision);
            collections[0].waiting_for = Some(primaries.iter().map(|id| NodeId::new(id).unwrap()).collect());
            settlements.confirm(&mut collections).await;
            (collections[0].waiting_for.as_ref().unwrap().len(), began.elapsed())
        };
        assert_eq!(confirm(5, &["d1"]).await, (1, Duration::ZERO));
        assert_eq!(confirm(5, &[]).await, (0, PROMISES_EXPIRE));
        assert_eq!(confirm(5, &["d2"]).await, (0, Duration::ZERO));
        assert_eq!(confirm(6, &["d2"]).await, (1, Duration::ZERO));
    }
}
