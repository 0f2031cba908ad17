//! Fetches damaged rows from the other in-sync copies, and decides when to give up on a row.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use futures::stream::{FuturesUnordered, StreamExt};
use ruvector_cluster_protocol::causes::with_causes;
use ruvector_cluster_protocol::ids::ShardId;
use ruvector_cluster_protocol::wire::NodeAddr;
use tokio::time::{MissedTickBehavior, interval, sleep};

use super::{Integrity, Members, Store};
use crate::replica::Key;
use crate::storage::journaled::Kept;
use crate::store::ShardStore;
use crate::store::content::{Stage, Version};

/// How often repairs are retried. A client's request starts one at once.
const RETRY: Duration = Duration::from_secs(1);
/// How often the node looks for deleted and truncated files.
const CHECK_FILES: Duration = Duration::from_secs(5);
/// The maximum number of copies that are repaired at a time. Each has about 1 MiB in flight.
const MAX_REPAIRS: usize = 16;

impl<S: ShardStore> Integrity<S> {
    pub(super) async fn repair_continuously(&self) {
        let (mut running, mut busy) = (FuturesUnordered::new(), BTreeSet::new());
        // The members that were asked for all damaged rows of a shard. Asking them again would not help.
        let mut exhausted: BTreeMap<ShardId, Members> = BTreeMap::new();
        let (mut ticks, mut last_started) = (interval(RETRY), ShardId(0));
        ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
        loop {
            tokio::select! {
                _ = ticks.tick() => {}
                () = self.copies.node_store().repairs.alarm.notified() => {}
                Some((shard, asked)) = running.next() => {
                    busy.remove(&shard);
                    match asked {
                        Some(members) => exhausted.insert(shard, members),
                        None => exhausted.remove(&shard),
                    };
                    continue;
                }
            }
            // Shards take turns, so that repairs that keep failing starve no others.
            let mut stores = self.copies.stores();
            stores.sort_by_key(|(shard, _)| *shard <= last_started);
            for (shard, store) in stores {
                if store.inner().needs_maintenance() {
                    self.copies.maintain_soon(shard);
                }
                let found = store
                    .inner()
                    .inspect(|content| content.has_damage().then(|| content.count_at(Stage::Found)));
                let Some(found) = found.flatten() else { continue };
                let Some(members) = self.members(shard) else { continue };
                let upto = if exhausted.get(&shard) == Some(&members) { Stage::Found } else { Stage::Lost };
                if (found > 0 || upto == Stage::Lost) && busy.len() < MAX_REPAIRS && busy.insert(shard) {
                    last_started = shard;
                    running.push(async move {
                        (shard, self.repair(shard, &store, &members, upto).await.then_some(members))
                    });
                }
            }
        }
    }

    pub(super) async fn watch_files(&self) {
        loop {
            sleep(CHECK_FILES).await;
            for (shard, store) in self.copies.stores() {
                if store.inner().is_lost() {
                    self.copies.check_copy(shard).await;
                }
                if let Some(Err(error)) = store.run(Kept::check_files).await {
                    tracing::warn!(%shard, error = with_causes(&error), "cannot replace a damaged file");
                }
            }
        }
    }

    /// Tries once to repair each row whose stage is at most `upto`. Returns whether each is repaired or given
    /// up.
    pub(super) async fn repair(
        &self,
        shard: ShardId,
        store: &Store<S>,
        members: &Members,
        upto: Stage,
    ) -> bool {
        let mut sources = members.others.clone();
        sources.sort_by_cached_key(|at| self.copies.suspects().check(at));
        let (mut cursor, mut is_decided) = (None, true);
        loop {
            let mut wanted = store.inner().next_damaged(&mut cursor, upto);
            if wanted.is_empty() {
                return is_decided;
            }
            let mut in_doubt = BTreeSet::new();
            for source in std::mem::take(&mut sources) {
                // A source that fails is left out of this pass, since each batch would wait for its timeout.
                if let Some(left) = self.repair_from(&source, shard, store, &wanted, &mut in_doubt).await {
                    wanted = left;
                    sources.push(source);
                }
            }
            let count = wanted.len();
            let have_all_responded = members.is_in_sync && sources.len() == members.others.len();
            wanted.retain(|row| have_all_responded && !in_doubt.contains(&row.key));
            is_decided &= wanted.len() == count;
            let stage = if members.is_complete { Stage::Lost } else { Stage::Waiting };
            store.run(move |kept| kept.give_up(wanted, stage)).await;
        }
    }

    /// Restores the `wanted` rows that `source` has, and returns the others. Adds those to `in_doubt` that a
    /// write in flight may explain. Returns `None` if the source or the local store fails.
    async fn repair_from(
        &self,
        source: &NodeAddr,
        shard: ShardId,
        store: &Store<S>,
        mut wanted: &[Version],
        in_doubt: &mut BTreeSet<Key>,
    ) -> Option<Vec<Version>> {
        let mut left = Vec::new();
        while !wanted.is_empty() {
            let fetched =
                self.fetch(source, shard, wanted).await.filter(|fetched| !fetched.rows.is_empty())?;
            // A copy that has made another cut lacks the keys of the split-off shard, at the same position.
            let own = store.inner().inspect(|content| (content.state.tail.last(), content.cuts.len()));
            let is_level = fetched.at.zip(fetched.cuts) == own;
            let mut good = Vec::new();
            for (version, row) in wanted.split_off(..fetched.rows.len())?.iter().zip(fetched.rows) {
                if version.matches(&row) {
                    good.push(row);
                    continue;
                }
                if row.position != version.position && (!is_level || Some(row.position) > fetched.at) {
                    in_doubt.insert(version.key.clone());
                }
                left.push(version.clone());
            }
            let restored = store.run(|kept| kept.restore(good)).await?;
            self.copies.maintain_soon(shard);
            restored
                .inspect_err(|error| tracing::debug!(%shard, %error, "cannot store repaired rows"))
                .ok()?;
        }
        Some(left)
    }
}
