//! Clients that concurrently write and read a few shared keys of each shard, and record a history for the checkers.

use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::Duration;

use rand::RngExt;
use ruvector_cluster_check::history::{DataAct, Event};
use ruvector_cluster_check::wgl::{self, Bounds};
use ruvector_cluster_protocol::ids::ShardId;
use ruvector_cluster_witness::HistoryRecorder;
use ruvector_cluster_witness::ledger::WriteResult;
use ruvector_cluster_witness::recorder::Recorder;
use ruvector_cluster_witness::vectors::{read_result, write_act};
use ruvector_cluster_witness::workload::{Pace, Workload};

use crate::client::DataClient;
use crate::keys::KeyIndex;
use crate::load::Targets;

/// The delay between two operations of one client.
const PAUSE: Duration = Duration::from_millis(8);

/// All recorded operations. Clones share them.
#[derive(Clone)]
pub(crate) struct History {
    recorder: Recorder,
    process: Arc<AtomicU32>,
}

impl History {
    /// Starts the history with the keys' current values, recorded as writes that precede all other operations.
    pub(crate) fn begin(client: &DataClient) -> Self {
        let history = Self { recorder: Recorder::default(), process: Arc::new(AtomicU32::new(1)) };
        for key in (0..client.keys().shards()).flat_map(|shard| client.keys().history_keys(ShardId(shard))) {
            let value = client.keys().ledger.versions(&key).acknowledged;
            let act = write_act(value, WriteResult::Acknowledged, None);
            history.record(client, 0, history.recorder.event(), key, act);
        }
        history
    }

    /// Allocates the id of a new client.
    pub(crate) fn process(&self) -> u32 {
        self.process.fetch_add(1, Ordering::SeqCst)
    }

    fn record(&self, client: &DataClient, process: u32, call: Event, key: KeyIndex, act: DataAct) {
        self.recorder.data(process, call, client.keys().shard(key), client.keys().name(key), act);
    }

    /// Sends a write to `addr`, records it, and returns its outcome.
    pub(crate) async fn write(
        &self,
        client: &DataClient,
        process: u32,
        addr: &str,
        key: KeyIndex,
    ) -> WriteResult {
        let version = client.keys().ledger.attempt(&key);
        let call = self.recorder.event();
        let (outcome, epoch) = client.write(addr, key, version).await;
        self.record(client, process, call, key, write_act(version, outcome, epoch));
        outcome
    }

    /// Sends a read to `addr`, and records it.
    pub(crate) async fn read(&self, client: &DataClient, process: u32, addr: &str, key: KeyIndex) {
        let call = self.recorder.event();
        let read = client.fetch(addr, key).await;
        let read =
            read.map(|(version, epoch)| read_result(version.map(|version| version.to_string()), epoch));
        self.record(client, process, call, key, DataAct::Read(read));
    }

    /// Starts `count` clients that send requests to random `targets`.
    pub(crate) fn start_clients(&self, count: u32, client: &DataClient, targets: &Targets) -> Workload {
        let mut clients = Workload::default();
        for _ in 0..count {
            let (history, client, targets) = (self.clone(), client.clone(), targets.clone());
            let process = self.process();
            clients.spawn(Pace::Pause(PAUSE), async move |mut turns| {
                while turns.next().await.is_some() {
                    let (key, is_write) = draw(&client);
                    if is_write {
                        history.write(&client, process, &targets.any(), key).await;
                    } else {
                        history.read(&client, process, &targets.any(), key).await;
                    }
                }
                Ok(())
            });
        }
        clients
    }

    /// Checks each key's operations for linearizability. Returns the number of operations and the violations.
    pub(crate) fn check(&self) -> (usize, Vec<String>) {
        let ops = self.recorder.snapshot().data;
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
