//! Bounds the requests that wait for a response, together with their bodies.
//!
//! A shard may hold at most as much as is still free, and all shards of one primary twice that. So a dead shard takes half of the
//! budget, and a dead server two thirds, however many shards it has. Switches share their buffers by the same rule.

use std::collections::BTreeMap;
use std::sync::Arc;

use axum::body::Bytes;
use parking_lot::Mutex;
use rustix::process::{Resource, getrlimit};
use ruvector_cluster_protocol::ids::{NodeId, ShardId};

const MIN_BYTES: usize = 256 << 20;
const MAX_REQUESTS: u64 = 8_192;

pub(super) struct Budget {
    /// What a request counts as, besides its body.
    request_bytes: usize,
    state: Mutex<State>,
}

struct State {
    free_bytes: usize,
    shards: BTreeMap<ShardId, Held>,
    /// The bytes by primary. The shards without a live one count together.
    primaries: BTreeMap<Option<NodeId>, usize>,
}

#[derive(Clone, Copy, Default)]
struct Held {
    requests: u32,
    bytes: usize,
}

/// One request's part of the budget, until it is dropped.
pub(super) struct Reservation {
    budget: Arc<Budget>,
    shard: ShardId,
    primary: Option<NodeId>,
    bytes: usize,
}

impl Budget {
    pub(super) fn new(bytes: usize, requests: usize) -> Self {
        let state =
            Mutex::new(State { free_bytes: bytes, shards: BTreeMap::new(), primaries: BTreeMap::new() });
        Self { request_bytes: bytes / requests.max(1), state }
    }

    /// Returns a budget that fits four of the largest bodies. Its requests take at most half of the listener's connections.
    pub(super) fn of_this_process(max_body_bytes: usize) -> Self {
        let files = getrlimit(Resource::Nofile).current.unwrap_or(u64::MAX);
        Self::new(MIN_BYTES.max(4 * max_body_bytes), MAX_REQUESTS.min(files / 4) as usize)
    }

    pub(super) fn admit(self: &Arc<Self>, shard: ShardId, primary: Option<NodeId>) -> Option<Reservation> {
        let mut state = self.state.lock();
        state.take(shard, &primary, self.request_bytes)?.requests += 1;
        Some(Reservation { budget: self.clone(), shard, primary, bytes: self.request_bytes })
    }

    pub(super) fn requests_of(&self, shard: ShardId) -> u32 {
        self.state.lock().shards.get(&shard).map_or(0, |held| held.requests)
    }

    /// Returns the number of requests, and the bytes of their bodies.
    pub(super) fn usage(&self) -> (u64, u64) {
        let state = self.state.lock();
        let requests: usize = state.shards.values().map(|held| held.requests as usize).sum();
        let bytes: usize = state.shards.values().map(|held| held.bytes).sum();
        (requests as u64, (bytes - requests * self.request_bytes) as u64)
    }
}

impl State {
    fn take(&mut self, shard: ShardId, primary: &Option<NodeId>, bytes: usize) -> Option<&mut Held> {
        let held_bytes = self.shards.get(&shard).map_or(0, |held| held.bytes);
        let of_primary = self.primaries.get(primary).map_or(0, |held_bytes| *held_bytes);
        if held_bytes + bytes > self.free_bytes || of_primary + bytes > 2 * self.free_bytes {
            return None;
        }
        self.primaries.insert(primary.clone(), of_primary + bytes);
        self.free_bytes -= bytes;
        let held = self.shards.entry(shard).or_default();
        held.bytes += bytes;
        Some(held)
    }
}

impl Reservation {
    /// Adds a part of the body, unless the shard has its share.
    pub(super) fn grow(&mut self, bytes: usize) -> Option<()> {
        self.budget.state.lock().take(self.shard, &self.primary, bytes)?;
        self.bytes += bytes;
        Some(())
    }

    /// Returns a body that holds this reservation. A connection may keep sending it after the request has ended.
    pub(super) fn into_body(self, bytes: Vec<u8>) -> Bytes {
        Bytes::from_owner(Reserved { bytes, _reservation: self })
    }
}

struct Reserved {
    bytes: Vec<u8>,
    _reservation: Reservation,
}

impl AsRef<[u8]> for Reserved {
    fn as_ref(&self) -> &[u8] {
        &self.bytes
    }
}

impl Drop for Reservation {
    fn drop(&mut self) {
        let mut state = self.budget.state.lock();
        state.free_bytes += self.bytes;
        match state.primaries.get_mut(&self.primary) {
            Some(bytes) if *bytes > self.bytes => *bytes -= self.bytes,
            Some(_) | None => _ = state.primaries.remove(&self.primary),
        }
        match state.shards.get_mut(&self.shard) {
            Some(held) if held.requests > 1 => {
                *held = Held { requests: held.requests - 1, bytes: held.bytes - self.bytes }
            }
            Some(_) | None => _ = state.shards.remove(&self.shard),
        }
    }
}
