//! Reads and writes the file of a copy's manifest (`content/listing.rs`), and the copy's label.
//!
//! The manifest's file only grows, or is replaced by one with a new name. So the part that the journal on
//! disk refers to stays valid until a new journal is in place.

use serde::{Deserialize, Serialize};

use super::*;
use crate::disk::{File, Mode};
use crate::store::content::ManifestFile;

/// The prefix of the file's name.
const MANIFEST: &str = "manifest-";
/// Changes up to this size go into the journal's base, which saves an fsync at a cut and at a shutdown.
const MAX_INLINE_BYTES: usize = 32 << 10;

/// Repeats what is needed to salvage a copy without its journal. It is written after the first journal, so it
/// also distinguishes a deleted journal from one that a crash has prevented.
#[derive(PartialEq, Serialize, Deserialize)]
pub(super) struct Label {
    pub(super) database: String,
    pub(super) cuts: Cuts,
}

impl Label {
    /// Returns `None` if the label is missing or damaged. An unreadable label is neither.
    pub(super) fn read(dir: &Path) -> io::Result<Option<Self>> {
        let bytes = disk::if_present(disk::read(&dir.join("label")))?;
        Ok(journal::intact_records(&bytes.unwrap_or_default()).pop())
    }

    fn write(&self, dir: &Path) -> io::Result<()> {
        File::open(&dir.join("label"), Mode::Truncate)?.write_at(&journal::frame(self)?, 0)
    }
}

/// Returns the valid part of a manifest's file, or `None` if it is damaged or missing.
pub(super) fn read(dir: &Path, file: &ManifestFile) -> io::Result<Option<Vec<u8>>> {
    let Some(opened) = disk::if_present(File::open(&dir.join(&file.name), Mode::Read))? else {
        return Ok(None);
    };
    Ok(journal::read_from_disk(&opened, file.bytes)?.filter(|bytes| crc32fast::hash(bytes) == file.checksum))
}

/// Durably appends `changes` to a file, or to a new one.
fn append(dir: &Path, file: Option<ManifestFile>, changes: &[u8]) -> io::Result<ManifestFile> {
    let ManifestFile { name, bytes, checksum } = match file {
        Some(file) => file,
        None => ManifestFile { name: random_name()?.replace(DATABASE, MANIFEST), ..ManifestFile::default() },
    };
    let (path, is_new) = (dir.join(&name), bytes == 0);
    let opened = File::open(&path, if is_new { Mode::Truncate } else { Mode::Write })?;
    let written = opened.write_at(changes, bytes).and_then(|()| opened.sync_data());
    if is_new {
        written.and_then(|()| disk::sync_parent(&path)).inspect_err(|_| _ = disk::remove(&path))?;
    } else {
        written?;
    }
    let mut hasher = crc32fast::Hasher::new_with_initial(checksum);
    hasher.update(changes);
    Ok(ManifestFile { name, bytes: bytes + changes.len() as u64, checksum: hasher.finalize() })
}

impl<S: ShardStore> Copy<S> {
    pub(super) fn manifest_file(&self) -> Option<ManifestFile> {
        unpoison(self.content.read()).listing.file.clone()
    }

    /// Returns the size of the manifest, including the changes that are not in its file yet.
    pub(in crate::storage::journaled) fn manifest_bytes(&self) -> u64 {
        let content = unpoison(self.content.read());
        content.listing.file.as_ref().map_or(0, |file| file.bytes) + content.listing.latest.len() as u64
    }

    /// Whether the manifest's file is missing or too short.
    pub(super) fn is_manifest_cut(&self) -> bool {
        self.manifest_file().is_some_and(|file| {
            let found = disk::metadata(&self.dir.join(file.name));
            found.is_ok_and(|found| found.is_none_or(|found| found.bytes < file.bytes))
        })
    }

    /// Lists all rows again, for a new file. No flush or action may be in progress.
    pub(in crate::storage::journaled) fn restart_manifest(&self) {
        // Readers continue meanwhile. If one finds damage, the new manifest may omit that, and a restart
        // finds it again.
        let listing = unpoison(self.content.read()).list_all();
        let old = std::mem::replace(&mut unpoison(self.content.write()).listing, listing);
        unpoison(self.old_manifests.lock()).extend(old.file.map(|file| file.name));
    }

    /// Moves the manifest's latest changes to its file, unless they are few. No flush or action may be in
    /// progress.
    pub(super) fn save_manifest(&self) -> io::Result<()> {
        let is_bloated = unpoison(self.content.read()).is_manifest_bloated();
        if is_bloated || self.is_manifest_cut() {
            self.restart_manifest();
        }
        let changes = unpoison(self.content.read()).listing.latest.clone();
        if changes.len() > MAX_INLINE_BYTES {
            let file = append(&self.dir, self.manifest_file(), &changes)?;
            let listing = &mut unpoison(self.content.write()).listing;
            (listing.file, listing.latest) = (Some(file), listing.latest[changes.len()..].to_vec());
        }
        Ok(())
    }

    /// Whether a new journal is due for the sake of the manifest.
    pub(in crate::storage::journaled) fn is_manifest_due(&self, idle: Idle) -> bool {
        let content = unpoison(self.content.read());
        idle == Idle::Yes && content.state.full && (self.has_unlisted_rows() || content.is_manifest_bloated())
    }

    /// Whether the copy has rows that neither the journal nor its manifest lists.
    pub(in crate::storage::journaled) fn has_unlisted_rows(&self) -> bool {
        self.has_unlisted_rows.load(Ordering::SeqCst)
    }

    /// Cleans up once a new journal is durable.
    pub(super) fn on_new_journal(&self) {
        self.has_unlisted_rows.store(false, Ordering::SeqCst);
        self.findings().repaired_files += u64::from(self.has_damaged_log.swap(false, Ordering::SeqCst));
        self.remove_old_manifests();
        self.write_label();
    }

    /// Removes the files of replaced manifests. If that fails, the next open removes them.
    pub(super) fn remove_old_manifests(&self) {
        for name in unpoison(self.old_manifests.lock()).drain(..) {
            disk::remove(&self.dir.join(name)).ok();
        }
    }

    /// Removes the manifests that a crash has left behind.
    pub(super) fn remove_other_manifests(&self) -> io::Result<()> {
        let own = self.manifest_file().map(|file| file.name);
        let names = disk::list(&self.dir)?.into_iter().map(|entry| entry.name().to_owned());
        let others = names.filter(|name| name.starts_with(MANIFEST) && Some(name) != own.as_ref());
        unpoison(self.old_manifests.lock()).extend(others);
        self.remove_old_manifests();
        Ok(())
    }

    /// Brings the label up to date. It needs no fsync, since each open does this too.
    pub(super) fn write_label(&self) {
        let database = unpoison(self.database.read()).name.clone();
        let label = Label { database, cuts: self.cuts() };
        if Label::read(&self.dir).ok().flatten().as_ref() != Some(&label)
            && let Err(error) = label.write(&self.dir)
        {
            tracing::warn!(dir = %self.dir.display(), %error, "cannot write the copy's label");
        }
    }
}
