//! Runs data nodes as `vector-node` processes, which can be killed and paused like control nodes.

use std::path::{Path, PathBuf};

use anyhow::Result;
use rustix::process::Signal;
use ruvector_cluster_local::process::Process;
use ruvector_cluster_witness::{Chance, TakesDown};

use crate::points::DIMENSIONS;
use crate::ports::PortPair;
use crate::process::{self, Log};
use crate::record::Recorder;

struct VectorNode {
    name: String,
    ports: PortPair,
    program: PathBuf,
    args: Vec<String>,
    log: Log,
    process: Option<Process>,
}

/// All data node processes. Dropping this kills them.
pub(crate) struct VectorNodes {
    nodes: Vec<VectorNode>,
    recorder: Recorder,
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
            let folder = work.join(&name).to_string_lossy().into_owned();
            let flags = [
                ("--node-id", name.clone()),
                ("--listen", ports.addr()),
                ("--coordinators", coordinators.join(",")),
                ("--data-dir", folder),
                ("--dimensions", DIMENSIONS.to_string()),
                ("--rack", format!("r{n}")),
            ];
            let args = flags.into_iter().flat_map(|(flag, value)| [flag.to_owned(), value]);
            let args = args.chain(crate::secure::flag("--access", "join.json")).collect();
            let log = Log::new(work.join(format!("{name}.log")));
            VectorNode { name, ports, program: program.clone(), args, log, process: None }
        };
        let nodes = (1..=count).zip(programs.iter().cycle()).map(|(n, program)| node(n, program)).collect();
        Self { nodes, recorder: recorder.clone() }
    }

    /// Returns the nodes' addresses.
    pub(crate) fn addrs(&self) -> Vec<String> {
        self.nodes.iter().map(|node| node.ports.addr()).collect()
    }

    /// Kills a random node with SIGKILL.
    pub(crate) fn kill(&mut self, chance: &Chance) -> bool {
        self.check();
        let Some(at) = self.any(chance) else { return false };
        self.recorder.trace().note(&format!("kill {}", self.nodes[at].name));
        self.nodes[at].process = None;
        true
    }

    /// Pauses a random node with SIGSTOP.
    pub(crate) fn pause(&self, chance: &Chance) -> bool {
        let Some(node) = self.any(chance).map(|at| &self.nodes[at]) else { return false };
        self.recorder.trace().note(&format!("pause {}", node.name));
        // This fails if the process has exited, which `check` detects.
        node.process.iter().for_each(|process| drop(process.signal(Signal::STOP)));
        true
    }

    fn any(&self, chance: &Chance) -> Option<usize> {
        let up: Vec<usize> = (0..self.nodes.len()).filter(|at| self.nodes[*at].process.is_some()).collect();
        chance.pick(&up).copied()
    }

    /// Resumes or restarts all nodes.
    pub(crate) fn heal(&mut self) -> Result<()> {
        self.check();
        for node in &mut self.nodes {
            match &node.process {
                Some(process) => drop(process.signal(Signal::CONT)),
                None => node.process = Some(process::start(&node.program, &node.args, &node.log.path)?),
            }
        }
        Ok(())
    }

    /// Records a violation for each unexpected exit or panic.
    pub(crate) fn check(&mut self) {
        for node in &mut self.nodes {
            if let Some(status) = node.process.as_mut().and_then(|process| process.ended().ok().flatten()) {
                let detail = format!("{}: {status}; its log ends:\n{}", node.name, node.log.tail());
                self.recorder.violation("no data node ends by itself", detail);
                node.process = None;
            }
            for line in node.log.new_panics() {
                self.recorder.violation("no data node panics", format!("{}: {line}", node.name));
            }
        }
    }
}
