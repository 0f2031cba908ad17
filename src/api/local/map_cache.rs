//! Caches the body of `GET /v1/map`, as JSON and as gzipped JSON, per revision. Concurrent requests share the work of encoding
//! the map.
//!
//! The gzip implementation is zlib-rs, which compresses the map faster than miniz_oxide, and without C.
//!
//! Invariants:
//! - At most one map is encoded or gzipped at a time, however many clients connect or disconnect.
//! - A request that has read the state at revision `r` gets a map of revision `r` or later.
//! - Encoding runs on a background thread, and never blocks a worker of the async runtime.

use std::io::Write;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use bytes::Bytes;
use flate2::Compression;
use flate2::write::GzEncoder;
use ruvector_cluster_protocol::ids::Revision;
use tokio::sync::watch;

use crate::api::error::{ErrorCode, HttpError, bootstrapped};
use crate::driver::run_blocking;
use crate::engine::metadata::{Metadata, view};

/// The content encoding of a response body.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Coding {
    /// Uncompressed.
    Identity,
    /// Gzipped.
    Gzip,
}

impl Coding {
    /// Returns the ETag of the map at `revision` in this encoding.
    pub(crate) fn tag(self, revision: Revision) -> String {
        match self {
            Self::Identity => format!("\"{revision}\""),
            Self::Gzip => format!("\"{revision}-gzip\""),
        }
    }
}

/// An encoded map.
#[derive(Clone)]
pub(crate) struct EncodedMap {
    pub(crate) revision: Revision,
    pub(crate) json: Bytes,
    gzip: Option<Bytes>,
}

impl EncodedMap {
    fn of(state: &Metadata) -> Result<Self, HttpError> {
        bootstrapped(state)?;
        let mut json = serde_json::to_vec(&view::map(state)).map_err(failed)?;
        // The buffer grew by doubling, and may stay cached for a long time.
        json.shrink_to_fit();
        Ok(Self { revision: state.revision(), json: json.into(), gzip: None })
    }

    fn gzipped(self) -> Result<Self, HttpError> {
        Ok(Self { gzip: Some(gzip(&self.json, 1)?), ..self })
    }

    /// Returns the bytes in this encoding, if they have been produced.
    pub(crate) fn bytes(&self, coding: Coding) -> Option<Bytes> {
        match coding {
            Coding::Identity => Some(self.json.clone()),
            Coding::Gzip => self.gzip.clone(),
        }
    }
}

/// Compresses JSON at this level, from 1 to 9.
pub(super) fn gzip(json: &[u8], level: u32) -> Result<Bytes, HttpError> {
    let mut encoder = GzEncoder::new(Vec::new(), Compression::new(level));
    encoder.write_all(json).map_err(failed)?;
    let mut gzip = encoder.finish().map_err(failed)?;
    gzip.shrink_to_fit();
    Ok(gzip.into())
}

fn failed(error: impl std::fmt::Display) -> HttpError {
    HttpError::new(ErrorCode::Internal, format!("cannot encode the map: {error}"))
}

/// The cache of the most recently requested map.
#[derive(Clone, Default)]
pub(crate) struct MapCache {
    cached: Arc<Mutex<Option<EncodedMap>>>,
    encoding: Arc<tokio::sync::Mutex<()>>,
}

impl MapCache {
    /// Returns the map at `revision` or later. `revision` must already be published.
    ///
    /// # Errors
    /// 503 before the cluster is bootstrapped.
    pub(crate) async fn at_least(
        &self,
        revision: Revision,
        coding: Coding,
        published: &watch::Receiver<Arc<Metadata>>,
    ) -> Result<EncodedMap, HttpError> {
        self.encode_with(EncodedMap::of, revision, coding, published).await
    }

    async fn encode_with(
        &self,
        encode: impl FnOnce(&Metadata) -> Result<EncodedMap, HttpError> + Send + 'static,
        revision: Revision,
        coding: Coding,
        published: &watch::Receiver<Arc<Metadata>>,
    ) -> Result<EncodedMap, HttpError> {
        if let Some(cached) = self.cached_at(revision, coding) {
            return Ok(cached);
        }
        let encoding = self.encoding.clone().lock_owned().await;
        if let Some(cached) = self.cached_at(revision, coding) {
            return Ok(cached);
        }
        let (maps, state) = (self.clone(), published.borrow().clone());
        // The work holds the lock until it finishes, even if the request is dropped.
        let work = move || {
            let _encoding = encoding;
            let encoded = maps.cached_at(revision, Coding::Identity).map_or_else(|| encode(&state), Ok)?;
            let encoded = match coding {
                Coding::Identity => encoded,
                Coding::Gzip => encoded.gzipped()?,
            };
            *maps.cached() = Some(encoded.clone());
            Ok(encoded)
        };
        run_blocking(work).await.map_err(failed)?
    }

    fn cached_at(&self, revision: Revision, coding: Coding) -> Option<EncodedMap> {
        let cached = self.cached();
        let cached = cached.as_ref().filter(|cached| cached.revision >= revision)?;
        cached.bytes(coding).is_some().then(|| cached.clone())
    }

    fn cached(&self) -> MutexGuard<'_, Option<EncodedMap>> {
        self.cached.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

#[cfg(test)]
mod tests;
