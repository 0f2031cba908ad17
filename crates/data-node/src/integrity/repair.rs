//! Fetches damaged rows from the other in-sync copies and from the copy's own kept files. The module `verdict` decides when to give
//! up on a row.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use futures::stream::{FuturesUnordered, StreamExt};
use ruvector_cluster_protocol::causes::with_causes;
use ruvector_cluster_protocol::ids::ShardId;
use ruvector_cluster_protocol::wire::NodeAddr;
use tokio::time::{Instant, MissedTickBehavior, interval, sleep};

use super::verdict::{self, Evidence};
use super::{Integrity, Members, Store};
use crate::replica::Key;
use crate::storage::journaled::{FileSearch, Kept, READ_ERRORS_PASS_MS};
use crate::store::ShardStore;
use crate::store::content::{Stage, Version};

/// How often repairs are retried. A client's request starts one at once.
const RETRY: Duration = Duration::from_secs(1);
/// Rows that nothing had are tried again after a pause that doubles up to this length, since read errors may pass.
const MAX_PAUSE: Duration = Duration::from_secs(60);
/// How often the node looks for deleted and truncated files.
const CHECK_FILES: Duration = Duration::from_secs(5);
/// The maximum number of copies that are repaired at a time. Each has about 1 MiB in flight.
const MAX_REPAIRS: usize = 16;

/// A pass that has asked for all damaged rows of a shard. Asking the same members again at once would not help.
struct Exhausted {
    members: Members,
    pause: Duration,
    until: Instant,
}

/// What the sources have said about the rows of one batch that they lack.
#[derive(Default)]
struct Doubts {
    /// The keys for which a write in flight may be the reason.
    keys: BTreeSet<Key>,
    has_unreadable_source: bool,
}

impl<S: ShardStore> Integrity<S> {
    pub(super) async fn repair_continuously(&self) {
        let (mut running, mut busy) = (FuturesUnordered::new(), BTreeSet::new());
        let mut exhausted: BTreeMap<ShardId, Exhausted> = BTreeMap::new();
        let (mut ticks, mut last_started) = (interval(RETRY), ShardId(0));
        ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
        loop {
            tokio::select! {
                _ = ticks.tick() => {}
                () = self.copies.node_store().repairs.alarm.notified() => {}
                Some((shard, upto, asked)) = running.next() => {
                    busy.remove(&shard);
                    // New damage starts with short pauses again.
                    let before = exhausted.remove(&shard).filter(|_| upto == Stage::Lost);
                    let pause = before.map_or(RETRY, |before| (2 * before.pause).min(MAX_PAUSE));
                    if let Some(members) = asked {
                        exhausted.insert(shard, Exhausted { members, pause, until: Instant::now() + pause });
                    }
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
                let Some(found) = found.flatten() else {
                    exhausted.remove(&shard);
                    continue;
                };
                let Some(members) = self.members(shard) else { continue };
                let is_pausing = |last: &Exhausted| last.members == members && Instant::now() < last.until;
                let upto =
                    if exhausted.get(&shard).is_some_and(is_pausing) { Stage::Found } else { Stage::Lost };
                if (found > 0 || upto == Stage::Lost) && busy.len() < MAX_REPAIRS && busy.insert(shard) {
                    last_started = shard;
                    running.push(async move {
                        let repair = self.repair(shard, &store, &members, upto, Kept::search_files_if_due);
                        (shard, upto, repair.await.then_some(members))
                    });
                }
            }
        }
    }

    pub(super) async fn watch_files(&self) {
        let mut unreadable_since = BTreeMap::new();
        loop {
            sleep(CHECK_FILES).await;
            let before = std::mem::take(&mut unreadable_since);
            for (shard, store) in self.copies.stores() {
                if store.inner().is_lost() {
                    self.copies.check_copy(shard).await;
                }
                if store.inner().has_bad_sectors() {
                    let since = *before.get(&shard).unwrap_or(&Instant::now());
                    unreadable_since.insert(shard, since);
                    // A salvage gives up the copy's log. That costs nothing if another copy has all of it.
                    if since.elapsed() >= Duration::from_millis(READ_ERRORS_PASS_MS)
                        || self.has_whole_peer(shard).await
                    {
                        store.run(Kept::skip_bad_sectors).await;
                    }
                }
                if let Some(Err(error)) = store.run(Kept::check_files).await {
                    tracing::warn!(%shard, error = with_causes(&error), "cannot replace a damaged file");
                }
            }
        }
    }

    /// Whether another in-sync copy is open, and lacks no row.
    async fn has_whole_peer(&self, shard: ShardId) -> bool {
        for peer in self.members(shard).into_iter().flat_map(|members| members.others) {
            if self.missing_at(&peer, shard, None).await.is_some_and(|missing| missing.rows.is_empty()) {
                return true;
            }
        }
        false
    }

    /// Tries once to repair each row whose stage is at most `upto`. Returns whether each is repaired or given
    /// up. `search_files` looks for the rows that no other copy has.
    pub(super) async fn repair(
        &self,
        shard: ShardId,
        store: &Store<S>,
        members: &Members,
        upto: Stage,
        search_files: fn(&Kept<S>) -> FileSearch,
    ) -> bool {
        let mut sources = members.others.clone();
        sources.sort_by_cached_key(|at| self.copies.suspects().check(at));
        let (mut cursor, mut is_decided, mut own_files) = (None, true, None);
        loop {
            let mut wanted = store.inner().next_damaged(&mut cursor, upto);
            if wanted.is_empty() {
                return is_decided;
            }
            let mut doubts = Doubts::default();
            for source in std::mem::take(&mut sources) {
                // A source that fails is left out of this pass, since each batch would wait for its timeout.
                if let Some(left) = self.repair_from(&source, shard, store, &wanted, &mut doubts).await {
                    wanted = left;
                    sources.push(source);
                }
            }
            if wanted.is_empty() {
                continue;
            }
            // This reads whole files, so it comes last, and once for all batches.
            if own_files.is_none() {
                own_files = store.run(search_files).await;
                self.copies.maintain_soon(shard);
            }
            let stage = verdict::stage_of(Evidence {
                is_in_sync: members.is_in_sync,
                have_all_responded: sources.len() == members.others.len(),
                is_complete: members.is_complete,
                has_unreadable_source: doubts.has_unreadable_source,
                own_files: own_files.unwrap_or(FileSearch::Open),
            });
            is_decided &= stage.is_some() && !wanted.iter().any(|row| doubts.keys.contains(&row.key));
            wanted.retain(|row| !doubts.keys.contains(&row.key));
            if let Some(stage) = stage {
                store.run(move |kept| kept.give_up(wanted, stage)).await;
            }
        }
    }

    /// Restores the `wanted` rows that `source` has, and returns the others. Returns `None` if the source or the local store fails.
    async fn repair_from(
        &self,
        source: &NodeAddr,
        shard: ShardId,
        store: &Store<S>,
        mut wanted: &[Version],
        doubts: &mut Doubts,
    ) -> Option<Vec<Version>> {
        let mut left = Vec::new();
        while !wanted.is_empty() {
            let fetched =
                self.fetch(source, shard, wanted).await.filter(|fetched| !fetched.rows.is_empty())?;
            let own = store.inner().inspect(|content| (content.state.tail.last(), content.cuts.len()));
            let mut good = Vec::new();
            for (version, row) in wanted.split_off(..fetched.rows.len())?.iter().zip(fetched.rows) {
                if version.matches(&row) {
                    good.push(row);
                    continue;
                }
                if verdict::is_in_doubt(version.position, row.position, (fetched.at, fetched.cuts), own) {
                    doubts.keys.insert(version.key.clone());
                }
                doubts.has_unreadable_source |= fetched.has_read_errors;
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
