//! The operations on an open copy that a split needs (`journaled/halves.rs`). A *half* is a copy without a journal.

use std::collections::BTreeSet;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use ruvector_cluster_protocol::hashing::{Cut, Cuts};
use ruvector_cluster_protocol::ids::Position;

use super::compaction::remove_database;
use super::{
    Copy, Event, FLUSH_AT, READERS_STEPS, READERS_WAIT, damaged, is_damage, random_name, unopened, unpoison,
};
use crate::disk;
use crate::replica::Key;
use crate::replica::store::StoreError;
use crate::replica::wire::Write;
use crate::storage::journaled::journal::Journal;
use crate::store::ShardStore;
use crate::store::content::{Content, Stage};
use crate::store::damage::Guarded;
use crate::store::index;

/// A half is flushed once it has this many unflushed bytes. Writes pause while the cut journals them.
const FLUSH_AT_BYTES: u64 = 256 << 10;
/// Writes are delayed while the halves lack more changes than this. Otherwise a bulk load could outrun them.
const MAX_CHANGED: usize = 4_096;
const DELAY_STEP: Duration = Duration::from_millis(5);
/// Keeps the delay far below the second after which a primary drops a replica.
const MAX_DELAY_STEPS: usize = 20;

impl<S: ShardStore> Copy<S> {
    /// Creates an empty half in `dir`, which may hold another copy.
    pub(in crate::storage::journaled) fn make_half(
        dir: &Path,
        options: &S::Options,
    ) -> Result<Arc<Self>, StoreError> {
        let (name, journal) = (random_name()?, Journal::unwritten(dir)?);
        let path = dir.join(&name);
        let open = || -> Result<S, StoreError> {
            let store = S::open(&path, options).map_err(unopened)?;
            disk::sync_parent(&path)?;
            disk::sync_parent(dir)?;
            Ok(store)
        };
        let store = open().inspect_err(|_| remove_database(&path))?;
        store.set_half(true);
        index::defer(&store, true);
        let content = Content::empty(Cuts::default());
        Ok(Arc::new(Self::new(dir, (name, store), journal, content)))
    }

    /// Returns the keys that have changed since the last call. The first call starts to track them.
    pub(in crate::storage::journaled) fn take_changed(&self) -> BTreeSet<Key> {
        unpoison(self.content.write()).changed.replace(BTreeSet::new()).unwrap_or_default()
    }

    /// Delays a write for a bounded time, while this copy's halves lag.
    pub(in crate::storage::journaled) fn wait_for_halves(&self) {
        let is_lagging =
            || unpoison(self.content.read()).changed.as_ref().is_some_and(|keys| keys.len() > MAX_CHANGED);
        for _ in (0..MAX_DELAY_STEPS).take_while(|_| is_lagging()) {
            std::thread::sleep(DELAY_STEP);
        }
    }

    pub(in crate::storage::journaled) fn stop_tracking(&self) {
        unpoison(self.content.write()).changed = None;
    }

    /// Reads a changed or damaged key. A tombstone loses its stamp, so that the half does not take it for a
    /// placeholder.
    pub(in crate::storage::journaled) fn read_for_half(&self, key: Key) -> Result<Write, StoreError> {
        let store = self.database()?;
        let mut write = self.write_of(&store, &key)?;
        let stage = unpoison(self.content.read()).stage(&key);
        if write.value.is_none()
            && stage == Some(Stage::Found)
            && let Err(error) = store.try_get(&key)
            && !is_damage(&error)
        {
            // The error may be transient, so the row is not left behind before a repair was tried.
            return Err(damaged(error));
        }
        // If the row was repaired just now, it is among the changed keys again.
        if write.value.is_none() && stage.is_none() {
            write.position = Position::default();
        }
        Ok(write)
    }

    pub(in crate::storage::journaled) fn put_in_half(&self, write: Write) {
        unpoison(self.content.write()).put_copied(write);
    }

    pub(in crate::storage::journaled) fn flush_half(&self) -> Result<(), StoreError> {
        let min_rows = if self.needs_index() { 1 } else { FLUSH_AT / 2 };
        let is_due = || {
            let content = unpoison(self.content.read());
            content.unflushed() >= min_rows || content.unflushed_bytes() >= FLUSH_AT_BYTES
        };
        while is_due() && self.flush()? {}
        Ok(self.save_manifest()?)
    }

    /// Turns a half of `whole` into the copy of its directory, by writing its journal. No action may be in progress there.
    pub(in crate::storage::journaled) fn complete_half(
        &self,
        whole: &Self,
        cut: Cut,
    ) -> Result<(), StoreError> {
        {
            let inherited = (whole.state(), whole.cuts().with(cut));
            let mut content = unpoison(self.content.write());
            (content.state, content.cuts) = inherited;
        }
        whole.keep_for(self)?;
        self.database()?.set_half(false);
        let written = self.rebase();
        if self.dir == whole.dir && written.is_ok() {
            whole.note(Event::Replaced);
        } else if self.dir == whole.dir && self.needs_new_journal() {
            whole.note(Event::JournalFailed);
        }
        written
    }

    /// Closes and removes a database that no journal refers to, after a bounded wait for its readers.
    pub(in crate::storage::journaled) fn remove_unused(self: Arc<Self>) {
        for _ in (0..READERS_STEPS * 10).take_while(|_| Arc::strong_count(&self) > 1) {
            std::thread::sleep(READERS_WAIT);
        }
        self.remove_retired();
        unpoison(self.old_manifests.lock()).extend(self.manifest_file().map(|file| file.name));
        self.remove_old_manifests();
        let path = self.dir.join(&unpoison(self.database.read()).name);
        drop(self);
        remove_database(&path);
    }
}
