//! Sends requests to the data nodes without retries, records their latency, and checks the results.

use anyhow::Result;
use ruvector_cluster_protocol::ids::Epoch;
use ruvector_cluster_witness::ledger::Written;
use ruvector_cluster_witness::vectors::{Failure, Found, Kind, Response, SearchResults, VectorClient};
use serde_json::Value;

use crate::keys::{KeyIndex, Keys, point, vector_of, version_of};
use crate::record::{Records, Sample};

/// Number of neighbours that a search requests.
const NEIGHBOURS: usize = 10;

/// Cheap to clone.
#[derive(Clone)]
pub(crate) struct DataClient {
    client: VectorClient,
    keys: std::sync::Arc<Keys>,
    records: Records,
}

impl DataClient {
    /// Creates a client that records its requests in `records`.
    pub(crate) fn new(keys: std::sync::Arc<Keys>, records: Records) -> Result<Self> {
        Ok(Self { client: VectorClient::new(None)?, keys, records })
    }

    pub(crate) fn keys(&self) -> &Keys {
        &self.keys
    }

    pub(crate) fn records(&self) -> &Records {
        &self.records
    }

    /// Writes a batch of points for the initial load. The request is not recorded.
    pub(crate) async fn load(&self, addr: &str, keys: &[KeyIndex]) -> Result<(), String> {
        let points: Vec<Value> = keys.iter().map(|key| point(self.keys.name(*key), 1)).collect();
        self.client.write(addr, &points).await.map_err(|failure| failure.reason)?;
        for key in keys {
            self.keys.ledger.attempt(key);
            self.keys.ledger.settle(key, 1, Written::Yes);
        }
        Ok(())
    }

    /// Writes `version` of a key through the node at `addr`. Returns the outcome and the epoch.
    pub(crate) async fn write(&self, addr: &str, key: KeyIndex, version: u32) -> (Written, Option<Epoch>) {
        let called = self.records.now();
        let points = [point(self.keys.name(key), version)];
        let shard = Some(self.keys.shard(key));
        let (written, epoch) = match self.client.write(addr, &points).await {
            Ok(epoch) => {
                let returned = self.records.now();
                self.records.answered(Sample { kind: Kind::Write, shard, called, returned, epoch });
                (Written::Yes, epoch)
            }
            Err(Failure { reason, outcome }) => {
                self.records.failed(Kind::Write, shard, called, &format!("{addr}: {reason}"));
                (outcome, None)
            }
        };
        self.keys.ledger.settle(&key, version, written);
        (written, epoch)
    }

    /// Reads a key through the node at `addr`. Returns the version found, if any, and the epoch, or `None` if the request failed.
    pub(crate) async fn fetch(&self, addr: &str, key: KeyIndex) -> Option<(Option<u32>, Option<Epoch>)> {
        let called = self.records.now();
        let (name, shard) = (self.keys.name(key), Some(self.keys.shard(key)));
        match self.client.read(addr, name).await {
            Err(Failure { reason, .. }) => {
                self.records.failed(Kind::Read, shard, called, &format!("{addr}: {reason}"));
                None
            }
            Ok(Response { body, epoch, .. }) => {
                let returned = self.records.now();
                self.records.answered(Sample { kind: Kind::Read, shard, called, returned, epoch });
                // A 404 counts as a response, but a wrong one, because every key was written.
                let found = serde_json::from_value::<Found>(body).ok();
                Some((found.and_then(|found| version_of(name, &found.vector)), epoch))
            }
        }
    }

    /// Reads a key that has a single writer, and checks the result.
    pub(crate) async fn read(&self, addr: &str, key: KeyIndex) {
        let before = self.keys.ledger.versions(&key).acknowledged;
        let Some((version, epoch)) = self.fetch(addr, key).await else { return };
        let versions = self.keys.ledger.versions(&key);
        if !version.is_some_and(|version| versions.allow(before, version)) {
            let (name, shard, sent) = (self.keys.name(key), self.keys.shard(key), versions.attempted);
            self.records.stale(format!(
                "{name} of shard {shard} read at {addr}: version {version:?} under {epoch:?}; {before} was acknowledged before, \
                 {sent} was sent last"
            ));
        }
    }

    /// Searches for a key that never changes, and checks the result.
    pub(crate) async fn search(&self, addr: &str, key: KeyIndex) {
        let called = self.records.now();
        let name = self.keys.name(key);
        match self.client.search(addr, &vector_of(name, 1), NEIGHBOURS).await {
            Err(Failure { reason, .. }) => {
                self.records.failed(Kind::Search, None, called, &format!("{addr}: {reason}"));
            }
            Ok(Response { body, epoch, .. }) => {
                let returned = self.records.now();
                self.records.answered(Sample { kind: Kind::Search, shard: None, called, returned, epoch });
                if let Some(wrong) = self.wrong_search(name, body) {
                    self.records.wrong_search(format!("the search for {name} at {addr}: {wrong}"));
                }
            }
        }
    }

    fn wrong_search(&self, name: &str, body: Value) -> Option<String> {
        let found: SearchResults = match serde_json::from_value(body) {
            Ok(found) => found,
            Err(error) => return Some(error.to_string()),
        };
        let mut ids: Vec<&str> = found.results.iter().map(|neighbour| neighbour.id.as_str()).collect();
        ids.sort_unstable();
        let twice = ids.windows(2).find(|pair| pair[0] == pair[1]);
        let nearest = found.results.first().map(|nearest| (nearest.id.as_str(), nearest.score.abs() < 1e-3));
        if let Some(twice) = twice {
            return Some(format!("{} was found twice", twice[0]));
        }
        if found.shards_searched != self.keys.shards() || ids.len() != NEIGHBOURS {
            return Some(format!("{} neighbours of {} shards", ids.len(), found.shards_searched));
        }
        (nearest != Some((name, true))).then(|| format!("the nearest is {nearest:?}"))
    }
}
