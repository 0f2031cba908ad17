//! Runs data nodes as `vector-node` or `ruvector-sidecar` processes, which can be killed and paused like control nodes.

use std::path::PathBuf;
use std::sync::atomic::AtomicU32;

use anyhow::{Context, Result};
use rustix::process::Signal;
use ruvector_cluster_faults::late_writes::LateWrites;
use ruvector_cluster_faults::links::{Endpoint, Links};
use ruvector_cluster_faults::slowness::{Slowness, Starvation, Target};
use ruvector_cluster_faults::stalls::Stalls;
use ruvector_cluster_local::flags;
use ruvector_cluster_local::ports::PortPair;
use ruvector_cluster_witness::{HistoryRecorder, SharedRng};
use tokio::net::TcpListener;

use crate::config::RunConfig;
use crate::dialect::{DIMENSIONS, Dialect};
use crate::process::NodeProcess;
use crate::programs::Programs;
use ruvector_cluster_witness::recorder::Recorder;

/// A sidecar's own flags. By default, it would wait 10 minutes for a program that hangs in `open`.
const SIDECAR_FLAGS: [&str; 3] = ["store", "--layout=chaos", "--open-timeout=20s"];

struct VectorNode {
    name: String,
    ports: PortPair,
    program: PathBuf,
    args: Vec<String>,
    process: NodeProcess,
}

impl VectorNode {
    /// Returns the second port of the node's pair, which a data node doesn't use.
    fn proxy_port(&self) -> u16 {
        self.ports.port + 1_000
    }

    fn proxy_addr(&self) -> String {
        format!("127.0.0.1:{}", self.proxy_port())
    }

    fn advertise_proxy(&mut self) {
        self.args.push(format!("--advertise={}", self.proxy_addr()));
    }
}

/// How clients reach the data nodes.
#[derive(Clone)]
pub(crate) struct Reachable {
    /// The nodes' own addresses.
    pub(crate) addrs: Vec<String>,
    /// The addresses for writes with an identity: those of the proxies that hold writes, if there are any.
    pub(crate) for_writers: Vec<String>,
    /// Whether all nodes fence late writes. Those of 0.1.17 don't.
    pub(crate) is_fenced: bool,
}

/// All data node processes. Dropping this kills them.
pub(crate) struct VectorNodes {
    nodes: Vec<VectorNode>,
    /// `None` unless the nodes are sidecars. It is dropped after the nodes, which would restart their programs.
    programs: Option<Programs>,
    work: PathBuf,
    recorder: Recorder,
    /// `None` if the nodes reach each other directly.
    pub(crate) links: Option<Links>,
    /// `None` unless the nodes' proxies hold writes.
    pub(crate) late_writes: Option<LateWrites>,
    /// `None` if the nodes' disks can't stall.
    stalls: Option<Stalls>,
}

impl VectorNodes {
    /// Configures the nodes `d1`, `d2`, ..., each in its own rack and with its files in the run's directory. Assigns the binaries
    /// round-robin. Starts no node.
    pub(crate) fn prepare(
        count: u32,
        config: &RunConfig,
        coordinators: &[String],
        recorder: &Recorder,
    ) -> Result<Self> {
        let (work, is_sidecar) = (&config.work, config.dialect == Dialect::Sidecar);
        let (own_flags, dimensions) =
            if is_sidecar { (&SIDECAR_FLAGS[..], 0) } else { (&[][..], DIMENSIONS) };
        let node = |(n, program): (u32, &PathBuf)| {
            let (name, ports) = (format!("d{n}"), PortPair::reserve());
            let mut args: Vec<String> = own_flags.iter().map(|flag| (*flag).to_owned()).collect();
            args.extend(flags::vector_node(
                &name,
                &ports.addr(),
                &work.join(&name),
                &coordinators.join(","),
                dimensions,
            ));
            args.extend(["--rack".to_owned(), format!("r{n}")]);
            args.extend(crate::secure::flag("--access", "join.json"));
            let process = NodeProcess::new(&name, work);
            VectorNode { name, ports, program: program.clone(), args, process }
        };
        let nodes = (1..=count).zip(config.vector_programs.iter().cycle()).map(node).collect();
        let programs = is_sidecar.then(|| Programs::prepare(work, config.index_bug)).transpose()?;
        Ok(Self {
            nodes,
            programs,
            work: work.clone(),
            recorder: recorder.clone(),
            links: None,
            late_writes: None,
            stalls: None,
        })
    }

    /// Makes the nodes advertise proxies, so that the links between them can fail. Call this before they start.
    pub(crate) async fn add_proxies(&mut self) -> Result<()> {
        let end = |node: &mut VectorNode| {
            node.advertise_proxy();
            let peer_port = node.ports.port;
            let proxy_port = node.proxy_port();
            Endpoint { name: node.name.clone(), peer_port, proxy_port, pid: AtomicU32::new(0) }
        };
        self.links =
            Some(Links::listen(self.nodes.iter_mut().map(end).collect(), self.recorder.trace()).await?);
        Ok(())
    }

    /// Like [`Self::add_proxies`], but those can hold writes instead.
    pub(crate) async fn add_late_writes(&mut self, rng: SharedRng) -> Result<()> {
        let mut proxies = Vec::new();
        for node in &mut self.nodes {
            node.advertise_proxy();
            let listener = TcpListener::bind(node.proxy_addr()).await.context("the proxy cannot listen")?;
            proxies.push((listener, node.ports.addr().parse()?));
        }
        self.late_writes = Some(LateWrites::serve(proxies, rng, self.recorder.trace())?);
        Ok(())
    }

    /// Preloads the library that can stall the nodes' disks. Call this before they start.
    pub(crate) fn add_stalls(&mut self) -> Result<()> {
        let stalls = self.stalls.insert(Stalls::prepare(&self.work)?);
        self.nodes.iter_mut().for_each(|node| node.process.environment = stalls.environment(&node.name));
        Ok(())
    }

    pub(crate) fn stalls(&self) -> Result<&Stalls> {
        self.stalls.as_ref().context("the data nodes' disks can't stall")
    }

    /// Slows a node down. Drop the result before the node is killed or healed.
    pub(crate) fn slow_down(&self, index: usize, slowness: Slowness) -> Result<Option<Starvation>> {
        let VectorNode { name, process, .. } = &self.nodes[index];
        let pid = process.pid().with_context(|| format!("{name} is not running"))?;
        Target { name, index, pid, links: self.links.as_ref(), stalls: self.stalls.as_ref() }
            .slow_down(slowness)
    }

    pub(crate) fn add_flags(&mut self, flags: &[&str]) {
        self.nodes.iter_mut().for_each(|node| node.args.extend(flags.iter().map(|flag| (*flag).to_owned())));
    }

    pub(crate) fn add_flag_at(&mut self, at: usize, flag: &str) {
        self.nodes[at].args.push(flag.to_owned());
    }

    pub(crate) fn process(&mut self, node: usize) -> &mut NodeProcess {
        &mut self.nodes[node].process
    }

    pub(crate) fn programs(&mut self) -> Result<&mut Programs> {
        self.programs.as_mut().context("this fault requires --sidecars")
    }

    /// Returns a node's arguments, including a sidecar's program.
    fn args(&self, at: usize) -> Vec<String> {
        let mut args = self.nodes[at].args.clone();
        if let Some(programs) = &self.programs {
            args.push("--".to_owned());
            args.extend(programs.command(&self.nodes[at].name));
        }
        args
    }

    /// Starts a second process with a node's id and files, on another port.
    pub(crate) fn start_duplicate(&self, at: usize) -> Result<(NodeProcess, PortPair)> {
        let (node, ports, mut args) = (&self.nodes[at], PortPair::reserve(), self.args(at));
        args.iter_mut().filter(|arg| **arg == node.ports.addr()).for_each(|arg| *arg = ports.addr());
        let mut process = NodeProcess::new(&format!("{}-duplicate", node.name), &self.work);
        process.start(&node.program, &args)?;
        Ok((process, ports))
    }

    /// Returns the nodes' addresses.
    pub(crate) fn addrs(&self) -> Vec<String> {
        self.nodes.iter().map(|node| node.ports.addr()).collect()
    }

    pub(crate) fn reachable(&self) -> Reachable {
        let for_writers = match self.late_writes {
            Some(_) => self.nodes.iter().map(VectorNode::proxy_addr).collect(),
            None => self.addrs(),
        };
        Reachable { addrs: self.addrs(), for_writers, is_fenced: self.of_other_build().is_empty() }
    }

    /// Returns the nodes' names, in the order of [`Self::addrs`].
    pub(crate) fn names(&self) -> Vec<String> {
        self.nodes.iter().map(|node| node.name.clone()).collect()
    }

    /// Returns the names of the nodes that run the build of `--beside`.
    pub(crate) fn of_other_build(&self) -> Vec<String> {
        let others = self.nodes.iter().filter(|node| node.program != self.nodes[0].program);
        others.map(|node| node.name.clone()).collect()
    }

    /// Kills a random node with SIGKILL, and returns its name.
    pub(crate) fn kill(&mut self, rng: &SharedRng) -> Option<String> {
        self.check();
        let at = self.any(rng)?;
        self.kill_at(at);
        Some(self.nodes[at].name.clone())
    }

    /// Kills a node with SIGKILL. That doesn't kill a sidecar's program.
    pub(crate) fn kill_at(&mut self, at: usize) {
        let node = &mut self.nodes[at];
        self.recorder.trace().log(&format!("kill {}", node.name));
        self.programs.iter_mut().for_each(|programs| programs.adopt(&node.name));
        node.process.kill();
    }

    /// Pauses a random node with SIGSTOP, and returns its name.
    pub(crate) fn pause(&self, rng: &SharedRng) -> Option<String> {
        let node = &self.nodes[self.any(rng)?];
        self.recorder.trace().log(&format!("pause {}", node.name));
        node.process.signal(Signal::STOP);
        Some(node.name.clone())
    }

    /// Picks a random node that is up.
    pub(crate) fn any(&self, rng: &SharedRng) -> Option<usize> {
        let up: Vec<usize> = (0..self.nodes.len()).filter(|at| self.nodes[*at].process.is_up()).collect();
        rng.pick(&up).copied()
    }

    /// Returns the index of the node with this name.
    pub(crate) fn position(&self, name: &str) -> Result<usize> {
        self.nodes
            .iter()
            .position(|node| node.name == name)
            .with_context(|| format!("there is no data node {name}"))
    }

    /// Starts a node that is not running.
    pub(crate) fn start(&mut self, at: usize) -> Result<()> {
        let (args, node) = (self.args(at), &mut self.nodes[at]);
        let pid = node.process.start(&node.program, &args)?;
        self.links.iter().for_each(|links| links.set_pid(at, pid));
        Ok(())
    }

    /// Restores the links and disks, and resumes or restarts all nodes. Resumes the paused programs.
    pub(crate) fn heal(&mut self) -> Result<()> {
        self.check();
        self.links.iter().for_each(Links::heal);
        self.programs.iter_mut().for_each(Programs::resume);
        for at in 0..self.nodes.len() {
            let node = &self.nodes[at];
            self.stalls.iter().for_each(|stalls| stalls.end(&node.name));
            if node.process.is_up() {
                node.process.signal(Signal::CONT);
            } else {
                self.start(at)?;
            }
        }
        Ok(())
    }

    /// Records a violation for each unexpected exit or panic, and for each sidecar with two programs.
    pub(crate) fn check(&mut self) {
        self.nodes.iter_mut().for_each(|node| node.process.check(&self.recorder));
        for node in &self.nodes {
            if let Some(pids) = self.programs.as_ref().and_then(|programs| programs.overlapping(&node.name)) {
                self.recorder.violation("a node has at most one program", format!("{}: {pids:?}", node.name));
            }
        }
    }
}
