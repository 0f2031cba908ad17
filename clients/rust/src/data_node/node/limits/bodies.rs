//! The limits on bodies of requests: for the size of one, and for the bytes of all at a time.
//!
//! A refused body is still read to its end, within a bound, and dropped. A client that is still sending would otherwise see a
//! broken connection instead of the response.

use std::ops::Deref;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use futures::stream::{Stream, StreamExt};
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

use super::{is_message, is_of_a_peer};
use crate::node::MAX_PEER_BODY_BYTES;
use crate::node::request_error::RequestError;

/// Bytes of clients' bodies, and also of values that are being written.
const CLIENTS_BYTES: usize = 128 << 20;
/// Bytes of requests that other nodes pass on for their clients.
const PASSED_ON_BYTES: usize = 256 << 20;
/// Bytes of messages between copies.
const MESSAGES_BYTES: usize = 512 << 20;
/// The part of each body that doesn't count. Most requests are shorter, so they are never refused because of long ones.
const FREE_BYTES: usize = 64 << 10;
/// Timeout for receiving a body. The longest one takes so long at about 1 MiB per second.
const BODY_WITHIN: Duration = Duration::from_secs(60);
/// Most bytes that are read of a refused body.
const DRAINED_BYTES: u64 = 4 * MAX_PEER_BODY_BYTES as u64;

/// A limit on the bytes of one kind of body.
struct Room {
    free: Arc<Semaphore>,
    bytes: usize,
    what: &'static str,
}

impl Room {
    fn new(bytes: usize, what: &'static str) -> Self {
        Self { free: Arc::new(Semaphore::new(bytes)), bytes, what }
    }

    fn part(&self) -> Part<'_> {
        Part { of: self, held: None }
    }
}

/// The part of a limit that one body takes. It grows with the body.
struct Part<'a> {
    of: &'a Room,
    held: Option<OwnedSemaphorePermit>,
}

impl Part<'_> {
    /// Extends the part to `bytes`. A body that exceeds the whole limit is accepted if there is no other one.
    fn reach(&mut self, bytes: usize) -> Result<(), RequestError> {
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

/// The limits on bytes of a node.
pub(in crate::data_node::node) struct Rooms {
    clients: Room,
    passed_on: Room,
    messages: Room,
    values: Room,
}

impl Default for Rooms {
    fn default() -> Self {
        Self {
            clients: Room::new(CLIENTS_BYTES, "long bodies"),
            passed_on: Room::new(PASSED_ON_BYTES, "long requests of other nodes"),
            messages: Room::new(MESSAGES_BYTES, "long messages of other nodes"),
            values: Room::new(CLIENTS_BYTES, "large writes"),
        }
    }
}

impl Rooms {
    fn of(&self, path: &str) -> &Room {
        match (is_of_a_peer(path), is_message(path)) {
            (false, _) => &self.clients,
            (true, false) => &self.passed_on,
            (true, true) => &self.messages,
        }
    }

    /// Takes room for values of so many bytes, until the permit is dropped.
    ///
    /// # Errors
    /// [`RequestError::Overloaded`].
    pub(in crate::data_node::node) fn write(
        &self,
        bytes: usize,
    ) -> Result<Option<OwnedSemaphorePermit>, RequestError> {
        let mut part = self.values.part();
        part.reach(bytes)?;
        Ok(part.held)
    }
}

/// The whole body of a request. Keep it until the request is answered, since its bytes count against the limits as long as it lives.
#[derive(Debug)]
pub struct ReceivedBody {
    bytes: Bytes,
    _room: Option<OwnedSemaphorePermit>,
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
/// [`RequestError`]. The body was read to its end even then, within a bound.
pub(in crate::data_node::node) async fn receive<E>(
    rooms: &Rooms,
    path: &str,
    length: Option<u64>,
    body: impl Stream<Item = Result<Bytes, E>>,
) -> Result<ReceivedBody, RequestError> {
    let mut body = pin!(body);
    let mut part = rooms.of(path).part();
    let receiving = async {
        let mut seen = 0;
        let refused = match keep(&mut part, length, &mut body, &mut seen).await {
            Err(refused) if refused != RequestError::BrokenOff => refused,
            kept => return kept,
        };
        part.held = None;
        discard(&mut body, seen).await;
        Err(refused)
    };
    let too_slow = |_| RequestError::TooSlow(BODY_WITHIN.as_secs());
    let bytes = tokio::time::timeout(BODY_WITHIN, receiving).await.map_err(too_slow)??;
    Ok(ReceivedBody { bytes, _room: part.held })
}

/// Reads the rest of a refused body, of which `seen` bytes were read, so that the client can read the response. Within bounds.
pub(in crate::data_node::node) async fn discard<E>(
    body: impl Stream<Item = Result<Bytes, E>>,
    mut seen: u64,
) {
    let (mut body, deadline) = (pin!(body), tokio::time::Instant::now() + BODY_WITHIN);
    while seen < DRAINED_BYTES
        && let Ok(Some(Ok(piece))) = tokio::time::timeout_at(deadline, body.next()).await
    {
        seen += piece.len() as u64;
    }
}

/// Reads a body to its end, or until it exceeds a limit. `seen` counts the bytes that were read.
async fn keep<E>(
    part: &mut Part<'_>,
    length: Option<u64>,
    body: &mut (impl Stream<Item = Result<Bytes, E>> + Unpin),
    seen: &mut u64,
) -> Result<Bytes, RequestError> {
    let fitting = |bytes: u64| {
        let fits = usize::try_from(bytes).ok().filter(|bytes| *bytes <= MAX_PEER_BODY_BYTES);
        let what = "a body".to_owned();
        fits.ok_or(RequestError::TooLarge { what, bytes, limit_bytes: MAX_PEER_BODY_BYTES })
    };
    // Takes the room for the announced length at once. Of several bodies that grow side by side, none might reach its end.
    let announced = fitting(length.unwrap_or(0))?;
    part.reach(announced)?;
    let mut kept = BytesMut::with_capacity(announced);
    while let Some(piece) = body.next().await {
        let piece = piece.map_err(|_| RequestError::BrokenOff)?;
        *seen += piece.len() as u64;
        part.reach(fitting(*seen)?)?;
        kept.extend_from_slice(&piece);
    }
    Ok(kept.freeze())
}
