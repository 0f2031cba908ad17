//! Applies idle timeouts to calls between data nodes. A call times out only if no bytes are transferred for a while, so calls
//! over slow links succeed.

use std::convert::Infallible;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use futures::stream;

use crate::peers::peer_error::Cause;

/// The body of a call is passed to the connection in pieces of this size. Each one counts as progress.
const PIECE_BYTES: usize = 64 << 10;

/// The progress of one call.
pub(crate) struct IdleTimeout {
    idle: Duration,
    pieces: Arc<AtomicU64>,
}

impl IdleTimeout {
    /// Creates a tracker that times out after one to two times `idle_ms` without progress.
    pub(crate) fn new(idle_ms: u64) -> Self {
        Self { idle: Duration::from_millis(idle_ms), pieces: Arc::default() }
    }

    /// Splits the body into pieces that are counted as they are sent.
    pub(crate) fn body(&self, mut whole: Bytes) -> reqwest::Body {
        if whole.len() <= PIECE_BYTES {
            return whole.into();
        }
        let pieces = self.pieces.clone();
        reqwest::Body::wrap_stream(stream::iter(std::iter::from_fn(move || {
            pieces.fetch_add(1, Ordering::Relaxed);
            let piece = whole.split_to(whole.len().min(PIECE_BYTES));
            (!piece.is_empty()).then_some(Ok::<_, Infallible>(piece))
        })))
    }

    /// Waits for `call`. Returns `None` if there is no progress for too long.
    pub(crate) async fn wait_for<T>(&self, call: impl Future<Output = T>) -> Option<T> {
        tokio::pin!(call);
        let mut seen = self.pieces.load(Ordering::Relaxed);
        loop {
            if let Ok(done) = tokio::time::timeout(self.idle, &mut call).await {
                return Some(done);
            }
            let now = self.pieces.load(Ordering::Relaxed);
            if std::mem::replace(&mut seen, now) == now {
                return None;
            }
        }
    }

    /// Reads the whole body of a response.
    ///
    /// # Errors
    /// If it ends early, or makes no progress for too long.
    pub(crate) async fn read(&self, mut answer: reqwest::Response) -> Result<Bytes, Cause> {
        let mut whole = BytesMut::new();
        while let Some(piece) = self.wait_for(answer.chunk()).await.ok_or(Cause::Idle)?? {
            whole.extend_from_slice(&piece);
        }
        Ok(whole.freeze())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn call_times_out_only_without_progress() {
        let idle_timeout = IdleTimeout::new(1_000);
        let pieces = idle_timeout.pieces.clone();
        let slow = async {
            for _ in 0..20 {
                tokio::time::sleep(Duration::from_millis(900)).await;
                pieces.fetch_add(1, Ordering::Relaxed);
            }
        };
        assert_eq!(idle_timeout.wait_for(slow).await, Some(()));
        assert_eq!(idle_timeout.wait_for(std::future::pending::<()>()).await, None);
    }
}
