//! Decides when the disk space of deleted and overwritten rows is reclaimed, and how much free space that needs.
//!
//! There are two ways. Any database is replaced by a new one once most of its rows are deleted
//! (`copy/compaction.rs`). A database that reports its [`Space`] also reclaims it by itself, in steps between
//! the flushes. That works under load, and the database keeps its search index.

use std::sync::atomic::Ordering;

use ruvector_cluster_protocol::clock::{Clock, SystemClock};
use ruvector_cluster_protocol::metrics::DiskSpace;

use super::Kept;
use super::copy::Copy;
use super::recovery::MIN_SPACE_BYTES;
use crate::copies::Idle;
use crate::replica::store::StoreError;
use crate::store::ShardStore;
use crate::store::damage::Damage;
use crate::store::damage::guard_file;
use crate::store::row::Space;

/// The bytes on disk for each byte of keys and values, if a database doesn't report its space. A B-tree's
/// pages may be half empty.
const DISK_BYTES_PER_BYTE: u64 = 3;
/// Less garbage is not worth the syncs of a new file, in an idle and in a busy copy.
const MIN_GARBAGE_BYTES: u64 = 64 << 10;
const MIN_BUSY_GARBAGE_BYTES: u64 = 4 << 20;
/// The pause after a failure to reclaim space.
const RETRY_MS: u64 = 30_000;

/// Whether an idle database should reclaim space. It then writes at most 8 bytes for each byte that it frees.
fn is_due(space: &Space) -> bool {
    space.moved_bytes > 0 || space.garbage_bytes >= (space.live_bytes / 8).max(MIN_GARBAGE_BYTES)
}

/// Whether a due database can't wait until it is idle: half of it is garbage, or the disk is filling up.
fn is_urgent(space: &Space, disk: &DiskSpace) -> bool {
    let is_tight = disk.free_bytes < needed_bytes(space).saturating_mul(2).max(disk.total_bytes / 5);
    space.moved_bytes > 0 || is_tight || space.garbage_bytes >= space.live_bytes.max(MIN_BUSY_GARBAGE_BYTES)
}

fn needed_bytes(space: &Space) -> u64 {
    space.live_bytes.saturating_sub(space.moved_bytes).saturating_add(MIN_SPACE_BYTES)
}

fn space_of<S: ShardStore>(copy: &Copy<S>) -> Option<Space> {
    copy.database().ok()?.space()
}

/// Returns the free space that a second database of the copy needs.
fn replacement_bytes<S: ShardStore>(copy: &Copy<S>) -> u64 {
    let estimate = copy.size().bytes.saturating_mul(DISK_BYTES_PER_BYTE);
    // The database's own figure includes the rows whose deletes are not flushed yet.
    space_of(copy).map_or(estimate, |space| space.live_bytes.min(estimate)).saturating_add(MIN_SPACE_BYTES)
}

impl<S: ShardStore> Kept<S> {
    /// Returns the size of the files that grow with the copy, if its database reports its own. The journal is left out: it is
    /// bounded, and comes and goes with the writes.
    pub(crate) fn disk_bytes(&self) -> Option<u64> {
        let copy = self.copy().ok()?;
        let database_bytes = copy.database().ok()?.disk_bytes()?;
        Some(database_bytes.saturating_add(copy.manifest_bytes()))
    }

    /// Whether the disk has space for a second database of the copy.
    pub(super) fn has_space_for(&self, copy: &Copy<S>) -> bool {
        self.available_bytes().is_ok_and(|free| free >= replacement_bytes(copy))
    }

    /// See [`CopyStore::compaction_bytes`](crate::copies::CopyStore::compaction_bytes).
    pub(super) fn space_wanted(&self) -> Option<u64> {
        let copy = self.copy().ok()?;
        if copy.awaits_replacement() {
            return Some(replacement_bytes(&copy));
        }
        space_of(&copy).filter(is_due).as_ref().map(needed_bytes)
    }

    /// Lets the database take a step in reclaiming its space, if that is due. Returns whether more steps follow.
    pub(super) fn reclaim(&self, copy: &Copy<S>, idle: Idle) -> Result<bool, StoreError> {
        let Some(space) = space_of(copy).filter(is_due) else { return Ok(false) };
        let Some(disk) = crate::disk::space(&self.dir) else { return Ok(false) };
        let (store, now_ms) = (copy.database()?, SystemClock.boot_ms());
        if disk.free_bytes < needed_bytes(&space) {
            // Other copies may be reclaiming too. They can finish with the space that this one gives up.
            store.cancel_reclaim();
            return Ok(false);
        }
        // Pending changes would leave garbage in the new file.
        let is_settled = idle == Idle::Yes && !copy.is_behind();
        let may_run = is_settled || is_urgent(&space, &disk);
        if !may_run || now_ms < self.reclaim_after_ms.load(Ordering::SeqCst) {
            return Ok(false);
        }
        match guard_file(|| store.reclaim()) {
            Ok(true) => return Ok(true),
            // The journal may hold the outdated values too.
            Ok(false) => self.rotate_journal(copy)?,
            Err(error) => {
                self.reclaim_after_ms.store(now_ms.saturating_add(RETRY_MS), Ordering::SeqCst);
                if error.is::<Damage>() {
                    return Err(copy.database_failed(error));
                }
                tracing::warn!(dir = %self.dir.display(), %error, "compaction failed, so outdated rows still use disk space; retrying later");
            }
        }
        Ok(false)
    }
}
