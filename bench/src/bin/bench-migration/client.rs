//! Sends requests to the data nodes without retries, records their latency, and checks the results.

use anyhow::Result;
use ruvector_cluster_protocol::ids::Epoch;
use ruvector_cluster_security::Credentials;
use ruvector_cluster_witness::ledger::WriteResult;
use ruvector_cluster_witness::requests::{FailedAttempt, Kind, RequestLog, Sample};
use ruvector_cluster_witness::vectors::{Failure, Found, Response, SearchResults, VectorClient};
use serde::de::DeserializeOwned;
use serde_json::{Value, json};
use tokio::time::Instant;

use crate::keys::{KeyIndex, Keys};

/// Number of neighbours that a search requests.
pub(crate) const NEIGHBOURS: usize = 10;
/// The response header that names the node that served a read.
pub(crate) const SERVED_BY: &str = "x-served-by";

/// Which copies may serve a read.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Consistency {
    /// Only the primary.
    Linearizable,
    /// Any in-sync copy.
    Stale,
}

/// What a client may assume about the shards that it searches.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Shards {
    /// They have no index, and don't split.
    Fixed,
    /// They have an index, and each may split once. An index may miss a vector, so every second search is exact.
    IndexedAndSplitting,
}

/// Cheap to clone.
#[derive(Clone)]
pub(crate) struct DataClient {
    client: VectorClient,
    keys: std::sync::Arc<Keys>,
    log: RequestLog,
    shards: Shards,
}

impl DataClient {
    /// Creates a client that records its requests in `log`. It uses TLS and a token if it has `credentials`.
    pub(crate) fn new(
        keys: std::sync::Arc<Keys>,
        log: RequestLog,
        credentials: Option<&Credentials>,
    ) -> Result<Self> {
        Ok(Self { client: VectorClient::new(credentials)?, keys, log, shards: Shards::Fixed })
    }

    pub(crate) fn with_shards(self, shards: Shards) -> Self {
        Self { shards, ..self }
    }

    /// Sends a POST with `body`, or a GET without one, to the node at `addr`. The request is not recorded.
    pub(crate) async fn query<T: DeserializeOwned>(
        &self,
        addr: &str,
        path: &str,
        body: Option<&Value>,
    ) -> Result<T> {
        self.client.query(addr, path, body).await
    }

    pub(crate) fn keys(&self) -> &Keys {
        &self.keys
    }

    pub(crate) fn log(&self) -> &RequestLog {
        &self.log
    }

    /// Writes a batch of points for the initial load. The request is not recorded.
    pub(crate) async fn load(&self, addr: &str, keys: &[KeyIndex]) -> Result<(), String> {
        let points: Vec<Value> = keys.iter().map(|key| self.keys.point(*key, 1)).collect();
        self.client.write(addr, &points).await.map_err(|failure| failure.reason)?;
        for key in keys {
            self.keys.ledger.attempt(key);
            self.keys.ledger.settle(key, 1, WriteResult::Acknowledged);
        }
        Ok(())
    }

    /// Writes `version` of a key through the node at `addr`. Returns the outcome and the epoch.
    pub(crate) async fn write(
        &self,
        addr: &str,
        key: KeyIndex,
        version: u32,
    ) -> (WriteResult, Option<Epoch>) {
        let sent = Instant::now();
        let points = [self.keys.point(key, version)];
        let shard = self.keys.shard(key);
        let (written, epoch) = match self.client.write(addr, &points).await {
            Ok(epoch) => {
                self.log.record_success(Sample {
                    shard: Some(shard),
                    epoch,
                    ..Sample::new(Kind::Write, sent)
                });
                (WriteResult::Acknowledged, epoch)
            }
            Err(Failure { reason, outcome, .. }) => {
                self.log.record_failure(FailedAttempt::new(
                    Kind::Write,
                    addr,
                    sent,
                    &format!("shard {shard}: {reason}"),
                ));
                (outcome, None)
            }
        };
        self.keys.ledger.settle(&key, version, written);
        (written, epoch)
    }

    /// Reads a key through the node at `addr`. Returns the version found, if any, and the epoch, or `None` if the request failed.
    pub(crate) async fn fetch(&self, addr: &str, key: KeyIndex) -> Option<(Option<u32>, Option<Epoch>)> {
        let sent = Instant::now();
        let (name, shard) = (self.keys.name(key), self.keys.shard(key));
        match self.client.read(addr, name).await {
            Err(Failure { reason, .. }) => {
                self.log.record_failure(FailedAttempt::new(
                    Kind::Read,
                    addr,
                    sent,
                    &format!("shard {shard}: {reason}"),
                ));
                None
            }
            Ok(Response { body, epoch, .. }) => {
                self.log.record_success(Sample {
                    shard: Some(shard),
                    epoch,
                    ..Sample::new(Kind::Read, sent)
                });
                // A 404 counts as a response, but a wrong one, because every key was written.
                let found = serde_json::from_value::<Found>(body).ok();
                Some((found.and_then(|found| self.keys.version_of(key, &found.vector)), epoch))
            }
        }
    }

    /// Reads a key through the node at `addr`, and returns the node that the response names as its server. Neither parses the
    /// body nor records the request, so that a throughput measurement leaves the CPU to the nodes.
    pub(crate) async fn read_unrecorded(
        &self,
        addr: &str,
        key: KeyIndex,
        consistency: Consistency,
    ) -> Result<Option<String>> {
        let query = match consistency {
            Consistency::Linearizable => "",
            Consistency::Stale => "?consistency=stale",
        };
        let path = format!("/v1/vectors/{}{query}", self.keys.name(key));
        let (headers, _) = self.client.query_raw(addr, &path, None).await?;
        Ok(headers.get(SERVED_BY).and_then(|name| name.to_str().ok()).map(str::to_owned))
    }

    /// Reads a key that has a single writer, and checks the result.
    pub(crate) async fn read(&self, addr: &str, key: KeyIndex) {
        let before = self.keys.ledger.versions(&key).acknowledged;
        let Some((version, epoch)) = self.fetch(addr, key).await else { return };
        let versions = self.keys.ledger.versions(&key);
        if !version.is_some_and(|version| versions.allow(before, version)) {
            let (name, shard, sent) = (self.keys.name(key), self.keys.shard(key), versions.attempted);
            self.log.record_wrong(Kind::Read, &format!(
                "{name} of shard {shard} read at {addr}: version {version:?} under {epoch:?}; {before} was acknowledged before, \
                 {sent} was sent last"
            ));
        }
    }

    /// Searches for a key that never changes, and checks the result.
    pub(crate) async fn search(&self, addr: &str, key: KeyIndex) {
        let sent = Instant::now();
        let name = self.keys.name(key);
        let mut search = json!({"vector": self.keys.vector(key, 1), "k": NEIGHBOURS});
        let is_exact = self.shards == Shards::Fixed || key.is_multiple_of(2);
        if self.shards == Shards::IndexedAndSplitting {
            search["exact"] = is_exact.into();
        }
        match self.query(addr, "/v1/search", Some(&search)).await {
            Err(error) => {
                self.log.record_failure(FailedAttempt::new(Kind::Search, addr, sent, &format!("{error:#}")))
            }
            Ok(body) => {
                self.log.record_success(Sample::new(Kind::Search, sent));
                if let Some(wrong) = self.wrong_search(is_exact.then_some(name), body) {
                    self.log.record_wrong(Kind::Search, &format!("the search for {name} at {addr}: {wrong}"));
                }
            }
        }
    }

    /// Describes what is wrong with a search's response. `expected` is the nearest neighbour, if the search must find it.
    fn wrong_search(&self, expected: Option<&str>, body: Value) -> Option<String> {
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
        let max_shards = match self.shards {
            Shards::Fixed => self.keys.shards(),
            Shards::IndexedAndSplitting => self.keys.shards() * 2,
        };
        if !(self.keys.shards()..=max_shards).contains(&found.shards_searched) || ids.len() != NEIGHBOURS {
            return Some(format!("{} neighbours of {} shards", ids.len(), found.shards_searched));
        }
        (nearest != Some((expected?, true))).then(|| format!("the nearest is {nearest:?}"))
    }
}
