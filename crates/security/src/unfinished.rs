//! Keeps a TLS handshake running after the request that started it is cancelled.
//!
//! Raft's vote requests and heartbeats time out after roughly 100 ms. If each timeout cancelled the request's handshake, no
//! handshake would finish on a busy machine or a slow link, and the retries would add load. So the handshake continues, and the
//! next request to the same host uses that handshake instead of starting a new one.

use std::collections::BTreeMap;
use std::io;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use futures::future::BoxFuture;
use tokio::time::Instant;
use tokio_util::task::AbortOnDropHandle;

use crate::accept::{HANDSHAKE_TIMEOUT, Stream};
use crate::error::BoxError;

/// A connection attempt: its start time and its task.
type Attempt = (Instant, AbortOnDropHandle<Result<Stream, BoxError>>);

/// The abandoned connection attempts, at most one per host. Clones share them.
#[derive(Clone, Default)]
pub(crate) struct Unfinished(Arc<Mutex<BTreeMap<String, Attempt>>>);

/// Saves its attempt for the next request if it is dropped before the attempt finishes.
struct Waiting<'a> {
    unfinished: &'a Unfinished,
    host: &'a str,
    attempt: Option<Attempt>,
}

impl Unfinished {
    fn attempts(&self) -> MutexGuard<'_, BTreeMap<String, Attempt>> {
        let mut attempts = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        attempts.retain(|_, (begun, _)| begun.elapsed() < HANDSHAKE_TIMEOUT);
        attempts
    }

    /// Returns the connection from an earlier attempt for `host` if that succeeds, and otherwise runs `connect`.
    pub(crate) async fn resume_or(
        self,
        host: String,
        connect: BoxFuture<'static, Result<Stream, BoxError>>,
    ) -> Result<Stream, BoxError> {
        let earlier = self.attempts().remove(&host);
        // Ignore the earlier attempt's failure, which may be stale.
        if let Some(attempt) = earlier
            && let Ok(stream) = self.wait_for(&host, attempt).await
        {
            return Ok(stream);
        }
        self.wait_for(&host, (Instant::now(), AbortOnDropHandle::new(tokio::spawn(connect)))).await
    }

    async fn wait_for(&self, host: &str, attempt: Attempt) -> Result<Stream, BoxError> {
        let mut waiting = Waiting { unfinished: self, host, attempt: None };
        let ended = (&mut waiting.attempt.insert(attempt).1).await;
        waiting.attempt = None;
        ended.map_err(io::Error::from)?
    }
}

impl Drop for Waiting<'_> {
    fn drop(&mut self) {
        if let Some(attempt) = self.attempt.take() {
            self.unfinished.attempts().entry(self.host.to_owned()).or_insert(attempt);
        }
    }
}
