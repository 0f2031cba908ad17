//! Scrubs copies: reads their files, verifies each row, and compares the rows' checksums with the other
//! in-sync copies.
//!
//! Each node scrubs its own copies, one at a time. A node that is asked for a comparison responds from
//! memory, since its own scrub checks that against its disk.
//!
//! An operator's request may also ask to compact each copy after its scrub, or to handle [displaced](super::displaced) rows instead.

use std::sync::atomic::Ordering;
use std::sync::{MutexGuard, PoisonError};
use std::time::Duration;

use ruvector_cluster_protocol::causes::with_causes;
use ruvector_cluster_protocol::clock::{Clock as _, SystemClock};
use ruvector_cluster_protocol::ids::{Revision, ShardId};
use ruvector_cluster_protocol::wire::{CopyIntegrity, DisplacedAction, VerifyProgress, VerifyRequest};
use tokio::time::{Instant, sleep};

use super::compare::{Differences, are_comparable, compare};
use super::{Integrity, Store};
use crate::gateway::Gateway;
use crate::replica::Key;
use crate::replica::store::StoreError;
use crate::storage::journaled::Kept;
use crate::store::ShardStore;
use crate::store::content::Stage;

/// The wait for the first pass. Opening a copy has verified it already, but has not compared it.
const FIRST_WAIT: Duration = Duration::from_secs(60 * 60);
/// The wait between two passes.
const WAIT: Duration = Duration::from_secs(24 * 60 * 60);

/// The pause after each step, as a multiple of the step's duration. So a scrub slows down on a busy node.
#[derive(Clone, Copy)]
struct Throttle(u32);

const BACKGROUND: Throttle = Throttle(19);
const REQUESTED: Throttle = Throttle(1);
/// A step that was stalled must not delay the scrub by a multiple of that.
const MAX_PAUSE: Duration = Duration::from_secs(5);

/// How often a requested compaction is tried while other work is in its way. The pause doubles, to 2 minutes in all.
const COMPACTION_ATTEMPTS: u32 = 10;
const FIRST_COMPACTION_PAUSE: Duration = Duration::from_millis(125);

/// An operator's request to verify.
pub(super) struct Requested {
    progress: VerifyProgress,
    displaced: Option<DisplacedAction>,
    /// The shards that have not been started.
    left: Vec<ShardId>,
}

impl Throttle {
    /// Runs a step on a thread, and then pauses.
    async fn step<S: ShardStore, T: Send + 'static>(
        self,
        store: &Store<S>,
        step: impl FnOnce(&Kept<S>) -> Result<T, StoreError> + Send + 'static,
    ) -> Result<T, StoreError> {
        let begun = Instant::now();
        let done = store.run(step).await.ok_or(StoreError::Missing)?;
        sleep(begun.elapsed().saturating_mul(self.0).min(MAX_PAUSE)).await;
        done
    }
}

impl<S: ShardStore> Integrity<S> {
    fn requests(&self) -> MutexGuard<'_, Vec<Requested>> {
        self.requests.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(super) fn progress(&self) -> Vec<VerifyProgress> {
        self.requests().iter().map(|requested| requested.progress).collect()
    }

    /// Starts the new ones of the leader's requests, and forgets those that it no longer lists.
    pub(crate) fn set_requests(&self, listed: &[VerifyRequest]) {
        let shared = &self.copies.node_store().repairs;
        if listed.iter().any(|request| request.compact) {
            shared.begin_erasure();
        } else {
            shared.end_erasure(SystemClock.boot_ms());
        }
        let listed = &listed[..listed.len().min(VerifyRequest::MAX_PER_RESPONSE)];
        let mut requests = self.requests();
        requests.retain(|known| listed.iter().any(|request| request.id == known.progress.id));
        for request in listed {
            if requests.iter().all(|known| known.progress.id != request.id) {
                let mut left =
                    if request.displaced.is_some() { self.with_displaced_rows() } else { self.held() };
                left.retain(|shard| request.shard.is_none_or(|only| only == *shard));
                let mut progress = VerifyProgress::default();
                (progress.id, progress.copies) = (request.id, left.len() as u64);
                progress.compact = request.compact;
                requests.push(Requested { progress, displaced: request.displaced, left });
                self.new_request.notify_one();
            }
        }
    }

    fn held(&self) -> Vec<ShardId> {
        self.copies.statuses().into_iter().filter(|(_, status)| status.held).map(|(shard, _)| shard).collect()
    }

    fn with_displaced_rows(&self) -> Vec<ShardId> {
        // The files of one shard are adjacent.
        let mut shards: Vec<ShardId> = self.displaced_files().iter().map(|(_, rows)| rows.shard).collect();
        shards.dedup();
        shards
    }

    pub(super) async fn scrub_on_request(&self, gateway: &Gateway<S>) {
        loop {
            // The latest request goes first, so that one shard need not wait for all others.
            let next = self
                .requests()
                .iter_mut()
                .rev()
                .find_map(|known| Some((known.progress, known.displaced, known.left.pop()?)));
            let Some((VerifyProgress { id, compact, .. }, displaced, shard)) = next else {
                self.new_request.notified().await;
                continue;
            };
            let mut is_complete = match displaced {
                Some(action) => self.resolve_displaced(gateway, shard, action).await,
                None => self.scrub(shard, REQUESTED).await,
            };
            if compact {
                // A request's id is the revision that started it.
                is_complete &= self.await_deletes(shard, Revision(id)).await;
                is_complete &= self.compact(shard).await;
            }
            // A request that was forgotten and listed again has started over.
            let is_waiting = |known: &&mut Requested| {
                known.progress.id == id
                    && known.progress.done + (known.left.len() as u64) < known.progress.copies
            };
            if let Some(Requested { progress, .. }) = self.requests().iter_mut().find(is_waiting) {
                progress.done += 1;
                progress.incomplete += u64::from(!is_complete);
            }
        }
    }

    pub(super) async fn scrub_periodically(&self) {
        sleep(FIRST_WAIT).await;
        loop {
            let (shards, mut incomplete) = (self.held(), 0);
            for shard in &shards {
                incomplete += u64::from(!self.scrub(*shard, BACKGROUND).await);
            }
            tracing::info!(copies = shards.len(), incomplete, "scrubbed this node's copies");
            sleep(WAIT).await;
        }
    }

    /// Removes the deleted rows from a copy's files. Returns whether it did.
    async fn compact(&self, shard: ShardId) -> bool {
        let mut why = "writes, a fill, a split, a search or another compaction were in the way: repeat the \
                       command for this shard, and pause its writes if it is busy"
            .to_owned();
        for attempt in 0..COMPACTION_ATTEMPTS {
            let Some(store) = self.copies.store(shard) else { return false };
            let erased = store.run(Kept::erase_deleted).await;
            self.copies.maintain_soon(shard);
            match erased {
                Some(Ok(true)) => return true,
                Some(Ok(false)) => sleep(FIRST_COMPACTION_PAUSE * (1_u32 << attempt)).await,
                Some(Err(StoreError::Missing)) | None => return false,
                Some(Err(error)) => {
                    why = with_causes(&error);
                    break;
                }
            }
        }
        tracing::warn!(%shard, why, "cannot compact the copy, so its files may still have deleted rows");
        false
    }

    /// Scrubs a copy, and tries to repair it. Returns whether all of it was read and compared.
    async fn scrub(&self, shard: ShardId, throttle: Throttle) -> bool {
        let Some(store) = self.copies.store(shard) else { return false };
        let dir = self.copies.node_store().dir.clone();
        tokio::task::spawn_blocking(move || dir.verify_files()).await.ok();
        let scrubbed = async {
            throttle.step(&store, Kept::verify_files).await?;
            let mut at = None;
            while let Some(next) = throttle.step(&store, |kept| kept.verify_database(at)).await? {
                at = Some(next);
            }
            self.scrub_rows(shard, &store, throttle).await
        };
        let scrubbed = scrubbed.await;
        store.run(Kept::search_files).await;
        self.copies.maintain_soon(shard);
        if let Some(members) = self.members(shard) {
            // The pause between searches doesn't apply, or the scrub would report a lost row as awaiting its repair.
            self.repair(shard, &store, &members, Stage::Lost, Kept::search_files).await;
        }
        match &scrubbed {
            Ok(_) => _ = self.scrubbed_copies.fetch_add(1, Ordering::Relaxed),
            // The copy has moved away, or is being filled.
            Err(StoreError::Missing) => {}
            Err(error) => tracing::warn!(%shard, error = with_causes(error), "cannot scrub the copy"),
        }
        scrubbed.unwrap_or(false)
    }

    async fn scrub_rows(
        &self,
        shard: ShardId,
        store: &Store<S>,
        throttle: Throttle,
    ) -> Result<bool, StoreError> {
        let (mut after, mut is_complete) = (None::<Key>, true);
        let (mut differing, mut ids, mut silent) = (0, Vec::new(), Vec::new());
        loop {
            let start = after.clone();
            let (own, bytes) = throttle.step(store, move |kept| kept.verify_rows(start.as_ref())).await?;
            self.scrubbed_bytes.fetch_add(bytes, Ordering::Relaxed);
            let members = self.members(shard).filter(|members| members.is_in_sync);
            is_complete &= members.is_some();
            let (others, mut listings) =
                (members.map(|members| members.others).unwrap_or_default(), Vec::new());
            for other in &others {
                // Each range would wait for the same timeout.
                if silent.contains(other) {
                    continue;
                }
                match self.versions_at(other, shard, after.clone(), &own).await {
                    Some(theirs) => listings.extend(are_comparable(&own, &theirs).then_some(theirs)),
                    None => silent.push(other.clone()),
                }
            }
            is_complete &= listings.len() == others.len();
            let Differences { outvoted, undecided } = compare(&own, &listings, others.len() + 1);
            store.run(move |kept| kept.outvote(&outvoted)).await;
            differing += undecided.len() as u64;
            ids.extend(undecided);
            ids.truncate(CopyIntegrity::MAX_IDS);
            after = own.upto;
            if after.is_none() {
                break;
            }
        }
        if differing > 0 {
            tracing::error!(%shard, rows = differing, ?ids, "rows differ between in-sync copies: write them again, or delete them");
        }
        // An incomplete comparison does not refute an earlier finding.
        if is_complete || differing > 0 {
            store.inner().set_differing(differing, &ids);
        }
        Ok(is_complete)
    }
}
