//! A client of the data nodes. It runs one put, get, delete or stale read at a time, and records the replies. Some
//! puts are conditional on the last stamp that the client has seen, which may be outdated or come from a stale read.
//!
//! It routes by a cached map, which it fetches from any control node with a stale read, and refreshes after a rejection or a
//! timeout. Some requests go to a random node, some omit the epoch, and some follow the hint in a rejection. A map that lacks a
//! cut sends keys to the wrong half, which must reject them.
//!
//! Most requests are never retried. A rejected write is recorded as not done, one without a reply as unknown, and the next write has
//! a new value. The module `late` has the others.

mod late;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use bytes::Bytes;
use ruvector_cluster_protocol::chance::seeded;
use ruvector_cluster_protocol::control::{Call, ControlClient, ControlOptions};
use ruvector_cluster_protocol::ids::{Epoch, NodeId, Position, ShardId};
use ruvector_cluster_protocol::map::MapCache;
use ruvector_cluster_protocol::wire::{FullShardMap, NodeAddr};
use tokio::sync::oneshot;
use tokio::time::Instant;

use super::failures::Failures;
use super::keys::PlacedKey;
use super::message::{Act, Message, Reply, Sender, decode, encode};
use super::record::{Found, Recorded, Recorder, WriteOutcome};
use crate::host::Host;
use crate::net::{CallError, Net, Repeatable};
use ruvector_cluster_witness::SharedRng;

/// The timeout of an operation, in milliseconds.
const TIMEOUT_MS: u64 = 3_000;
/// The timeouts for fetching the map: per control node, and in total.
const MAP_MS: (u64, u64) = (500, 2_000);
/// The delay before failed reads are retried.
const PAUSE: Duration = Duration::from_millis(100);

/// A client's operation mix, in thousandths. The remaining operations are gets.
#[derive(Clone, Copy, Debug)]
pub struct Mix {
    /// Puts.
    pub puts_per_mille: u32,
    /// How many of the puts of shared keys are conditional.
    pub conditional_per_mille: u32,
    /// How many of the puts have attempts that may arrive late.
    pub late_per_mille: u32,
    /// Deletes of the client's own keys.
    pub deletes_per_mille: u32,
    /// How many operations are followed by a stale read at a random node.
    pub stale_reads_per_mille: u32,
    /// Requests that go to a random node.
    pub misrouted_per_mille: u32,
    /// Requests that omit the epoch.
    pub without_epoch_per_mille: u32,
    /// The minimum and maximum pause between operations, in milliseconds.
    pub pause_ms: (u64, u64),
}

impl Default for Mix {
    fn default() -> Self {
        Self {
            puts_per_mille: 500,
            conditional_per_mille: 250,
            late_per_mille: 0,
            deletes_per_mille: 50,
            stale_reads_per_mille: 150,
            misrouted_per_mille: 50,
            without_epoch_per_mille: 100,
            pause_ms: (0, 40),
        }
    }
}

/// The state that clients share.
#[derive(Clone)]
pub struct ClientParts {
    /// The network.
    pub net: Net,
    /// `host:port` of control nodes' client APIs.
    pub control: Vec<String>,
    /// Records operations.
    pub recorder: Recorder,
    /// Records panics.
    pub failures: Failures,
    /// The operation mix.
    pub mix: Mix,
}

/// A client that runs until it is stopped.
pub struct DataClient {
    host: Host,
    stop: Arc<AtomicBool>,
    ended: oneshot::Receiver<()>,
}

impl DataClient {
    /// Starts client `number` with the generator `chance`. `keys` are the shared keys and the client's own.
    #[must_use]
    pub fn start(number: u32, parts: &ClientParts, keys: Vec<PlacedKey>, rng: SharedRng) -> Self {
        let host = Host::new(&format!("c{number}"));
        let stop = Arc::new(AtomicBool::new(false));
        let (end, ended) = oneshot::channel();
        let (parts, at, stopped) = (parts.clone(), host.clone(), stop.clone());
        let failures = parts.failures.clone();
        let running = seeded(rng.bits(), async move {
            let mut client = Client::new(number, parts, at, rng);
            while !stopped.load(Ordering::Relaxed) {
                client.operate_once(&keys).await;
                if client.rng.per_mille(client.parts.mix.stale_reads_per_mille) {
                    client.read_stale_anywhere(&keys).await;
                }
            }
            // There is no receiver if the client was dropped rather than stopped.
            end.send(()).unwrap_or_default();
        });
        failures.spawn(&host, "the client", running);
        Self { host, stop, ended }
    }

    /// Returns the client's process. Don't kill it: its in-flight operation would be missing from the history.
    #[must_use]
    pub fn host(&self) -> &Host {
        &self.host
    }

    /// Stops the client after its in-flight operation, which takes a bounded time.
    pub async fn stop(self) {
        self.stop.store(true, Ordering::Relaxed);
        // An error means that the client panicked, which has already been recorded.
        self.ended.await.unwrap_or_default();
    }
}

/// Reads each of `keys` at its primary as client `number`, retrying until every read has succeeded.
///
/// # Errors
/// The keys that could not be read within `bound`, or the client's panic.
pub async fn read_all(
    number: u32,
    parts: &ClientParts,
    keys: Vec<PlacedKey>,
    rng: SharedRng,
    bound: Duration,
) -> Result<(), String> {
    let host = Host::new(&format!("c{number}"));
    let (mut parts, at) = (parts.clone(), host.clone());
    parts.mix = Mix { misrouted_per_mille: 0, without_epoch_per_mille: 0, ..parts.mix };
    let reading = host.spawn(seeded(rng.bits(), async move {
        let mut client = Client::new(number, parts, at, rng);
        let until = Instant::now() + bound;
        let mut left = keys;
        while !left.is_empty() && Instant::now() < until {
            let mut unread = Vec::new();
            for key in left {
                if !client.read(&key).await {
                    unread.push(key);
                }
            }
            left = unread;
            if !left.is_empty() {
                tokio::time::sleep(PAUSE).await;
            }
        }
        left
    }));
    match reading.await {
        Ok(left) if left.is_empty() => Ok(()),
        Ok(left) => Err(format!("not answered within {bound:?}: {left:?}")),
        Err(error) => Err(error.to_string()),
    }
}

/// A client that sends requests for one key to the nodes that its caller names. It never contacts a control node.
pub struct DirectClient {
    client: Client,
    key: PlacedKey,
    shard: ShardId,
}

impl DirectClient {
    /// Creates client `number` for a key that is now in `shard`.
    #[must_use]
    pub fn new(number: u32, parts: &ClientParts, key: PlacedKey, shard: ShardId, rng: SharedRng) -> Self {
        let host = Host::new(&format!("c{number}"));
        Self { client: Client::without_control(number, parts.clone(), host, rng), key, shard }
    }

    /// Writes the key at a node. Returns whether the write was acknowledged.
    pub async fn write(&mut self, at: &NodeAddr) -> bool {
        let value = self.client.next_value();
        self.client.write_at(&self.key, Some(value), None, &Target::new(at, self.shard)).await
    }

    /// Reads the key at a node. Returns whether the read succeeded.
    pub async fn read(&mut self, at: &NodeAddr) -> bool {
        self.client.read_at(&self.key, &Target::new(at, self.shard)).await
    }

    /// Like [`DirectClient::read`], but the read may be stale.
    pub async fn read_stale(&mut self, at: &NodeAddr) -> bool {
        self.client.read_stale_at(&self.key, &Target::new(at, self.shard)).await
    }
}

struct Client {
    number: u32,
    parts: ClientParts,
    host: Host,
    rng: SharedRng,
    control: Option<ControlClient>,
    map: MapCache,
    /// The node that the last rejection named.
    hint: Option<Target>,
    written: u64,
    /// The stamp in the last reply for each key.
    stamps: BTreeMap<PlacedKey, Position>,
    late: late::LateWrites,
}

/// The node to send a request to, and the shard and epoch to send.
#[derive(Clone, Debug)]
struct Target {
    node: NodeId,
    addr: String,
    shard: ShardId,
    epoch: Option<Epoch>,
}

impl Target {
    fn new(at: &NodeAddr, shard: ShardId) -> Self {
        Self { node: at.node.clone(), addr: at.addr.clone(), shard, epoch: None }
    }

    fn message(&self, key: &PlacedKey, act: Act, sender: Sender) -> Bytes {
        let Self { node, shard, epoch, .. } = self.clone();
        encode(&Message::Client {
            to: node,
            shard,
            epoch,
            key: key.key.to_string(),
            act,
            sender,
            timeout_ms: TIMEOUT_MS,
        })
    }
}

impl Client {
    fn new(number: u32, parts: ClientParts, host: Host, rng: SharedRng) -> Self {
        let options = ControlOptions::new(parts.control.clone());
        let control = ControlClient::over(options, parts.net.exchange(&host)).ok();
        Self { control, ..Self::without_control(number, parts, host, rng) }
    }

    fn without_control(number: u32, parts: ClientParts, host: Host, rng: SharedRng) -> Self {
        Self {
            number,
            parts,
            host,
            rng,
            control: None,
            map: MapCache::new(),
            hint: None,
            written: 0,
            stamps: BTreeMap::new(),
            late: late::LateWrites::default(),
        }
    }

    fn next_value(&mut self) -> String {
        self.written += 1;
        format!("{}.{}", self.number, self.written)
    }

    async fn operate_once(&mut self, keys: &[PlacedKey]) {
        let (low, high) = self.parts.mix.pause_ms;
        tokio::time::sleep(Duration::from_millis(self.rng.between(low, high))).await;
        let mix = self.parts.mix;
        let draw = self.rng.between(0, 999);
        let own: Vec<PlacedKey> = keys.iter().filter(|key| key.owner == Some(self.number)).cloned().collect();
        let puts = u64::from(mix.puts_per_mille);
        let writable = |key: &&PlacedKey| key.owner.is_none_or(|owner| owner == self.number);
        let picked = if draw < puts {
            let writable: Vec<PlacedKey> = keys.iter().filter(writable).cloned().collect();
            self.rng.pick(&writable).cloned()
        } else if draw < puts + u64::from(mix.deletes_per_mille) {
            self.rng.pick(&own).cloned()
        } else {
            self.rng.pick(keys).cloned()
        };
        let Some(key) = picked else { return };
        if draw < puts {
            let value = self.next_value();
            let if_stamp = self.choose_condition(&key).await;
            if mix.late_per_mille > 0 && self.rng.per_mille(mix.late_per_mille) {
                self.put_with_late_attempts(&key, value, if_stamp).await;
            } else {
                self.write(&key, Some(value), if_stamp).await;
            }
        } else if draw < puts + u64::from(mix.deletes_per_mille) {
            self.write(&key, None, None).await;
        } else {
            self.read(&key).await;
        }
    }

    /// Returns the condition of the next put, if it gets one.
    async fn choose_condition(&mut self, key: &PlacedKey) -> Option<Position> {
        if key.owner.is_some() || !self.rng.per_mille(self.parts.mix.conditional_per_mille) {
            return None;
        }
        // Other clients have usually replaced an older stamp, so few conditions would hold without this read.
        if self.rng.per_mille(500) {
            self.read(key).await;
        }
        self.stamps.get(key).copied()
    }

    async fn write(&mut self, key: &PlacedKey, value: Option<String>, if_stamp: Option<Position>) {
        let Some(target) = self.target(key).await else { return };
        self.write_at(key, value, if_stamp, &target).await;
    }

    /// Writes a key and records the outcome. Returns whether the write was acknowledged.
    async fn write_at(
        &mut self,
        key: &PlacedKey,
        value: Option<String>,
        if_stamp: Option<Position>,
        target: &Target,
    ) -> bool {
        let act = match (value.clone(), if_stamp) {
            (Some(value), Some(stamp)) => Act::PutIf(value, stamp),
            (Some(value), None) => Act::Put(value),
            (None, _) => Act::Delete,
        };
        let call = self.parts.recorder.call();
        let (reply, by) = (self.request(key, act, target).await, target.node.clone());
        self.learn(target.shard, &reply).await;
        let outcome = match reply {
            Ok(Reply::Written(position)) => WriteOutcome::Acknowledged { by, position },
            Ok(Reply::ConditionFailed(_)) if if_stamp.is_some() => WriteOutcome::ConditionFailed,
            Ok(Reply::Refused { .. }) | Err(CallError::Refused) => WriteOutcome::NotDone,
            Ok(Reply::Unknown) | Err(CallError::Broken) => WriteOutcome::Unknown,
            Ok(other) => panic!("{by} answered a write with {other:?}"),
        };
        let is_acknowledged = matches!(outcome, WriteOutcome::Acknowledged { .. });
        self.parts.recorder.returned(self.number, call, key, if_stamp, Recorded::Write { value, outcome });
        is_acknowledged
    }

    /// Reads a key and records the result. Returns whether the read succeeded.
    async fn read(&mut self, key: &PlacedKey) -> bool {
        let Some(target) = self.target(key).await else { return false };
        self.read_at(key, &target).await
    }

    async fn read_at(&mut self, key: &PlacedKey, target: &Target) -> bool {
        let call = self.parts.recorder.call();
        let reply = self.request(key, Act::Get, target).await;
        self.learn(target.shard, &reply).await;
        let found = found(reply, target.node.clone());
        let answered = found.is_some();
        self.parts.recorder.returned(self.number, call, key, None, Recorded::Read(found));
        answered
    }

    /// Sends a stale read of a random key to a random node, which need not have a copy.
    async fn read_stale_anywhere(&mut self, keys: &[PlacedKey]) {
        let Some(map) = self.map.get() else { return };
        let nodes = map.nodes().filter_map(|node| Some((node.id.clone(), node.addr()?.to_owned())));
        let targets: Vec<NodeAddr> = nodes.map(|(node, addr)| NodeAddr { node, addr }).collect();
        if let (Some(key), Some(target)) = (self.rng.pick(keys), self.rng.pick(&targets)) {
            self.read_stale_at(key, &Target::new(target, map.shard_of_key(&key.key))).await;
        }
    }

    async fn read_stale_at(&mut self, key: &PlacedKey, target: &Target) -> bool {
        let call = self.parts.recorder.call();
        let reply = self.request(key, Act::GetStale, target).await;
        let Some(found) = found(reply, target.node.clone()) else { return false };
        self.parts.recorder.stale_read_returned(self.number, call, key, found);
        true
    }

    async fn request(&mut self, key: &PlacedKey, act: Act, target: &Target) -> Result<Reply, CallError> {
        self.request_from(key, act, target, Sender::default()).await
    }

    /// Sends one request, and remembers the stamp in its reply. A timeout counts as a broken connection.
    async fn request_from(
        &mut self,
        key: &PlacedKey,
        act: Act,
        target: &Target,
        sender: Sender,
    ) -> Result<Reply, CallError> {
        let message = target.message(key, act, sender);
        let pending = self.parts.net.ask_data(&self.host, &target.addr, Repeatable::No, message);
        let response = tokio::time::timeout(Duration::from_millis(TIMEOUT_MS), pending).await;
        let reply =
            decode(&response.unwrap_or(Err(CallError::Broken))?).expect("a node's reply can be decoded");
        if let Reply::Written(stamp) | Reply::Read { position: Some(stamp), .. } = reply {
            self.stamps.insert(key.clone(), stamp);
        }
        Ok(reply)
    }

    /// Updates the routing after a rejection or a timeout.
    async fn learn(&mut self, shard: ShardId, reply: &Result<Reply, CallError>) {
        match reply {
            Ok(Reply::Refused { epoch, primary: Some((node, addr)) }) if self.rng.per_mille(500) => {
                self.hint = Some(Target { node: node.clone(), addr: addr.clone(), shard, epoch: *epoch });
            }
            Ok(Reply::Refused { .. } | Reply::Unknown) | Err(_) => self.refresh().await,
            Ok(_) => {}
        }
    }

    /// Chooses the node for the next request. Returns `None` if there is no map, or the map has no primary.
    async fn target(&mut self, key: &PlacedKey) -> Option<Target> {
        if self.map.get().is_none() {
            self.refresh().await;
        }
        let map = self.map.get()?;
        let shard = map.shard_of_key(&key.key);
        if let Some(target) = self.hint.take().filter(|target| target.shard == shard) {
            return Some(target);
        }
        let row = map.shard(shard)?;
        let mix = self.parts.mix;
        let named = if self.rng.per_mille(mix.misrouted_per_mille) {
            let nodes: Vec<NodeId> = map.nodes().map(|node| node.id.clone()).collect();
            self.rng.pick(&nodes).cloned()
        } else {
            row.primary().map(|primary| primary.id.clone())
        };
        let epoch = (!self.rng.per_mille(mix.without_epoch_per_mille)).then_some(row.epoch);
        let at = named.and_then(|node| Some((map.node(&node)?.addr()?.to_owned(), node)));
        let Some((addr, node)) = at else {
            self.refresh().await;
            return None;
        };
        Some(Target { node, addr, shard, epoch })
    }

    /// Fetches the map from a random control node, which may be stale.
    async fn refresh(&mut self) {
        let Some(control) = &self.control else { return };
        let at = usize::try_from(self.rng.between(0, control.coordinators() as u64 - 1)).unwrap_or(0);
        let call = Call::get("/v1/map").query("consistency", "stale").at(at).within(MAP_MS.0, MAP_MS.1);
        if let Ok(answered) = control.send::<FullShardMap>(&call).await {
            self.map.install_full(answered.body);
        }
    }
}

/// Returns the result of a read at the node `by`, or `None` if the read failed.
fn found(reply: Result<Reply, CallError>, by: NodeId) -> Option<Found> {
    match reply {
        Ok(Reply::Read { epoch, position, value }) => Some(Found { by, epoch, position, value }),
        Ok(Reply::Refused { .. } | Reply::Unknown) | Err(_) => None,
        Ok(other) => panic!("{by} answered a read with {other:?}"),
    }
}
