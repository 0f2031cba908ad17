//! The client side of a stream that multiplexes RPCs to another control node. It tracks which calls have been written to the
//! stream, and passes each response to its caller.
//!
//! Nothing is written before the peer has accepted the stream. A call that is cancelled before it is written is never written.
//! The field [`State::unwritten`] holds the calls that still wait to be written, so a call in that field has certainly had no
//! effect. Any other call may have been processed by the peer.

use std::collections::BTreeMap;
use std::pin::Pin;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::task::{Context, Poll, Waker};
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use futures::{Stream, StreamExt};
use tokio::sync::{Semaphore, oneshot};
use tokio::time::{Instant, MissedTickBehavior};
use tokio_util::sync::CancellationToken;

use super::message::{self, Response};
use super::{Lane, MAX_CALLS_IN_FLIGHT};
use crate::transport::{Envelope, Messages, RpcKind, Transport, TransportError};

/// The stream is closed after this many consecutive checks with responses outstanding and none received. Each check sends a ping.
const MAX_MISSED_PINGS: u32 = 4;

impl Lane {
    /// Returns the interval between liveness checks. It is far above the response time of a busy machine, because reopening a
    /// stream costs more than a late response.
    fn check_interval(self) -> Duration {
        match self {
            Self::Urgent => Duration::from_millis(150),
            Self::App => Duration::from_millis(500),
        }
    }
}

pub(super) struct CallStream {
    pub(super) peer_url: String,
    lane: Lane,
    permits: Semaphore,
    state: Mutex<State>,
    ended: CancellationToken,
}

#[derive(Default)]
struct State {
    last_number: u64,
    /// Whether the peer has accepted the stream.
    open: bool,
    /// Whether a newer stream has replaced this one. It closes once its pending calls are answered.
    retired: bool,
    /// The messages that the transport has not consumed yet, by call number.
    unwritten: BTreeMap<u64, Bytes>,
    waiting: BTreeMap<u64, Waiting>,
    /// Whether a ping is due.
    ping: bool,
    /// Whether anything was queued or written since the last response. Queued counts because the transport may have stopped
    /// reading.
    awaits_response: bool,
    /// Why the stream has closed.
    closed: Option<TransportError>,
    writer: Option<Waker>,
}

struct Waiting {
    response: oneshot::Sender<Result<Bytes, TransportError>>,
    parts: BytesMut,
}

/// Converts the error for a call that was not written, and so had no effect.
fn unwritten(error: TransportError) -> TransportError {
    match error {
        TransportError::NoAnswer { peer, why } => TransportError::Unreachable { peer, why },
        certain => certain,
    }
}

/// Converts the error for a call that was written, and so has an unknown outcome.
fn written(error: TransportError) -> TransportError {
    match error {
        TransportError::Unreachable { peer, why } => TransportError::NoAnswer { peer, why },
        TransportError::Refused { peer, refusal } => {
            TransportError::NoAnswer { peer, why: refusal.to_string() }
        }
        TransportError::NoAnswer { .. } => error,
    }
}

impl CallStream {
    pub(super) fn new(peer_url: &str, lane: Lane) -> Arc<Self> {
        Arc::new(Self {
            peer_url: peer_url.to_owned(),
            lane,
            permits: Semaphore::new(MAX_CALLS_IN_FLIGHT),
            state: Mutex::default(),
            ended: CancellationToken::new(),
        })
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn no_response(&self, why: &str) -> TransportError {
        TransportError::NoAnswer { peer: self.peer_url.clone(), why: why.to_owned() }
    }

    /// Returns why the stream closed, or `None` until it has.
    pub(super) fn close_reason(&self) -> Option<TransportError> {
        self.lock().closed.clone()
    }

    /// Sends a request once a permit is free and the stream is open, and waits for the response.
    pub(super) async fn call(
        &self,
        kind: RpcKind,
        body: Bytes,
        timeout: Duration,
    ) -> Result<Bytes, TransportError> {
        let deadline = Instant::now() + timeout;
        let permit = tokio::select! {
            biased;
            permit = self.permits.acquire() => permit,
            () = self.ended.cancelled() => return Err(self.closed_error()),
            () = tokio::time::sleep_until(deadline) => {
                return Err(unwritten(self.no_response("too many requests to this peer are in flight")));
            }
        };
        let (call, response) = self.begin(kind, &body)?;
        let result = tokio::time::timeout_at(deadline, response).await;
        let response = match result {
            Ok(Ok(response)) => response,
            Ok(Err(_)) => Err(self.no_response("the stream was closed")),
            Err(_) => Err(self.time_out(call.number)),
        };
        drop((call, permit));
        response
    }

    fn closed_error(&self) -> TransportError {
        let error = self.close_reason().unwrap_or_else(|| self.no_response("the stream was closed"));
        unwritten(error)
    }

    fn begin(
        &self,
        kind: RpcKind,
        body: &[u8],
    ) -> Result<(Call<'_>, oneshot::Receiver<Result<Bytes, TransportError>>), TransportError> {
        let mut state = self.lock();
        if let Some(error) = &state.closed {
            return Err(unwritten(error.clone()));
        }
        let number = state.last_number + 1;
        let message =
            message::encode_request(kind, number, body).expect("every kind that has a lane has a wire code");
        let (send, response) = oneshot::channel();
        state.last_number = number;
        state.unwritten.insert(number, message);
        state.waiting.insert(number, Waiting { response: send, parts: BytesMut::new() });
        state.awaits_response = true;
        state.wake_writer();
        Ok((Call { stream: self, number }, response))
    }

    /// Cancels a call that timed out. Checks and dequeues it under one lock, so a call reported as unwritten is never written.
    fn time_out(&self, number: u64) -> TransportError {
        let late = self.no_response("the request timed out");
        if self.lock().forget(number) { unwritten(late) } else { late }
    }

    /// Closes the stream once its pending calls are answered.
    pub(super) fn retire(&self) {
        let mut state = self.lock();
        state.retired = true;
        state.wake_writer();
    }

    fn end(&self, error: TransportError) {
        self.lock().end(error);
        self.ended.cancel();
    }
}

impl State {
    fn wake_writer(&mut self) {
        if let Some(writer) = self.writer.take() {
            writer.wake();
        }
    }

    /// Cancels a call. Returns true if it was still unwritten, in which case it never will be written.
    fn forget(&mut self, number: u64) -> bool {
        self.take(number);
        self.unwritten.remove(&number).is_some()
    }

    /// Removes and returns the waiter for this call, if any.
    fn take(&mut self, number: u64) -> Option<Waiting> {
        let waiting = self.waiting.remove(&number);
        if self.retired && self.waiting.is_empty() {
            self.wake_writer();
        }
        waiting
    }

    fn end(&mut self, error: TransportError) {
        if self.closed.is_some() {
            return;
        }
        for (number, waiting) in std::mem::take(&mut self.waiting) {
            let error = error.clone();
            let error = if self.unwritten.contains_key(&number) { unwritten(error) } else { written(error) };
            // The caller may have cancelled.
            drop(waiting.response.send(Err(error)));
        }
        self.unwritten.clear();
        self.closed = Some(error);
        self.wake_writer();
    }

    /// Handles a response from `peer`. Returns `None` if it is malformed.
    fn receive(&mut self, peer: &str, message: Bytes) -> Option<()> {
        self.awaits_response = false;
        let (number, result) = match message::decode_response(message)? {
            Response::Pong => return Some(()),
            Response::Part { number, part } => {
                // The call may have been cancelled.
                if let Some(waiting) = self.waiting.get_mut(&number) {
                    waiting.parts.extend_from_slice(&part);
                }
                return Some(());
            }
            Response::Last { number, part } => (number, Ok(part)),
            Response::Refused { number, refusal } => (number, Err(refusal)),
        };
        let Some(mut waiting) = self.take(number) else { return Some(()) };
        let response = match result {
            Ok(part) if waiting.parts.is_empty() => Ok(part),
            Ok(part) => {
                waiting.parts.extend_from_slice(&part);
                Ok(waiting.parts.freeze())
            }
            Err(refusal) => Err(refusal),
        };
        let response = response.map_err(|refusal| TransportError::Refused { peer: peer.to_owned(), refusal });
        drop(waiting.response.send(response));
        Some(())
    }

    /// Returns whether a response is outstanding, including one to a cancelled call.
    fn has_outstanding(&self) -> bool {
        self.awaits_response || !self.waiting.is_empty()
    }
}

/// A guard for a pending call. Dropping it cancels the call.
struct Call<'c> {
    stream: &'c CallStream,
    number: u64,
}

impl Drop for Call<'_> {
    fn drop(&mut self) {
        self.stream.lock().forget(self.number);
    }
}

/// The stream of outgoing messages, which the transport consumes.
struct Writer(Arc<CallStream>);

impl Stream for Writer {
    type Item = Bytes;

    fn poll_next(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<Bytes>> {
        let mut state = self.0.lock();
        if state.closed.is_some() {
            return Poll::Ready(None);
        }
        if state.open {
            if std::mem::take(&mut state.ping) {
                state.awaits_response = true;
                return Poll::Ready(Some(message::ping()));
            }
            if let Some((_, message)) = state.unwritten.pop_first() {
                state.awaits_response = true;
                return Poll::Ready(Some(message));
            }
            // A retired stream stays writable until its last response. Without pings, the peer would seem unresponsive.
            if state.retired && state.waiting.is_empty() {
                return Poll::Ready(None);
            }
        }
        state.writer = Some(context.waker().clone());
        Poll::Pending
    }
}

/// Closes the stream when its task ends or is aborted.
pub(super) struct CloseGuard(pub(super) Arc<CallStream>);

impl Drop for CloseGuard {
    fn drop(&mut self) {
        self.0.end(self.0.no_response("this control node is stopping"));
    }
}

/// Opens the stream and receives responses until it closes.
pub(super) async fn run(
    guard: CloseGuard,
    transport: Arc<dyn Transport>,
    envelope: Envelope,
    open_timeout: Duration,
) {
    let stream = guard.0.clone();
    let requests = Writer(stream.clone()).boxed();
    let (url, kind) = (&stream.peer_url, stream.lane.stream_kind());
    let opening = transport.duplex(url, kind, envelope, requests, open_timeout);
    let error = match opening.await {
        Ok(responses) => {
            stream.begin_writing();
            stream.receive(responses).await
        }
        Err(error) => error,
    };
    tracing::debug!(peer = url, kind = kind.name(), %error, "a multiplexed stream was closed");
    stream.end(error);
}

impl CallStream {
    fn begin_writing(&self) {
        let mut state = self.lock();
        state.open = true;
        state.wake_writer();
    }

    async fn receive(&self, mut responses: Messages) -> TransportError {
        let interval = self.lane.check_interval();
        let mut checks = tokio::time::interval_at(Instant::now() + interval, interval);
        checks.set_missed_tick_behavior(MissedTickBehavior::Delay);
        let mut missed_pings = 0;
        loop {
            tokio::select! {
                biased;
                () = self.ended.cancelled() => return self.no_response("the stream was closed"),
                response = responses.next() => match response {
                    Some(Ok(message)) => {
                        missed_pings = 0;
                        if self.lock().receive(&self.peer_url, message).is_none() {
                            return self.no_response("the response is malformed");
                        }
                    }
                    Some(Err(error)) => return error,
                    None => return self.no_response("the peer closed the stream"),
                },
                _ = checks.tick() => {
                    let mut state = self.lock();
                    if !state.has_outstanding() {
                        missed_pings = 0;
                        continue;
                    }
                    if missed_pings >= MAX_MISSED_PINGS {
                        return self.no_response("the peer did not respond to pings");
                    }
                    missed_pings += 1;
                    state.ping = true;
                    state.wake_writer();
                }
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// If the call were written after the timeout, a forwarded write without an idempotency key could be applied twice.
    #[tokio::test]
    async fn call_reported_as_unwritten_is_never_written() {
        let stream = CallStream::new("http://n1", Lane::App);
        let mut writer = Writer(stream.clone());
        stream.begin_writing();
        let (call, _answer) = stream.begin(RpcKind::App, b"late").unwrap();
        let error = stream.time_out(call.number);
        assert!(matches!(error, TransportError::Unreachable { .. }), "{error:?}");
        assert!(futures::poll!(writer.next()).is_pending());

        let (call, _answer) = stream.begin(RpcKind::App, b"written").unwrap();
        assert!(futures::poll!(writer.next()).is_ready());
        let error = stream.time_out(call.number);
        assert!(matches!(error, TransportError::NoAnswer { .. }), "{error:?}");
    }

    /// Without pings, a peer that is still working on a call would be treated as unresponsive.
    #[tokio::test]
    async fn retired_stream_stays_writable_until_last_response() {
        let stream = CallStream::new("http://n1", Lane::App);
        let mut writer = Writer(stream.clone());
        stream.begin_writing();
        let (call, _answer) = stream.begin(RpcKind::App, b"long").unwrap();
        assert!(futures::poll!(writer.next()).is_ready());
        stream.retire();
        assert!(futures::poll!(writer.next()).is_pending());
        drop(call);
        assert_eq!(writer.next().await, None);
    }
}
