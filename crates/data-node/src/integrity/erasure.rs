//! Decides whether a copy has all deletes that were acknowledged before a request to compact it.
//!
//! A scrub can't tell: it relies on a map of any age, and tolerates a copy that is behind.

use std::time::Duration;

use ruvector_cluster_protocol::ids::{Position, Revision, ShardId};
use ruvector_cluster_protocol::map::MapCache;
use tokio::time::{sleep, timeout};

use super::Integrity;
use crate::store::ShardStore;

/// Several times the 5 s after which an idle watch advances the map's revision.
const TIMEOUT: Duration = Duration::from_secs(30);
const POLL: Duration = Duration::from_millis(25);

impl<S: ShardStore> Integrity<S> {
    /// Waits until the copy has every write that was acknowledged before the revision `request`. Returns whether it does.
    pub(super) async fn await_deletes(&self, shard: ShardId, request: Revision) -> bool {
        let needed = async {
            let members = self.members(shard).filter(|members| members.is_in_sync)?;
            // A copy that restarted from an older disk stays in the in-sync set until its primary notices.
            let mut needed = Position::default();
            for other in &members.others {
                needed = needed.max(self.fetch(other, shard, &[]).await?.at);
            }
            Some(needed)
        };
        let own = || self.copies.store(shard)?.inner().last();
        let has_deletes = catch_up(&self.map, request, needed, own).await;
        if !has_deletes {
            tracing::warn!(%shard, "cannot confirm that the copy has all deletes: compact it again once all copies are in sync");
        }
        has_deletes
    }
}

/// Waits until `map` is as new as `request`, then evaluates `needed`, and waits until `own` has reached that position.
async fn catch_up(
    map: &MapCache,
    request: Revision,
    needed: impl Future<Output = Option<Position>>,
    own: impl Fn() -> Option<Position>,
) -> bool {
    let caught_up = async move {
        while map.version().is_none_or(|version| version.revision < request) {
            sleep(POLL).await;
        }
        let needed = needed.await?;
        while own()? < needed {
            sleep(POLL).await;
        }
        Some(())
    };
    matches!(timeout(TIMEOUT, caught_up).await, Ok(Some(())))
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;
    use std::future::ready;

    use ruvector_cluster_protocol::wire::MapChanges;
    use serde_json::json;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn copy_counts_only_with_a_current_map_and_the_position_of_its_peers() {
        let map = MapCache::new();
        let full = json!({
            "generation": 1, "revision": 1, "cluster_id": "c", "key_hash": "xxh64", "shard_hash": "jump",
            "num_shards": 1, "replication_factor": 1, "nodes": {},
            "shards": [{"epoch": 1, "primary": null, "replicas": [], "in_sync": []}],
        });
        assert!(map.install_full(serde_json::from_value(full).unwrap()));
        let (request, at) = (Revision(2), |n: u64| Some(Position::from((1_u64, n))));
        assert!(!catch_up(&map, request, ready(at(5)), || at(5)).await, "the map predates the request");
        map.apply(&MapChanges { generation: 1, revision: request, ..MapChanges::default() });
        assert!(!catch_up(&map, request, ready(None), || at(5)).await, "the copy is out of sync");
        assert!(!catch_up(&map, request, ready(at(5)), || at(4)).await, "the copy stays behind");
        let next = Cell::new(1);
        assert!(catch_up(&map, request, ready(at(5)), || at(next.replace(next.get() + 1))).await);
        assert_eq!(next.get(), 6);
    }
}
