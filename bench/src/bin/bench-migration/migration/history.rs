//! Clients that concurrently write and read a few shared keys of each shard, and record a history for the checkers.
//!
//! Event numbers come from one counter, incremented before a request is sent and after its response is read. So an operation that
//! ended before another one began has the lower number.

use std::sync::atomic::{AtomicBool, AtomicU32, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use rand::Rng;
use ruvector_cluster_check::history::{DataAct, DataOp, Span};
use ruvector_cluster_check::wgl::{self, Bounds};
use ruvector_cluster_protocol::ids::ShardId;
use ruvector_cluster_witness::ledger::Written;
use ruvector_cluster_witness::vectors::{read_result, write_act};
use tokio::task::JoinSet;

use crate::client::DataClient;
use crate::keys::KeyIndex;
use crate::load::Targets;

/// The delay between two operations of one client.
const PAUSE: Duration = Duration::from_millis(8);

/// All recorded operations. Clones share them.
#[derive(Clone)]
pub(crate) struct History {
    events: Arc<AtomicU64>,
    ops: Arc<Mutex<Vec<DataOp>>>,
    process: Arc<AtomicU32>,
}

impl History {
    /// Starts the history with the keys' current values, recorded as writes that precede all other operations.
    pub(crate) fn begin(client: &DataClient) -> Self {
        let history = Self {
            events: Arc::new(AtomicU64::new(1)),
            ops: Arc::default(),
            process: Arc::new(AtomicU32::new(1)),
        };
        for key in (0..client.keys().shards()).flat_map(|shard| client.keys().history_keys(ShardId(shard))) {
            let (call, returned) = (history.event(), history.event());
            let value = client.keys().ledger.versions(&key).acknowledged;
            let act = write_act(value, Written::Yes, None);
            history.push(client, 0, Span::new(call, returned), key, act);
        }
        history
    }

    /// Allocates the id of a new client.
    pub(crate) fn process(&self) -> u32 {
        self.process.fetch_add(1, Ordering::SeqCst)
    }

    fn event(&self) -> u64 {
        self.events.fetch_add(1, Ordering::SeqCst)
    }

    fn lock(&self) -> MutexGuard<'_, Vec<DataOp>> {
        self.ops.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn push(&self, client: &DataClient, process: u32, span: Span, key: KeyIndex, act: DataAct) {
        let keys = client.keys();
        let (shard, key) = (keys.shard(key), keys.name(key).to_owned());
        self.lock().push(DataOp { process, span, shard, key, act });
    }

    /// Sends a write to `addr`, records it, and returns its outcome.
    pub(crate) async fn write(
        &self,
        client: &DataClient,
        process: u32,
        addr: &str,
        key: KeyIndex,
    ) -> Written {
        let version = client.keys().ledger.attempt(&key);
        let call = self.event();
        let (outcome, epoch) = client.write(addr, key, version).await;
        let span = Span::new(call, self.event());
        self.push(client, process, span, key, write_act(version, outcome, epoch));
        outcome
    }

    /// Sends a read to `addr`, and records it.
    pub(crate) async fn read(&self, client: &DataClient, process: u32, addr: &str, key: KeyIndex) {
        let call = self.event();
        let read = client.fetch(addr, key).await;
        let span = Span::new(call, self.event());
        let read =
            read.map(|(version, epoch)| read_result(version.map(|version| version.to_string()), epoch));
        self.push(client, process, span, key, DataAct::Read(read));
    }

    /// Starts `count` clients that send requests to random `targets` until `stop`.
    pub(crate) fn start_clients(
        &self,
        count: u32,
        client: &DataClient,
        targets: &Targets,
        stop: &Arc<AtomicBool>,
    ) -> JoinSet<()> {
        let mut clients = JoinSet::new();
        for _ in 0..count {
            let (history, client, targets) = (self.clone(), client.clone(), targets.clone());
            let (process, stop) = (self.process(), stop.clone());
            clients.spawn(async move {
                while !stop.load(Ordering::Relaxed) {
                    let (key, is_write) = draw(&client);
                    if is_write {
                        history.write(&client, process, &targets.any(), key).await;
                    } else {
                        history.read(&client, process, &targets.any(), key).await;
                    }
                    tokio::time::sleep(PAUSE).await;
                }
            });
        }
        clients
    }

    /// Checks each key's operations for linearizability. Returns the number of operations and the violations.
    pub(crate) fn check(&self) -> (usize, Vec<String>) {
        let ops = self.lock();
        let violations = wgl::check_data(&ops, Bounds::default());
        (ops.len(), violations.iter().map(ToString::to_string).collect())
    }
}

fn draw(client: &DataClient) -> (KeyIndex, bool) {
    let keys = client.keys();
    let mut rng = rand::rng();
    let history_keys = keys.history_keys(ShardId(rng.random_range(0..keys.shards())));
    (rng.random_range(history_keys), rng.random_bool(0.5))
}
