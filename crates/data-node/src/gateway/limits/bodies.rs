//! Limits the size of request bodies on a data node. There are limits on each body, and on the total size of the bodies in
//! memory.
//!
//! A rejected body is still read and discarded, up to 256 MiB. Otherwise a client that is still sending would see a broken
//! connection instead of the response.

use std::ops::Deref;
use std::pin::pin;
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use futures::stream::{Stream, StreamExt};
use http::HeaderMap;
use ruvector_cluster_protocol::{BodyError, decode_json_body};

use super::{ByteBudget, ReservedBytes, Tenant, is_from_peer, is_message};
use crate::authority::Caller;
use crate::gateway::request_error::RequestError;
use crate::peers::MAX_PEER_BODY_BYTES;

/// The budget for client bodies, and separately for values being written, in bytes.
const CLIENTS_BYTES: usize = 128 << 20;
/// The budget for requests that other nodes forward for their clients, in bytes.
const FORWARDED_BYTES: usize = 256 << 20;
/// The budget for replication messages, in bytes.
const MESSAGES_BYTES: usize = 512 << 20;
/// The part of each body that is exempt from the budget. Most requests are smaller, so large ones never cause their rejection.
/// The HTTP server counts this part against the request's class of work.
const FREE_BYTES: usize = 64 << 10;
/// The timeout for receiving a body. The largest body takes this long at about 1 MiB per second.
const BODY_WITHIN: Duration = Duration::from_secs(60);
/// The maximum bytes drained from a rejected body.
const DRAINED_BYTES: u64 = 4 * MAX_PEER_BODY_BYTES as u64;

/// A node's memory budgets.
pub(crate) struct Budgets {
    clients: ByteBudget,
    forwarded: ByteBudget,
    messages: ByteBudget,
    values: ByteBudget,
}

impl Default for Budgets {
    fn default() -> Self {
        Self {
            clients: ByteBudget::new(CLIENTS_BYTES, FREE_BYTES, "large request bodies"),
            forwarded: ByteBudget::new(FORWARDED_BYTES, FREE_BYTES, "large forwarded requests"),
            messages: ByteBudget::new(MESSAGES_BYTES, FREE_BYTES, "large replication messages"),
            values: ByteBudget::new(CLIENTS_BYTES, FREE_BYTES, "large writes"),
        }
    }
}

impl Budgets {
    /// Starts the reservation of a body. Before it is parsed, only a client's collection is known, or the shard in a peer's path.
    fn body(&self, path: &str, collection: &str) -> ReservedBytes {
        let (budget, group) = match (is_from_peer(path), is_message(path)) {
            (false, _) => (&self.clients, collection),
            (true, false) => (&self.forwarded, path),
            (true, true) => (&self.messages, path),
        };
        budget.reservation(Tenant::new(group, (), (), ()))
    }

    /// Reserves `bytes` for values, until the result is dropped.
    ///
    /// # Errors
    /// [`RequestError::Overloaded`].
    pub(crate) fn write(&self, tenant: Tenant, bytes: usize) -> Result<ReservedBytes, RequestError> {
        let mut reservation = self.values.reservation(tenant);
        reservation.grow_to(bytes)?;
        Ok(reservation)
    }
}

/// The complete body of a request. Keep it until you have responded: its bytes count against the limits until it is dropped.
#[derive(Debug)]
pub struct ReceivedBody {
    bytes: Bytes,
    reservation: ReservedBytes,
    pub(crate) caller: Caller,
}

impl ReceivedBody {
    /// Returns the request's client, for [`DataNode::on_behalf_of`](crate::node::DataNode::on_behalf_of).
    #[must_use]
    pub fn caller(&self) -> &Caller {
        &self.caller
    }
}

impl Deref for ReceivedBody {
    type Target = Bytes;

    fn deref(&self) -> &Bytes {
        &self.bytes
    }
}

/// Reads the body of a request to `path`, which is in `collection`. `length` is its `Content-Length`, if it has one.
///
/// # Errors
/// [`RequestError`]. The body is drained even on error, up to a bound.
pub(crate) async fn receive<E>(
    budgets: &Budgets,
    path: &str,
    collection: &str,
    length: Option<u64>,
    body: impl Stream<Item = Result<Bytes, E>>,
) -> Result<ReceivedBody, RequestError> {
    let mut body = pin!(body);
    let mut reservation = budgets.body(path, collection);
    let receiving = async {
        let mut seen = 0;
        let refused = match buffer(&mut reservation, length, &mut body, &mut seen).await {
            Err(refused) if refused != RequestError::BrokenOff => refused,
            buffered => return buffered,
        };
        reservation.release();
        discard(&mut body, seen).await;
        Err(refused)
    };
    let too_slow = |_| RequestError::TooSlow(BODY_WITHIN.as_secs());
    let bytes = tokio::time::timeout(BODY_WITHIN, receiving).await.map_err(too_slow)??;
    Ok(ReceivedBody { bytes, reservation, caller: Caller::default() })
}

/// Decodes a client's JSON body. The decoded bytes also count against the budget for client bodies.
///
/// # Errors
/// [`RequestError::Undecodable`] and [`RequestError::Overloaded`].
pub(crate) async fn decode_json(
    headers: &HeaderMap,
    body: ReceivedBody,
) -> Result<ReceivedBody, RequestError> {
    // Only decompression takes long.
    if !headers.contains_key(http::header::CONTENT_ENCODING) {
        return decode_within(headers, body);
    }
    let headers = headers.clone();
    match tokio::task::spawn_blocking(move || decode_within(&headers, body)).await {
        Ok(decoded) => decoded,
        Err(error) if error.is_panic() => std::panic::resume_unwind(error.into_panic()),
        // The runtime is shutting down.
        Err(_) => Err(RequestError::BrokenOff),
    }
}

fn decode_within(headers: &HeaderMap, body: ReceivedBody) -> Result<ReceivedBody, RequestError> {
    let (mut total, mut reservation) = (body.len(), body.reservation);
    let reserve = |bytes| {
        total += bytes;
        reservation.grow_to(total).is_ok()
    };
    match decode_json_body(headers, body.bytes, MAX_PEER_BODY_BYTES, reserve) {
        Ok(bytes) => Ok(ReceivedBody { bytes, reservation, caller: body.caller }),
        Err(BodyError::Overloaded) => Err(reservation.overloaded()),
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
    reservation: &mut ReservedBytes,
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
