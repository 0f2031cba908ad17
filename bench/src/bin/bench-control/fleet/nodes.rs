//! Starts and kills the simulated data nodes. Each runs the data node library's agent, and follows the map as that library does.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::time::Duration;

use anyhow::Result;
use ruvector_cluster_data_node::agent::{Agent, AgentConfig, LeaseWatch, Outbox};
use ruvector_cluster_protocol::clock::SystemClock;
use ruvector_cluster_protocol::control::{ControlClient, ControlOptions, Http};
use ruvector_cluster_protocol::ids::NodeId;
use ruvector_cluster_protocol::map::MapCache;
use ruvector_cluster_protocol::watch::follow_map;
use serde_json::json;
use tokio::runtime::Runtime;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;
use tokio_util::task::AbortOnDropHandle;

use super::host::Host;
use super::link::Link;
use super::tally::Tally;

/// A rack has 5% of the nodes.
pub(super) const RACKS: usize = 20;
/// A zone has a quarter of the racks, so that the other zones can take its copies.
pub(super) const ZONES: usize = 4;
/// The nodes that start together do so within this time.
const START_WITHIN: Duration = Duration::from_secs(2);
/// How often the simulator checks how late its tasks run.
const LAG_PROBE: Duration = Duration::from_millis(50);

pub(super) struct Node {
    pub(super) host: Arc<Host>,
    pub(super) map: MapCache,
    _task: AbortOnDropHandle<()>,
}

pub(super) struct Fleet {
    /// The running nodes by their number.
    pub(super) running: BTreeMap<usize, Node>,
    pub(super) tally: Arc<Tally>,
    size: usize,
    control_addrs: Vec<String>,
    map_client: reqwest::Client,
    /// Apart from the benchmark's, whose measurements must not wait for the nodes. Only `drop` takes it.
    runtime: Option<Runtime>,
    handle: tokio::runtime::Handle,
}

impl Fleet {
    /// The node that decodes the map. No event loses it.
    pub(super) const WITNESS: usize = 0;

    pub(super) fn new(size: usize, control_addrs: Vec<String>) -> Result<Self> {
        let runtime =
            tokio::runtime::Builder::new_multi_thread().thread_name("fleet").enable_all().build()?;
        let tally = Arc::new(Tally::new());
        runtime.spawn(measure_lag(tally.clone()));
        Ok(Self {
            running: BTreeMap::new(),
            tally,
            size,
            control_addrs,
            map_client: reqwest::Client::builder().no_proxy().build()?,
            handle: runtime.handle().clone(),
            runtime: Some(runtime),
        })
    }

    /// Starts all nodes. One that is running is killed first, as in a restart.
    pub(super) fn start_all(&mut self) -> Result<()> {
        self.running.clear();
        for number in 0..self.size {
            let node = self.start(number)?;
            self.running.insert(number, node);
        }
        Ok(())
    }

    fn start(&self, number: usize) -> Result<Node> {
        let options = ControlOptions::new(self.control_addrs.clone());
        let link = Link {
            http: Http::new(options.attempt_timeout_ms)?,
            undecoded: (number != Self::WITNESS).then(|| self.map_client.clone()),
            has_lease: AtomicBool::new(false),
            tally: self.tally.clone(),
        };
        let control = ControlClient::over(options, Arc::new(link))?;
        let rack = number % RACKS;
        // Nothing calls this address, which is reserved for documentation.
        let registration = json!({
            "addr": format!("192.0.2.1:{}", 10_000 + number), "store_id": format!("{:032x}", number + 1),
            "zone": format!("z{}", rack % ZONES), "rack": format!("r{rack}"),
        });
        let config = AgentConfig::new(id_of(number)?, serde_json::from_value(registration)?);
        let lease = LeaseWatch::new(Arc::new(SystemClock));
        let (reporter, outbox) = Outbox::new();
        let host = Host::new(id_of(number)?, reporter, lease.clone(), self.tally.clone());
        let agent = Agent::new(config, control.clone(), host.clone(), Arc::new(SystemClock), lease, outbox);
        let map = MapCache::new();
        let following = follow_map(control, map.clone(), CancellationToken::new());
        let delay = START_WITHIN.mul_f64(number as f64 / self.size as f64);
        let task = self.handle.spawn(async move {
            tokio::time::sleep(delay).await;
            let _following = AbortOnDropHandle::new(tokio::spawn(following));
            if let Err(error) = agent.run(CancellationToken::new()).await {
                eprintln!("data node {number} failed: {error}");
            }
        });
        Ok(Node { host, map, _task: AbortOnDropHandle::new(task) })
    }

    /// Kills the running nodes that `is_lost` selects by number, and returns their ids.
    pub(super) fn kill(&mut self, is_lost: impl Fn(usize) -> bool) -> Result<BTreeSet<NodeId>> {
        self.running.extract_if(.., |number, _| is_lost(*number)).map(|(number, _)| id_of(number)).collect()
    }

    /// Makes the running nodes notice that `lost` are silent.
    pub(super) fn notice_silence(&self, lost: &BTreeSet<NodeId>) {
        let lost = Arc::new(lost.clone());
        for node in self.running.values() {
            let host = node.host.clone();
            let lost = lost.clone();
            self.handle.spawn(async move { host.notice_silence(&lost) });
        }
    }

    pub(super) fn lost_count(&self) -> usize {
        self.size - self.running.len()
    }
}

impl Drop for Fleet {
    fn drop(&mut self) {
        self.runtime.take().into_iter().for_each(Runtime::shutdown_background);
    }
}

fn id_of(number: usize) -> Result<NodeId> {
    Ok(NodeId::new(&format!("d{number:04}"))?)
}

/// A simulator that falls behind sends its heartbeats late, which says nothing about the control nodes.
async fn measure_lag(tally: Arc<Tally>) {
    loop {
        let due = Instant::now() + LAG_PROBE;
        tokio::time::sleep(LAG_PROBE).await;
        tally.lag_ms.raise_to(due.elapsed().as_millis() as u64);
    }
}
