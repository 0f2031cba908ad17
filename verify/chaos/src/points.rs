//! Clients that write and read vectors (*points*) at random data nodes, and record the responses for the checkers.
//!
//! Each round uses new keys, which keeps each key's history small. A point's first component is its value, which is
//! unique to the write.
//!
//! At sidecars, a quarter of the writes are deletes, and half of the reads look the key up in the program's index. Those queries
//! are ordinary reads in the history, so an index that misses an acknowledged write or delete breaks linearizability.
//!
//! The clients also check the epoch of each response. An old primary may finish a request that it received before its successor
//! served. But a request that starts after a newer epoch has served must not be served under an older epoch. The halves of
//! a split have their own epochs, so this check only compares keys that are certainly in one shard.

mod writes;

use std::sync::Arc;
use std::sync::atomic::{AtomicU32, AtomicU64, Ordering};
use std::time::Duration;

use ruvector_cluster_check::data::OLD_EPOCH;
use ruvector_cluster_check::history::{DataAct, DataOp, Event, Span};
use ruvector_cluster_protocol::ids::{Epoch, ShardId};
use ruvector_cluster_witness::requests::Kind;
use ruvector_cluster_witness::vectors::read_result;
use ruvector_cluster_witness::workload::{Pace, Workload};
use ruvector_cluster_witness::writer::Writer;
use ruvector_cluster_witness::{HistoryRecorder, SharedRng};
use serde_json::Value;
use tokio::time::Instant;

use crate::dialect::{DIMENSIONS, DataClient, Dialect};
use crate::keys::{Depths, KEYS, keys_of};
use crate::vectors::Reachable;
use ruvector_cluster_witness::recorder::Recorder;

/// Number of concurrent clients.
const CLIENTS: u32 = 4;
/// The longest pause between two operations.
const PAUSE_MS: u64 = 40;
/// After all faults are healed, every key must be readable at every data node within this time.
const TIMEOUT: Duration = Duration::from_secs(60);
const RETRY: Duration = Duration::from_millis(200);

/// A client's operation on one key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Operation {
    Write,
    Delete,
    Get,
    /// A lookup in a sidecar's index.
    Query,
}

impl Operation {
    /// Returns its name in the summary.
    fn name(self) -> &'static str {
        match self {
            Self::Write => "vector write",
            Self::Delete => "vector delete",
            Self::Get => "vector read",
            Self::Query => "index lookup",
        }
    }
}

/// One operation of a client.
#[derive(Clone, Copy)]
struct Request<'a> {
    process: u32,
    operation: Operation,
    addr: &'a str,
    /// The key's number.
    key: usize,
}

/// The shared state of one round's clients. Each client has a clone.
#[derive(Clone)]
pub(crate) struct Points {
    client: DataClient,
    nodes: Arc<Reachable>,
    keys: Arc<Vec<(String, ShardId)>>,
    value: Arc<AtomicU32>,
    /// The highest epoch in any response so far, by key.
    epochs: Arc<Vec<AtomicU64>>,
    depths: Depths,
    recorder: Recorder,
    rng: SharedRng,
}

impl Points {
    /// Creates the shared state without starting any client.
    pub(crate) fn new(
        client: DataClient,
        nodes: Reachable,
        depths: Depths,
        round: u32,
        recorder: &Recorder,
        rng: SharedRng,
    ) -> Self {
        Self {
            client,
            nodes: Arc::new(nodes),
            keys: Arc::new(keys_of(round)),
            value: Arc::default(),
            epochs: Arc::new((0..KEYS).map(|_| AtomicU64::new(0)).collect()),
            depths,
            recorder: recorder.clone(),
            rng,
        }
    }

    /// Adds the clients to `workload`. Every second one gives its writes identities.
    pub(crate) fn start(&self, rng: &SharedRng, workload: &mut Workload) {
        for process in 1..=CLIENTS {
            let (client, rng) = (self.clone(), rng.fork());
            let mut writer = process.is_multiple_of(2).then(|| Writer::new(rng.bits()));
            workload.spawn(Pace::RandomPause(rng.clone(), 0, PAUSE_MS), async move |mut turns| {
                while turns.next().await.is_some() {
                    let addr = rng.pick(&client.nodes.addrs).cloned().unwrap_or_default();
                    let key = rng.between(0, KEYS as u64 - 1) as usize;
                    let kind = if rng.per_mille(500) { Kind::Write } else { Kind::Read };
                    // A request may fail during a fault. The history records its outcome.
                    let sent = client.send_as(process, writer.as_mut(), kind, &addr, key).await;
                    let has_failed_attempt =
                        sent.is_err() || writer.as_ref().is_some_and(Writer::has_retried);
                    if kind == Kind::Write && has_failed_attempt {
                        // The failed attempt may still arrive. That shows only if it has a newer write to undo.
                        client.send_as(process, writer.as_mut(), kind, &addr, key).await.ok();
                    }
                }
                Ok(())
            });
        }
    }

    /// Writes a key if `kind` is a write, and otherwise reads it. Sends one request without an identity, and records the result.
    ///
    /// # Errors
    /// Why the request failed.
    pub(crate) async fn send(&self, process: u32, kind: Kind, addr: &str, key: usize) -> Result<(), String> {
        self.send_as(process, None, kind, addr, key).await
    }

    /// Like [`Self::send`], but a `writer` chooses its own nodes for a write, and retries it.
    async fn send_as(
        &self,
        process: u32,
        writer: Option<&mut Writer>,
        kind: Kind,
        addr: &str,
        key: usize,
    ) -> Result<(), String> {
        let (name, shard) = &self.keys[key];
        let before: Vec<u64> = self.epochs.iter().map(|epoch| epoch.load(Ordering::SeqCst)).collect();
        let operation = self.pick_operation(kind);
        let request = Request { process, operation, addr, key };
        let epoch = match (kind, writer) {
            (Kind::Write, Some(writer)) => self.write_with_retries(request, writer).await?,
            (Kind::Write, None) => self.write_once(request).await?,
            _ => self.read(request).await?,
        };
        let Some(Epoch(epoch)) = epoch else { return Ok(()) };
        self.epochs[key].fetch_max(epoch, Ordering::SeqCst);
        let before = self.depths.together_with(key).map(|other| before[other]).max().unwrap_or(0);
        if epoch < before {
            let request = format!("{operation:?} of {name} in bootstrap shard {shard} at {addr}");
            let detail =
                format!("{request} was served under epoch {epoch}, but epoch {before} had already served");
            self.recorder.violation(OLD_EPOCH, detail);
        }
        Ok(())
    }

    fn pick_operation(&self, kind: Kind) -> Operation {
        let is_sidecar = self.client.dialect == Dialect::Sidecar;
        match kind {
            Kind::Write if is_sidecar && self.rng.per_mille(250) => Operation::Delete,
            Kind::Write => Operation::Write,
            _ if is_sidecar && self.rng.per_mille(500) => Operation::Query,
            _ => Operation::Get,
        }
    }

    fn record(&self, request: Request<'_>, call: Event, writer: Option<u64>, act: DataAct) {
        let (key, shard) = self.keys[request.key].clone();
        let span = Span::new(call, self.recorder.event());
        let op = DataOp { process: request.process, span, shard, key, writer, act };
        self.recorder.data_as(request.operation.name(), op);
    }

    async fn read(&self, request: Request<'_>) -> Result<Option<Epoch>, String> {
        let id = &self.keys[request.key].0;
        let call = self.recorder.event();
        let read = if request.operation == Operation::Query {
            self.client.query(request.addr, id).await
        } else {
            self.client.get(request.addr, id).await
        };
        let result = read.as_ref().ok().map(|(vector, _)| read_result(vector.as_ref().map(value_of), None));
        self.record(request, call, None, DataAct::Read(result));
        read.map(|(_, epoch)| epoch)
    }

    /// Reads every key at every data node. All nodes must be running.
    pub(crate) async fn read_back(&self) {
        let started = Instant::now();
        for addr in &self.nodes.addrs {
            for key in 0..KEYS {
                while self.send(0, Kind::Read, addr, key).await.is_err() {
                    if started.elapsed() > TIMEOUT {
                        let detail = format!("{} at {addr}", self.keys[key].0);
                        return self.recorder.violation("every data node serves every key", detail);
                    }
                    tokio::time::sleep(RETRY).await;
                }
            }
        }
    }
}

fn vector_of(value: u32) -> Vec<u32> {
    // Exact as a float below 2^24.
    (0..DIMENSIONS).map(|index| if index == 0 { value } else { 1 }).collect()
}

/// Extracts the value of a vector. A malformed vector, such as a mix of two writes, yields a value that was never written.
fn value_of(vector: &Value) -> String {
    let parts: Vec<f64> = vector.as_array().into_iter().flatten().filter_map(Value::as_f64).collect();
    match parts.split_first() {
        Some((value, rest)) if rest.len() + 1 == DIMENSIONS && rest.iter().all(|part| *part == 1.0) => {
            value.to_string()
        }
        _ => vector.to_string(),
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn only_a_well_formed_vector_has_a_value() {
        assert_eq!(value_of(&json!(vector_of(17))), "17");
        assert_eq!(value_of(&json!([17.0, 1.0, 1.0, 1.0])), "17");
        for mixed in [json!([17, 1, 2, 1]), json!([17, 1, 1]), json!(null)] {
            assert!(value_of(&mixed).parse::<u32>().is_err(), "{mixed}");
        }
    }
}
