//! Hands rows from a copy that has left its shard to the in-sync copies that lack them.
//!
//! Such a copy may have the last good value of a row: its node was down while the others found their damage. So before any copy
//! is deleted, its node asks the in-sync copies which rows they miss, and sends those that it has with the same stamp.
//!
//! The copy's own node decides this, and not the leader. So an election forgets nothing, and a restart only starts over. The map says
//! which shards now have the copy's keys, so the rows also reach the halves of later splits.
//!
//! The same responses have the forks of the in-sync copies. Rows beyond one of those are saved as displaced rows.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use futures::stream::{FuturesUnordered, StreamExt};
use ruvector_cluster_protocol::clock::{Clock as _, SystemClock};
use ruvector_cluster_protocol::control::Backoff;
use ruvector_cluster_protocol::ids::{Epoch, ShardId};
use ruvector_cluster_protocol::recurring::Recurring;
use ruvector_cluster_protocol::wire::NodeAddr;
use tokio::sync::mpsc;
use tokio::time::{Instant, sleep};

use super::{Integrity, Store};
use crate::copies::{Deletion, Reason};
use crate::replica::fork::Fork;
use crate::replica::store::StoreError;
use crate::storage::journaled::FileSearch;
use crate::store::ShardStore;
use crate::store::content::Version;

/// The initial and maximum backoff of a deletion that has to wait, in milliseconds.
const FIRST_WAIT_MS: u64 = 20;
const MAX_WAIT_MS: u64 = 2_000;
/// A shorter wait is normal while the map arrives, and is not logged.
const QUIET: Duration = Duration::from_secs(5);
/// How often the node looks for copies without an assignment, and how long it then leaves one alone that has made its offer.
const CHECK_UNASSIGNED: Duration = Duration::from_secs(5);
const OFFER_AGAIN: Duration = Duration::from_secs(60);

/// Why a copy may still have rows that exist nowhere else.
#[derive(Clone, Copy, Debug, thiserror::Error)]
enum Pending {
    #[error("this node's shard map is outdated")]
    Map,
    #[error("no in-sync copy of shard {0} responds")]
    Unreachable(ShardId),
    #[error("the in-sync copies lack rows that this node's disk fails to read")]
    Unreadable,
    #[error("the rows that a restarted primary lacks can't be saved")]
    Unsaved,
}

/// The result of an offer to one in-sync copy.
enum Supplied {
    NothingMissing,
    AllThatWeHave,
}

impl<S: ShardStore> Integrity<S> {
    /// Approves each deletion once its copy has nothing left to supply.
    pub(super) async fn guard_deletions(&self) {
        let delayed = Recurring::default();
        let (mut deletions, mut waiting) = (self.deletions.lock().await, FuturesUnordered::new());
        loop {
            tokio::select! {
                Some(deletion) = deletions.recv() => waiting.push(self.approve(deletion, &delayed)),
                Some(()) = waiting.next() => {}
                else => return,
            }
        }
    }

    async fn approve(&self, Deletion { shard, reason, approval }: Deletion, delayed: &Recurring) {
        let (begun, mut waits) = (Instant::now(), Backoff::new(FIRST_WAIT_MS, MAX_WAIT_MS));
        while !approval.is_closed()
            && let Err(why) = self.prepare_deletion(shard, reason).await
        {
            if begun.elapsed() >= QUIET && delayed.came(SystemClock.boot_ms()).is_some() {
                tracing::warn!(%shard, %why, "not deleting a copy yet, since it may have rows that the others lack");
            }
            sleep(Duration::from_millis(waits.next_ms())).await;
        }
        approval.send(()).ok();
    }

    async fn prepare_deletion(&self, shard: ShardId, reason: Reason) -> Result<(), Pending> {
        let forks = self.offer(shard, reason).await?;
        if forks.is_empty() {
            return Ok(());
        }
        let Some(store) = self.copies.store(shard) else { return Ok(()) };
        match store.run(move |kept| kept.displace(&forks)).await {
            // The rows of a damaged copy are kept with its files.
            Some(Ok(()) | Err(StoreError::Missing | StoreError::Damaged(_))) => Ok(()),
            Some(Err(_)) | None => Err(Pending::Unsaved),
        }
    }

    /// Lets copies without an assignment supply rows too, and the files that deleted copies have left. Such a copy is deleted only
    /// once its shard has all its copies again.
    pub(super) async fn offer_unassigned(&self) {
        let mut offered: BTreeMap<ShardId, Instant> = BTreeMap::new();
        loop {
            sleep(CHECK_UNASSIGNED).await;
            offered.retain(|_, at| at.elapsed() < OFFER_AGAIN);
            for (shard, status) in self.copies.statuses() {
                let has_left =
                    status.role.is_none() && self.members(shard).is_some_and(|members| !members.is_in_sync);
                if has_left
                    && !offered.contains_key(&shard)
                    && self.offer(shard, Reason::Retired(Epoch(0))).await.is_ok()
                {
                    offered.insert(shard, Instant::now());
                }
            }
        }
    }

    /// Supplies each shard that has some of the keys of this node's copy of `shard`. Returns the forks of their logs.
    async fn offer(&self, shard: ShardId, reason: Reason) -> Result<Vec<Fork>, Pending> {
        let mut forks = Vec::new();
        let Some(store) = self.copies.store(shard) else { return Ok(forks) };
        let Some(cut_count) = store.inner().supply_cuts() else { return Ok(forks) };
        let map = self.map.get().ok_or(Pending::Map)?;
        let mapped = map.shard(shard).ok_or(Pending::Map)?;
        match reason {
            Reason::Retired(epoch) if mapped.epoch < epoch => return Err(Pending::Map),
            // An operator has given up the shard's data, and the other copies wait for this one.
            Reason::Replaced if mapped.primary().is_some_and(|primary| *primary.id == self.node) => {
                return Ok(forks);
            }
            Reason::Retired(_) | Reason::Replaced => {}
        }
        for part in BTreeSet::from_iter(map.parts_of(shard, cut_count)) {
            let targets = self.members(part).ok_or(Pending::Map)?.others;
            // One in-sync copy is enough, since the others repair their rows from it. With none, this may be the shard's last copy.
            let mut result = Err(Pending::Unreachable(part));
            for target in targets.iter().filter(|at| !self.copies.suspects().check(at)) {
                match self.supply(&store, target, part, map.cut_count(part), &mut forks).await {
                    Ok(Supplied::NothingMissing) => {
                        result = Ok(());
                        break;
                    }
                    Ok(Supplied::AllThatWeHave) => result = Ok(()),
                    Err(why) => result = result.map_err(|_| why),
                }
            }
            result?;
        }
        Ok(forks)
    }

    /// Makes the rows that `target` lacks durable there. The map knows `cut_count` cuts of `part`. Adds the target's forks to `forks`.
    async fn supply(
        &self,
        store: &Store<S>,
        target: &NodeAddr,
        part: ShardId,
        cut_count: usize,
        forks: &mut Vec<Fork>,
    ) -> Result<Supplied, Pending> {
        let mut wanted: Vec<Version> = Vec::new();
        loop {
            let after = wanted.last().map(|row| row.key.clone());
            let missing = self.missing_at(target, part, after).await.ok_or(Pending::Unreachable(part))?;
            if missing.cuts > cut_count {
                return Err(Pending::Map);
            }
            if missing.rows.is_empty() {
                forks.extend(missing.forks);
                break;
            }
            wanted.extend(missing.rows);
        }
        if wanted.is_empty() {
            return Ok(Supplied::NothingMissing);
        }
        let (batches, mut queued) = mpsc::channel(1);
        let send = move |rows| batches.blocking_send(rows).map_err(|_| StoreError::Missing);
        let sending = async move {
            while let Some(rows) = queued.recv().await {
                let count = Vec::len(&rows);
                if !self.send_rows(target, part, rows, cut_count).await {
                    return false;
                }
                tracing::info!(shard = %part, rows = count, to = %target.node, "supplied rows that an in-sync copy lacked");
            }
            true
        };
        match tokio::join!(store.run(|kept| kept.supply(wanted, send)), sending) {
            (Some(Ok(FileSearch::Exhausted)), true) => Ok(Supplied::AllThatWeHave),
            (_, true) => Err(Pending::Unreadable),
            (_, false) => Err(Pending::Unreachable(part)),
        }
    }
}
