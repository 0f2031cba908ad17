//! An in-process test cluster: data nodes with in-memory copies, a mock network, and one mock coordinator.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use futures::future::BoxFuture;
use ruvector_cluster_protocol::ids::Position;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;
use tokio_util::task::AbortOnDropHandle;

use super::SHARD;
use crate::agent::{Agent, AgentConfig, LeaseWatch, Outbox};
pub(super) use crate::copies::tests::world::name;
use crate::copies::tests::world::{Net, TestClock, TestDisk, TestStore};
use crate::copies::{Blocking, Copies, Outcome, Parts, Spawn};
use crate::replica::store::ReplicaStore;
use crate::replica::wire::Write;
use crate::testing::{Coordinator, CoordinatorOptions};

/// The tasks of a simulated process. They are aborted when it ends.
#[derive(Default)]
struct Tasks(Mutex<Vec<AbortOnDropHandle<()>>>);

impl Spawn for Tasks {
    fn spawn(&self, _what: &str, future: BoxFuture<'static, ()>) {
        self.0.lock().unwrap().push(AbortOnDropHandle::new(tokio::spawn(future)));
    }
}

struct Process {
    copies: Arc<Copies<TestDisk>>,
    lease: LeaseWatch,
    tasks: Arc<Tasks>,
}

impl Drop for Process {
    fn drop(&mut self) {
        self.tasks.0.lock().unwrap().clear();
    }
}

pub(super) struct Cluster {
    pub(super) coordinator: Coordinator,
    net: Net,
    disks: BTreeMap<u64, TestDisk>,
    processes: BTreeMap<u64, Process>,
}

/// Retries `attempt` until it returns true.
pub(super) async fn retried<F: Future<Output = bool>>(attempt: impl Fn() -> F) {
    for _ in 0..5_000 {
        if attempt().await {
            return;
        }
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
    panic!("in vain");
}

impl Cluster {
    /// Starts `count` nodes, and waits until all shards are initialized with two copies each.
    pub(super) async fn start(count: u64) -> Self {
        let coordinator = Coordinator::new(CoordinatorOptions::default());
        let (net, disks, processes) = (Net::default(), BTreeMap::new(), BTreeMap::new());
        let mut cluster = Self { coordinator, net, disks, processes };
        for n in 1..=count {
            cluster.restart(n).await;
        }
        cluster.coordinator.until("registrations", |c| (1..=count).all(|n| c.node(&name(n)).is_some())).await;
        cluster.coordinator.found();
        cluster.coordinator.until_opened().await;
        cluster
    }

    pub(super) async fn restart(&mut self, n: u64) {
        let disk = self.disks.entry(n).or_default().clone();
        let clock = Arc::new(TestClock(Instant::now()));
        let (lease, (reporter, outbox)) = (LeaseWatch::new(clock.clone()), Outbox::new());
        let tasks = Arc::new(Tasks::default());
        let parts = Parts {
            node: name(n),
            clock: clock.clone(),
            lease: lease.clone(),
            reporter,
            messenger: Arc::new(self.net.clone()),
            spawn: tasks.clone(),
        };
        let copies = Copies::open(parts, disk).await.unwrap();
        self.net.connect(n, &copies);
        let registration = format!(r#"{{"addr":"d{n}:1","store_id":"s{n}"}}"#);
        let config = AgentConfig::new(name(n), serde_json::from_str(&registration).unwrap());
        let client = self.coordinator.client().unwrap();
        let agent = Agent::new(config, client, copies.clone(), clock, lease.clone(), outbox);
        let running = async { agent.run(CancellationToken::new()).await.unwrap() };
        tasks.spawn("the agent", Box::pin(running));
        self.processes.insert(n, Process { copies, lease, tasks });
    }

    /// Stops the node abruptly, as SIGKILL would.
    pub(super) fn kill(&mut self, n: u64) {
        self.net.refuse(n);
        assert!(self.processes.remove(&n).is_some());
    }

    /// Erases the node's disk. The node keeps its identity.
    pub(super) fn wipe(&mut self, n: u64) {
        self.disks.insert(n, TestDisk::default());
    }

    pub(super) fn lease(&self, n: u64) -> &LeaseWatch {
        &self.processes[&n].lease
    }

    fn primary(&self) -> Option<&Process> {
        let primary = self.coordinator.shard(SHARD)?.primary?;
        self.processes.iter().find(|(n, _)| name(**n) == primary).map(|(_, process)| process)
    }

    pub(super) async fn write_once(&self, key: &str) -> Outcome<Position> {
        let Some(process) = self.primary() else { return Outcome::Unavailable };
        let write = Write { position: Position::default(), key: key.into(), value: Some("v".into()) };
        process.copies.write(SHARD, None, vec![write]).await.pop().unwrap()
    }

    /// Writes to the current primary of shard 0, retrying until the write is acknowledged.
    pub(super) async fn write(&self, key: &str) {
        retried(|| async { matches!(self.write_once(key).await, Outcome::Done { .. }) }).await;
    }

    /// Whether the primary of shard 0 has the key.
    pub(super) async fn has(&self, key: &str) -> bool {
        for _ in 0..5_000 {
            let read = |store: Arc<Blocking<TestStore>>| {
                let key = key.to_owned();
                async move { store.run(move |store| store.get(&key)).await?.ok() }
            };
            if let Some(process) = self.primary()
                && let Outcome::Done { body, .. } = process.copies.read_with(SHARD, None, read).await
            {
                return body.is_some();
            }
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
        panic!("no primary answers for {key}");
    }
}
