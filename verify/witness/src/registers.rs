//! Clients of the control cluster that write and read registers, and record the responses.
//!
//! A register is a row that holds one value: a label of a data node, or a field of the policy. The policy has no soft fields, so
//! any control node serves it itself, after obtaining a read index.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use futures::future::{join, join_all};
use http::Method;
use ruvector_cluster_check::history::{
    Consistency, MetadataAct, MetadataOp, MetadataRead, Span, WriteOutcome,
};
use ruvector_cluster_protocol::ids::Revision;
use serde_json::{Value, json};

use crate::HistoryRecorder;
use crate::api::{ApiClient, ApiRequest, ApiResponse, NoResponse, Transport};
use crate::rng::SharedRng;

/// The name of the policy's register.
const POLICY: &str = "policy";
/// The API path of the policy.
pub const POLICY_PATH: &str = "/v1/rebalance/policy";
/// Clients write only values from this one up. The policy's initial value is lower.
const LOWEST_VALUE: u64 = 1_000_000;
/// Number of completed requests that a client retains to replay later.
const MAX_REPLAYABLE: usize = 16;
/// The number of concurrent readers in a burst, and the number of reads of each.
const BURST: (u32, u32) = (4, 6);

/// The clients' operation mix.
#[derive(Clone, Copy, Debug)]
pub struct OperationMix {
    /// The longest pause between two operations.
    pub pause_ms: u64,
    /// The longest pause before a retry.
    pub retry_ms: u64,
    /// The percentages of writes, replayed writes, bursts and linearizable reads. The rest are stale reads.
    pub percent: [u64; 4],
    /// How many of 1,000 writes are conditional on the row's revision.
    pub conditional_per_mille: u32,
    /// How many of 1,000 conditional writes read the revision first. A condition on an older revision rarely holds.
    pub fresh_per_mille: u32,
}

/// The state that the clients share.
#[derive(Clone)]
pub struct Registers<R> {
    /// The operation mix.
    pub mix: OperationMix,
    /// The client addresses of the control nodes. Those that are gone refuse connections.
    pub addrs: Arc<Mutex<Vec<String>>>,
    /// The addresses of the control nodes that learn of commits late.
    pub late: Arc<Mutex<Vec<String>>>,
    /// The data nodes whose labels serve as registers.
    pub nodes: Vec<String>,
    /// The policy's other fields.
    pub policy: Value,
    /// The history recorder.
    pub recorder: R,
    /// Tells [`Client::run`] to finish the current operation and return.
    pub stop: Arc<AtomicBool>,
}

/// One client.
pub struct Client<T, R> {
    shared: Registers<R>,
    api: ApiClient<T>,
    rng: SharedRng,
    process: u32,
    written: u64,
    /// The last row revision seen for each register, for conditional writes.
    seen: BTreeMap<String, u64>,
    /// Completed writes, to be replayed.
    completed: Vec<Completed>,
}

struct Completed {
    register: String,
    value: String,
    request: ApiRequest,
    outcome: WriteOutcome,
}

impl<T: Transport, R: HistoryRecorder> Client<T, R> {
    /// Creates a client. `process` must be unique within the run.
    pub fn new(shared: Registers<R>, transport: T, rng: SharedRng, process: u32) -> Self {
        let api = ApiClient::new(transport);
        Self { shared, api, rng, process, written: 0, seen: BTreeMap::new(), completed: Vec::new() }
    }

    /// Reads and writes until it is stopped.
    pub async fn run(mut self) {
        while !self.shared.stop.load(Ordering::Relaxed) {
            self.step().await;
        }
    }

    /// Pauses, and then runs one random operation.
    pub async fn step(&mut self) {
        let mix = self.shared.mix;
        self.rng.wait_ms(1, mix.pause_ms).await;
        let drawn = self.rng.between(0, 99);
        let below = |kinds: usize| drawn < mix.percent[..kinds].iter().sum::<u64>();
        if below(1) {
            self.write().await;
        } else if below(2) {
            self.replay().await;
        } else if below(3) {
            self.burst().await;
        } else if below(4) {
            self.read(Consistency::Linearizable).await;
        } else {
            self.read(Consistency::Stale).await;
        }
    }

    /// Writes and reads each register once at the control node `addr`. Returns whether all operations succeeded.
    pub async fn round(&mut self, addr: &str) -> bool {
        let mut all_succeeded = true;
        for register in self.registers() {
            let (value, request) = self.new_write(&register, None);
            let outcome = self.send(&register, &value, &request, Some(addr)).await;
            all_succeeded &= matches!(outcome, WriteOutcome::Acknowledged { .. });
            all_succeeded &= self.read_at(&register, Consistency::Linearizable, addr).await;
        }
        all_succeeded
    }

    /// Creates a sub-client with its own process number, for an operation that runs concurrently.
    fn sub_client(&self, n: u32) -> Self {
        Self {
            shared: self.shared.clone(),
            api: self.api.clone(),
            rng: self.rng.clone(),
            process: self.process * 100 + n,
            written: 0,
            seen: BTreeMap::new(),
            completed: Vec::new(),
        }
    }

    fn registers(&self) -> Vec<String> {
        self.shared.nodes.iter().cloned().chain([POLICY.to_owned()]).collect()
    }

    fn any_register(&self) -> String {
        self.rng.pick(&self.registers()).cloned().unwrap_or_else(|| POLICY.to_owned())
    }

    fn any_addr(&self) -> String {
        let addrs = self.shared.addrs.lock().unwrap_or_else(PoisonError::into_inner);
        self.rng.pick(&addrs).cloned().unwrap_or_default()
    }

    fn late_addr(&self) -> Option<String> {
        self.rng.pick(&self.shared.late.lock().unwrap_or_else(PoisonError::into_inner)).cloned()
    }

    fn new_write(&mut self, register: &str, if_match: Option<u64>) -> (String, ApiRequest) {
        self.written += 1;
        let number = u64::from(self.process) * LOWEST_VALUE + self.written;
        let (method, body) = if register == POLICY {
            let mut policy = self.shared.policy.clone();
            policy["max_bytes_per_s"] = json!(number);
            (Method::PUT, policy)
        } else {
            (Method::PATCH, json!({ "labels": { "v": number.to_string() } }))
        };
        let mut request = ApiRequest::write(method, path_of(register), Some(body));
        request.if_match = if_match;
        if self.rng.per_mille(800) {
            request.key = Some(format!("c{}-{}", self.process, self.written));
        }
        (number.to_string(), request)
    }

    async fn write(&mut self) {
        let register = self.any_register();
        let is_conditional = self.rng.per_mille(self.shared.mix.conditional_per_mille);
        let fresh_per_mille = self.shared.mix.fresh_per_mille;
        if is_conditional && fresh_per_mille > 0 && self.rng.per_mille(fresh_per_mille) {
            let addr = self.any_addr();
            self.read_at(&register, Consistency::Linearizable, &addr).await;
        }
        let condition = self.seen.get(&register).copied().filter(|_| is_conditional);
        let (value, request) = self.new_write(&register, condition);
        let outcome = self.send(&register, &value, &request, None).await;
        let is_final = matches!(outcome, WriteOutcome::Acknowledged { .. } | WriteOutcome::Refused { .. });
        if is_final && request.key.is_some() {
            if self.completed.len() == MAX_REPLAYABLE {
                self.completed.remove(0);
            }
            self.completed.push(Completed { register, value, request, outcome });
        }
    }

    /// Replays a completed write with its idempotency key. It must get the same response and have no effect.
    async fn replay(&mut self) {
        let last = self.completed.len().saturating_sub(1) as u64;
        let at = usize::try_from(self.rng.between(0, last)).unwrap_or(0);
        let Some(completed) = self.completed.get(at) else { return };
        let (register, value, request, first) = (
            completed.register.clone(),
            completed.value.clone(),
            completed.request.clone(),
            completed.outcome.clone(),
        );
        let outcome = self.send(&register, &value, &request, None).await;
        let is_final = matches!(outcome, WriteOutcome::Acknowledged { .. } | WriteOutcome::Refused { .. });
        if is_final && outcome != first {
            let detail = format!("{request:?} first returned {first:?}, then {outcome:?}");
            self.shared.recorder.violation("a replayed request gets its original response", detail);
        }
    }

    /// Runs concurrent reads at one control node while the register is written. The writer then reads there too. The register is
    /// the policy, since followers forward reads of data nodes to the leader. A node that learns of commits late is preferred,
    /// since its read rounds last longer.
    async fn burst(&mut self) {
        let (register, addr) = (POLICY.to_owned(), self.late_addr().unwrap_or_else(|| self.any_addr()));
        let (value, request) = self.new_write(&register, None);
        let reads = (1..=BURST.0).map(|n| {
            let (mut reader, register, addr) = (self.sub_client(n), &register, &addr);
            async move {
                for _ in 0..BURST.1 {
                    let pause = reader.rng.between(0, 2_000);
                    tokio::time::sleep(Duration::from_micros(pause)).await;
                    reader.read_at(register, Consistency::Linearizable, addr).await;
                }
            }
        });
        let mut writer = self.sub_client(0);
        let writes = async {
            writer.send(&register, &value, &request, None).await;
            writer.read_at(&register, Consistency::Linearizable, &addr).await;
        };
        join(join_all(reads), writes).await;
    }

    /// Sends a write and records its outcome. Retries a few times if the write has an idempotency key.
    async fn send(
        &mut self,
        register: &str,
        value: &str,
        request: &ApiRequest,
        at: Option<&str>,
    ) -> WriteOutcome {
        let call = self.shared.recorder.event();
        let attempts = if request.key.is_some() { self.rng.between(1, 6) } else { 1 };
        let mut outcome = WriteOutcome::NotDone;
        for _ in 0..attempts {
            let addr = at.map_or_else(|| self.any_addr(), str::to_owned);
            let response = self.api.send(&addr, request).await;
            match outcome_of(&response) {
                // An earlier attempt may have been delivered, and the network may have duplicated a request that has a key.
                WriteOutcome::NotDone if request.key.is_some() && response.is_ok() => {
                    outcome = WriteOutcome::Unknown
                }
                WriteOutcome::NotDone => {}
                WriteOutcome::Unknown => outcome = WriteOutcome::Unknown,
                decided => {
                    outcome = decided;
                    if let Ok(ApiResponse { etag: Some(etag), .. }) = response {
                        self.seen.insert(register.to_owned(), etag);
                    }
                    break;
                }
            }
            self.rng.wait_ms(1, self.shared.mix.retry_ms).await;
        }
        let act = MetadataAct::Write {
            value: value.to_owned(),
            if_match: request.if_match.map(Revision),
            idempotency: request.key.clone(),
            outcome: outcome.clone(),
        };
        self.record(register, call, act);
        outcome
    }

    async fn read(&mut self, consistency: Consistency) {
        let (register, addr) = (self.any_register(), self.any_addr());
        self.read_at(&register, consistency, &addr).await;
    }

    async fn read_at(&mut self, register: &str, consistency: Consistency, addr: &str) -> bool {
        let call = self.shared.recorder.event();
        let stale = if consistency == Consistency::Stale { "?consistency=stale" } else { "" };
        let response = self.api.send(addr, &ApiRequest::get(path_of(register) + stale)).await;
        let response = response.ok().and_then(|response| read_of(register, &response));
        if let Some(read) = &response {
            self.seen.insert(register.to_owned(), read.row_revision.0);
        }
        let succeeded = response.is_some();
        self.record(register, call, MetadataAct::Read { consistency, answer: response });
        succeeded
    }

    fn record(&self, register: &str, call: u64, act: MetadataAct) {
        let span = Span { call, returned: self.shared.recorder.event() };
        let op = MetadataOp { process: self.process, span, key: register.to_owned(), act };
        self.shared.recorder.metadata(op);
    }
}

fn path_of(register: &str) -> String {
    match register {
        POLICY => POLICY_PATH.to_owned(),
        node => format!("/v1/nodes/{node}"),
    }
}

/// Parses the response to a read: either a row, or its absence. Returns `None` for any other response.
fn read_of(register: &str, response: &ApiResponse) -> Option<MetadataRead> {
    let cluster_revision = Revision(response.revision);
    match (response.status, response.code()) {
        (200, _) => {
            let number = response.body["max_bytes_per_s"].as_u64().filter(|n| *n >= LOWEST_VALUE);
            let label = response.body["labels"]["v"].as_str().map(str::to_owned);
            let value = if register == POLICY { number.map(|n| n.to_string()) } else { label };
            Some(MetadataRead { value, row_revision: Revision(response.etag.unwrap_or(0)), cluster_revision })
        }
        (404, "not_found") => Some(MetadataRead { value: None, row_revision: Revision(0), cluster_revision }),
        _ => None,
    }
}

/// Derives a write's outcome from its response (docs/reference/errors.md).
fn outcome_of(response: &Result<ApiResponse, NoResponse>) -> WriteOutcome {
    match response {
        Err(NoResponse::NotDelivered) => WriteOutcome::NotDone,
        Err(NoResponse::MaybeDelivered) => WriteOutcome::Unknown,
        Ok(response) => match response.status {
            200..=299 => WriteOutcome::Acknowledged { revision: Revision(response.revision) },
            421 | 429 | 503 => WriteOutcome::NotDone,
            404 | 409 | 412 | 422 => WriteOutcome::Refused { code: response.code().to_owned() },
            _ => WriteOutcome::Unknown,
        },
    }
}
