//! Detects damage in the rows and files of an open copy, and records it.

use std::fmt::Display;
use std::sync::MutexGuard;

use ruvector_cluster_protocol::clock::{Clock as _, SystemClock};

use super::*;
use crate::storage::journaled::evidence;
use crate::store::content::{Entry, Stage, Version};
use crate::store::stamps::Stamps;

/// The bytes of rows that are verified at a time.
pub(in crate::storage::journaled) const STEP_BYTES: u64 = 1 << 20;

/// Returns the findings for one damaged file.
pub(in crate::storage::journaled) fn findings_of_file(detail: String) -> CopyIntegrity {
    let mut findings = CopyIntegrity::default();
    (findings.found_files, findings.detail) = (1, detail);
    findings
}

impl<S: ShardStore> Copy<S> {
    /// Returns what was found and repaired since the last report.
    pub(in crate::storage::journaled) fn findings(&self) -> MutexGuard<'_, CopyIntegrity> {
        unpoison(self.findings.lock())
    }

    pub(super) fn note_file(&self, path: &Path, why: impl Display) {
        tracing::error!(file = %path.display(), %why, "found a damaged file, which the node will replace; check the disk");
        let mut findings = self.findings();
        findings.found_files += 1;
        findings.detail = format!("{}: {why}", path.display());
    }

    /// Counts a damaged journal or manifest, once until a new journal replaces it.
    pub(super) fn note_damaged_log(&self, path: &Path, why: impl Display) {
        if !self.has_damaged_log.swap(true, Ordering::SeqCst) {
            self.note_file(path, why);
        }
    }

    pub(in crate::storage::journaled) fn database_path(&self) -> PathBuf {
        self.dir.join(&unpoison(self.database.read()).name)
    }

    /// Schedules the replacement of the database. The caller must not have locked the content.
    pub(super) fn note_damaged_database(&self, why: impl Display) {
        if self.note(Event::DamageFound).files == FileState::Intact {
            self.note_file(&self.database_path(), why);
        }
    }

    /// Like [`Copy::note_damaged_database`], for what the database has reported.
    pub(super) fn note_damage(&self, damage: &Damage) {
        self.note_damaged_database(damage);
        if damage.is_unreadable() {
            self.note(Event::ReadErrorFound);
        }
    }

    /// Returns the database's path, if the disk has failed to read a part of it.
    pub(in crate::storage::journaled) fn unreadable_database(&self) -> Option<PathBuf> {
        (self.condition().files == FileState::Unreadable).then(|| self.database_path())
    }

    /// Marks a row as damaged, unless it has changed. The caller must not have locked the content.
    pub(in crate::storage::journaled) fn note_damaged_row(
        &self,
        Version { key, position, .. }: &Version,
        why: impl Display,
    ) {
        let mut content = unpoison(self.content.write());
        let is_new = content.stage(key).is_none() && content.set_stage(key, *position, Some(Stage::Found));
        drop(content);
        if is_new {
            self.findings().found_rows += 1;
            // Only the first row is logged, since a cut file may have lost millions.
            self.note_damaged_database(why);
        }
    }

    /// Turns the result of reading a row into a write. A damaged row becomes a placeholder.
    pub(super) fn checked(
        &self,
        key: Key,
        entry: &Entry,
        row: Result<Option<Row>, StoreFault>,
    ) -> Result<Write, StoreError> {
        let value = match row {
            Ok(row) => row.map(|row| row.value),
            Err(error) if error.is::<Damage>() => {
                // This comes first, so that no repair sees the damaged row without knowing of the read error.
                let read_error = error.downcast_ref().filter(|damage: &&Damage| damage.is_unreadable());
                read_error.into_iter().for_each(|damage| self.note_damage(damage));
                self.note_damaged_row(&entry.version(&key), error);
                None
            }
            Err(error) => return Err(self.database_failed(error)),
        };
        Ok(Write { position: entry.position, key, value })
    }

    /// Reads a row for a new database, unless it is damaged or has changed. No flush may be in progress.
    ///
    /// An error that does not say that the row is damaged may be transient, such as a timeout. The row is
    /// then repaired if possible, but never left behind.
    pub(super) fn intact_value(&self, store: &S, key: &Key) -> Result<Option<Value>, StoreError> {
        let entry = unpoison(self.content.read()).entry(key).map(|(_, entry)| entry.clone());
        let Some(entry) = entry.filter(|entry| entry.held == Held::InDatabase) else { return Ok(None) };
        let read = store.try_get(key);
        let doubt = read.as_ref().err().filter(|error| !is_damage(error)).map(damaged);
        let value = self.checked(key.clone(), &entry, entry.row(key, None, |_| read))?.value;
        doubt.map_or(Ok(()), Err)?;
        let was_damaged = unpoison(self.content.read()).stage(key).is_some();
        if was_damaged && value.is_some() {
            // The earlier failure was transient.
            let is_cleared = unpoison(self.content.write()).set_stage(key, entry.position, None);
            self.findings().repaired_rows += u64::from(is_cleared);
        }
        Ok(value)
    }

    /// Marks the rows that are missing from `stamps`, the rows of a database that was just opened.
    pub(super) fn reconcile(&self, stamps: Stamps) {
        let missing = unpoison(self.content.write()).reconcile(&stamps);
        for row in missing {
            self.note_damaged_row(&row, Damage::row(&row.key, "it is missing or outdated"));
        }
    }

    /// Verifies the database of a copy that was just opened.
    pub(super) fn check_opened(&self, stamps: Stamps) -> Result<(), StoreError> {
        let damage = self.database()?.damage_at_open();
        damage.iter().for_each(|damage| self.note_damage(damage));
        self.reconcile(stamps);
        if damage.is_some() || !S::VERIFIES_ROWS {
            let mut after = None;
            while let Some(upto) = self.read_chunk(after.as_ref(), None, STEP_BYTES)?.upto {
                after = Some(upto);
            }
        }
        Ok(())
    }

    /// Whether the database is damaged, and may be replaced now.
    pub(in crate::storage::journaled) fn is_rewrite_due(&self) -> bool {
        self.needs_rewrite() && SystemClock.boot_ms() >= self.backoff_until_ms.load(Ordering::SeqCst)
    }

    /// Keeps the files that may have the damaged rows of `successor`: this database if it is damaged, and those that were kept
    /// earlier. Call this before a journal refers to the successor's database.
    pub(in crate::storage::journaled) fn keep_for(&self, successor: &Self) -> io::Result<()> {
        if !unpoison(successor.content.read()).has_damage() {
            return Ok(());
        }
        successor.may_keep_databases.store(true, Ordering::SeqCst);
        let mut databases =
            if successor.dir == self.dir { Vec::new() } else { evidence::databases(&self.dir)? };
        databases.extend(self.needs_rewrite().then(|| self.database_path()));
        databases.iter().try_for_each(|database| evidence::keep_database(database, &successor.dir))
    }

    /// Removes the kept databases once no row is damaged, whether the rows were repaired, written or deleted.
    pub(in crate::storage::journaled) fn release_kept(&self) {
        let content = unpoison(self.content.read());
        // A new copy is full and empty until its fill begins, and may then need its predecessor's files.
        let is_whole = content.state.full && content.state.tail.last().n > 0 && !content.has_damage();
        drop(content);
        if is_whole && self.may_keep_databases.swap(false, Ordering::SeqCst) {
            evidence::release_databases(&self.dir);
        }
    }

    /// Like [`Copy::release_kept`], after the list of lost rows has changed, which may have prevented that.
    pub(in crate::storage::journaled) fn release_kept_again(&self) {
        self.may_keep_databases.store(true, Ordering::SeqCst);
        self.release_kept();
    }

    pub(in crate::storage::journaled) fn is_journal_cut(&self) -> bool {
        !self.needs_new_journal() && unpoison(self.journal.lock()).is_cut(&self.dir.join("journal"))
    }

    /// Looks for deleted and truncated files without reading them. Returns the journal or the manifest, if it
    /// has to be replaced. No action may be in progress.
    pub(in crate::storage::journaled) fn find_cut_file(&self) -> Option<PathBuf> {
        if self.has_database_file && matches!(disk::exists(&self.database_path()), Ok(false)) {
            self.note_damaged_database("the database was deleted");
        }
        if self.is_journal_cut() {
            return Some(self.dir.join("journal"));
        }
        self.manifest_file().filter(|_| self.is_manifest_cut()).map(|file| self.dir.join(file.name))
    }

    /// Reads the journal and the manifest from disk, and returns one that is damaged.
    pub(in crate::storage::journaled) fn find_damaged_file(&self) -> io::Result<Option<PathBuf>> {
        let written = unpoison(self.journal.lock()).clone();
        if !written.is_intact() {
            return Ok(Some(self.dir.join("journal")));
        }
        let Some(file) = self.manifest_file() else { return Ok(None) };
        let is_bad = match manifest::read(&self.dir, &file) {
            // The content is in memory too, so replacing a file that may be intact loses nothing.
            Err(error) if disk::is_eio(&error) => true,
            read => read?.is_none(),
        };
        // The file may have been replaced and removed in the meantime.
        let is_damaged = is_bad && self.manifest_file().is_some_and(|now| now.name == file.name);
        Ok(is_damaged.then(|| self.dir.join(file.name)))
    }

    /// Writes the journal and the manifest again, from memory, since `damaged` is one of them. No flush or
    /// action may be in progress.
    pub(in crate::storage::journaled) fn replace_file(&self, damaged: &Path) -> Result<(), StoreError> {
        self.note_damaged_log(damaged, "the file was changed, truncated or deleted");
        // If this fails, no write is acknowledged until a later attempt succeeds.
        self.note(Event::JournalFailed);
        if !disk::exists(&self.dir)? {
            disk::create_dir(&self.dir)?;
            disk::sync_parent(&self.dir)?;
        }
        self.restart_manifest();
        self.rebase()
    }

    /// Continues [`ShardStore::verify`] at a cursor, which is valid only for the database that it names.
    pub(in crate::storage::journaled) fn verify_database(
        &self,
        at: Option<(String, u64)>,
    ) -> Result<Option<(String, u64)>, StoreError> {
        let (name, store) = {
            let open = unpoison(self.database.read());
            (open.name.clone(), open.store()?)
        };
        let cursor = at.filter(|(of, _)| *of == name).map_or(0, |(_, cursor)| cursor);
        match guard_file(|| store.verify(cursor)) {
            Ok(next) => Ok(next.map(|next| (name, next))),
            Err(error) if system_fault(&error).is_some() => Err(self.database_failed(error)),
            Err(error) => {
                match error.downcast_ref() {
                    Some(damage) => self.note_damage(damage),
                    None => self.note_damaged_database(error),
                }
                Ok(None)
            }
        }
    }
}
