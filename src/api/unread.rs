//! Drains the body of a rejected request.
//!
//! Many clients send the whole request before they read the response. If the server closes the connection with unread bytes, they
//! get a broken pipe instead of the error. So the outermost layer reads the rest, whichever layer rejected the request.

use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use axum::body::{Body, BodyDataStream, HttpBody};
use bytes::Bytes;
use futures::stream::{self, Fuse, Stream, StreamExt};
use http::{Request, StatusCode, header};

/// The maximum number of bytes to discard.
const DISCARD_LIMIT_BYTES: usize = 64 << 20;
/// The time limit for discarding, which is the same as for reading a body.
const DISCARD_WITHIN: Duration = super::extract::BODY_WITHIN;

/// A second handle on a request's body.
pub(super) struct Unread(Arc<Mutex<Shared>>);

struct Shared {
    body: Fuse<BodyDataStream>,
    /// False until a client that sent `Expect: 100-continue` is asked for its body.
    is_coming: bool,
}

impl Unread {
    /// Attaches to the request's body. Returns `None` if there is no body.
    pub(super) fn of(request: &mut Request<Body>) -> Option<Self> {
        if request.body().is_end_stream() {
            return None;
        }
        let body = std::mem::take(request.body_mut()).into_data_stream().fuse();
        let is_coming = !request.headers().contains_key(header::EXPECT);
        let unread = Self(Arc::new(Mutex::new(Shared { body, is_coming })));
        *request.body_mut() = Body::from_stream(unread.pieces());
        Some(unread)
    }

    fn pieces(&self) -> impl Stream<Item = Result<Bytes, axum::Error>> + Unpin + use<> {
        let shared = self.0.clone();
        stream::poll_fn(move |context| {
            let mut shared = shared.lock().unwrap_or_else(PoisonError::into_inner);
            shared.is_coming = true;
            shared.body.poll_next_unpin(context)
        })
    }

    /// Reads and discards the rest of the body, if `status` is an error that the client would otherwise miss.
    pub(super) async fn discard_after(self, status: StatusCode) {
        let is_coming = self.0.lock().unwrap_or_else(PoisonError::into_inner).is_coming;
        if !is_coming || status.is_success() || status == StatusCode::REQUEST_TIMEOUT {
            return;
        }
        let discarding = async {
            let (mut pieces, mut bytes) = (self.pieces(), 0);
            while bytes <= DISCARD_LIMIT_BYTES
                && let Some(Ok(piece)) = pieces.next().await
            {
                bytes += piece.len();
            }
        };
        // A slower client may miss the error.
        tokio::time::timeout(DISCARD_WITHIN, discarding).await.ok();
    }
}
