//! Replicates the log to one follower through a pipeline. The pipeline sends append requests without waiting for earlier
//! responses.
//!
//! openraft passes in a stream of requests, and gets back a stream of responses. The response stream owns the request stream, and
//! requests are sent only while openraft polls the response stream. That keeps the request stream in openraft's
//! task, where it timestamps requests with the node's clock (see [`crate::runtime::clock`]).
//!
//! Invariants:
//! - Responses are returned in request order. If the follower doesn't accept a request in full, the response to that request ends
//!   the response stream.
//! - At most [`MAX_IN_FLIGHT`] requests are in flight. Until the follower first responds, the limit is one request. After a
//!   failure, openraft backs off before each request until a request succeeds.
//! - The response stream fails if a response is outstanding for longer than [`RESPONSE_TIMEOUT`], plus an allowance for
//!   disks that were known to be slow when the stream opened.
//!
//! Under steady writes, a request that only carries the commit index is deferred for [`COMMIT_DELAY`]. If a request with entries
//! follows within that time, that request carries the commit index too, and the deferred request is dropped. Deferring halves the
//! messages of a busy leader. openraft allows a transport to merge requests.

use std::collections::VecDeque;
use std::time::Duration;

use bytes::Bytes;
use futures::stream::BoxStream;
use futures::{Stream, StreamExt};
use openraft::errors::{NetworkError, RPCError};
use openraft::raft::{AppendEntriesRequest, AppendResult, StreamAppendResult};
use tokio::sync::mpsc;
use tokio::time::Instant;
use tokio_stream::wrappers::ReceiverStream;

use crate::codec;
use crate::transport::{Messages, RpcKind};
use crate::types::{LogId, TypeConfig};

/// The maximum number of requests in flight to one follower. At 300 entries per request, it covers any bandwidth-delay product
/// here.
const MAX_IN_FLIGHT: usize = 32;
/// A follower responds after its fsync. Under load, that takes hundreds of milliseconds even on a disk that is usually
/// fast.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(4);
/// Writes count as steady if the last two requests with entries were less than this apart.
const STEADY_GAP: Duration = Duration::from_millis(10);
/// How long the commit index waits for entries to travel with, under steady writes.
const COMMIT_DELAY: Duration = Duration::from_millis(1);

/// openraft's result of one request.
pub(crate) type Response = Result<AppendResult<TypeConfig>, RPCError<TypeConfig>>;

/// Creates the channel that feeds requests to a transport's stream.
pub(crate) fn channel() -> (mpsc::Sender<Bytes>, BoxStream<'static, Bytes>) {
    let (send, receive) = mpsc::channel(MAX_IN_FLIGHT);
    (send, ReceiverStream::new(receive).boxed())
}

struct Pipeline<S> {
    requests: S,
    send: Option<mpsc::Sender<Bytes>>,
    responses: Messages,
    /// The last log id of each request in flight.
    in_flight: VecDeque<Option<LogId>>,
    /// Whether the follower has responded at least once.
    has_responded: bool,
    response_timeout: Duration,
    /// The deadline of the oldest request in flight.
    deadline: Instant,
    /// When the last request with entries was sent.
    entries_sent: Option<Instant>,
    is_steady: bool,
    /// A request without entries that is not sent yet, and when it is due.
    deferred: Option<(AppendEntriesRequest<TypeConfig>, Instant)>,
    ended: bool,
}

/// Sends `requests` to the follower, and returns its responses.
pub(crate) fn run<S>(
    requests: S,
    send: mpsc::Sender<Bytes>,
    responses: Messages,
    disk_allowance: Duration,
) -> BoxStream<'static, Response>
where
    S: Stream<Item = AppendEntriesRequest<TypeConfig>> + Send + Unpin + 'static,
{
    let pipeline = Pipeline {
        requests,
        send: Some(send),
        responses,
        in_flight: VecDeque::new(),
        has_responded: false,
        response_timeout: RESPONSE_TIMEOUT + disk_allowance,
        deadline: Instant::now(),
        entries_sent: None,
        is_steady: false,
        deferred: None,
        ended: false,
    };
    futures::stream::unfold(pipeline, |mut pipeline| async {
        let response = pipeline.next().await?;
        Some((response, pipeline))
    })
    .boxed()
}

enum Step {
    Request(Option<AppendEntriesRequest<TypeConfig>>),
    Response(Option<Result<Bytes, crate::transport::TransportError>>),
    DeferredIsDue,
    TimedOut,
}

impl<S> Pipeline<S>
where
    S: Stream<Item = AppendEntriesRequest<TypeConfig>> + Send + Unpin + 'static,
{
    async fn next(&mut self) -> Option<Response> {
        while !self.ended {
            let limit = if self.has_responded { MAX_IN_FLIGHT } else { 1 };
            let may_send = self.send.is_some() && self.in_flight.len() < limit;
            let waiting = !self.in_flight.is_empty();
            let due = self.deferred.as_ref().map(|(_, due)| *due);
            let step = tokio::select! {
                biased;
                response = self.responses.next() => Step::Response(response),
                request = self.requests.next(), if may_send => Step::Request(request),
                () = tokio::time::sleep_until(due.unwrap_or(self.deadline)), if due.is_some() => Step::DeferredIsDue,
                () = tokio::time::sleep_until(self.deadline), if waiting => Step::TimedOut,
            };
            match step {
                Step::Request(Some(request)) if self.may_defer(&request) => {
                    self.deferred = Some((request, due.unwrap_or_else(|| Instant::now() + COMMIT_DELAY)));
                }
                Step::Request(Some(request)) => {
                    self.deferred = None;
                    if let Some(error) = self.send_request(request).await {
                        return Some(Err(self.end(error)));
                    }
                }
                Step::DeferredIsDue => {
                    if let Some(error) = self.send_deferred().await {
                        return Some(Err(self.end(error)));
                    }
                }
                Step::Request(None) => {
                    if let Some(error) = self.send_deferred().await {
                        return Some(Err(self.end(error)));
                    }
                    self.send = None;
                    self.ended = self.in_flight.is_empty();
                }
                Step::Response(response) => return self.receive(response),
                Step::TimedOut => {
                    return Some(Err(self.end(
                        NetworkError::from_string(
                            "timed out waiting for the follower to acknowledge entries",
                        )
                        .into(),
                    )));
                }
            }
        }
        None
    }

    /// Returns whether a request has no entries, and everything before it is committed. No write then waits for a response.
    fn may_defer(&self, request: &AppendEntriesRequest<TypeConfig>) -> bool {
        self.is_steady && request.entries.is_empty() && request.leader_commit >= request.prev_log_id
    }

    async fn send_deferred(&mut self) -> Option<RPCError<TypeConfig>> {
        let (request, _) = self.deferred.take()?;
        self.send_request(request).await
    }

    async fn send_request(
        &mut self,
        request: AppendEntriesRequest<TypeConfig>,
    ) -> Option<RPCError<TypeConfig>> {
        let last = request.entries.last().map(|entry| entry.log_id).or(request.prev_log_id);
        if !request.entries.is_empty() {
            let now = Instant::now();
            self.is_steady = self.entries_sent.replace(now).is_some_and(|before| now - before < STEADY_GAP);
        }
        let message = match codec::encode_append(&request) {
            Ok(message) => message,
            Err(error) => return Some(error.into()),
        };
        // The channel has a slot for every request in flight, so this waits only if the transport is slower than the follower.
        let sent = match &self.send {
            Some(send) => tokio::time::timeout(RESPONSE_TIMEOUT, send.send(message)).await,
            None => return None,
        };
        if !matches!(sent, Ok(Ok(()))) {
            return Some(NetworkError::from_string("the replication stream broke").into());
        }
        if self.in_flight.is_empty() {
            self.deadline = Instant::now() + self.response_timeout;
        }
        self.in_flight.push_back(last);
        None
    }

    fn receive(
        &mut self,
        response: Option<Result<Bytes, crate::transport::TransportError>>,
    ) -> Option<Response> {
        let response = match response {
            Some(Ok(response)) => response,
            Some(Err(error)) => return Some(Err(self.end(error.into()))),
            None if self.in_flight.is_empty() => {
                self.ended = true;
                return None;
            }
            None => {
                return Some(Err(
                    self.end(NetworkError::from_string("the follower closed the replication stream").into())
                ));
            }
        };
        let result: StreamAppendResult<TypeConfig> =
            match codec::decode(RpcKind::AppendStream.name(), &response) {
                Ok(result) => result,
                Err(error) => return Some(Err(self.end(error.into()))),
            };
        let last = self.in_flight.pop_front();
        self.has_responded = true;
        self.deadline = Instant::now() + self.response_timeout;
        let is_full_success = matches!((&result, &last), (Ok(matched), Some(last)) if matched == last);
        let is_drained = self.send.is_none() && self.in_flight.is_empty();
        self.ended = !is_full_success || is_drained;
        Some(Ok(result.map_err(Into::into)))
    }

    fn end(&mut self, error: RPCError<TypeConfig>) -> RPCError<TypeConfig> {
        self.ended = true;
        error
    }
}

#[cfg(test)]
mod tests {
    use futures::FutureExt;

    use super::*;
    use crate::types::{Entry, Payload, Vote};

    fn request(index: u64) -> AppendEntriesRequest<TypeConfig> {
        let entry = Entry { log_id: LogId::new(1.into(), index), payload: Payload::Blank };
        AppendEntriesRequest {
            vote: Vote::new_committed(1, 1),
            prev_log_id: Some(LogId::new(1.into(), index - 1)),
            entries: vec![entry],
            leader_commit: None,
        }
    }

    fn matched(index: u64) -> Bytes {
        let result: StreamAppendResult<TypeConfig> = Ok(Some(LogId::new(1.into(), index)));
        codec::encode("answer", &result).unwrap()
    }

    /// Returns the index at which the next response ends.
    async fn next_index(results: &mut BoxStream<'static, Response>) -> u64 {
        results.next().await.unwrap().unwrap().unwrap().unwrap().index()
    }

    /// The first request is sent alone. Otherwise openraft's backoff would delay writes for a second after a follower returns.
    #[tokio::test(start_paused = true)]
    async fn requests_are_pipelined_after_first_response() {
        let (send, mut messages) = channel();
        let (response, responses) = mpsc::channel(8);
        let (submit, submitted) = mpsc::channel(8);
        for index in 5..8 {
            submit.send(request(index)).await.unwrap();
        }
        let mut results = run(
            ReceiverStream::new(submitted),
            send,
            ReceiverStream::new(responses).map(Ok).boxed(),
            Duration::ZERO,
        );
        assert!(futures::poll!(results.next()).is_pending());
        messages.next().await.unwrap();
        assert!(futures::poll!(messages.next()).is_pending());
        assert_eq!(submit.capacity(), 6, "openraft is not asked for a second request");
        response.send(matched(5)).await.unwrap();
        assert_eq!(next_index(&mut results).await, 5);
        assert!(futures::poll!(results.next()).is_pending());
        for index in 6..8 {
            messages.next().await.unwrap();
            response.send(matched(index)).await.unwrap();
        }
        assert_eq!([next_index(&mut results).await, next_index(&mut results).await], [6, 7]);
    }

    #[tokio::test(start_paused = true)]
    async fn a_partial_success_ends_the_stream() {
        let (send, _messages) = channel();
        let requests = futures::stream::iter([request(5), request(6)]).chain(futures::stream::pending());
        let responses = futures::stream::once(async {
            tokio::time::sleep(Duration::from_millis(1)).await;
            Ok(matched(4))
        });
        let results: Vec<_> =
            run(requests, send, responses.chain(futures::stream::pending()).boxed(), Duration::ZERO)
                .collect()
                .await;
        assert_eq!(results.len(), 1);
    }

    /// Returns the request that only tells the follower that `index` is committed.
    fn commit(index: u64) -> AppendEntriesRequest<TypeConfig> {
        let request = request(index + 1);
        AppendEntriesRequest { entries: vec![], leader_commit: request.prev_log_id, ..request }
    }

    #[tokio::test(start_paused = true)]
    async fn commit_index_travels_with_the_next_entries_under_steady_writes() {
        let (send, mut messages) = channel();
        let (respond, responses) = mpsc::channel(8);
        let (submit, requests) = mpsc::channel(8);
        let mut results = run(
            ReceiverStream::new(requests),
            send,
            ReceiverStream::new(responses).map(Ok).boxed(),
            Duration::ZERO,
        );
        // Returns the number of entries in each message that is then sent, and the responses that openraft gets.
        let mut step = async |request: Option<_>, response: Option<u64>| {
            if let Some(request) = request {
                submit.send(request).await.unwrap();
            }
            if let Some(index) = response {
                respond.send(matched(index)).await.unwrap();
            }
            let mut returned = Vec::new();
            while let Some(result) = results.next().now_or_never() {
                returned.push(result.unwrap().unwrap().unwrap().unwrap().index());
            }
            let sent = std::iter::from_fn(|| messages.next().now_or_never().flatten());
            (
                sent.map(|message| codec::decode_append(message).unwrap().entries.len()).collect::<Vec<_>>(),
                returned,
            )
        };
        assert_eq!(step(Some(request(4)), None).await, (vec![1], vec![]));
        assert_eq!(step(Some(commit(4)), Some(4)).await, (vec![0], vec![4]), "a single write is not delayed");
        assert_eq!(step(Some(request(5)), Some(4)).await, (vec![1], vec![4]));
        assert_eq!(step(Some(commit(5)), None).await, (vec![], vec![]));
        assert_eq!(step(None, Some(5)).await, (vec![], vec![5]));
        assert_eq!(step(Some(request(6)), None).await, (vec![1], vec![]));
        assert_eq!(step(Some(commit(6)), Some(6)).await, (vec![], vec![6]));
        tokio::time::sleep(COMMIT_DELAY).await;
        assert_eq!(step(None, None).await, (vec![0], vec![]));
        assert_eq!(step(None, Some(6)).await, (vec![], vec![6]));

        // A follower that always responds after the commit still reports its progress.
        let mut reported = 6;
        step(Some(request(7)), None).await;
        for index in 7..100 {
            tokio::time::sleep(COMMIT_DELAY).await;
            let (sent, _) = step(Some(commit(index)), None).await;
            for _ in 0..=sent.len() {
                reported = step(None, Some(index)).await.1.pop().unwrap_or(reported);
            }
            assert!(index == reported, "{reported} was reported at {index}");
            step(Some(request(index + 1)), None).await;
        }
    }

    #[tokio::test(start_paused = true)]
    async fn unresponsive_follower_times_out() {
        let (send, _messages) = channel();
        let requests = futures::stream::iter([request(5)]).chain(futures::stream::pending());
        let mut results = run(requests, send, futures::stream::pending().boxed(), Duration::ZERO);
        results.next().await.unwrap().unwrap_err();
        assert!(results.next().await.is_none());
    }

    #[tokio::test]
    async fn dropping_responses_drops_request_stream() {
        let (held, dropped) = tokio::sync::oneshot::channel::<()>();
        let requests = futures::stream::unfold(held, |held| async move {
            std::future::pending::<()>().await;
            Some((request(5), held))
        });
        let (send, _messages) = channel();
        let mut results = run(Box::pin(requests), send, futures::stream::pending().boxed(), Duration::ZERO);
        assert!(futures::poll!(results.next()).is_pending());
        drop(results);
        dropped.await.unwrap_err();
    }
}
