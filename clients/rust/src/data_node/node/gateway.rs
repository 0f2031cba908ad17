//! The gateway: it routes clients' requests by the cached map, carries them out here or passes them on to the primary, and holds
//! them for a bounded time while a shard has no primary that answers.
//!
//! A write is retried only if it had no effect, which a refusal or a failed connection shows. If its outcome is unknown, the
//! client gets that as the error, and may repeat the write. Reads are always retried. So no request fails by a hand-over, nor by
//! a failover that ends in time, except for writes that were under way at a primary that died.

mod search;

use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;
use std::time::Duration;

use crate::copies::Outcome;
use crate::ids::{Epoch, NodeId, Position, Revision, ShardId};
use crate::map;
use crate::replica::wire::Write;
use crate::replica::{Key, Value};
use crate::router::Router;
use futures::stream::{self, StreamExt};
use http::StatusCode;
use tokio::time::Instant;

use super::directory::{self, NodeCopies};
use super::doors::Doors;
use super::limits::{self, Limits, StoreThreads};
use super::peer_error::PeerError;
use super::peers::{Peers, ReadCall, WriteCall};
use super::request_error::{GatewayError, RequestError};
use super::store::ShardStore;

/// The largest value with its key, in bytes. It has to reach every copy within the second after which a primary gives up on one.
pub const MAX_VALUE_BYTES: usize = 8 << 20;
/// How long a request may wait for a primary, in milliseconds. Enough for a failover with the default failure_timeout of 5 s.
pub const HOLD_MS: u64 = 10_000;
/// Most writes of a request to one shard that are under way at a time.
const WRITES_AT_A_TIME: usize = 256;
/// The same in bytes of keys and values, exceeded by at most one write. So a call to a primary stays far below the largest body.
const WRITE_BYTES_AT_A_TIME: usize = 2 << 20;
/// Characters of a key that an error shows.
const SHOWN_CHARS: usize = 64;
/// Most shards that a request works on at a time.
const SHARDS_AT_A_TIME: usize = 64;
/// How long to wait for a newer map before the same primary is tried again, in milliseconds. It may just have begun to serve.
const MAP_WAIT_MS: u64 = 50;
/// The same if a refusal names another primary for the same epoch, since two nodes may name each other until both have newer
/// assignments. A primary that is named for a higher epoch is tried at once.
const HINT_WAIT_MS: u64 = 5;
/// How much longer to wait for the answer of a node that is no longer primary, in milliseconds. One that hands over answers
/// within milliseconds. One that hangs, or is cut off, would otherwise be waited for until its connection counts as dead.
const SUPERSEDED_WAIT_MS: u64 = 300;

/// Routes clients' requests.
pub(super) struct Gateway<S: ShardStore> {
    node: NodeId,
    router: Router,
    copies: Arc<NodeCopies<S>>,
    peers: Peers,
    threads: StoreThreads,
    doors: Doors,
    pub(super) limits: Limits,
}

/// The node to send a request for a shard to.
#[derive(Clone, Debug)]
struct Target {
    node: NodeId,
    addr: String,
    epoch: Epoch,
}

impl Target {
    /// The next target after this one has refused: the primary that it names, or the same node with the newer epoch that it names.
    fn after<T>(&self, refusal: &Outcome<T>) -> Option<Self> {
        match refusal {
            Outcome::NotPrimary { epoch, primary: Some(primary) } => {
                Some(Self { node: primary.node.clone(), addr: primary.addr.clone(), epoch: *epoch })
            }
            Outcome::StaleEpoch { epoch } if *epoch > self.epoch => {
                Some(Self { epoch: *epoch, ..self.clone() })
            }
            Outcome::NotPrimary { primary: None, .. }
            | Outcome::StaleEpoch { .. }
            | Outcome::Done { .. }
            | Outcome::Unavailable
            | Outcome::Unknown => None,
        }
    }
}

/// The attempts of one request, and their deadline.
struct Attempts {
    doors: Doors,
    deadline: Instant,
    /// The revision of the map that the last attempt was routed by.
    seen: Option<Revision>,
    /// A primary that a refusal named, which may be newer than the map's.
    hint: Option<Target>,
    /// The epoch of the last attempt.
    last_epoch: Epoch,
    /// The last attempt had no effect.
    has_failed: bool,
}

impl Attempts {
    fn new(doors: &Doors) -> Self {
        Self {
            doors: doors.clone(),
            deadline: Instant::now() + Duration::from_millis(HOLD_MS),
            seen: None,
            hint: None,
            last_epoch: Epoch(0),
            has_failed: false,
        }
    }

    fn left_ms(&self) -> u64 {
        u64::try_from((self.deadline - Instant::now().min(self.deadline)).as_millis()).unwrap_or(0)
    }

    fn have_lasted(&self, time: Duration) -> bool {
        self.left_ms() + u64::try_from(time.as_millis()).unwrap_or(u64::MAX) <= HOLD_MS
    }

    fn is_over(&self) -> bool {
        Instant::now() >= self.deadline || (self.has_failed && self.doors.is_closing_for_good())
    }
}

impl<S: ShardStore> Gateway<S> {
    /// The gateway of `node`.
    ///
    /// # Errors
    /// If the threads for the store can't be started.
    pub(super) fn new(
        node: NodeId,
        router: Router,
        copies: Arc<NodeCopies<S>>,
        peers: Peers,
        doors: Doors,
    ) -> io::Result<Self> {
        let cores = limits::cores();
        let (threads, limits) = (StoreThreads::start(cores)?, Limits::new(cores));
        Ok(Self { node, router, copies, peers, threads, doors, limits })
    }

    /// Writes each point, or deletes it if it has no value. Returns once every in-sync copy has all of them on disk, with the
    /// epoch of the last write if all belong to one shard.
    ///
    /// # Errors
    /// [`RequestError`]. If the request was tried, some of the writes may have taken effect.
    pub(super) async fn write(
        &self,
        points: Vec<(Key, Option<Value>)>,
        epoch: Option<Epoch>,
    ) -> Result<Option<Epoch>, RequestError> {
        let _place = self.limits.writes.take()?;
        let _keys = self.limits.keys.take_for(points.len())?;
        let _room = self.limits.rooms.write(bytes_of(&points)?)?;
        let mut by_shard: BTreeMap<ShardId, Vec<Write>> = BTreeMap::new();
        for (key, value) in points {
            let shard = self.shard_of(&key).await?;
            let write = Write { position: Position::default(), key, value };
            by_shard.entry(shard).or_default().push(write);
        }
        let is_one_shard = by_shard.len() == 1;
        let each = by_shard.into_iter().map(|(shard, writes)| self.write_shard(shard, writes, epoch));
        let done: Vec<Result<Epoch, GatewayError>> =
            stream::iter(each).buffer_unordered(SHARDS_AT_A_TIME).collect().await;
        let mut last = None;
        for result in done {
            last = Some(result?);
        }
        Ok(last.filter(|_| is_one_shard))
    }

    /// The value of `key` at its shard's primary, and the epoch under which it was read.
    ///
    /// # Errors
    /// [`RequestError`].
    pub(super) async fn read(
        &self,
        key: &Key,
        epoch: Option<Epoch>,
    ) -> Result<(Epoch, Option<Value>), RequestError> {
        let _place = self.limits.reads.take()?;
        let shard = self.shard_of(key).await?;
        let mut attempts = Attempts::new(&self.doors);
        while !attempts.is_over() {
            let target = self.target(shard, &mut attempts, epoch)?;
            let outcome = match &target {
                None => Outcome::Unavailable,
                Some(target) if target.node == self.node => {
                    let read = directory::read(&self.copies, shard, Some(target.epoch), key.clone());
                    self.threads.read(read).await
                }
                Some(target) => {
                    let call = ReadCall { epoch: Some(target.epoch), key: key.clone() };
                    let read = self.peers.read(&target.node, &target.addr, shard, &call, attempts.left_ms());
                    let read = self.while_it_leads(shard, target, read).await;
                    read.and_then(Result::ok).unwrap_or(Outcome::Unavailable)
                }
            };
            if let Outcome::Done { epoch, body } = outcome {
                return Ok((epoch, body.value));
            }
            attempts.hint = target.and_then(|target| target.after(&outcome));
            self.wait_for_map(&mut attempts).await;
        }
        Err(unavailable(shard).into())
    }

    /// Runs the answer to another node's request, with its reads of the store on the threads for reads.
    pub(super) async fn run_answer<T>(&self, answer: impl Future<Output = T>) -> T {
        self.threads.read(answer).await
    }

    /// Carries out writes that another node passed on. Values that are too large are refused, since nodes of older builds accept
    /// them.
    pub(super) async fn write_here(
        &self,
        shard: ShardId,
        epoch: Option<Epoch>,
        writes: Vec<Write>,
    ) -> Vec<Outcome<Position>> {
        if writes.iter().any(|write| write.size_bytes() > MAX_VALUE_BYTES) {
            return vec![Outcome::Unavailable; writes.len()];
        }
        self.copies.write(shard, epoch, writes).await
    }

    async fn write_shard(
        &self,
        shard: ShardId,
        writes: Vec<Write>,
        epoch: Option<Epoch>,
    ) -> Result<Epoch, GatewayError> {
        let mut attempts = Attempts::new(&self.doors);
        let mut last = Epoch(0);
        let mut rest = writes;
        while !rest.is_empty() {
            let later = rest.split_off(count_at_a_time(&rest));
            let mut part = rest;
            while !part.is_empty() {
                if attempts.is_over() {
                    return Err(unavailable(shard));
                }
                let target = self.target(shard, &mut attempts, epoch)?;
                let outcomes = self.try_writes(shard, &part, &attempts, target.as_ref()).await;
                if outcomes.contains(&Outcome::Unknown) {
                    return Err(GatewayError::Unknown);
                }
                let mut refused = None;
                let mut undone = Vec::new();
                for (write, outcome) in part.into_iter().zip(outcomes) {
                    match outcome {
                        Outcome::Done { epoch, .. } => last = last.max(epoch),
                        outcome => {
                            undone.push(write);
                            refused = Some(outcome);
                        }
                    }
                }
                part = undone;
                if let Some(refused) = refused {
                    attempts.hint = target.and_then(|target| target.after(&refused));
                    self.wait_for_map(&mut attempts).await;
                } else {
                    attempts.has_failed = false;
                }
            }
            rest = later;
        }
        Ok(last)
    }

    /// Sends writes to the target once. If there is no answer, returns what that means for each write.
    async fn try_writes(
        &self,
        shard: ShardId,
        writes: &[Write],
        attempts: &Attempts,
        target: Option<&Target>,
    ) -> Vec<Outcome<Position>> {
        let none_done = || vec![Outcome::Unavailable; writes.len()];
        let Some(target) = target else { return none_done() };
        if target.node == self.node {
            return self.copies.write(shard, Some(target.epoch), writes.to_vec()).await;
        }
        let layout = Some(self.peers.layout_hash());
        let call = WriteCall { layout, epoch: Some(target.epoch), writes: writes.to_vec() };
        let written = self.peers.write(&target.node, &target.addr, shard, &call, attempts.left_ms().max(1));
        match self.while_it_leads(shard, target, written).await {
            Some(Ok(outcomes)) if outcomes.len() == writes.len() => outcomes,
            Some(Err(PeerError::NotReached(_))) => none_done(),
            Some(Err(PeerError::Status(status))) if is_refusal(status) => none_done(),
            None | Some(Ok(_) | Err(PeerError::NoAnswer(_) | PeerError::Status(_))) => {
                vec![Outcome::Unknown; writes.len()]
            }
        }
    }

    /// Waits for `call` to `target`. Returns `None` if another node has been primary for a while, and there is still no answer.
    async fn while_it_leads<T>(
        &self,
        shard: ShardId,
        target: &Target,
        call: impl Future<Output = T>,
    ) -> Option<T> {
        let superseded = async {
            let mut held = self.router.cache().subscribe();
            let has_successor = || {
                let map = self.router.cache().get()?;
                let row = map::shard_of(&map, shard)?;
                let primary = row.primary();
                Some(row.epoch > target.epoch && primary.is_none_or(|primary| *primary.id != target.node))
            };
            if held.wait_for(|_| has_successor() == Some(true)).await.is_err() {
                // The map is no longer updated, since the node stops.
                std::future::pending::<()>().await;
            }
            tokio::time::sleep(Duration::from_millis(SUPERSEDED_WAIT_MS)).await;
        };
        tokio::select! {
            biased;
            answered = call => Some(answered),
            () = superseded => None,
        }
    }

    /// The target of the next attempt, if a primary is known.
    fn target(
        &self,
        shard: ShardId,
        attempts: &mut Attempts,
        client_epoch: Option<Epoch>,
    ) -> Result<Option<Target>, GatewayError> {
        let held = self.router.cache().get();
        attempts.seen = held.as_ref().map(|map| map.revision);
        let known = held.and_then(|map| map::shard_of(&map, shard).map(|row| row.epoch)).unwrap_or_default();
        if let Some(older) = client_epoch.filter(|epoch| *epoch < known) {
            tracing::debug!(%shard, %older, %known, "a client's epoch is older");
            return Err(GatewayError::StaleEpoch(known));
        }
        let hint = attempts.hint.take().filter(|hint| hint.epoch >= known);
        let routed = || {
            let primary = self.router.primary(shard)?;
            Some(Target { node: primary.id, addr: primary.addr, epoch: known })
        };
        let target = hint.or_else(routed);
        attempts.last_epoch = target.as_ref().map_or(attempts.last_epoch, |target| target.epoch);
        Ok(target)
    }

    /// Waits before the next attempt, for a newer map if one comes in time.
    async fn wait_for_map(&self, attempts: &mut Attempts) {
        attempts.has_failed = true;
        let wait_ms = match &attempts.hint {
            Some(hint) if hint.epoch > attempts.last_epoch => return,
            Some(_) => HINT_WAIT_MS,
            None => MAP_WAIT_MS,
        };
        self.router.refresh(attempts.seen, wait_ms.min(attempts.left_ms())).await;
    }

    async fn shard_of(&self, key: &str) -> Result<ShardId, GatewayError> {
        let count = self.num_shards(&Attempts::new(&self.doors)).await?;
        Ok(crate::hashing::shard_of_key(key, count))
    }

    /// The number of shards, from the map. A node that has just started waits for one.
    async fn num_shards(&self, attempts: &Attempts) -> Result<u32, GatewayError> {
        loop {
            if let Some(map) = self.router.cache().get() {
                return Ok(map.num_shards);
            }
            if attempts.is_over() {
                return Err(GatewayError::Unavailable("no shard map could be read yet".to_owned()));
            }
            self.router.newer_than(None, attempts.left_ms()).await;
        }
    }
}

fn unavailable(shard: ShardId) -> GatewayError {
    GatewayError::Unavailable(format!("no primary of shard {shard} answered within {HOLD_MS} ms"))
}

/// How many of the first `writes` are sent at a time. There is at least one write.
fn count_at_a_time(writes: &[Write]) -> usize {
    let mut bytes = 0;
    let fits = |write: &&Write| {
        let room = bytes < WRITE_BYTES_AT_A_TIME;
        bytes += write.size_bytes();
        room
    };
    writes.iter().take(WRITES_AT_A_TIME).take_while(fits).count()
}

/// The bytes of all keys and values.
fn bytes_of(points: &[(Key, Option<Value>)]) -> Result<usize, RequestError> {
    let mut all = 0;
    for (key, value) in points {
        let bytes = key.len() + value.as_ref().map_or(0, Value::len);
        if bytes > MAX_VALUE_BYTES {
            let what = format!("the value of {:?}", key.chars().take(SHOWN_CHARS).collect::<String>());
            return Err(RequestError::TooLarge { what, bytes: bytes as u64, limit_bytes: MAX_VALUE_BYTES });
        }
        all += bytes;
    }
    Ok(all)
}

/// Whether the status shows that the request had no effect. A node checks rights and limits before anything else.
fn is_refusal(status: StatusCode) -> bool {
    matches!(status.as_u16(), 401 | 403 | 413 | 429)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A call with a batch of large values was larger than what a node takes, and its outcome counted as unknown.
    #[test]
    fn writes_are_handed_to_a_primary_by_number_and_by_bytes() {
        let writes = |count: usize, bytes: usize| {
            let value = Some(Value::from(vec![0; bytes]));
            vec![Write { position: Position::default(), key: "a".into(), value }; count]
        };
        assert_eq!(count_at_a_time(&writes(1_000, 8)), WRITES_AT_A_TIME);
        assert_eq!(count_at_a_time(&writes(12, 1 << 20)), 2);
        assert_eq!(count_at_a_time(&writes(12, MAX_VALUE_BYTES - 1)), 1);
    }

    /// Requests for a shard without a primary once delayed a node's stop by 10 s.
    #[tokio::test(start_paused = true)]
    async fn a_node_that_closes_holds_no_request_without_a_primary() {
        let doors = Doors::default();
        let mut attempts = Attempts::new(&doors);
        attempts.has_failed = true;
        tokio::time::sleep(Duration::from_secs(2)).await;
        assert!(!attempts.is_over(), "a failover may take longer");
        let closing = doors.close();
        assert!(tokio::time::timeout(Duration::from_secs(2), closing).await.is_err(), "the server runs on");
        assert!(attempts.is_over());
        attempts.has_failed = false;
        assert!(!attempts.is_over(), "a request that makes progress is finished");
    }
}
