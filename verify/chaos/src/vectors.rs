//! Runs data nodes as `vector-node` processes, which can be killed and paused like control nodes.

use std::path::{Path, PathBuf};
use std::sync::atomic::AtomicU32;

use anyhow::Result;
use rustix::process::Signal;
use ruvector_cluster_local::flags;
use ruvector_cluster_local::ports::PortPair;
use ruvector_cluster_witness::SharedRng;

use crate::links::{Endpoint, Links};
use crate::points::DIMENSIONS;
use crate::process::NodeProcess;
use ruvector_cluster_witness::recorder::Recorder;

struct VectorNode {
    name: String,
    ports: PortPair,
    program: PathBuf,
    args: Vec<String>,
    process: NodeProcess,
}

/// All data node processes. Dropping this kills them.
pub(crate) struct VectorNodes {
    nodes: Vec<VectorNode>,
    recorder: Recorder,
    /// `None` if the nodes reach each other directly.
    pub(crate) links: Option<Links>,
}

impl VectorNodes {
    /// Configures the nodes `d1`, `d2`, ..., each in its own rack and with its files in `work`. Assigns `programs` round-robin.
    /// Starts no process.
    pub(crate) fn prepare(
        count: u32,
        programs: &[PathBuf],
        coordinators: &[String],
        work: &Path,
        recorder: &Recorder,
    ) -> Self {
        let node = |n: u32, program: &PathBuf| {
            let (name, ports) = (format!("d{n}"), PortPair::reserve());
            let mut args = flags::vector_node(
                &name,
                &ports.addr(),
                &work.join(&name),
                &coordinators.join(","),
                DIMENSIONS,
            );
            args.extend(["--rack".to_owned(), format!("r{n}")]);
            args.extend(crate::secure::flag("--access", "join.json"));
            let process = NodeProcess::new(&name, work);
            VectorNode { name, ports, program: program.clone(), args, process }
        };
        let nodes = (1..=count).zip(programs.iter().cycle()).map(|(n, program)| node(n, program)).collect();
        Self { nodes, recorder: recorder.clone(), links: None }
    }

    /// Makes the nodes advertise proxies, so that the links between them can fail. Call this before they start.
    pub(crate) async fn add_proxies(&mut self) -> Result<()> {
        let end = |node: &mut VectorNode| {
            // A data node doesn't use the second port of its pair.
            let (peer_port, proxy_port) = (node.ports.port, node.ports.port + 1_000);
            node.args.push(format!("--advertise=127.0.0.1:{proxy_port}"));
            Endpoint { name: node.name.clone(), peer_port, proxy_port, pid: AtomicU32::new(0) }
        };
        self.links =
            Some(Links::listen(self.nodes.iter_mut().map(end).collect(), self.recorder.trace()).await?);
        Ok(())
    }

    pub(crate) fn add_flags(&mut self, flags: &[&str]) {
        self.nodes.iter_mut().for_each(|node| node.args.extend(flags.iter().map(|flag| (*flag).to_owned())));
    }

    pub(crate) fn process(&mut self, node: usize) -> &mut NodeProcess {
        &mut self.nodes[node].process
    }

    /// Returns the nodes' addresses.
    pub(crate) fn addrs(&self) -> Vec<String> {
        self.nodes.iter().map(|node| node.ports.addr()).collect()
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
        self.recorder.trace().log(&format!("kill {}", self.nodes[at].name));
        self.nodes[at].process.kill();
        Some(self.nodes[at].name.clone())
    }

    /// Pauses a random node with SIGSTOP, and returns its name.
    pub(crate) fn pause(&self, rng: &SharedRng) -> Option<String> {
        let node = &self.nodes[self.any(rng)?];
        self.recorder.trace().log(&format!("pause {}", node.name));
        node.process.signal(Signal::STOP);
        Some(node.name.clone())
    }

    fn any(&self, rng: &SharedRng) -> Option<usize> {
        let up: Vec<usize> = (0..self.nodes.len()).filter(|at| self.nodes[*at].process.is_up()).collect();
        rng.pick(&up).copied()
    }

    /// Restores the links, and resumes or restarts all nodes.
    pub(crate) fn heal(&mut self) -> Result<()> {
        self.check();
        self.links.iter().for_each(Links::heal);
        for (at, node) in self.nodes.iter_mut().enumerate() {
            if node.process.is_up() {
                node.process.signal(Signal::CONT);
            } else {
                let pid = node.process.start(&node.program, &node.args)?;
                self.links.iter().for_each(|links| links.set_pid(at, pid));
            }
        }
        Ok(())
    }

    /// Records a violation for each unexpected exit or panic.
    pub(crate) fn check(&mut self) {
        self.nodes.iter_mut().for_each(|node| node.process.check(&self.recorder));
    }
}
