//! A data node's process: the production agent and replicas, on a disk that outlives the process.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, PoisonError};

use futures::FutureExt;
use ruvector_cluster_data_node::agent::{Agent, AgentConfig, AgentError, LeaseWatch, Outbox, Reporter};
use ruvector_cluster_data_node::copies::{Copies, Parts};
use ruvector_cluster_data_node::replica::Status;
use ruvector_cluster_data_node::unstable::with_collections;
use ruvector_cluster_protocol::chance::seeded;
use ruvector_cluster_protocol::clock::Clock;
use ruvector_cluster_protocol::control::{ControlClient, ControlOptions};
use ruvector_cluster_protocol::ids::{Incarnation, NodeId, ShardId};
use ruvector_cluster_protocol::wire::RegisterRequest;
use tokio_util::sync::CancellationToken;

use super::clock::SimClock;
use super::collections::Collections;
use super::failures::Failures;
use super::service::{HostSpawn, Service, Shards, Wire};
use super::store::{DataDisk, OpenDisk};
use crate::host::Host;
use crate::net::Net;
use crate::serving::Served;
use ruvector_cluster_witness::SharedRng;

/// A machine, with the configuration of the data node that runs on it.
#[derive(Clone)]
pub struct DataMachine {
    /// The node's name.
    pub node: NodeId,
    /// The node's address.
    pub addr: String,
    /// The node's zone.
    pub zone: Option<String>,
    /// The node's rack.
    pub rack: Option<String>,
    /// The network.
    pub net: Net,
    /// Whether the node offers to hold named collections.
    pub holds_collections: bool,
    /// Checks the requests that all data nodes serve.
    pub served: Served,
    /// Its disk.
    pub disk: DataDisk,
    /// Its clocks.
    pub clock: Arc<SimClock>,
    /// `host:port` of control nodes' client APIs.
    pub control: Vec<String>,
    /// The random number generator of the machine's processes.
    pub rng: SharedRng,
    /// Records panics and unexpected exits.
    pub failures: Failures,
    /// Whether to register a new store even if the old one had the last copy of a shard.
    pub accept_data_loss: bool,
}

/// The expected states of a node's agent. Any other exit is a failure.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum AgentState {
    /// The agent has not exited.
    Runs,
    /// The registration of a new store was rejected, since the old store had the last copy of a shard.
    RefusedLastCopy,
}

/// A process of a data node, running or not.
pub struct DataNode {
    machine: DataMachine,
    host: Host,
    shards: Arc<Shards>,
    lease: LeaseWatch,
    agent: Arc<Mutex<AgentState>>,
}

impl DataNode {
    /// Starts a process, which registers and serves.
    #[must_use]
    pub fn start(machine: &DataMachine) -> Self {
        let machine = machine.clone();
        let host = Host::new(machine.node.as_str());
        let clock: Arc<dyn Clock> = machine.clock.clone();
        let lease = LeaseWatch::new(clock.clone());
        let (reporter, outbox) = Outbox::new();
        let shards = machine.open(&host, lease.clone(), reporter);
        let collections = Arc::new(Collections::open(machine.disk.clone(), shards.clone()));
        let service = Service {
            node: machine.node.clone(),
            who: format!("{}: answering", machine.node),
            shards: shards.clone(),
            disk: machine.disk.clone(),
            collections: collections.clone(),
            lease: lease.clone(),
            served: machine.served.clone(),
            failures: machine.failures.clone(),
        };
        machine.net.listen_data(&machine.addr, &host, Arc::new(service));
        let state = Arc::new(Mutex::new(AgentState::Runs));
        let parts = (shards.clone(), collections, clock, lease.clone(), outbox);
        let running = run(parts, machine.clone(), host.clone(), state.clone());
        machine.failures.spawn(&host, "the agent", seeded(machine.rng.bits(), running));
        Self { machine, host, shards, lease, agent: state }
    }

    /// Returns the simulated process.
    #[must_use]
    pub fn host(&self) -> &Host {
        &self.host
    }

    /// Returns the machine that the node runs on.
    #[must_use]
    pub fn machine(&self) -> &DataMachine {
        &self.machine
    }

    /// Ends the process, as SIGKILL or a loss of power does.
    pub fn kill(&self) {
        self.host.kill();
        self.machine.disk.crash();
    }

    /// Ends the process. The next one listens at `addr`.
    pub fn move_to(&mut self, addr: String) {
        self.kill();
        self.machine.addr = addr;
    }

    /// Whether the process is alive, even if paused.
    #[must_use]
    pub fn is_running(&self) -> bool {
        !self.host.is_killed()
    }

    /// Pauses or resumes the process.
    pub fn set_paused(&self, paused: bool) {
        self.host.set_paused(paused);
    }

    /// Kills this process if it is running, and starts a new one on the same machine.
    #[must_use]
    pub fn restart(&self) -> Self {
        self.kill();
        Self::start(&self.machine)
    }

    /// Kills this process, wipes the disk, and starts a new process.
    #[must_use]
    pub fn restart_wiped(&self) -> Self {
        self.kill();
        self.machine.disk.wipe();
        Self::start(&self.machine)
    }

    /// Returns each replica's status as of its last event. Empty if the process has ended.
    #[must_use]
    pub fn statuses(&self) -> BTreeMap<ShardId, Status> {
        if self.is_running() { self.shards.statuses().into_iter().collect() } else { BTreeMap::new() }
    }

    /// Returns the session's incarnation, or 0 if there is no session.
    #[must_use]
    pub fn incarnation(&self) -> Incarnation {
        self.lease.incarnation()
    }

    /// Whether the node's lease is valid by its own clock.
    #[must_use]
    pub fn lease_runs(&self) -> bool {
        self.is_running() && self.lease.runs()
    }

    /// Returns the state of the node's agent.
    #[must_use]
    pub fn agent(&self) -> AgentState {
        self.agent.lock().unwrap_or_else(PoisonError::into_inner).clone()
    }
}

impl DataMachine {
    /// Opens the copies on the disk for a new process.
    fn open(&self, host: &Host, lease: LeaseWatch, reporter: Reporter) -> Arc<Shards> {
        let parts = Parts {
            node: self.node.clone(),
            clock: self.clock.clone(),
            lease,
            reporter,
            messenger: Arc::new(Wire { net: self.net.clone(), host: host.clone() }),
            spawn: Arc::new(HostSpawn { host: host.clone(), failures: self.failures.clone() }),
        };
        // A simulated disk opens instantly, so this needs no task that a kill would have to abort.
        let opened = Copies::open(parts, OpenDisk::new(self.disk.clone())).now_or_never();
        opened.and_then(Result::ok).expect("a simulated disk is opened at once")
    }

    fn registration(&self) -> RegisterRequest {
        RegisterRequest {
            addr: self.addr.clone(),
            store_id: self.disk.store_id(),
            zone: self.zone.clone(),
            rack: self.rack.clone(),
            labels: BTreeMap::new(),
            capacity: None,
            capacity_bytes: None,
            accept_data_loss: self.accept_data_loss,
        }
    }
}

type AgentParts = (Arc<Shards>, Arc<Collections>, Arc<dyn Clock>, LeaseWatch, Outbox);

/// Runs the agent until it exits, then ends the process, as the reference data node does.
async fn run(parts: AgentParts, machine: DataMachine, host: Host, state: Arc<Mutex<AgentState>>) {
    let ended = serve(parts, &machine, &host).await;
    let failed = |error: &dyn std::error::Error| {
        let cause = error.source().map(ToString::to_string).unwrap_or_default();
        machine.failures.add(format!("{}: {error}: {cause}", machine.node));
    };
    match ended {
        Err(AgentError::Refused(error)) if error.code() == Some("last_copy") => {
            *state.lock().unwrap_or_else(PoisonError::into_inner) = AgentState::RefusedLastCopy;
        }
        Err(error) => failed(&error),
        Ok(()) => machine.failures.add(format!("{}: its agent ended by itself", machine.node)),
    }
    host.kill();
    machine.disk.crash();
}

async fn serve(
    (shards, collections, clock, lease, outbox): AgentParts,
    machine: &DataMachine,
    host: &Host,
) -> Result<(), AgentError> {
    // Create the client here: it picks its first control node at random, which is deterministic only inside the seeded task.
    let options = ControlOptions::new(machine.control.clone());
    let control = ControlClient::over(options, machine.net.exchange(host)).map_err(AgentError::Refused)?;
    let config = AgentConfig::new(machine.node.clone(), machine.registration());
    let agent = Agent::new(config, control, shards, clock, lease, outbox);
    let agent = if machine.holds_collections { with_collections(agent, collections) } else { agent };
    agent.run(CancellationToken::new()).await
}
