//! Compacts a copy's database once most of its rows are deleted. A *row* is a key with its value and stamp.
//!
//! Databases retain the space of deleted rows, on disk and in memory. Databases also delete slowly, since each deletion may be a
//! transaction of its own. So compaction replaces the database:
//! 1. The live rows are copied into a new database. The old database doesn't change meanwhile, because new writes go only to the
//!    copy's write-ahead journal.
//! 2. The journal is replaced by a new journal that refers to the new database.
//! 3. The old database is removed.
//!
//! Invariants:
//! - After a crash, either the old or the new journal is in place. That journal and the database that it refers to hold all data.
//!   Any other database is removed when the copy is next opened.
//! - Nothing is flushed to the new database until the last reader of the old database has finished. So readers of either database
//!   find the same live rows.

use std::path::PathBuf;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, MutexGuard, TryLockError};

use super::*;
use crate::storage::journaled::names::{RECEIVED, files_of};

/// A process compacts one copy at a time, since compaction needs extra disk space and memory.
static COMPACTION: Mutex<()> = Mutex::new(());
/// A copy waits this many steps of [`READERS_WAIT`] for its turn, and then does other maintenance.
const LOCK_ATTEMPTS: u32 = 4;
/// A failed or aborted compaction is retried after this multiple of its duration, and no sooner than [`MIN_BACKOFF_MS`].
const BACKOFF_FACTOR: u64 = 10;
const MIN_BACKOFF_MS: u64 = 5_000;
/// A compaction is aborted once the new database's index has made no progress for this long.
const INDEX_TIMEOUT_MS: u64 = 30_000;

/// Fewer deleted rows than this are not worth a compaction.
const MIN_DELETED: u64 = 256;
/// A copy with more rows than this is compacted only while it is idle.
const MAX_BESIDE_WRITES: u64 = 4_096;
/// Bytes of values that are copied at a time, exceeded by at most one value.
const PART_BYTES: usize = 8 << 20;

/// A new database with the live rows of the old one.
pub(in crate::storage::journaled) struct Compacted<S> {
    name: String,
    store: S,
    /// Keys that were deleted before the compaction, and so were never in the new database.
    gone: Vec<Key>,
}

/// A guard that signals that a call is waiting for exclusive use of the database.
pub(in crate::storage::journaled) struct Awaited<'a>(&'a AtomicUsize);

impl Drop for Awaited<'_> {
    fn drop(&mut self) {
        self.0.fetch_sub(1, Ordering::SeqCst);
    }
}

/// The database that a compaction replaced.
pub(super) struct Retired<S> {
    path: PathBuf,
    store: Arc<S>,
}

impl<S: ShardStore> Copy<S> {
    /// Whether the database has lost more rows than it has left.
    fn is_mostly_deleted(&self) -> bool {
        let content = unpoison(self.content.read());
        let since_open = self.rows_deleted.load(Ordering::SeqCst) + content.pending_delete_count();
        let gone = since_open.max(content.peak_rows.saturating_sub(content.vectors()));
        gone >= MIN_DELETED && gone > content.vectors()
    }

    /// Whether the database is to be replaced, because of deletes or damage.
    pub(in crate::storage::journaled) fn awaits_replacement(&self) -> bool {
        self.needs_rewrite() || self.is_mostly_deleted()
    }

    /// Whether the copy should be compacted now.
    pub(in crate::storage::journaled) fn needs_compaction(&self, idle: Idle) -> bool {
        let may_now = idle == Idle::Yes || self.size().vectors <= MAX_BESIDE_WRITES;
        self.is_mostly_deleted()
            && may_now
            && SystemClock.boot_ms() >= self.backoff_until_ms.load(Ordering::SeqCst)
    }

    /// Backs off after a compaction that started at `begun_ms` failed or was aborted.
    pub(in crate::storage::journaled) fn back_off(&self, begun_ms: u64) {
        let now_ms = SystemClock.boot_ms();
        let backoff_ms = now_ms.saturating_sub(begun_ms).saturating_mul(BACKOFF_FACTOR).max(MIN_BACKOFF_MS);
        self.backoff_until_ms.store(now_ms.saturating_add(backoff_ms), Ordering::SeqCst);
    }

    /// Acquires the process-wide compaction lock. Returns `None` if another copy holds it, or a call is waiting for this copy's
    /// database.
    pub(in crate::storage::journaled) fn lock_compaction(&self) -> Option<MutexGuard<'static, ()>> {
        for _ in 0..LOCK_ATTEMPTS {
            match COMPACTION.try_lock() {
                Ok(turn) => return Some(turn),
                Err(TryLockError::Poisoned(turn)) => return Some(turn.into_inner()),
                Err(TryLockError::WouldBlock) if self.is_awaited() => return None,
                Err(TryLockError::WouldBlock) => std::thread::sleep(READERS_WAIT),
            }
        }
        None
    }

    /// Signals that a call is waiting for the database, until the guard is dropped. This aborts a compaction in progress.
    pub(in crate::storage::journaled) fn awaited(&self) -> Awaited<'_> {
        self.awaited_by.fetch_add(1, Ordering::SeqCst);
        Awaited(&self.awaited_by)
    }

    fn is_awaited(&self) -> bool {
        self.awaited_by.load(Ordering::SeqCst) > 0 || self.is_replaced()
    }

    /// Copies the live rows into a new database. Writes to the copy continue meanwhile, but flushes don't. Returns `None` if it
    /// aborted because writes would have to wait for it.
    pub(in crate::storage::journaled) fn compact(
        &self,
        options: &S::Options,
    ) -> Result<Option<Compacted<S>>, StoreError> {
        let name = random_name()?;
        let path = self.dir.join(&name);
        let filled = self.fill_new(&path, options);
        if !matches!(filled, Ok(Some(_))) {
            remove_database(&path);
        }
        Ok(filled?.map(|(store, gone)| Compacted { name, store, gone }))
    }

    fn fill_new(&self, path: &Path, options: &S::Options) -> Result<Option<(S, Vec<Key>)>, StoreError> {
        let old = self.database()?;
        let (stored, gone) = {
            let content = unpoison(self.content.read());
            (content.stored(), content.pending_deletes(usize::MAX))
        };
        let mut left = self.size();
        check_memory(S::memory_bytes(options, left))?;
        let new = S::open(path, options).map_err(unopened)?;
        index::defer(&new, true);
        let (mut rows, mut bytes) = (Vec::new(), 0);
        let mut stored = stored.into_iter().peekable();
        while let Some((key, position)) = stored.next() {
            if let Some(value) = self.intact_value(&old, &key)? {
                bytes += value.len();
                rows.push(Row { key, position, value });
            }
            if rows.len() >= S::ROWS_PER_WRITE || bytes >= PART_BYTES || stored.peek().is_none() {
                new.try_write(&rows, &[]).map_err(unopened)?;
                self.read_back(&new, &rows);
                left.vectors = left.vectors.saturating_sub(rows.len() as u64);
                left.bytes = left.bytes.saturating_sub(bytes as u64);
                check_memory(S::memory_bytes(options, left))?;
                (rows, bytes) = (Vec::new(), 0);
            }
            // A damaged database may take no more writes, so its replacement has to finish.
            if (self.is_journal_long() || self.is_awaited()) && !self.needs_rewrite() {
                return Ok(None);
            }
        }
        index::start_from(&new, &*old);
        if !self.wait_for_index(&old, &new) {
            return Ok(None);
        }
        // The database must be durable before a journal refers to it.
        disk::sync_parent(path)?;
        Ok(Some((new, gone)))
    }

    /// Waits until `new` can be searched, if `old` can. Returns false if the compaction has to abort instead.
    fn wait_for_index(&self, old: &S, new: &S) -> bool {
        let (mut lowest, mut lowest_at_ms) = (u64::MAX, 0);
        while let Some(rows @ 1..) = index::awaited_rows(new)
            && index::fault(old).is_none()
            && !self.needs_rewrite()
        {
            let now_ms = SystemClock.boot_ms();
            if rows < lowest {
                (lowest, lowest_at_ms) = (rows, now_ms);
            }
            if now_ms.saturating_sub(lowest_at_ms) >= INDEX_TIMEOUT_MS
                || self.is_journal_long()
                || self.is_awaited()
            {
                return false;
            }
            std::thread::sleep(READERS_WAIT);
        }
        true
    }

    /// Starts a new journal that refers to the new database. No flush or action may be in progress.
    pub(in crate::storage::journaled) fn move_into(&self, compacted: Compacted<S>) -> Result<(), StoreError> {
        let Compacted { name, store, gone } = compacted;
        if self.is_replaced() {
            drop(store);
            remove_database(&self.dir.join(&name));
            return Ok(());
        }
        if let Err(error) = self.keep_for(self).and_then(|()| self.save_manifest()) {
            drop(store);
            remove_database(&self.dir.join(&name));
            return Err(error.into());
        }
        let (records, pending_deletes) = {
            let content = unpoison(self.content.read());
            let pending_deletes = content.pending_deletes_except(gone);
            let base = Base {
                pending_deletes: pending_deletes.iter().cloned().collect(),
                peak_rows: 0,
                ..content.base(&name)
            };
            (content.records(base), pending_deletes)
        };
        let prepared = match Journal::prepare(&self.dir.join("journal"), &records) {
            Ok(prepared) => prepared,
            Err(error) => {
                drop(store);
                remove_database(&self.dir.join(&name));
                return Err(error.into());
            }
        };
        {
            let mut journal = unpoison(self.journal.lock());
            // If this fails, it is unknown which database would be in use after a crash, so both are kept.
            let invalidate = |_: &io::Error| _ = self.note(Event::JournalFailed);
            *journal = prepared.install().inspect_err(invalidate)?;
            self.note(Event::JournalReplaced);
        }
        // New readers get the new database together with its pending deletes.
        let mut open = unpoison(self.database.write());
        unpoison(self.content.write()).set_pending_deletes(pending_deletes);
        let retired = std::mem::replace(&mut *open, Opened { name, store: Some(Arc::new(store)) });
        drop(open);
        self.on_new_journal();
        if self.note(Event::DatabaseReplaced).files != FileState::Intact {
            tracing::info!(dir = %self.dir.display(), "replaced the damaged database");
            self.findings().repaired_files += 1;
        }
        let path = self.dir.join(retired.name);
        *unpoison(self.retired.lock()) = retired.store.map(|store| Retired { path, store });
        self.rows_deleted.store(0, Ordering::SeqCst);
        Ok(())
    }

    /// Removes the database that the last compaction replaced. Returns false if a long search is still reading it.
    pub(in crate::storage::journaled) fn remove_retired(&self) -> bool {
        let mut held = unpoison(self.retired.lock());
        let Some(Retired { path, store }) = held.take() else { return true };
        for _ in 0..READERS_STEPS {
            if Arc::strong_count(&store) == 1 {
                drop(store);
                remove_database(&path);
                return true;
            }
            std::thread::sleep(READERS_WAIT);
        }
        *held = Some(Retired { path, store });
        false
    }
}

/// Fails if a second database may not take `bytes` more. A node that ran out of memory over a damaged database
/// would do so again after each start, and take its other shards with it.
fn check_memory(bytes: u64) -> io::Result<()> {
    if bytes > 0 && crate::system_memory::is_low_after(bytes) {
        return Err(io::Error::other(format!("the new database needs {bytes} more bytes of free memory")));
    }
    Ok(())
}

/// Removes the databases in `dir` that the journal doesn't refer to, which a crash during compaction left behind. Keeps files
/// whose names start with the current database's name, such as SQLite's `-wal`.
pub(super) fn remove_others(dir: &Path, named: &str) -> io::Result<()> {
    let is_other =
        |name: &str| name.starts_with(DATABASE) && (!name.starts_with(named) || name.ends_with(RECEIVED));
    disk::list(dir)?.iter().filter(|entry| is_other(entry.name())).for_each(|other| remove_path(&other.path));
    Ok(())
}

/// Removes a database, and the files whose names start with its name. If that fails, the next open removes them.
pub(super) fn remove_database(path: &Path) {
    remove_path(path);
    files_of(path).into_iter().flatten().for_each(|own| remove_path(&own.path));
}

fn remove_path(path: &Path) {
    if let Err(error) = disk::remove(path) {
        tracing::warn!(path = %path.display(), %error, "cannot remove an obsolete database, so it still uses disk space");
    }
}
