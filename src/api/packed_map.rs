//! Caches the encoded and gzipped map per revision. Concurrent requests share one encoding.
//!
//! Invariants:
//! - At most one map is encoded or gzipped at a time, however many clients connect or disconnect.
//! - A request gets a map at least as new as the revision of its read.
//! - Encoding runs on a background thread, and never blocks a runtime worker.

use std::io::Write;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use bytes::Bytes;
use flate2::Compression;
use flate2::write::GzEncoder;
use ruvector_cluster_protocol::ids::Revision;
use tokio::sync::watch;

use super::error::{ApiError, Code, founded};
use crate::coordinator::aside;
use crate::metadata::{Metadata, view};

/// The content encoding of a response body.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Coding {
    /// Uncompressed.
    Identity,
    /// Gzipped.
    Gzip,
}

impl Coding {
    /// Returns the ETag of the map at `revision` in this encoding.
    pub(super) fn tag(self, revision: Revision) -> String {
        match self {
            Self::Identity => format!("\"{revision}\""),
            Self::Gzip => format!("\"{revision}-gzip\""),
        }
    }
}

/// An encoded map.
#[derive(Clone)]
pub(super) struct Written {
    pub(super) revision: Revision,
    pub(super) json: Bytes,
    gzip: Option<Bytes>,
}

impl Written {
    fn of(state: &Metadata) -> Result<Self, ApiError> {
        founded(state)?;
        let mut json = serde_json::to_vec(&view::map(state)).map_err(failed)?;
        // The buffer grew by doubling, and may stay cached for a long time.
        json.shrink_to_fit();
        Ok(Self { revision: state.revision(), json: json.into(), gzip: None })
    }

    fn packed(self) -> Result<Self, ApiError> {
        let mut packing = GzEncoder::new(Vec::new(), Compression::fast());
        packing.write_all(&self.json).map_err(failed)?;
        let mut gzip = packing.finish().map_err(failed)?;
        gzip.shrink_to_fit();
        Ok(Self { gzip: Some(gzip.into()), ..self })
    }

    /// Returns the bytes in this encoding, if they have been produced.
    pub(super) fn coded(&self, coding: Coding) -> Option<Bytes> {
        match coding {
            Coding::Identity => Some(self.json.clone()),
            Coding::Gzip => self.gzip.clone(),
        }
    }
}

fn failed(error: impl std::fmt::Display) -> ApiError {
    ApiError::new(Code::Internal, format!("the map was not written: {error}"))
}

/// The cache of the most recently requested map.
#[derive(Clone, Default)]
pub(super) struct Maps {
    kept: Arc<Mutex<Option<Written>>>,
    turn: Arc<tokio::sync::Mutex<()>>,
}

impl Maps {
    /// Returns the map at `revision` or later. `revision` must already be published.
    ///
    /// # Errors
    /// 503 before the cluster is bootstrapped.
    pub(super) async fn at_least(
        &self,
        revision: Revision,
        coding: Coding,
        published: &watch::Receiver<Arc<Metadata>>,
    ) -> Result<Written, ApiError> {
        self.made_by(Written::of, revision, coding, published).await
    }

    async fn made_by(
        &self,
        write: impl FnOnce(&Metadata) -> Result<Written, ApiError> + Send + 'static,
        revision: Revision,
        coding: Coding,
        published: &watch::Receiver<Arc<Metadata>>,
    ) -> Result<Written, ApiError> {
        if let Some(kept) = self.kept_at(revision, coding) {
            return Ok(kept);
        }
        let turn = self.turn.clone().lock_owned().await;
        if let Some(kept) = self.kept_at(revision, coding) {
            return Ok(kept);
        }
        let (maps, state) = (self.clone(), published.borrow().clone());
        // The work holds the lock until it finishes, even if the request is dropped.
        let work = move || {
            let _turn = turn;
            let written = maps.kept_at(revision, Coding::Identity).map_or_else(|| write(&state), Ok)?;
            let written = match coding {
                Coding::Identity => written,
                Coding::Gzip => written.packed()?,
            };
            *maps.kept() = Some(written.clone());
            Ok(written)
        };
        aside(work).await.map_err(failed)?
    }

    fn kept_at(&self, revision: Revision, coding: Coding) -> Option<Written> {
        let kept = self.kept();
        let kept = kept.as_ref().filter(|kept| kept.revision >= revision)?;
        kept.coded(coding).is_some().then(|| kept.clone())
    }

    fn kept(&self) -> MutexGuard<'_, Option<Written>> {
        self.kept.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

#[cfg(test)]
mod tests;
