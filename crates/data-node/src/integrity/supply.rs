//! Hands rows from a copy that has left its shard to the in-sync copies that lack them.
//!
//! Such a copy may have the last good value of a row: its node was down while the others found their damage. So before any copy
//! is deleted, its node asks the in-sync copies which rows they miss, and sends those that it has with the same stamp.
//!
//! The copy's own node decides this, and not the leader. So an election forgets nothing, and a restart only starts over. The map says
//! which shards now have the copy's keys, so the rows also reach the halves of later splits.
//!
//! Caveat: an in-sync copy of a release before 0.1.13 can't be supplied, and counts as missing nothing.

use std::collections::BTreeMap;
use std::time::Duration;

use futures::stream::{FuturesUnordered, StreamExt};
use ruvector_cluster_protocol::clock::{Clock as _, SystemClock};
use ruvector_cluster_protocol::control::Backoff;
use ruvector_cluster_protocol::ids::ShardId;
use ruvector_cluster_protocol::recurring::Recurring;
use ruvector_cluster_protocol::wire::NodeAddr;
use tokio::time::{Instant, sleep};

use super::{Integrity, Store};
use crate::copies::{CopyStore as _, Deletion};
use crate::storage::journaled::Kept;
use crate::store::ShardStore;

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

    async fn approve(&self, Deletion { shard, approval }: Deletion, delayed: &Recurring) {
        let (begun, mut waits) = (Instant::now(), Backoff::new(FIRST_WAIT_MS, MAX_WAIT_MS));
        while let Err(why) = self.offer(shard).await {
            if begun.elapsed() >= QUIET && delayed.came(SystemClock.boot_ms()).is_some() {
                tracing::warn!(%shard, %why, "not deleting a copy yet, since it may have rows that the others lack");
            }
            sleep(Duration::from_millis(waits.next_ms())).await;
        }
        approval.send(()).ok();
    }

    /// Lets copies without an assignment supply rows too. They are deleted only once their shard has all its copies again.
    pub(super) async fn offer_unassigned(&self) {
        let mut offered: BTreeMap<ShardId, Instant> = BTreeMap::new();
        loop {
            sleep(CHECK_UNASSIGNED).await;
            offered.retain(|_, at| at.elapsed() < OFFER_AGAIN);
            for (shard, status) in self.copies.statuses() {
                let has_left = status.held
                    && status.role.is_none()
                    && self.members(shard).is_some_and(|members| !members.is_in_sync);
                if has_left && !offered.contains_key(&shard) && self.offer(shard).await.is_ok() {
                    offered.insert(shard, Instant::now());
                }
            }
        }
    }

    /// Supplies each shard that has some of the keys of this node's copy of `shard`.
    async fn offer(&self, shard: ShardId) -> Result<(), Pending> {
        let Some((store, epoch)) = self.copies.store(shard).zip(self.copies.epoch_of(shard)) else {
            return Ok(());
        };
        let map = self.map.get().ok_or(Pending::Map)?;
        // A shard that has left the map belonged to a dropped collection.
        let Some(mapped) = map.shard(shard) else { return Ok(()) };
        if mapped.epoch < epoch {
            return Err(Pending::Map);
        }
        for part in map.parts_of(shard, store.cuts().len()) {
            let targets = self.members(part).ok_or(Pending::Map)?.others;
            // One in-sync copy is enough, since the others repair their rows from it. With none, nobody can be supplied.
            let mut result = if targets.is_empty() { Ok(()) } else { Err(Pending::Unreachable(part)) };
            for target in targets.iter().filter(|at| !self.copies.suspects().check(at)) {
                match self.supply(&store, target, part, map.cut_count(part)).await {
                    Ok(0) => {
                        result = Ok(());
                        break;
                    }
                    Ok(rows) => {
                        tracing::info!(%shard, rows, to = %target.node, "supplied rows that an in-sync copy lacked");
                        result = Ok(());
                    }
                    Err(why) => result = result.map_err(|_| why),
                }
            }
            result?;
        }
        Ok(())
    }

    /// Makes the rows that `target` lacks durable there, and returns how many. The map knows `cut_count` cuts of `part`.
    async fn supply(
        &self,
        store: &Store<S>,
        target: &NodeAddr,
        part: ShardId,
        cut_count: usize,
    ) -> Result<usize, Pending> {
        let (mut after, mut supplied, mut is_damaged) = (None, 0, false);
        loop {
            let missing =
                self.missing_at(target, part, after.clone()).await.ok_or(Pending::Unreachable(part))?;
            if missing.cuts.is_some_and(|cuts| cuts > cut_count) {
                return Err(Pending::Map);
            }
            let Some(last) = missing.rows.last() else { break };
            if after.replace(last.key.clone()).is_none() {
                store.run(Kept::search_files_if_due).await;
            }
            let mut wanted = missing.rows;
            while !wanted.is_empty() {
                let read = store.run(move |kept| kept.supply(wanted)).await.and_then(Result::ok);
                let offer = read.ok_or(Pending::Unreadable)?;
                (wanted, is_damaged) = (offer.rest, is_damaged || offer.lacks_some);
                supplied += offer.rows.len();
                if !offer.rows.is_empty() && !self.send_rows(target, part, offer.rows, cut_count).await {
                    return Err(Pending::Unreachable(part));
                }
            }
        }
        if is_damaged && store.inner().may_have_unreadable_rows() {
            Err(Pending::Unreadable)
        } else {
            Ok(supplied)
        }
    }
}
