//! The client side of a multiplexed stream. Tracks its calls and which of them were written, and routes the responses.
//!
//! Nothing is written before the peer has accepted the stream. A call that is cancelled before it is written is never written. So
//! the peer may have processed exactly those calls that are not in [`State::unwritten`].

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

use super::message::{self, Answer};
use super::{CALLS_AT_ONCE, Lane};
use crate::transport::{Envelope, Messages, Refusal, RpcKind, Transport, TransportError};

/// The stream is closed after this many consecutive checks with responses outstanding and none received. Each check sends a ping.
const SILENT_LOOKS: u32 = 4;

impl Lane {
    /// Returns the interval between liveness checks. It is far above the response time of a busy machine, because reopening a
    /// stream costs more than a late response.
    fn look_every(self) -> Duration {
        match self {
            Self::Urgent => Duration::from_millis(150),
            Self::App => Duration::from_millis(500),
        }
    }
}

pub(super) struct Conversation {
    pub(super) peer_url: String,
    lane: Lane,
    places: Semaphore,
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
    unanswered: bool,
    over: Option<Over>,
    writer: Option<Waker>,
}

struct Waiting {
    answer: oneshot::Sender<Result<Bytes, TransportError>>,
    parts: BytesMut,
}

/// When and why a stream closed.
#[derive(Clone)]
pub(super) struct Over {
    pub(super) at: Instant,
    pub(super) error: TransportError,
}

impl Over {
    /// Returns whether the peer is an older build that doesn't support multiplexed streams.
    pub(super) fn is_unknown(&self) -> bool {
        matches!(self.error, TransportError::Refused { refusal: Refusal::Malformed(_), .. })
    }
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

impl Conversation {
    pub(super) fn new(peer_url: &str, lane: Lane) -> Arc<Self> {
        Arc::new(Self {
            peer_url: peer_url.to_owned(),
            lane,
            places: Semaphore::new(CALLS_AT_ONCE),
            state: Mutex::default(),
            ended: CancellationToken::new(),
        })
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn no_answer(&self, why: &str) -> TransportError {
        TransportError::NoAnswer { peer: self.peer_url.clone(), why: why.to_owned() }
    }

    /// Returns when and why the stream closed, or `None` until it has.
    pub(super) fn over(&self) -> Option<Over> {
        self.lock().over.clone()
    }

    /// Sends a request once a permit is free and the stream is open, and waits for the response.
    pub(super) async fn ask(
        &self,
        kind: RpcKind,
        body: Bytes,
        timeout: Duration,
    ) -> Result<Bytes, TransportError> {
        let deadline = Instant::now() + timeout;
        let place = tokio::select! {
            biased;
            place = self.places.acquire() => place,
            () = self.ended.cancelled() => return Err(self.ended_before()),
            () = tokio::time::sleep_until(deadline) => {
                return Err(unwritten(self.no_answer("too many calls are in flight to it")));
            }
        };
        let (call, answer) = self.begin(kind, &body)?;
        let answered = tokio::time::timeout_at(deadline, answer).await;
        let answer = match answered {
            Ok(Ok(answer)) => answer,
            Ok(Err(_)) => Err(self.no_answer("the conversation ended")),
            Err(_) => Err(self.too_late(call.number)),
        };
        drop((call, place));
        answer
    }

    fn ended_before(&self) -> TransportError {
        let error = self.over().map_or_else(|| self.no_answer("the conversation ended"), |over| over.error);
        unwritten(error)
    }

    fn begin(
        &self,
        kind: RpcKind,
        body: &[u8],
    ) -> Result<(Call<'_>, oneshot::Receiver<Result<Bytes, TransportError>>), TransportError> {
        let mut state = self.lock();
        if let Some(over) = &state.over {
            return Err(unwritten(over.error.clone()));
        }
        let number = state.last_number + 1;
        let message = message::question(kind, number, body).expect("lanes are of kinds that have a code");
        let (send, answer) = oneshot::channel();
        state.last_number = number;
        state.unwritten.insert(number, message);
        state.waiting.insert(number, Waiting { answer: send, parts: BytesMut::new() });
        state.unanswered = true;
        state.wake_writer();
        Ok((Call { conversation: self, number }, answer))
    }

    /// Cancels a call that timed out. Checks and dequeues it under one lock, so a call reported as unwritten is never written.
    fn too_late(&self, number: u64) -> TransportError {
        let late = self.no_answer("no answer in time");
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
        if self.over.is_some() {
            return;
        }
        for (number, waiting) in std::mem::take(&mut self.waiting) {
            let error = error.clone();
            let error = if self.unwritten.contains_key(&number) { unwritten(error) } else { written(error) };
            // The caller may have cancelled.
            drop(waiting.answer.send(Err(error)));
        }
        self.unwritten.clear();
        self.over = Some(Over { at: Instant::now(), error });
        self.wake_writer();
    }

    /// Handles a response from `peer`. Returns `None` if it is malformed.
    fn receive(&mut self, peer: &str, message: Bytes) -> Option<()> {
        self.unanswered = false;
        let (number, answered) = match message::read_answer(message)? {
            Answer::Pong => return Some(()),
            Answer::Part { number, part } => {
                // The call may have been cancelled.
                if let Some(waiting) = self.waiting.get_mut(&number) {
                    waiting.parts.extend_from_slice(&part);
                }
                return Some(());
            }
            Answer::Last { number, part } => (number, Ok(part)),
            Answer::Refused { number, refusal } => (number, Err(refusal)),
        };
        let Some(mut waiting) = self.take(number) else { return Some(()) };
        let answer = match answered {
            Ok(part) if waiting.parts.is_empty() => Ok(part),
            Ok(part) => {
                waiting.parts.extend_from_slice(&part);
                Ok(waiting.parts.freeze())
            }
            Err(refusal) => Err(refusal),
        };
        let answer = answer.map_err(|refusal| TransportError::Refused { peer: peer.to_owned(), refusal });
        drop(waiting.answer.send(answer));
        Some(())
    }

    /// Returns whether a response is outstanding, including one to a cancelled call.
    fn is_owed(&self) -> bool {
        self.unanswered || !self.waiting.is_empty()
    }
}

/// A guard for a pending call. Dropping it cancels the call.
struct Call<'c> {
    conversation: &'c Conversation,
    number: u64,
}

impl Drop for Call<'_> {
    fn drop(&mut self) {
        self.conversation.lock().forget(self.number);
    }
}

/// The stream of outgoing messages, which the transport consumes.
struct Writer(Arc<Conversation>);

impl Stream for Writer {
    type Item = Bytes;

    fn poll_next(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<Bytes>> {
        let mut state = self.0.lock();
        if state.over.is_some() {
            return Poll::Ready(None);
        }
        if state.open {
            if std::mem::take(&mut state.ping) {
                state.unanswered = true;
                return Poll::Ready(Some(message::ping()));
            }
            if let Some((_, message)) = state.unwritten.pop_first() {
                state.unanswered = true;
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
pub(super) struct Ending(pub(super) Arc<Conversation>);

impl Drop for Ending {
    fn drop(&mut self) {
        self.0.end(self.0.no_answer("this control node is stopping"));
    }
}

/// Opens the stream and receives responses until it closes.
pub(super) async fn run(
    ending: Ending,
    transport: Arc<dyn Transport>,
    envelope: Envelope,
    open_timeout: Duration,
) {
    let conversation = ending.0.clone();
    let questions = Writer(conversation.clone()).boxed();
    let (url, kind) = (&conversation.peer_url, conversation.lane.conversation());
    let opening = transport.duplex(url, kind, envelope, questions, open_timeout);
    let error = match opening.await {
        Ok(answers) => {
            conversation.begin_writing();
            conversation.receive(answers).await
        }
        Err(error) => error,
    };
    tracing::debug!(peer = url, kind = kind.name(), %error, "a conversation ended");
    conversation.end(error);
}

impl Conversation {
    fn begin_writing(&self) {
        let mut state = self.lock();
        state.open = true;
        state.wake_writer();
    }

    async fn receive(&self, mut answers: Messages) -> TransportError {
        let every = self.lane.look_every();
        let mut looks = tokio::time::interval_at(Instant::now() + every, every);
        looks.set_missed_tick_behavior(MissedTickBehavior::Delay);
        let mut silent_looks = 0;
        loop {
            tokio::select! {
                biased;
                () = self.ended.cancelled() => return self.no_answer("the conversation ended"),
                answer = answers.next() => match answer {
                    Some(Ok(message)) => {
                        silent_looks = 0;
                        if self.lock().receive(&self.peer_url, message).is_none() {
                            return self.no_answer("its answer is malformed");
                        }
                    }
                    Some(Err(error)) => return error,
                    None => return self.no_answer("it ended the conversation"),
                },
                _ = looks.tick() => {
                    let mut state = self.lock();
                    if !state.is_owed() {
                        silent_looks = 0;
                        continue;
                    }
                    if silent_looks >= SILENT_LOOKS {
                        return self.no_answer("it is silent");
                    }
                    silent_looks += 1;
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
        let conversation = Conversation::new("http://n1", Lane::App);
        let mut writer = Writer(conversation.clone());
        conversation.begin_writing();
        let (call, _answer) = conversation.begin(RpcKind::App, b"late").unwrap();
        let error = conversation.too_late(call.number);
        assert!(matches!(error, TransportError::Unreachable { .. }), "{error:?}");
        assert!(futures::poll!(writer.next()).is_pending());

        let (call, _answer) = conversation.begin(RpcKind::App, b"written").unwrap();
        assert!(futures::poll!(writer.next()).is_ready());
        let error = conversation.too_late(call.number);
        assert!(matches!(error, TransportError::NoAnswer { .. }), "{error:?}");
    }

    /// Without pings, a peer that is still working on a call would be treated as unresponsive.
    #[tokio::test]
    async fn retired_stream_stays_writable_until_last_response() {
        let conversation = Conversation::new("http://n1", Lane::App);
        let mut writer = Writer(conversation.clone());
        conversation.begin_writing();
        let (call, _answer) = conversation.begin(RpcKind::App, b"long").unwrap();
        assert!(futures::poll!(writer.next()).is_ready());
        conversation.retire();
        assert!(futures::poll!(writer.next()).is_pending());
        drop(call);
        assert_eq!(writer.next().await, None);
    }
}
