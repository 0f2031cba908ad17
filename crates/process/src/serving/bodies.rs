//! Wraps the bodies of HTTP requests and responses, to track whether a connection has a request in progress, and how much of its
//! responses the client has not read.

use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::task::{Context, Poll};

use axum::body::{Body, HttpBody};
use bytes::{Buf, Bytes};
use hyper::body::{Frame, Incoming, SizeHint};

use super::admission::RequestGuard;
use super::classes::ChunkId;

/// A request body that marks its request as in progress once it has fully arrived.
pub(super) struct RequestBody {
    pub(super) body: Incoming,
    pub(super) guard: Arc<RequestGuard>,
}

impl HttpBody for RequestBody {
    type Data = Bytes;
    type Error = hyper::Error;

    fn poll_frame(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, hyper::Error>>> {
        let request = self.get_mut();
        let polled = Pin::new(&mut request.body).poll_frame(context);
        if matches!(polled, Poll::Ready(None)) || request.body.is_end_stream() {
            request.guard.begin();
        } else if polled.is_ready() {
            request.guard.activity.note_progress();
        }
        polled
    }

    fn is_end_stream(&self) -> bool {
        self.body.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        self.body.size_hint()
    }
}

/// A response chunk that keeps its request in progress until hyper has written and dropped it. If the response is one large
/// chunk, hyper drops the body much earlier.
pub(super) struct ResponseChunk {
    bytes: Bytes,
    guard: Arc<RequestGuard>,
    /// Present if the chunk counts against its class.
    id: Option<ChunkId>,
}

impl ResponseChunk {
    fn new(bytes: Bytes, guard: Arc<RequestGuard>) -> Self {
        guard.activity.add_unsent(bytes.len());
        let id = guard.class().and_then(|class| guard.classes.hold_chunk(class, &bytes));
        Self { bytes, guard, id }
    }
}

impl Drop for ResponseChunk {
    fn drop(&mut self) {
        self.guard.activity.unsent_bytes.fetch_sub(self.bytes.len(), Ordering::AcqRel);
        if let Some(id) = self.id {
            self.guard.classes.release_chunk(id);
        }
    }
}

impl Buf for ResponseChunk {
    fn remaining(&self) -> usize {
        self.bytes.len()
    }

    fn chunk(&self) -> &[u8] {
        &self.bytes
    }

    fn advance(&mut self, count: usize) {
        self.bytes.advance(count);
        let activity = &self.guard.activity;
        if count > 0 && activity.unsent_bytes.fetch_sub(count, Ordering::AcqRel) > count {
            activity.note_progress();
        }
    }
}

/// A response body. Its request is in progress until the body and all its chunks are dropped.
pub(super) struct ResponseBody {
    pub(super) body: Body,
    pub(super) guard: Arc<RequestGuard>,
}

impl HttpBody for ResponseBody {
    type Data = ResponseChunk;
    type Error = axum::Error;

    fn poll_frame(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<ResponseChunk>, axum::Error>>> {
        let response = self.get_mut();
        let polled = Pin::new(&mut response.body).poll_frame(context);
        let chunk = |bytes| ResponseChunk::new(bytes, response.guard.clone());
        polled.map_ok(|frame| frame.map_data(chunk))
    }

    fn is_end_stream(&self) -> bool {
        self.body.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        self.body.size_hint()
    }
}
