//! Clients that write and read points at random `vector-node`s, and record the responses for the checkers.
//!
//! Each round ("stretch") uses new keys, which keeps each key's history small. A point's first component is its value, which is
//! unique to the write. Responses include neither a position nor the primary; the checker used here needs neither.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU32, Ordering};
use std::time::Duration;

use anyhow::Result;
use reqwest::StatusCode;
use ruvector_cluster_check::history::{DataAct, DataOp, DataRead, DataWriteOutcome, Span};
use ruvector_cluster_protocol::hashing::shard_of_key;
use ruvector_cluster_protocol::ids::{Epoch, NodeId, Position, ShardId};
use ruvector_cluster_security::{Https, NodeKind, send};
use ruvector_cluster_witness::{Chance, TakesDown};
use serde_json::{Value, json};
use tokio::task::JoinSet;
use tokio::time::Instant;

use crate::record::Recorder;

/// Components of a vector.
pub(crate) const DIMENSIONS: usize = 4;
/// Number of keys per round.
const KEYS: usize = 48;
/// Number of concurrent clients.
const CLIENTS: u32 = 4;
/// Longer than a data node holds a request.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(15);
/// The longest pause between two operations.
const PAUSE_MS: u64 = 40;
/// After all faults are healed, every key must be readable at every data node within this time.
const PATIENCE: Duration = Duration::from_secs(60);
const RETRY: Duration = Duration::from_millis(200);

/// The shared state of one round's clients. Each client has a clone.
#[derive(Clone)]
pub(crate) struct Points {
    http: reqwest::Client,
    tls: Option<Https>,
    addrs: Arc<Vec<String>>,
    keys: Arc<Vec<(String, ShardId)>>,
    value: Arc<AtomicU32>,
    recorder: Recorder,
    any: NodeId,
}

impl Points {
    /// Creates the shared state without starting any client.
    ///
    /// # Errors
    /// When the HTTP client can't be set up.
    pub(crate) fn new(addrs: Vec<String>, shards: u32, stretch: u32, recorder: &Recorder) -> Result<Self> {
        let http = reqwest::Client::builder().no_proxy().retry(reqwest::retry::never()).build()?;
        let key = |n: usize| {
            let key = format!("s{stretch}-{n}");
            let shard = shard_of_key(&key, shards);
            (key, shard)
        };
        Ok(Self {
            http,
            tls: crate::secure::https(NodeKind::Data),
            addrs: Arc::new(addrs),
            keys: Arc::new((0..KEYS).map(key).collect()),
            value: Arc::default(),
            recorder: recorder.clone(),
            any: NodeId::new("any")?,
        })
    }

    /// Spawns the clients, which run until `stop` is set.
    pub(crate) fn start(&self, chance: &Chance, stop: &Arc<AtomicBool>, tasks: &mut JoinSet<()>) {
        for process in 1..=CLIENTS {
            let (client, chance, stop) = (self.clone(), chance.fork(), stop.clone());
            tasks.spawn(async move {
                while !stop.load(Ordering::Relaxed) {
                    let addr = chance.pick(&client.addrs).cloned().unwrap_or_default();
                    let key = chance.between(0, KEYS as u64 - 1) as usize;
                    if chance.per_mille(500) {
                        client.write(process, &addr, key).await;
                    } else {
                        client.read(process, &addr, key).await;
                    }
                    chance.wait_ms(0, PAUSE_MS).await;
                }
            });
        }
    }

    fn push(&self, process: u32, span: Span, key: usize, act: DataAct) {
        let (key, shard) = self.keys[key].clone();
        self.recorder.data(DataOp { process, span, shard, key, act });
    }

    async fn write(&self, process: u32, addr: &str, key: usize) {
        let value = self.value.fetch_add(1, Ordering::Relaxed) + 1;
        let point = json!({ "id": self.keys[key].0, "vector": vector_of(value) });
        let call = self.recorder.event();
        let asked = self.http.post(format!("http://{addr}/v1/vectors")).json(&json!({ "points": [point] }));
        let outcome = match answered(self.tls.as_ref(), asked).await {
            Ok((StatusCode::OK, body)) if body["written"] == 1 => DataWriteOutcome::Acknowledged {
                by: self.any.clone(),
                position: Position { epoch: Epoch(0), n: 0 },
            },
            Ok((StatusCode::SERVICE_UNAVAILABLE, _)) | Err(NoAnswer::NotAsked) => DataWriteOutcome::NotDone,
            Ok(_) | Err(NoAnswer::Silence) => DataWriteOutcome::Unknown,
        };
        let span = Span::new(call, self.recorder.event());
        self.push(process, span, key, DataAct::Write { value: value.to_string(), outcome });
    }

    /// Reads a key and records the result. Returns whether the read succeeded.
    async fn read(&self, process: u32, addr: &str, key: usize) -> bool {
        let call = self.recorder.event();
        let asked = self.http.get(format!("http://{addr}/v1/vectors/{}", self.keys[key].0));
        let value = match answered(self.tls.as_ref(), asked).await {
            Ok((StatusCode::OK, body)) => Some(Some(value_of(&body["vector"]))),
            Ok((StatusCode::NOT_FOUND, body)) if body["code"] == "not_found" => Some(None),
            Ok(_) | Err(_) => None,
        };
        let span = Span::new(call, self.recorder.event());
        let is_answered = value.is_some();
        let read = |value| DataRead { by: self.any.clone(), epoch: Epoch(0), value, position: None };
        self.push(process, span, key, DataAct::Read(value.map(read)));
        is_answered
    }

    /// Reads every key at every data node. All nodes must be running.
    pub(crate) async fn read_everything_back(&self) {
        let started = Instant::now();
        for addr in self.addrs.iter() {
            for key in 0..KEYS {
                while !self.read(0, addr, key).await {
                    if started.elapsed() > PATIENCE {
                        let detail = format!("{} at {addr}", self.keys[key].0);
                        return self.recorder.violation("each data node answers for each key", detail);
                    }
                    tokio::time::sleep(RETRY).await;
                }
            }
        }
    }
}

fn vector_of(value: u32) -> Vec<u32> {
    // Exact as a float below 2^24.
    (0..DIMENSIONS).map(|place| if place == 0 { value } else { 1 }).collect()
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

/// Why there is no response.
enum NoAnswer {
    /// The request was not delivered.
    NotAsked,
    /// The request may have been delivered.
    Silence,
}

async fn answered(
    tls: Option<&Https>,
    request: reqwest::RequestBuilder,
) -> Result<(StatusCode, Value), NoAnswer> {
    let sent = send(tls, request.timeout(REQUEST_TIMEOUT)).await;
    let answer =
        sent.map_err(|e| if e.may_be_delivered() { NoAnswer::Silence } else { NoAnswer::NotAsked })?;
    let status = answer.status();
    let body = answer.bytes().await.map_err(|_| NoAnswer::Silence)?;
    Ok((status, serde_json::from_slice(&body).unwrap_or_default()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_vector_has_a_value_and_a_mixed_one_has_none() {
        assert_eq!(value_of(&json!(vector_of(17))), "17");
        assert_eq!(value_of(&json!([17.0, 1.0, 1.0, 1.0])), "17");
        for mixed in [json!([17, 1, 2, 1]), json!([17, 1, 1]), json!(null)] {
            assert!(value_of(&mixed).parse::<u32>().is_err(), "{mixed}");
        }
    }
}
