//! Gateways that read and write through an alias, and the checks of their responses.
//!
//! A gateway often uses a target that the alias had before, as one that is cut off from the control nodes would. It sends such
//! requests to any copy. Two rules hold:
//!
//! 1. A request that starts after a switch has settled is not served by the old target.
//! 2. An acknowledged write stays in its collection until that is purged.
//!
//! In a partitioned collection, some writes go to the shard that a client without partitions would choose. If a wrong shard
//! acknowledged such a write, that would break rule 2.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use ruvector_cluster_check::Violation;
use ruvector_cluster_protocol::control::{Call, ControlClient, ControlOptions};
use ruvector_cluster_protocol::hashing::shard_of_key;
use ruvector_cluster_protocol::ids::{CollectionId, ShardId};
use ruvector_cluster_protocol::map::MapCache;
use ruvector_cluster_protocol::wire::FullShardMap;
use ruvector_cluster_witness::SharedRng;
use tokio::time::timeout;

use crate::data::client::ClientParts;
use crate::data::message::{Act, Message, Name, Reply, decode, encode};
use crate::host::Host;
use crate::net::Repeatable;

/// The alias that the gateways use.
pub(crate) const ALIAS: &str = "live";
/// Rule 1.
const FENCED: &str = "a settled alias is not served by its old target";
/// Rule 2.
const KEPT: &str = "a collection keeps its acknowledged writes";
const REQUEST_TIMEOUT: Duration = Duration::from_secs(3);
/// How many of its last writes a collection is checked for.
const CHECKED_WRITES: usize = 20;

/// Counts of what happened to collections.
#[derive(Clone, Copy, Debug, Default)]
pub struct CollectionCounts {
    /// Switches of the alias that settled.
    pub switches: u64,
    /// Requests that were served under the alias.
    pub served: u64,
    /// Requests that went to the old target of a settled switch.
    pub outdated: u64,
}

/// What the gateways and the operator have seen. Clones share it.
#[derive(Clone, Default)]
pub(crate) struct AliasHistory(Arc<Mutex<History>>);

#[derive(Default)]
struct History {
    /// The old targets of the switches that have settled.
    replaced: BTreeSet<CollectionId>,
    /// The keys, each with its shard before any cut.
    acknowledged: BTreeMap<CollectionId, Vec<(ShardId, String)>>,
    counts: CollectionCounts,
    violations: Vec<Violation>,
}

impl AliasHistory {
    fn lock(&self) -> MutexGuard<'_, History> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Records that the switch away from `old` has settled.
    pub(crate) fn settled(&self, old: CollectionId) {
        let mut history = self.lock();
        history.replaced.insert(old);
        history.counts.switches += 1;
    }

    pub(crate) fn counts(&self) -> CollectionCounts {
        self.lock().counts
    }

    pub(crate) fn violations(&self) -> Vec<Violation> {
        self.lock().violations.clone()
    }
}

/// A gateway. It has one request in flight.
pub(crate) struct Gateway {
    host: Host,
    parts: ClientParts,
    control: ControlClient,
    rng: SharedRng,
    history: AliasHistory,
    map: MapCache,
    /// The targets that the alias has had in this gateway's maps, oldest first.
    targets: Vec<Name>,
}

impl Gateway {
    /// Call this in a seeded task, since the control client picks a node at random.
    pub(crate) fn new(name: &str, parts: ClientParts, history: AliasHistory, rng: SharedRng) -> Self {
        let host = Host::new(name);
        let control =
            ControlClient::over(ControlOptions::new(parts.control.clone()), parts.net.exchange(&host))
                .expect("the addresses of simulated control nodes are valid");
        Self { host, parts, control, rng, history, map: MapCache::new(), targets: Vec::new() }
    }

    /// Sends requests until the future is dropped.
    pub(crate) async fn run(mut self) {
        loop {
            self.rng.wait_ms(0, 60).await;
            let is_outdated = self.rng.per_mille(400);
            let target = self.targets.iter().rev().nth(usize::from(is_outdated)).cloned();
            let is_served = match target {
                Some(name) => self.operate(name).await,
                None => false,
            };
            if !is_served && self.rng.per_mille(300) {
                self.refresh().await;
            }
        }
    }

    /// Writes a new key under the alias, and records it. Retries until that succeeds.
    pub(crate) async fn write(&mut self) {
        loop {
            self.refresh().await;
            let key = self.new_key();
            if let Some(name) = self.targets.last().cloned()
                && self.request(&name, &key, Act::Put(key.clone())).await.is_some()
            {
                return;
            }
            self.rng.wait_ms(50, 100).await;
        }
    }

    /// Checks the last writes of `collection`, which has the alias. Retries each read until it succeeds.
    pub(crate) async fn read_back(&mut self, collection: CollectionId, is_lost: impl Fn(ShardId) -> bool) {
        let written = self.history.lock().acknowledged.get(&collection).cloned().unwrap_or_default();
        for (_, key) in written.into_iter().rev().filter(|(shard, _)| !is_lost(*shard)).take(CHECKED_WRITES) {
            let value = loop {
                if let Some(name) = self.targets.last().filter(|name| name.collection == collection)
                    && let Some(Reply::Read { value, .. }) = self.request(name, &key, Act::Get).await
                {
                    break value;
                }
                self.rng.wait_ms(10, 100).await;
                self.refresh().await;
            };
            if value.as_ref() != Some(&key) {
                let detail = format!("key {key} of collection {collection} has {value:?}");
                self.history.lock().violations.push(Violation { rule: KEPT, detail });
            }
        }
    }

    /// Returns a key that suits any collection. With partitions, more than half of the keys are in the same one.
    fn new_key(&self) -> String {
        let bits = self.rng.bits();
        format!("t{}/{bits:x}", (bits % 16).saturating_sub(8))
    }

    /// Reads or writes a new key. Returns whether the request was served.
    async fn operate(&self, name: Name) -> bool {
        let key = self.new_key();
        let act = if self.rng.per_mille(500) { Act::Put(key.clone()) } else { Act::Get };
        self.request(&name, &key, act).await.is_some()
    }

    /// Sends a request to one of the shard's copies, mostly the primary. Returns the reply if the request was served.
    async fn request(&self, name: &Name, key: &str, act: Act) -> Option<Reply> {
        let (origin, shard, to, addr) = {
            let map = self.map.get()?;
            let collection = map.collection_by_id(name.collection)?;
            let num_shards = collection.record?.num_shards;
            let first_shard = |hashed: &str| ShardId(name.collection.0 + shard_of_key(hashed, num_shards).0);
            let partition = collection.separator().and_then(|separator| separator.partition_of(key).ok());
            let ignores_partitions = partition.is_some() && self.rng.per_mille(150);
            let shard = if ignores_partitions && act != Act::Get {
                first_shard(key)
            } else {
                collection.shard_of_key(key)
            };
            let row = collection.shards().find(|row| row.id == shard)?;
            let replicas: Vec<_> = row.replicas().filter(|_| self.rng.per_mille(150)).collect();
            let node = replicas.into_iter().next().or(row.primary())?;
            (first_shard(partition.unwrap_or(key)), shard, node.id.clone(), node.addr()?.to_owned())
        };
        let is_replaced = self.history.lock().replaced.contains(&name.collection);
        self.history.lock().counts.outdated += u64::from(is_replaced);
        let message = Message::Named { to: to.clone(), name: name.clone(), shard, key: key.to_owned(), act };
        let pending = self.parts.net.ask_data(&self.host, &addr, Repeatable::No, encode(&message));
        let reply =
            decode(&timeout(REQUEST_TIMEOUT, pending).await.ok()?.ok()?).expect("a reply can be decoded");
        let mut history = self.history.lock();
        match reply {
            Reply::Written(_) => {
                history.acknowledged.entry(name.collection).or_default().push((origin, key.to_owned()))
            }
            Reply::Read { .. } => {}
            _ => return None,
        }
        history.counts.served += 1;
        if is_replaced {
            let detail = format!("{to} served shard {shard} under {name:?}: {reply:?}");
            history.violations.push(Violation { rule: FENCED, detail });
        }
        Some(reply)
    }

    /// Fetches the map from a random control node, which may be stale.
    async fn refresh(&mut self) {
        let at = usize::try_from(self.rng.between(0, self.control.coordinators() as u64 - 1)).unwrap_or(0);
        let call = Call::get("/v1/map").query("consistency", "stale").at(at).within(500, 2_000);
        let Ok(answered) = self.control.send::<FullShardMap>(&call).await else { return };
        self.map.install_full(answered.body);
        let Some(map) = self.map.get() else { return };
        if let Some(record) = map.collection(ALIAS).and_then(|view| view.record) {
            self.targets.retain(|known| known.collection != record.id);
            self.targets.push(Name {
                collection: record.id,
                name: ALIAS.to_owned(),
                revision: record.revision,
            });
        }
    }
}
