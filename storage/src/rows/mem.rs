//! Implements [`Rows`] in memory, for simulations. [`Rows`] is the store of the state machine's key-value pairs. In a simulated
//! crash, this implementation loses data in the same ways as sled, the real store.
//!
//! sled buffers the latest batches of changes in memory, so a killed process may lose them. After a power failure, the rows are
//! suspect. Neither happens to rows that were closed. So a start uses these rows whenever the server would use sled's.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use async_trait::async_trait;
use bytes::Bytes;

use super::{Rows, RowsBatch, RowsError, RowsImage, RowsIter, check_size};

/// The number of recent batches that a crash may lose because sled has not synced them.
const UNSYNCED_BATCHES: usize = 64;

/// An in-memory row store. Clones share it, as successive processes share files.
#[derive(Clone, Default)]
pub struct MemRows {
    inner: Arc<Mutex<Inner>>,
}

#[derive(Clone, Default)]
struct Content {
    rows: BTreeMap<Vec<u8>, Bytes>,
    /// Applied index and position; `None` while the rows are not valid.
    meta: Option<(u64, Bytes)>,
}

#[derive(Default)]
struct Inner {
    content: Content,
    /// Earlier states, oldest first.
    earlier: std::collections::VecDeque<Content>,
    /// The applied index of this process's last batch since the rows were replaced.
    batched: Option<u64>,
    invalidated: bool,
    full: bool,
    /// Whether the last load failed because the disk was full.
    unopened: bool,
    /// Whether the power failed since the rows were written.
    is_suspect: bool,
    /// Whether the rows were closed, and not opened since.
    is_sealed: bool,
}

impl MemRows {
    /// Creates an empty store.
    pub fn new() -> Self {
        Self::default()
    }

    fn inner(&self) -> MutexGuard<'_, Inner> {
        self.inner.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Simulates a full disk for later writes and loads, or ends that. After a failed load, writes fail until a load succeeds.
    pub fn set_full(&self, full: bool) {
        self.inner().full = full;
    }

    /// Returns the applied index of this process's last batch, or `None` if there was none since the rows were replaced.
    pub fn batched(&self) -> Option<u64> {
        self.inner().batched
    }

    /// Simulates a power failure. Like [`MemRows::crash`], but the next process must treat unclosed rows as suspect.
    pub fn lose_power(&self, seed: u64) -> Self {
        let rows = self.crash(seed);
        rows.inner().is_suspect = !self.inner().is_sealed;
        rows
    }

    /// Simulates a crash, and returns the rows for the next process. `seed` decides how many batches are lost. `self` is
    /// unchanged.
    pub fn crash(&self, seed: u64) -> Self {
        let inner = self.inner();
        let back = usize::try_from(seed % (inner.earlier.len() as u64 + 1)).unwrap_or(0);
        let content = match inner.earlier.len().checked_sub(back) {
            Some(at) if back > 0 => inner.earlier[at].clone(),
            _ => inner.content.clone(),
        };
        let (is_suspect, is_sealed) = (inner.is_suspect, inner.is_sealed);
        Self { inner: Arc::new(Mutex::new(Inner { content, is_suspect, is_sealed, ..Inner::default() })) }
    }
}

impl Inner {
    fn check_space(&self) -> Result<(), RowsError> {
        match self.full || self.unopened {
            true => Err(RowsError::Full { dir: "memory".to_owned() }),
            false => Ok(()),
        }
    }

    fn remember(&mut self) {
        self.earlier.push_back(self.content.clone());
        if self.earlier.len() > UNSYNCED_BATCHES {
            self.earlier.pop_front();
        }
    }
}

#[async_trait]
impl Rows for MemRows {
    async fn doubt(&self) -> Option<&'static str> {
        self.inner().is_suspect.then_some("the power failed since the stored state was written")
    }

    async fn begin_anew(&self) -> Result<(), RowsError> {
        {
            let mut inner = self.inner();
            inner.content = Content::default();
            inner.is_suspect = false;
        }
        self.load().await.map(drop)
    }

    async fn load(&self) -> Result<Option<RowsImage>, RowsError> {
        let mut inner = self.inner();
        inner.unopened = inner.full;
        inner.check_space()?;
        (inner.is_suspect, inner.is_sealed) = (false, false);
        let Some((applied, position)) = inner.content.meta.clone() else {
            inner.content = Content::default();
            inner.invalidated = false;
            return Ok(None);
        };
        let rows = inner.content.rows.iter().map(|(k, v)| (k.clone(), v.clone())).collect();
        Ok(Some(RowsImage { rows, applied, position }))
    }

    async fn write(&self, batch: RowsBatch) -> Result<(), RowsError> {
        let mut inner = self.inner();
        if inner.invalidated {
            return Err(RowsError::NoBase);
        }
        for (key, value) in &batch.rows {
            check_size(key, value.as_deref().unwrap_or_default())?;
        }
        inner.check_space()?;
        inner.remember();
        for (key, value) in batch.rows {
            match value {
                Some(value) => inner.content.rows.insert(key, value),
                None => inner.content.rows.remove(&key),
            };
        }
        inner.content.meta = Some((batch.applied, batch.position));
        inner.batched = Some(batch.applied);
        Ok(())
    }

    async fn invalidate(&self) -> Result<(), RowsError> {
        let mut inner = self.inner();
        inner.check_space()?;
        inner.remember();
        inner.invalidated = true;
        inner.batched = None;
        inner.content.meta = None;
        Ok(())
    }

    async fn replace_all(&self, rows: RowsIter, applied: u64, position: Bytes) -> Result<(), RowsError> {
        self.invalidate().await?;
        let mut replaced = BTreeMap::new();
        for (key, value) in rows {
            check_size(&key, &value)?;
            replaced.insert(key, value);
        }
        let mut inner = self.inner();
        inner.check_space()?;
        // A later crash may also roll the rows back to their invalidated state.
        inner.remember();
        inner.content = Content { rows: replaced, meta: Some((applied, position)) };
        inner.invalidated = false;
        Ok(())
    }

    async fn close(&self) -> Result<(), RowsError> {
        let mut inner = self.inner();
        inner.check_space()?;
        inner.earlier.clear();
        inner.is_sealed = true;
        Ok(())
    }
}
