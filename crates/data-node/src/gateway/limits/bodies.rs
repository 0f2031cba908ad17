//! Limits the size of request bodies on a data node. There are limits on each body, and on the total size of the bodies in
//! memory.
//!
//! A rejected body is still read and discarded, up to 256 MiB. Otherwise a client that is still sending would see a broken
//! connection instead of the response.

use std::ops::Deref;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use futures::stream::{Stream, StreamExt};
use http::HeaderMap;
use ruvector_cluster_protocol::{BodyError, decode_json_body, is_plain_body};
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

use super::{is_from_peer, is_message};
use crate::gateway::request_error::RequestError;
use crate::peers::MAX_PEER_BODY_BYTES;

/// The budget for client bodies, and separately for values being written, in bytes.
const CLIENTS_BYTES: usize = 128 << 20;
/// The budget for requests that other nodes forward for their clients, in bytes.
const FORWARDED_BYTES: usize = 256 << 20;
/// The budget for replication messages, in bytes.
const MESSAGES_BYTES: usize = 512 << 20;
/// The part of each body that is exempt from the budget. Most requests are smaller, so large ones never cause their rejection.
const FREE_BYTES: usize = 64 << 10;
/// The timeout for receiving a body. The largest body takes this long at about 1 MiB per second.
const BODY_WITHIN: Duration = Duration::from_secs(60);
/// The maximum bytes drained from a rejected body.
const DRAINED_BYTES: u64 = 4 * MAX_PEER_BODY_BYTES as u64;

/// The memory budget for one kind of body.
#[derive(Clone)]
struct Budget {
    free: Arc<Semaphore>,
    bytes: usize,
    what: &'static str,
}

impl Budget {
    fn new(bytes: usize, what: &'static str) -> Self {
        Self { free: Arc::new(Semaphore::new(bytes)), bytes, what }
    }

    fn reservation(&self) -> Reservation<'_> {
        Reservation { of: self, held: None }
    }
}

/// One body's reservation in a budget. It grows with the body.
struct Reservation<'a> {
    of: &'a Budget,
    held: Option<OwnedSemaphorePermit>,
}

impl Reservation<'_> {
    /// Extends the reservation to `bytes`. A body that exceeds the whole budget is accepted if it is the only one.
    fn grow_to(&mut self, bytes: usize) -> Result<(), RequestError> {
        let held = self.held.as_ref().map_or(0, OwnedSemaphorePermit::num_permits);
        let more = bytes.saturating_sub(FREE_BYTES).min(self.of.bytes).saturating_sub(held);
        if more == 0 {
            return Ok(());
        }
        let refused = |_| RequestError::Overloaded(self.of.what);
        let more = u32::try_from(more).unwrap_or(u32::MAX);
        let permit = self.of.free.clone().try_acquire_many_owned(more).map_err(refused)?;
        match &mut self.held {
            Some(held) => held.merge(permit),
            None => self.held = Some(permit),
        }
        Ok(())
    }
}

/// A node's memory budgets.
pub(crate) struct Budgets {
    clients: Budget,
    forwarded: Budget,
    messages: Budget,
    values: Budget,
}

impl Default for Budgets {
    fn default() -> Self {
        Self {
            clients: Budget::new(CLIENTS_BYTES, "large request bodies"),
            forwarded: Budget::new(FORWARDED_BYTES, "large forwarded requests"),
            messages: Budget::new(MESSAGES_BYTES, "large replication messages"),
            values: Budget::new(CLIENTS_BYTES, "large writes"),
        }
    }
}

impl Budgets {
    fn of(&self, path: &str) -> &Budget {
        match (is_from_peer(path), is_message(path)) {
            (false, _) => &self.clients,
            (true, false) => &self.forwarded,
            (true, true) => &self.messages,
        }
    }

    /// Reserves `bytes` for values, until the permit is dropped.
    ///
    /// # Errors
    /// [`RequestError::Overloaded`].
    pub(crate) fn write(&self, bytes: usize) -> Result<Option<OwnedSemaphorePermit>, RequestError> {
        let mut reservation = self.values.reservation();
        reservation.grow_to(bytes)?;
        Ok(reservation.held)
    }
}

/// The complete body of a request. Keep it until you have responded: its bytes count against the limits until it is dropped.
#[derive(Debug)]
pub struct ReceivedBody {
    bytes: Bytes,
    budget: Option<OwnedSemaphorePermit>,
}

impl Deref for ReceivedBody {
    type Target = Bytes;

    fn deref(&self) -> &Bytes {
        &self.bytes
    }
}

/// Reads the body of a request to `path`. `length` is its `Content-Length`, if it has one.
///
/// # Errors
/// [`RequestError`]. The body is drained even on error, up to a bound.
pub(crate) async fn receive<E>(
    budgets: &Budgets,
    path: &str,
    length: Option<u64>,
    body: impl Stream<Item = Result<Bytes, E>>,
) -> Result<ReceivedBody, RequestError> {
    let mut body = pin!(body);
    let mut reservation = budgets.of(path).reservation();
    let receiving = async {
        let mut seen = 0;
        let refused = match buffer(&mut reservation, length, &mut body, &mut seen).await {
            Err(refused) if refused != RequestError::BrokenOff => refused,
            buffered => return buffered,
        };
        reservation.held = None;
        discard(&mut body, seen).await;
        Err(refused)
    };
    let too_slow = |_| RequestError::TooSlow(BODY_WITHIN.as_secs());
    let bytes = tokio::time::timeout(BODY_WITHIN, receiving).await.map_err(too_slow)??;
    Ok(ReceivedBody { bytes, budget: reservation.held })
}

/// Decodes a client's JSON body. The decoded bytes also count against the budget for client bodies.
///
/// # Errors
/// [`RequestError::Undecodable`] and [`RequestError::Overloaded`].
pub(crate) async fn decode_json(
    budgets: &Budgets,
    headers: &HeaderMap,
    body: ReceivedBody,
) -> Result<ReceivedBody, RequestError> {
    let clients = budgets.clients.clone();
    if is_plain_body(headers, &body) {
        return decode_within(&clients, headers, body);
    }
    let headers = headers.clone();
    match tokio::task::spawn_blocking(move || decode_within(&clients, &headers, body)).await {
        Ok(decoded) => decoded,
        Err(error) if error.is_panic() => std::panic::resume_unwind(error.into_panic()),
        // The runtime is shutting down.
        Err(_) => Err(RequestError::BrokenOff),
    }
}

fn decode_within(
    budget: &Budget,
    headers: &HeaderMap,
    body: ReceivedBody,
) -> Result<ReceivedBody, RequestError> {
    let (mut total, mut reservation) = (body.len(), Reservation { of: budget, held: body.budget });
    let reserve = |bytes| {
        total += bytes;
        reservation.grow_to(total).is_ok()
    };
    match decode_json_body(headers, body.bytes, MAX_PEER_BODY_BYTES, reserve) {
        Ok(bytes) => Ok(ReceivedBody { bytes, budget: reservation.held }),
        Err(BodyError::Overloaded) => Err(RequestError::Overloaded(budget.what)),
        Err(error) => Err(RequestError::Undecodable(error)),
    }
}

/// Drains a rejected body, up to a size and time limit, so that the client can read the response. `seen` bytes were already read.
pub(crate) async fn discard<E>(body: impl Stream<Item = Result<Bytes, E>>, mut seen: u64) {
    let (mut body, deadline) = (pin!(body), tokio::time::Instant::now() + BODY_WITHIN);
    while seen < DRAINED_BYTES
        && let Ok(Some(Ok(piece))) = tokio::time::timeout_at(deadline, body.next()).await
    {
        seen += piece.len() as u64;
    }
}

/// Reads a body to its end, or until it exceeds a limit. `seen` counts the bytes that were read.
async fn buffer<E>(
    reservation: &mut Reservation<'_>,
    length: Option<u64>,
    body: &mut (impl Stream<Item = Result<Bytes, E>> + Unpin),
    seen: &mut u64,
) -> Result<Bytes, RequestError> {
    let fitting = |bytes: u64| {
        let fits = usize::try_from(bytes).ok().filter(|bytes| *bytes <= MAX_PEER_BODY_BYTES);
        let what = "the request body".to_owned();
        fits.ok_or(RequestError::TooLarge { what, bytes, limit_bytes: MAX_PEER_BODY_BYTES })
    };
    // Reserve the announced length up front. Otherwise concurrently growing bodies could exhaust the budget before any of them
    // completes.
    let announced = fitting(length.unwrap_or(0))?;
    reservation.grow_to(announced)?;
    let mut buffered = BytesMut::with_capacity(announced);
    while let Some(piece) = body.next().await {
        let piece = piece.map_err(|_| RequestError::BrokenOff)?;
        *seen += piece.len() as u64;
        reservation.grow_to(fitting(*seen)?)?;
        buffered.extend_from_slice(&piece);
    }
    Ok(buffered.freeze())
}
