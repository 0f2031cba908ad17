//! Implements [`Rows`] on the embedded database sled. This module opens and closes the database, and decides whether its files
//! are safe to open. [`super::tree`] has the format.
//!
//! A checksum over all rows keeps damaged files from giving a wrong value. But sled may panic or hang before it returns any row,
//! so the files are verified first:
//!
//! | The last process | With a [`Verifier`] | Without one |
//! |---|---|---|
//! | closed the rows | they must match their [seal](super::seal), and pass the verifier | they must match their seal |
//! | was killed | they must pass the verifier | suspect |
//! | ended in a power failure | suspect | suspect |
//!
//! A seal can't reveal damage that happened before it was written. So without a verifier, closing first copies the rows into new
//! files. Suspect rows are rebuilt from a Raft snapshot and the Raft log, and are opened only if that is impossible.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, PoisonError};

use async_trait::async_trait;
use bytes::Bytes;

use super::folder::Folder;
use super::progress::{Progress, until_stalled};
use super::seal::{self, Seal};
use super::tree::{Tree, failed, failed_io, full};
use super::verifier::{Verdict, Verifier};
use super::{Rows, RowsBatch, RowsError, RowsImage, RowsIter};

/// A row store in its own sled directory. Nothing is opened before [`Rows::load`].
#[derive(Clone)]
pub struct SledRows {
    folder: Folder,
    trust: Trust,
    opened: Arc<Mutex<Opened>>,
}

/// Which existing files are safe to open.
#[derive(Clone)]
pub(super) enum Trust {
    /// Those that are sealed, or were written since the machine booted.
    SealedOrSameBoot,
    /// The same, if they pass the verifier too.
    Verified(Verifier),
    Sealed,
}

#[derive(Default)]
enum Opened {
    #[default]
    No,
    /// Not open yet, but the verifier has accepted the files.
    Verified,
    /// Opening failed because the disk was full.
    Full,
    Yes(Tree),
}

impl SledRows {
    /// Creates a store in `dir`, which need not exist yet. Its parent must exist. It opens the files of a killed process without
    /// verifying them, so sled may panic if they are damaged.
    pub fn new(dir: PathBuf) -> Self {
        Self::on(Folder::new(dir), Trust::SealedOrSameBoot)
    }

    /// Creates a store that verifies existing files before it opens them. Without a `verifier`, it can do that only after a
    /// graceful stop.
    pub fn verifying(dir: PathBuf, verifier: Option<Verifier>) -> Self {
        Self::on(Folder::new(dir), verifier.map_or(Trust::Sealed, Trust::Verified))
    }

    pub(super) fn on(folder: Folder, trust: Trust) -> Self {
        Self { folder, trust, opened: Arc::default() }
    }

    async fn blocking<T, F>(&self, work: F) -> Result<T, RowsError>
    where
        T: Send + 'static,
        F: FnOnce(&Folder, &mut Opened) -> Result<T, RowsError> + Send + 'static,
    {
        let (folder, opened) = (self.folder.clone(), Arc::clone(&self.opened));
        let done = tokio::task::spawn_blocking(move || {
            let mut opened = opened.lock().unwrap_or_else(PoisonError::into_inner);
            work(&folder, &mut opened)
        });
        done.await.unwrap_or_else(|join| Err(failed(&self.folder.path, join)))
    }

    /// Disables writes if opening failed because the disk is full.
    fn disable_if_full<T>(&self, opening: Result<T, RowsError>) -> Result<T, RowsError> {
        if let Err(RowsError::Full { .. }) = opening {
            *self.opened.lock().unwrap_or_else(PoisonError::into_inner) = Opened::Full;
        }
        opening
    }

    async fn with_tree<T, F>(&self, work: F) -> Result<T, RowsError>
    where
        T: Send + 'static,
        F: FnOnce(&Path, &mut Tree) -> Result<T, RowsError> + Send + 'static,
    {
        self.blocking(|folder, opened| match opened {
            Opened::Yes(tree) => work(&folder.path, tree),
            Opened::Full => Err(full(&folder.path)),
            Opened::No | Opened::Verified => Err(RowsError::NoBase),
        })
        .await
    }
}

impl Opened {
    /// Returns why the files may be corrupt, or `None` if they are safe to open.
    fn why_suspect(&mut self, folder: &Folder, trust: &Trust) -> Option<&'static str> {
        if matches!(self, Self::Yes(_) | Self::Verified) {
            return None;
        }
        if folder.has_unfinished_open() {
            return Some("an earlier attempt to open the stored state did not finish");
        }
        if folder.is_empty() {
            return None;
        }
        match (seal::check(folder), trust) {
            (Seal::Broken, _) => {
                tracing::warn!(dir = %folder.path.display(), "the stored state does not match its checksum; check the disk");
                Some("its files changed after the node stopped")
            }
            (Seal::Missing, _) if folder.has_rebooted() => {
                Some("the machine rebooted without a graceful stop, possibly after a power failure")
            }
            (Seal::Missing, Trust::Sealed) => {
                Some("the node did not stop gracefully, so its files have no checksum")
            }
            (Seal::Intact, Trust::Sealed) | (_, Trust::SealedOrSameBoot) => None,
            (_, Trust::Verified(verifier)) => match verifier.verify(folder) {
                Verdict::Intact => {
                    *self = Self::Verified;
                    None
                }
                Verdict::Incomplete => Some("the node stopped before it had stored a complete state"),
                Verdict::Full => Some("the disk is too full to verify its files"),
                Verdict::Failed => Some("its files failed verification"),
                Verdict::Unknown => Some("its files could not be verified"),
            },
        }
    }

    /// Returns `None`, and keeps the files, if opening them would end the process.
    fn load(&mut self, folder: &Folder, trust: &Trust) -> Result<Option<RowsImage>, RowsError> {
        match (&mut *self, trust) {
            (Self::Yes(tree), _) => tree.load(&folder.path),
            // Suspect files are loaded as a last resort, unless they are known to be damaged.
            (Self::No | Self::Full, Trust::Verified(verifier)) if !folder.is_empty() => {
                match verifier.verify(folder) {
                    Verdict::Intact | Verdict::Incomplete | Verdict::Unknown => self.open(folder),
                    Verdict::Full => Err(full(&folder.path)),
                    Verdict::Failed => Ok(None),
                }
            }
            (Self::No | Self::Full | Self::Verified, _) => self.open(folder),
        }
    }

    fn open(&mut self, folder: &Folder) -> Result<Option<RowsImage>, RowsError> {
        let dir = folder.path.as_path();
        let io = |e: io::Error| failed_io(dir, e);
        folder.prepare_open().map_err(io)?;
        if !folder.begin_open().map_err(io)? {
            tracing::error!(dir = %dir.display(),
                "skipping the stored state, because every earlier attempt to open it killed the process");
            return Ok(None);
        }
        let loaded = Tree::open(dir).and_then(|mut tree| Ok((tree.load(dir)?, tree)));
        folder.end_open().map_err(io)?;
        let (image, tree) = loaded?;
        folder.mark_boot();
        *self = Self::Yes(tree);
        Ok(image)
    }

    fn reset(&mut self, folder: &Folder) -> Result<(), RowsError> {
        *self = Self::No;
        folder.remove().map_err(|e| failed_io(&folder.path, e))?;
        self.open(folder).map(drop)
    }

    fn close(&mut self, folder: &Folder, trust: &Trust, progress: &Progress) -> Result<(), RowsError> {
        let Self::Yes(tree) = std::mem::take(self) else { return Ok(()) };
        let io = |e: io::Error| failed_io(&folder.path, e);
        tree.flush(&folder.path)?;
        match trust {
            Trust::Sealed => rewrite(tree, folder, progress)?,
            Trust::SealedOrSameBoot | Trust::Verified(_) => drop(tree),
        }
        progress.step().and_then(|()| folder.wait_closed()).map_err(io)?;
        seal::write(folder, progress).map_err(io)
    }
}

/// Replaces the tree's files with new ones that have the same content.
fn rewrite(tree: Tree, folder: &Folder, progress: &Progress) -> Result<(), RowsError> {
    let copied = tree.copy_to(&folder.copy_path(), progress);
    drop(tree);
    let io = |e: io::Error| failed_io(&folder.path, e);
    // Once the caller has given up, the directory may belong to another node.
    folder.wait_closed().and_then(|()| progress.step()).map_err(io)?;
    match copied {
        Ok(()) => folder.adopt_copy().map_err(io),
        Err(error) => folder.remove_copy().map_err(io).and(Err(error)),
    }
}

#[async_trait]
impl Rows for SledRows {
    async fn doubt(&self) -> Option<&'static str> {
        let trust = self.trust.clone();
        let checked = self.blocking(move |folder, opened| Ok(opened.why_suspect(folder, &trust))).await;
        checked.unwrap_or(Some("its files could not be verified"))
    }

    async fn load(&self) -> Result<Option<RowsImage>, RowsError> {
        let trust = self.trust.clone();
        let loaded = self.blocking(move |folder, opened| opened.load(folder, &trust)).await;
        if let Err(RowsError::Failed { source, .. }) = &loaded
            && is_unreadable(source.as_ref())
        {
            tracing::warn!(error = %source, "cannot read the stored state; rebuilding it");
            return self.begin_anew().await.map(|()| None);
        }
        self.disable_if_full(loaded)
    }

    async fn begin_anew(&self) -> Result<(), RowsError> {
        self.disable_if_full(self.blocking(|folder, opened| opened.reset(folder)).await)
    }

    async fn write(&self, batch: RowsBatch) -> Result<(), RowsError> {
        self.with_tree(|dir, tree| tree.write(dir, batch)).await
    }

    async fn invalidate(&self) -> Result<(), RowsError> {
        self.with_tree(|dir, tree| tree.invalidate(dir)).await
    }

    async fn replace_all(&self, rows: RowsIter, applied: u64, position: Bytes) -> Result<(), RowsError> {
        self.with_tree(move |dir, tree| tree.replace_all(dir, rows, applied, position)).await
    }

    async fn close(&self) -> Result<(), RowsError> {
        let trust = self.trust.clone();
        let closing = until_stalled(|progress| {
            self.blocking(move |folder, opened| opened.close(folder, &trust, &progress))
        });
        closing.await.map_err(|e| failed_io(&self.folder.path, e))?
    }
}

/// Returns whether the error indicates corrupt files, which sled either reports or panics on.
fn is_unreadable(error: &(dyn std::error::Error + 'static)) -> bool {
    if let Some(join) = error.downcast_ref::<tokio::task::JoinError>() {
        return join.is_panic();
    }
    matches!(
        error.downcast_ref(),
        Some(
            ::sled::Error::Corruption { .. }
                | ::sled::Error::ReportableBug(_)
                | ::sled::Error::Unsupported(_)
        )
    )
}
