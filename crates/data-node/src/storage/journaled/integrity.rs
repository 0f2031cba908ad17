//! The operations on one shard's store that repairs and scrubs need. Most of them block.

use std::collections::BTreeSet;
use std::path::PathBuf;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex};

use ruvector_cluster_protocol::causes::with_causes;
use ruvector_cluster_protocol::clock::{Clock as _, SystemClock};
use ruvector_cluster_protocol::hashing::Partition;
use ruvector_cluster_protocol::ids::Position;
use ruvector_cluster_protocol::wire::CopyIntegrity;
use serde::{Deserialize, Serialize};
use tokio::sync::Notify;

use super::copy::{Copy, STEP_BYTES, findings_of_file, unpoison};
use super::displaced::DisplacedFiles;
use super::{Kept, Slot, evidence, kept_rows};
use crate::replica::Key;
use crate::replica::store::{StoreAction, StoreError};
use crate::replica::wire::Write;
use crate::store::content::{Content, Entry, Held, Record, Stage, UNCHECKED, Version};
use crate::store::damage::Damage;
use crate::store::row::StoreFault;
use crate::store::search_fault::SearchFault;
use crate::store::{ShardStore, View};

/// The maximum number of rows that are repaired at a time, and of those that go first because clients wait
/// for them.
const MAX_BATCH_ROWS: usize = 1_024;
const MAX_WANTED: usize = 256;

/// What the stores of a node share for repairs.
#[derive(Default)]
pub(crate) struct SharedRepairs {
    /// Notified when a request meets damage.
    pub(crate) alarm: Notify,
    pub(crate) displaced: DisplacedFiles,
    /// A node replaces one damaged database at a time, since that needs extra disk space and memory.
    rewriting: tokio::sync::Mutex<()>,
    /// When the last erasure ended, on the boot clock, or the maximum while one runs.
    erasure_end_ms: AtomicU64,
}

impl SharedRepairs {
    /// Records that the leader lists a request to compact.
    pub(crate) fn begin_erasure(&self) {
        self.erasure_end_ms.store(u64::MAX, Ordering::SeqCst);
    }

    /// Records that it lists none. Only the first call after an erasure has an effect.
    pub(crate) fn end_erasure(&self, now_ms: u64) {
        self.erasure_end_ms.compare_exchange(u64::MAX, now_ms, Ordering::SeqCst, Ordering::SeqCst).ok();
    }

    pub(super) fn has_erased_since(&self, since_ms: u64) -> bool {
        since_ms < self.erasure_end_ms.load(Ordering::SeqCst)
    }
}

/// A store's state for repairs. It outlives the store's copies.
#[derive(Default)]
pub(super) struct Repairs {
    totals: Mutex<CopyIntegrity>,
    /// Damaged keys that clients have asked for.
    wanted: Mutex<BTreeSet<Key>>,
    /// Lost rows have come back since the list of lost rows was written.
    is_list_outdated: AtomicBool,
    pub(super) search: Mutex<kept_rows::LastSearch>,
    pub(super) shared: Arc<SharedRepairs>,
}

/// The rows of a key range, without their values.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(crate) struct Versions {
    /// The copy's last position.
    pub(crate) at: Position,
    /// The number of cuts that the copy has made.
    pub(crate) cuts: usize,
    /// The end of the range. It is earlier than requested if the range is too large.
    pub(crate) upto: Option<Key>,
    /// Ascending by key. Unflushed and damaged rows have no checksum.
    pub(crate) rows: Vec<Version>,
}

impl<S: ShardStore> Kept<S> {
    pub(crate) fn sharing(mut self, shared: Arc<SharedRepairs>) -> Self {
        self.repairs.shared = shared;
        self
    }

    /// Runs `look` on the content of a full copy. Other copies are repaired by their fill.
    pub(crate) fn inspect<T>(&self, look: impl FnOnce(&Content) -> T) -> Option<T> {
        let copy = self.copy().ok()?;
        let content = unpoison(copy.content.read());
        content.state.full.then(|| look(&content))
    }

    /// Runs a nonblocking call of the database, if that is open.
    pub(crate) fn with_database<T>(&self, call: impl FnOnce(&S) -> T) -> Option<T> {
        Some(call(&*self.copy().ok()?.database().ok()?))
    }

    /// Has the damaged ones of `keys` repaired first, since a client waits for them.
    pub(super) fn prioritize(&self, copy: &Copy<S>, keys: &[Key]) {
        let content = unpoison(copy.content.read());
        let mut wanted = unpoison(self.repairs.wanted.lock());
        let free = MAX_WANTED.saturating_sub(wanted.len());
        wanted.extend(keys.iter().filter(|key| content.stage(key).is_some()).take(free).cloned());
    }

    /// Searches the copy, unless the result could lack a damaged row.
    pub(super) fn search_in(
        &self,
        copy: &Copy<S>,
        partition: Option<&Partition>,
        query: &S::Query,
    ) -> Result<(S::Found, Vec<Key>), StoreError> {
        let keys = S::keys_of(query);
        let keys = keys.as_deref();
        let refused = || Err(StoreFault::from("the search needs a row that is not repaired"));
        // The view decides. The first check only saves building one for each retry.
        let lacks = unpoison(copy.content.read()).lacks(keys);
        let search = |view: &View<'_, S>| {
            if view.lacks(keys) {
                return refused();
            }
            // A query for certain keys has skipped nothing, since it fails if one of them is lost.
            let lost = if keys.is_some() { Vec::new() } else { view.first_lost_keys() };
            S::search(view, query).map(|found| (found, lost))
        };
        let found = if lacks { Ok(refused()) } else { copy.view(partition, search) };
        let failed = |error: StoreFault| {
            if error.is::<SearchFault>() {
                return StoreError::Missing;
            }
            let error = match error.downcast_ref() {
                // Reading the row marks it, unless it has been repaired or overwritten since.
                Some(Damage::Row { key, .. } | Damage::Unreadable { key: Some(key), .. }) => {
                    copy.read(key).err().unwrap_or(StoreError::Damaged(error.to_string()))
                }
                Some(Damage::File(_) | Damage::Unreadable { key: None, .. }) | None => {
                    copy.database_failed(error)
                }
            };
            self.prioritize(copy, keys.unwrap_or_default());
            error
        };
        self.note_read(found.and_then(|found| found.map_err(failed)))
    }

    /// Returns the next damaged rows after `cursor` whose stage is at most `upto`, and advances the cursor.
    pub(crate) fn next_damaged(&self, cursor: &mut Option<Key>, upto: Stage) -> Vec<Version> {
        let mut keys = std::mem::take(&mut *unpoison(self.repairs.wanted.lock()));
        let next = |content: &Content| {
            let due = content.damaged_after(cursor.as_ref()).filter(|(_, stage)| **stage <= upto);
            let next: Vec<Key> = due.take(MAX_BATCH_ROWS).map(|(key, _)| key.clone()).collect();
            *cursor = Some(next.last()?.clone());
            keys.retain(|key| content.stage(key).is_some());
            keys.extend(next);
            Some(keys.iter().filter_map(|key| Some(content.entry(key)?.1.version(key))).collect())
        };
        self.inspect(next).flatten().unwrap_or_default()
    }

    /// Reads the first of `keys` for another copy's repair, up to a size limit. Also returns the position
    /// that the copy had before.
    pub(crate) fn read_for_repair(&self, keys: &[Key]) -> Option<(Position, Vec<Write>)> {
        let at = self.inspect(|content| content.state.tail.last())?;
        Some((at, self.copy().ok()?.read_rows(keys, STEP_BYTES as usize).ok()?))
    }

    /// Durably restores those of `rows` that are damaged here, and have the expected stamp and checksum.
    pub(crate) fn restore(&self, mut rows: Vec<Write>) -> Result<(), StoreError> {
        if rows.is_empty() {
            return Ok(());
        }
        self.prepare_journal(&StoreAction::Append(Vec::new()))?;
        let _changing = unpoison(self.actions.lock());
        let copy = self.copy()?;
        let content = unpoison(copy.content.read());
        rows.retain(|row| content.is_repaired_by(row));
        let were_lost = rows.iter().any(|row| content.stage(&row.key) == Some(Stage::Lost));
        drop(content);
        let (count, Some(first)) = (rows.len() as u64, rows.first().map(|row| row.key.clone())) else {
            return Ok(());
        };
        copy.log(vec![Record::Repair(rows)])?;
        copy.findings().repaired_rows += count;
        tracing::info!(dir = %self.dir.display(), rows = count, ?first, "repaired damaged rows");
        self.repairs.is_list_outdated.fetch_or(were_lost, Ordering::SeqCst);
        copy.release_kept();
        self.observe_disk();
        Ok(())
    }

    /// Removes the rows that have come back from the list of lost rows, so that no operator deletes them.
    pub(super) fn update_lost_list(&self) {
        let Ok(copy) = self.copy() else { return };
        if !self.repairs.is_list_outdated.swap(false, Ordering::SeqCst) {
            return;
        }
        let relist = || {
            let content = unpoison(copy.content.read());
            let lost = content.damaged_after(None).filter(|(_, stage)| **stage == Stage::Lost);
            let keys: Vec<Key> = lost.map(|(key, _)| key.clone()).collect();
            drop(content);
            evidence::relist_lost(&self.dir, &keys)
        };
        if let Ok(Err(error)) = self.unless_discarded(relist) {
            tracing::warn!(dir = %self.dir.display(), %error, "cannot update the list of lost rows, retrying");
            self.repairs.is_list_outdated.store(true, Ordering::SeqCst);
        }
        copy.release_kept_again();
        self.observe_disk();
    }

    /// Advances damaged rows that no in-sync copy has to `stage`.
    pub(crate) fn give_up(&self, mut rows: Vec<Version>, stage: Stage) {
        let Ok(copy) = self.copy() else { return };
        // The failure may have been transient. After an error of the system, nothing is known.
        rows.retain(|row| match copy.read(&row.key) {
            Ok(intact) => {
                self.restore(vec![intact]).ok();
                false
            }
            Err(error) => matches!(error, StoreError::Damaged(_)),
        });
        let mut content = unpoison(copy.content.write());
        let advance = |row: &Version| {
            content.stage(&row.key).is_some_and(|now| now < stage)
                && content.set_stage(&row.key, row.position, Some(stage))
        };
        let keys: Vec<Key> = rows.into_iter().filter(advance).map(|row| row.key).collect();
        drop(content);
        let (dir, rows, ids) = (self.dir.display(), keys.len(), sample(keys.iter()));
        if rows > 0 && stage == Stage::Lost {
            tracing::error!(%dir, rows, ?ids, "no copy has these damaged rows, so they are lost: write them again, or delete them");
            if let Ok(Err(error)) = self.unless_discarded(|| evidence::list_lost(&self.dir, &keys)) {
                tracing::error!(%dir, %error, ?keys, "cannot write the list of lost rows");
            }
            self.observe_disk();
        } else if rows > 0 {
            tracing::warn!(%dir, rows, ?ids, "no in-sync copy has these damaged rows; waiting for the other replicas, or for read errors to pass");
        }
    }

    /// Replaces a damaged database by a new one with its intact rows.
    pub(super) fn rewrite_database(&self, copy: &Copy<S>) -> Result<(), StoreError> {
        // A database that returns nothing may work again once it is reopened.
        copy.probe_database()?;
        // A failure is retried later. It is no fault of the copy as long as the old database takes writes.
        let Ok(_rewriting) = self.repairs.shared.rewriting.try_lock() else { return Ok(()) };
        let begun_ms = SystemClock.boot_ms();
        let moved = if self.has_space_for(copy) { self.compact(copy) } else { Err(StoreError::Full) };
        if let Err(error) = moved {
            tracing::warn!(dir = %self.dir.display(), error = with_causes(&error), "cannot replace the damaged database; retrying later");
            copy.back_off(begun_ms);
        }
        Ok(())
    }

    /// Whether damage has left work for the store's maintenance.
    pub(crate) fn needs_maintenance(&self) -> bool {
        self.copy().is_ok_and(|copy| copy.is_rewrite_due() || copy.needs_reopen())
    }

    /// Whether the copy was open, but can't be used any more.
    pub(crate) fn is_lost(&self) -> bool {
        matches!(&*unpoison(self.slot.read()), Slot::Open(copy) if copy.is_lost())
    }

    /// Replaces files that were deleted or truncated. An open file would keep working until the next start.
    pub(crate) fn check_files(&self) -> Result<(), StoreError> {
        self.update_lost_list();
        let changing = unpoison(self.actions.lock());
        let Ok(copy) = self.copy() else { return Ok(()) };
        let cut = copy.find_cut_file();
        drop(changing);
        self.replace_file(&copy, cut)
    }

    /// Reads the journal and the manifest, and replaces them if one is damaged.
    pub(crate) fn verify_files(&self) -> Result<(), StoreError> {
        self.check_files()?;
        let copy = self.copy()?;
        self.replace_file(&copy, copy.find_damaged_file()?)
    }

    fn replace_file(&self, copy: &Arc<Copy<S>>, damaged: Option<PathBuf>) -> Result<(), StoreError> {
        let Some(damaged) = damaged else { return Ok(()) };
        let (_maintenance, _changing) = (self.lock_maintenance(), unpoison(self.actions.lock()));
        if Arc::ptr_eq(&self.copy()?, copy) { copy.replace_file(&damaged) } else { Ok(()) }
    }

    /// Verifies the next part of the database's files. Returns where to continue.
    pub(crate) fn verify_database(
        &self,
        at: Option<(String, u64)>,
    ) -> Result<Option<(String, u64)>, StoreError> {
        self.copy()?.verify_database(at)
    }

    /// Verifies the next rows after `after`. Returns their versions and their size in bytes.
    pub(crate) fn verify_rows(&self, after: Option<&Key>) -> Result<(Versions, u64), StoreError> {
        let chunk = self.copy()?.read_chunk(after, None, STEP_BYTES)?;
        Ok((self.versions(after, chunk.upto.as_ref()).ok_or(StoreError::Missing)?, chunk.size_bytes()))
    }

    /// Lists a range of a full copy, from memory.
    pub(crate) fn versions(&self, after: Option<&Key>, upto: Option<&Key>) -> Option<Versions> {
        self.inspect(|content| {
            // The range may have grown since a scrub has chosen it.
            let (entries, upto) = content.range(after, upto, 4 * STEP_BYTES);
            let version = |(key, entry): &(Key, Entry)| {
                let is_stored = entry.held == Held::InDatabase && content.stage(key).is_none();
                Version {
                    checksum: entry.checksum.filter(|sum| is_stored && *sum != UNCHECKED),
                    ..entry.version(key)
                }
            };
            Versions {
                at: content.state.tail.last(),
                cuts: content.cuts.len(),
                upto,
                rows: entries.iter().map(version).collect(),
            }
        })
    }

    /// Marks rows as damaged, since a majority of the copies has these versions of them.
    pub(crate) fn outvote(&self, rows: &[Version]) {
        let Ok(copy) = self.copy() else { return };
        for row in rows {
            unpoison(copy.content.write()).set_checksum(row);
            copy.note_damaged_row(row, Damage::row(&row.key, "most copies have another value"));
        }
    }

    /// Records the result of a comparison with the other copies: the number of differing rows, and some of
    /// their keys.
    pub(crate) fn set_differing(&self, rows: u64, keys: &[Key]) {
        let mut totals = unpoison(self.repairs.totals.lock());
        (totals.differing_rows, totals.differing_ids) = (rows, sample(keys.iter()));
    }

    /// Carries the findings of a copy that is deleted over to the totals, and keeps its files if it was
    /// damaged.
    pub(super) fn before_clear(&self) {
        let mut totals = self.integrity();
        totals.repaired_files = totals.found_files;
        *unpoison(self.repairs.totals.lock()) = totals;
        self.set_differing(0, &[]);
        let kept = match self.copy() {
            Ok(copy) => copy.keep_for(&copy),
            Err(_) if self.is_lost() => evidence::keep_copy(&self.dir),
            Err(_) => Ok(()),
        };
        if let Err(error) = kept {
            tracing::warn!(dir = %self.dir.display(), %error, "cannot keep the files of the damaged copy");
        }
    }

    /// Removes the kept files of a lost copy, if its fill needs their space.
    pub(super) fn make_space_for_fill(&self) {
        if self.available_bytes().is_ok_and(|free| evidence::release_copy(&self.dir, free)) {
            tracing::warn!(dir = %self.dir.display(), "removed the kept files of the damaged copy, since its replacement needs the space");
        }
    }

    /// Returns what was found since the process started, and what is still damaged. The caller sets the
    /// shard.
    pub(crate) fn integrity(&self) -> CopyIntegrity {
        let mut totals = unpoison(self.repairs.totals.lock());
        let new = match &*unpoison(self.slot.read()) {
            Slot::Open(copy) => std::mem::take(&mut *copy.findings()),
            Slot::Damaged(why) if totals.found_files == 0 => findings_of_file(why.clone()),
            Slot::Damaged(_) | Slot::Absent | Slot::Unopened(..) => CopyIntegrity::default(),
        };
        totals.found_rows += new.found_rows;
        totals.repaired_rows += new.repaired_rows;
        totals.found_files += new.found_files;
        totals.repaired_files += new.repaired_files;
        if !new.detail.is_empty() {
            totals.detail = truncated(&new.detail);
        }
        let mut report = totals.clone();
        drop(totals);
        let current = self.inspect(|content| {
            let list = |count: u64, stages: &[Stage]| {
                let keys = content.damaged_after(None).filter(|(_, stage)| stages.contains(stage));
                (count, sample(keys.take(count as usize).map(|(key, _)| key)))
            };
            (
                list(content.awaited_rows(), &[Stage::Found, Stage::Waiting]),
                list(content.count_at(Stage::Lost), &[Stage::Lost]),
            )
        });
        ((report.damaged_rows, report.damaged_ids), (report.lost_rows, report.lost_ids)) =
            current.unwrap_or_default();
        if report != CopyIntegrity::default() {
            let kept = evidence::dir_of(&self.dir);
            report.kept =
                self.has_kept_files.load(Ordering::Relaxed).then(|| truncated(&kept.to_string_lossy()));
        }
        report
    }
}

fn sample<'a>(keys: impl Iterator<Item = &'a Key>) -> Vec<String> {
    keys.take(CopyIntegrity::MAX_IDS).map(|key| truncated(key)).collect()
}

fn truncated(text: &str) -> String {
    text[..text.floor_char_boundary(CopyIntegrity::MAX_TEXT_BYTES)].to_owned()
}
