//! Runs control nodes as processes, with their files in the run's directory and a proxy in front of each peer listener.

use std::path::PathBuf;
use std::sync::atomic::{AtomicU32, Ordering};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use anyhow::{Context, Result};
use futures::future::try_join_all;
use reqwest::Method;
use rustix::process::Signal;
use ruvector_cluster_faults::late_writes::LateWrites;
use ruvector_cluster_faults::links::{Endpoint, Links};
use ruvector_cluster_local::flags;
use ruvector_cluster_local::ports::PortPair;
use ruvector_cluster_protocol::wire::ClusterView;
use ruvector_cluster_witness::{ApiClient, ApiRequest, ApiResponse, HistoryRecorder};
use tokio::time::Instant;

use crate::api::{self, HttpTransport};
use crate::config::RunConfig;
use crate::disk::SmallDisk;
use crate::keys::Depths;
use crate::process::NodeProcess;
use crate::vectors::VectorNodes;
use ruvector_cluster_witness::recorder::Recorder;
use ruvector_cluster_witness::trace::Trace;

/// Number of shards: enough that failovers and moves constantly change the map.
pub(crate) const SHARDS: u32 = 8;
/// Data node timeouts. They are shorter than the defaults, so that the longest pauses outlast a lease.
const FLAGS: &[&str] = &["--failure-timeout", "2500ms", "--heartbeat-interval", "300ms"];
/// How long the cluster may take to recover after all faults are healed, even on a busy machine.
pub(crate) const RECOVERY_TIMEOUT: Duration = Duration::from_secs(60);
/// How long the simulated operator retries a membership change.
pub(crate) const MEMBERSHIP_TIMEOUT: Duration = Duration::from_secs(40);
pub(crate) const POLL_INTERVAL: Duration = Duration::from_millis(50);
/// What a control node logs when it has opened its files.
const OPENED: &str = " listening node=";
/// The control node whose files are on the small disk, if there is one.
pub(crate) const ON_SMALL_DISK: usize = 1;

/// The identity and address of a control node, for observers.
#[derive(Clone)]
pub(crate) struct NodeInfo {
    pub(crate) name: String,
    pub(crate) addr: String,
    /// Counts the starts of its process.
    pub(crate) run: Arc<AtomicU32>,
}

struct Node {
    info: NodeInfo,
    ports: PortPair,
    /// The proxy listens on this port; the one 1,000 above it is not used.
    proxy: PortPair,
    process: NodeProcess,
    is_member: bool,
}

/// The control cluster. Dropping it kills its processes.
pub(crate) struct Cluster {
    nodes: Vec<Node>,
    pub(crate) links: Links,
    /// Whether the nodes advertise their proxies. Otherwise their links can't fail.
    pub(crate) uses_proxies: bool,
    pub(crate) config: RunConfig,
    pub(crate) api: ApiClient<HttpTransport>,
    pub(crate) recorder: Recorder,
    /// The client addresses of the current members.
    pub(crate) addrs: Arc<Mutex<Vec<String>>>,
    pub(crate) disk: Option<SmallDisk>,
    /// The data nodes, if they run as processes.
    pub(crate) vectors: Option<VectorNodes>,
    /// How far the requested splits may have divided the shards.
    pub(crate) depths: Depths,
    trace: Trace,
}

impl Cluster {
    /// Allocates names, ports and links, also for `spares` control nodes that may join later. Starts no process.
    pub(crate) async fn prepare(config: RunConfig, spares: usize, recorder: Recorder) -> Result<Self> {
        let count = config.control_nodes + spares;
        let nodes: Vec<Node> = (0..count)
            .map(|n| {
                let (name, ports) = (format!("n{}", n + 1), PortPair::reserve());
                let process = NodeProcess::new(&name, &config.work);
                let info = NodeInfo { name, addr: ports.addr(), run: Arc::default() };
                let is_member = n < config.control_nodes;
                Node { info, ports, proxy: PortPair::reserve(), process, is_member }
            })
            .collect();
        let end = |node: &Node| Endpoint {
            name: node.info.name.clone(),
            peer_port: node.ports.port + 1_000,
            proxy_port: node.proxy.port,
            pid: AtomicU32::new(0),
        };
        let links = Links::listen(nodes.iter().map(end).collect(), recorder.trace()).await?;
        let (api, addrs) = (api::api()?, Arc::default());
        let trace = recorder.trace();
        let cluster = Self {
            nodes,
            links,
            uses_proxies: true,
            config,
            api,
            recorder,
            addrs,
            disk: None,
            vectors: None,
            depths: Depths::new(),
            trace,
        };
        cluster.publish();
        Ok(cluster)
    }

    /// Writes an action on the cluster to the trace, which helps to find the cause of a failure.
    pub(crate) fn log(&self, what: &str) {
        self.trace.log(what);
    }

    pub(crate) fn infos(&self) -> Vec<NodeInfo> {
        self.nodes.iter().map(|node| node.info.clone()).collect()
    }

    pub(crate) fn name(&self, node: usize) -> String {
        self.nodes[node].info.name.clone()
    }

    pub(crate) fn addr(&self, node: usize) -> String {
        self.nodes[node].info.addr.clone()
    }

    pub(crate) fn peer_url(&self, node: usize) -> String {
        format!("http://127.0.0.1:{}", self.nodes[node].proxy.port)
    }

    /// Returns a control node's data directory.
    pub(crate) fn data_dir(&self, node: usize) -> PathBuf {
        let name = &self.nodes[node].info.name;
        match &self.disk {
            Some(disk) if node == ON_SMALL_DISK => disk.dir().join(name),
            _ => self.config.work.join(name),
        }
    }

    /// Returns the indices of the current members.
    pub(crate) fn members(&self) -> Vec<usize> {
        (0..self.nodes.len()).filter(|node| self.nodes[*node].is_member).collect()
    }

    /// Returns the number of control nodes, including the spares.
    pub(crate) fn count(&self) -> usize {
        self.nodes.len()
    }

    /// Records whether a control node is a member.
    pub(crate) fn set_member(&mut self, node: usize, is_member: bool) {
        self.nodes[node].is_member = is_member;
        self.publish();
    }

    fn publish(&self) {
        let addrs = self.members().iter().map(|node| self.addr(*node)).collect();
        *self.addrs.lock().unwrap_or_else(PoisonError::into_inner) = addrs;
    }

    /// Returns the command `server` with its flags.
    pub(crate) fn args(&self, node: usize) -> Vec<String> {
        let seeds: Vec<String> = (0..self.config.control_nodes).map(|n| self.addr(n)).collect();
        let mut args: Vec<String> = vec!["server".to_owned()];
        args.extend(flags::control_node(
            &self.name(node),
            &self.addr(node),
            &self.data_dir(node),
            &seeds.join(","),
        ));
        if self.uses_proxies {
            args.extend(["--peer-advertise".to_owned(), self.nodes[node].proxy.addr()]);
        }
        args.extend(["--num-shards".to_owned(), SHARDS.to_string()]);
        args.extend(FLAGS.iter().map(|flag| (*flag).to_owned()));
        args.extend(self.config.flags.iter().cloned());
        args
    }

    /// Starts a control node unless it is already running.
    pub(crate) fn start(&mut self, node: usize) -> Result<()> {
        if self.is_up(node) {
            return Ok(());
        }
        let args = self.args(node);
        let program = &self.config.programs[node % self.config.programs.len()];
        let pid = self.nodes[node].process.start(program, &args)?;
        self.log(&format!("start {}", self.name(node)));
        self.links.set_pid(node, pid);
        self.nodes[node].info.run.fetch_add(1, Ordering::Relaxed);
        Ok(())
    }

    /// Kills a control node with SIGKILL.
    pub(crate) fn kill(&mut self, node: usize) {
        self.nodes[node].process.check(&self.recorder);
        self.log(&format!("kill {}", self.name(node)));
        self.links.set_pid(node, 0);
        self.nodes[node].process.kill();
    }

    /// Whether the node has opened its files and is listening.
    pub(crate) fn has_opened(&self, node: usize) -> bool {
        self.nodes[node].process.has_logged(OPENED)
    }

    pub(crate) fn is_up(&self, node: usize) -> bool {
        self.nodes[node].process.is_up()
    }

    /// Pauses a control node with SIGSTOP. Its connections stay open, but it does not respond.
    pub(crate) fn pause(&self, node: usize) {
        if self.is_up(node) {
            self.log(&format!("pause {}", self.name(node)));
            self.nodes[node].process.signal(Signal::STOP);
        }
    }

    /// Resumes a control node with SIGCONT.
    pub(crate) fn resume(&self, node: usize) {
        self.nodes[node].process.signal(Signal::CONT);
    }

    /// Checks all processes for unexpected exits and panics.
    pub(crate) fn check_processes(&mut self) {
        self.nodes.iter_mut().for_each(|node| node.process.check(&self.recorder));
        self.vectors.iter_mut().for_each(VectorNodes::check);
    }

    /// Returns the leader according to the first member that knows one.
    pub(crate) async fn leader(&self) -> Option<usize> {
        for node in self.members() {
            if let Ok(view) = self.view(node).await
                && let Some(leader) = view.leader
            {
                let named = |node: &Node| node.info.name == leader.id.as_str();
                return self.nodes.iter().position(named).filter(|leader| self.is_up(*leader));
            }
        }
        None
    }

    /// Returns a control node's view of the cluster, by a stale read.
    pub(crate) async fn view(&self, node: usize) -> Result<ClusterView, String> {
        let request = ApiRequest::get("/v1/cluster?consistency=stale");
        let response = self.api.send(&self.addr(node), &request).await.map_err(|e| format!("{e:?}"))?;
        let text = response.body.to_string();
        serde_json::from_value(response.body).map_err(|_| text)
    }

    /// Sends the request to each member in turn until a response satisfies `wanted`, or `timeout` expires.
    pub(crate) async fn retry_until(
        &self,
        request: &ApiRequest,
        timeout: Duration,
        wanted: impl Fn(&ApiResponse) -> bool,
    ) -> Result<ApiResponse, String> {
        let addrs = self.addrs.lock().unwrap_or_else(PoisonError::into_inner).clone();
        retry_until(&self.api, &addrs, request, timeout, wanted).await
    }

    /// Heals all faults: restores the links, frees the disk, and resumes or restarts all members.
    pub(crate) fn heal(&mut self) -> Result<()> {
        self.log("heal");
        self.links.heal();
        if let Some(disk) = &self.disk {
            disk.empty();
        }
        self.check_processes();
        for node in self.members() {
            self.resume(node);
            self.start(node)?;
        }
        self.vectors.as_mut().map_or(Ok(()), VectorNodes::heal)
    }

    /// Waits until every member serves linearizable reads, all agree on the leader and term, and all are voters. On a timeout,
    /// records a violation that says what is missing.
    pub(crate) async fn wait_until_serving(&mut self) -> bool {
        let started = Instant::now();
        loop {
            let missing = match self.serves().await {
                Ok(()) => return true,
                Err(missing) => missing,
            };
            self.check_processes();
            if started.elapsed() > RECOVERY_TIMEOUT {
                let detail = format!("{RECOVERY_TIMEOUT:?} after all faults were healed: {missing}");
                self.recorder.violation("the cluster recovers after faults are healed", detail);
                return false;
            }
            if self.recorder.has_violation() {
                return false;
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }

    async fn serves(&self) -> Result<(), String> {
        let mut agreed = None;
        for node in self.members() {
            let name = self.name(node);
            let response = self.api.send(&self.addr(node), &ApiRequest::get("/v1/cluster")).await;
            let response = response.map_err(|e| format!("{name}: {e:?}"))?;
            let text = response.body.to_string();
            let view: ClusterView =
                serde_json::from_value(response.body).map_err(|_| format!("{name}: {text}"))?;
            let roles =
                view.members.iter().map(|member| (member.id.to_string(), format!("{:?}", member.role)));
            let mut roles: Vec<_> = roles.collect();
            roles.sort();
            let mut wanted: Vec<_> =
                self.members().iter().map(|node| (self.name(*node), "Voter".to_owned())).collect();
            wanted.sort();
            let leader = view.leader.map(|leader| leader.id);
            if roles != wanted || leader.is_none() {
                return Err(format!("{name}: {text}"));
            }
            let reported = (leader, view.term);
            if *agreed.get_or_insert_with(|| reported.clone()) != reported {
                return Err(format!("{name}: {reported:?}, but another node reports {agreed:?}"));
            }
        }
        Ok(())
    }

    /// Checks that all members have the same revision and state hash.
    pub(crate) async fn compare_states(&self) -> Result<(), String> {
        let request = ApiRequest::get("/v1/cluster?consistency=stale&state_hash=true");
        let state = async |node| {
            let response = self.api.send(&self.addr(node), &request).await.map_err(|e| format!("{e:?}"))?;
            Ok::<_, String>((response.body["revision"].clone(), response.body["state_hash"].clone()))
        };
        // Concurrent requests can meet at one revision even while clients write.
        let states = try_join_all(self.members().into_iter().map(state)).await?;
        if states.iter().all(|state| *state == states[0]) { Ok(()) } else { Err(format!("{states:?}")) }
    }

    /// Removes a control node from the Raft membership.
    pub(crate) async fn remove_member(&self, node: usize) -> Result<(), String> {
        let request = ApiRequest {
            method: Method::DELETE,
            ..ApiRequest::get(format!("/v1/members/{}", self.name(node)))
        };
        // `not_found` also counts: an earlier attempt may have succeeded without a response.
        let gone = |response: &ApiResponse| response.status == 200 || response.code() == "not_found";
        self.retry_until(&request, MEMBERSHIP_TIMEOUT, gone).await.map(drop)
    }

    pub(crate) fn process(&mut self, node: usize) -> &mut NodeProcess {
        &mut self.nodes[node].process
    }

    pub(crate) fn data_nodes(&self) -> Result<&VectorNodes> {
        self.vectors.as_ref().context("this fault requires --vector-nodes")
    }

    /// Returns the proxies that hold writes, if the run has them.
    pub(crate) fn late_writes(&self) -> Option<&LateWrites> {
        self.vectors.as_ref()?.late_writes.as_ref()
    }

    pub(crate) fn data_nodes_mut(&mut self) -> Result<&mut VectorNodes> {
        self.vectors.as_mut().context("this fault requires --vector-nodes")
    }

    /// Deletes the files of a stopped control node.
    pub(crate) fn wipe(&self, node: usize) -> Result<()> {
        let dir = self.data_dir(node);
        std::fs::remove_dir_all(&dir).with_context(|| format!("cannot delete {}", dir.display()))
    }
}

/// Like [`Cluster::retry_until`], for an explicit list of addresses.
pub(crate) async fn retry_until(
    api: &ApiClient<HttpTransport>,
    addrs: &[String],
    request: &ApiRequest,
    timeout: Duration,
    wanted: impl Fn(&ApiResponse) -> bool,
) -> Result<ApiResponse, String> {
    let started = Instant::now();
    let mut last = String::from("no request was sent");
    while started.elapsed() < timeout {
        for addr in addrs {
            match api.send(addr, request).await {
                Ok(response) if wanted(&response) => return Ok(response),
                Ok(response) => last = format!("{} {}", response.status, response.body),
                Err(error) => last = format!("{error:?}"),
            }
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
    Err(format!("{} {}: {last}", request.method, request.path))
}
