//! Limits how much a connection reads in one poll, so that cancelled HTTP/2 requests can't pile up.
//!
//! The crate h2 reads all available frames before it passes on a request. After a stall, these include many
//! requests that their client has cancelled since. They don't count against the limit on streams, so h2
//! closes the connection if there are too many. That fails all other requests on it. But
//! hyper takes all pending requests in each poll. So a limit on the bytes per poll bounds their number and
//! their memory, and the rest waits in the socket.
//!
//! The stream also notes how large hyper's read buffer has become, and whether the client reads.

use std::io::{self, IoSlice};
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::task::{Context, Poll};

use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, ReadBuf};

use super::activity::Activity;
use super::classes::Classes;

/// The initial size of hyper's read buffer. It grows with the requests, up to the size of the largest head.
const INITIAL_BUFFER_BYTES: usize = 8 << 10;
const BYTES_PER_POLL: usize = 64 << 10;
/// The size of an empty HEADERS frame and a RST_STREAM frame (RFC 9113, sections 4.1 and 6.4).
const MIN_CANCELLED_BYTES: usize = 9 + 13;
/// More cancelled requests than one poll can find. h2 may still hold the bytes of the poll before.
pub(super) const MAX_CANCELLED: usize = 2 * BYTES_PER_POLL / MIN_CANCELLED_BYTES;

/// The bytes that a connection may still read in this poll.
#[derive(Clone, Default)]
pub(super) struct Allowance(Arc<AtomicUsize>);

impl Allowance {
    /// Call this before each poll of the connection.
    pub(super) fn renew(&self) {
        self.0.store(BYTES_PER_POLL, Ordering::Relaxed);
    }
}

/// A stream that yields once it has used up its allowance.
pub(super) struct Paced<S> {
    pub(super) stream: S,
    pub(super) allowance: Allowance,
    pub(super) classes: Arc<Classes>,
    pub(super) activity: Arc<Activity>,
}

impl<S> Paced<S> {
    fn note_read(&self, bytes: usize) {
        let read_bytes = self.activity.read_bytes.load(Ordering::Relaxed);
        let read_bytes = (read_bytes + bytes).min(BYTES_PER_POLL);
        self.activity.read_bytes.store(read_bytes, Ordering::Relaxed);
        if read_bytes > self.activity.buffer_bytes.load(Ordering::Relaxed).max(INITIAL_BUFFER_BYTES) {
            self.classes.grow_buffer(&self.activity, read_bytes.next_power_of_two());
        }
    }

    fn note_write(&self, written: Poll<io::Result<usize>>) -> Poll<io::Result<usize>> {
        if self.activity.is_blocked.swap(written.is_pending(), Ordering::Relaxed) != written.is_pending() {
            self.activity.note_progress();
        }
        written
    }
}

impl<S: AsyncRead + Unpin> AsyncRead for Paced<S> {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let (left, before) = (self.allowance.0.load(Ordering::Relaxed), buffer.filled().len());
        if left == 0 {
            context.waker().wake_by_ref();
            return Poll::Pending;
        }
        let polled = Pin::new(&mut (&mut self.stream).take(left as u64)).poll_read(context, buffer);
        let bytes = buffer.filled().len() - before;
        self.allowance.0.store(left - bytes, Ordering::Relaxed);
        self.note_read(bytes);
        polled
    }
}

impl<S: AsyncWrite + Unpin> AsyncWrite for Paced<S> {
    fn poll_write(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        let written = Pin::new(&mut self.stream).poll_write(context, bytes);
        self.note_write(written)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        pieces: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        let written = Pin::new(&mut self.stream).poll_write_vectored(context, pieces);
        self.note_write(written)
    }

    fn is_write_vectored(&self) -> bool {
        self.stream.is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_flush(context)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(context)
    }
}
