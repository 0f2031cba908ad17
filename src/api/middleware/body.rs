//! Reads a request's body. If an earlier middleware step has rejected the request, reads the body and discards it.
//!
//! Many clients send the whole request before they read the response. If the server closed the connection while bytes were still
//! unread, these clients would get a broken pipe instead of the error. So the server reads the rest of the body, no matter which
//! middleware step rejected the request.

use std::time::Duration;

use axum::body::{Body, HttpBody};
use bytes::{Bytes, BytesMut};
use http::{HeaderMap, StatusCode, header};
use http_body_util::BodyExt;
use ruvector_cluster_process::serving::SMALL_BODY_BYTES;
use ruvector_cluster_protocol::{BodyError, decode_json_body};

use crate::api::error::{ErrorCode, HttpError};
use crate::api::limits::Reservation;

/// The timeout for receiving or discarding a body: about the largest body at 0.5 MiB/s.
const BODY_WITHIN: Duration = Duration::from_secs(30);
/// The maximum number of bytes to discard.
const DISCARD_LIMIT_BYTES: usize = 64 << 20;

/// A request's body, and how far it has been read.
pub(super) struct RequestBody {
    body: Body,
    progress: Progress,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Progress {
    /// The client sent `Expect: 100-continue`, and sends nothing until the first read.
    NotRequested,
    Arriving,
    Complete,
}

impl RequestBody {
    pub(super) fn new(headers: &HeaderMap, body: Body) -> Self {
        let progress = if body.is_end_stream() {
            Progress::Complete
        } else if headers.contains_key(header::EXPECT) {
            Progress::NotRequested
        } else {
            Progress::Arriving
        };
        Self { body, progress }
    }

    /// Returns the body's length, if it is known.
    pub(super) fn length(&self) -> Option<u64> {
        self.body.size_hint().upper()
    }

    /// Reads the whole body and decodes it to plain UTF-8. `limit` applies both before and after decoding. The bytes are charged
    /// to `reservation`, which the caller must hold as long as the body.
    ///
    /// # Errors
    /// 413 over the limit, 429 if the memory budget is exhausted, 408 on timeout, 400 if the body is truncated or can't be decoded.
    pub(super) async fn read(
        &mut self,
        headers: &HeaderMap,
        limit: usize,
        reservation: &mut Reservation,
    ) -> Result<Bytes, HttpError> {
        let announced =
            headers.get(header::CONTENT_LENGTH).and_then(|v| v.to_str().ok()?.parse::<usize>().ok());
        if announced.is_some_and(|len| len > limit) {
            return Err(too_large(limit));
        }
        if self.progress == Progress::Complete {
            return Ok(Bytes::new());
        }
        let too_slow = |_| {
            let within_s = BODY_WITHIN.as_secs();
            HttpError::new(
                ErrorCode::TooSlow,
                format!("the body did not arrive within {within_s} s; nothing was done"),
            )
        };
        let received = tokio::time::timeout(BODY_WITHIN, self.receive(announced, limit, reservation))
            .await
            .map_err(too_slow)??;
        decode_json_body(headers, received, limit, |bytes| reservation.grow(bytes).is_ok()).map_err(|error| {
            let code = match error {
                BodyError::TooLarge(_) => ErrorCode::TooLarge,
                BodyError::Overloaded => ErrorCode::Overloaded,
                _ => ErrorCode::Malformed,
            };
            HttpError::new(code, format!("{error}; nothing was done"))
        })
    }

    async fn receive(
        &mut self,
        announced: Option<usize>,
        limit: usize,
        reservation: &mut Reservation,
    ) -> Result<Bytes, HttpError> {
        let mut received = BytesMut::new();
        while let Some(chunk) = self.next_chunk().await {
            let chunk = chunk.map_err(|_| HttpError::malformed("the body is truncated"))?;
            if received.len() + chunk.len() > limit {
                return Err(too_large(limit));
            }
            reservation.grow(chunk.len())?;
            // Most bodies arrive in one chunk, which needs no copy.
            if received.is_empty() && self.progress == Progress::Complete {
                return Ok(chunk);
            }
            // The request's class has counted this much. A buffer that doubles would take up to twice that.
            if received.capacity() == 0 {
                received.reserve(announced.unwrap_or(SMALL_BODY_BYTES).min(SMALL_BODY_BYTES));
            }
            received.extend_from_slice(&chunk);
        }
        Ok(received.freeze())
    }

    /// Returns the next chunk of data. Trailers count as an empty chunk.
    async fn next_chunk(&mut self) -> Option<Result<Bytes, axum::Error>> {
        if self.progress == Progress::Complete {
            return None;
        }
        self.progress = Progress::Arriving;
        let frame = self.body.frame().await;
        if frame.is_none() || self.body.is_end_stream() {
            self.progress = Progress::Complete;
        }
        Some(frame?.map(|frame| frame.into_data().unwrap_or_default()))
    }

    /// Returns whether `status` is an error that the client would miss because it is still sending.
    pub(super) fn needs_discarding(&self, status: StatusCode) -> bool {
        self.progress == Progress::Arriving && !status.is_success() && status != StatusCode::REQUEST_TIMEOUT
    }

    /// Reads and discards the rest of the body.
    pub(super) async fn discard(&mut self) {
        let discarding = async {
            let mut bytes = 0;
            while bytes <= DISCARD_LIMIT_BYTES
                && let Some(Ok(chunk)) = self.next_chunk().await
            {
                bytes += chunk.len();
            }
        };
        // A slower client may miss the error.
        tokio::time::timeout(BODY_WITHIN, discarding).await.ok();
    }
}

fn too_large(limit: usize) -> HttpError {
    HttpError::new(
        ErrorCode::TooLarge,
        format!("the body is larger than this endpoint's limit of {limit} bytes"),
    )
}

#[cfg(test)]
mod tests {
    use futures::stream::{self, StreamExt};
    use ruvector_cluster_security::Class;

    use super::*;
    use crate::api::limits::{LARGE_BODY_LIMIT_BYTES, Limits, in_class};

    /// Builds a body of `count` chunks of 1 MiB. Unless `ends` is set, it then stalls forever.
    fn chunks(count: usize, ends: bool) -> Body {
        let chunks = stream::iter(std::iter::repeat_n(Bytes::from(vec![0; 1 << 20]), count));
        let chunks = chunks.map(Ok::<_, std::io::Error>);
        if ends { Body::from_stream(chunks) } else { Body::from_stream(chunks.chain(stream::pending())) }
    }

    async fn read(body: Body, reservation: &mut Reservation) -> Result<Bytes, StatusCode> {
        let headers = HeaderMap::new();
        let read = RequestBody::new(&headers, body).read(&headers, LARGE_BODY_LIMIT_BYTES, reservation).await;
        read.map_err(|error| error.status())
    }

    #[tokio::test(start_paused = true)]
    async fn stalled_body_times_out() {
        let limits = Limits::new(100);
        let started = tokio::time::Instant::now();
        let refused = read(chunks(1, false), &mut limits.body()).await.unwrap_err();
        assert_eq!(refused, StatusCode::REQUEST_TIMEOUT);
        assert!(started.elapsed() >= BODY_WITHIN && started.elapsed() < BODY_WITHIN * 2);
    }

    #[tokio::test]
    async fn large_bodies_share_a_budget_and_small_ones_are_exempt() {
        let limits = Limits::new(100);
        let mut held = Vec::new();
        for _ in 0..4 {
            let mut reservation = limits.body();
            read(chunks(16, true), &mut reservation).await.unwrap();
            held.push(reservation);
        }
        // 4 x 16 MiB, minus each body's free allowance, leaves less than 1 MiB.
        assert_eq!(
            read(chunks(1, true), &mut limits.body()).await.unwrap_err(),
            StatusCode::TOO_MANY_REQUESTS
        );
        assert!(read(Body::from(vec![0; 60_000]), &mut limits.body()).await.is_ok());
        for class in [Class::Client, Class::Cluster] {
            let mut reservation = in_class(class, async { limits.body() }).await;
            assert!(
                read(chunks(16, true), &mut reservation).await.is_ok(),
                "{class:?} has no budget of its own"
            );
        }
        held.pop();
        assert!(read(chunks(1, true), &mut limits.body()).await.is_ok());
    }
}
