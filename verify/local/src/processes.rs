//! Runs nodes as child processes. Each has its own process group, so Ctrl-C reaches only the parent, which then stops them.
//!
//! Their process ids are written to `pids`, so that a script can clean up if the parent itself is killed.

use std::fmt::Write as _;
use std::fs;
use std::net::TcpListener;
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use anyhow::{Context, Result, bail};
use rustix::process::Signal;
use tokio::time::Instant;

use crate::flags;
use crate::process::{Process, binary, log_tail};

/// The number of control nodes.
pub const CONTROL_NODES: u16 = 3;
/// How many lines of each log are printed after a failure.
const LAST_LINES: usize = 12;

/// The configuration of a cluster.
#[derive(Clone, Debug)]
pub struct Setup {
    /// The maximum number of data nodes, including those that join later.
    pub vector_nodes: u16,
    /// Components of each vector of `default`. With 0, the data nodes hold only named collections.
    pub dimensions: usize,
    /// Extra flags for every control node.
    pub control_args: Vec<String>,
}

struct Node {
    name: String,
    addr: String,
    program: PathBuf,
    args: Vec<String>,
    environment: Vec<(&'static str, PathBuf)>,
    process: Option<Process>,
}

/// The processes of a cluster. Dropping this kills them.
pub struct Processes {
    bin_dir: PathBuf,
    work_dir: PathBuf,
    /// Control node `n` listens on this port + `n`, and data node `n` on this port + 100 + `n`.
    base_port: u16,
    setup: Setup,
    nodes: Vec<Node>,
    /// The folder of `security init`.
    security: Option<PathBuf>,
    /// The hard limit on each control node's file descriptors.
    control_descriptors: Option<u32>,
}

impl Processes {
    /// Creates the work directory and chooses ports. Starts no process.
    ///
    /// # Errors
    /// If the directory can't be created, or no ports are free.
    pub fn new(bin_dir: &Path, work_dir: &Path, setup: Setup) -> Result<Self> {
        fs::create_dir_all(work_dir).with_context(|| format!("cannot create {}", work_dir.display()))?;
        let (bin_dir, work_dir) = (bin_dir.to_path_buf(), work_dir.canonicalize()?);
        let base_port = free_base_port(setup.vector_nodes)?;
        Ok(Self {
            bin_dir,
            work_dir,
            base_port,
            setup,
            nodes: Vec::new(),
            security: None,
            control_descriptors: None,
        })
    }

    /// Replaces the extra flags for the control nodes that are started from now on.
    pub fn set_control_args(&mut self, control_args: Vec<String>) {
        self.setup.control_args = control_args;
    }

    /// Limits the file descriptors of the control nodes that are started from now on, until [`Self::reset`]. They also get a
    /// niceness of 4, since data nodes on their own machines would not wait for a flooded control node's CPU time.
    pub fn limit_control_descriptors(&mut self, descriptors: u32) {
        self.control_descriptors = Some(descriptors);
    }

    /// Replaces the directory of the binaries for the nodes that are started from now on.
    pub fn set_bin_dir(&mut self, bin_dir: &Path) {
        self.bin_dir = bin_dir.to_path_buf();
    }

    /// Kills all nodes and deletes their data, so that a new cluster can start on the same ports. Keeps their logs.
    ///
    /// # Errors
    /// If a data directory can't be deleted.
    pub fn reset(&mut self) -> Result<()> {
        self.control_descriptors = None;
        // Dropping a node kills its process.
        let folders: Vec<PathBuf> = self.nodes.drain(..).map(|node| self.work_dir.join(&node.name)).collect();
        for folder in folders.iter().filter(|folder| folder.exists()) {
            fs::remove_dir_all(folder).with_context(|| format!("cannot remove {}", folder.display()))?;
        }
        self.write_pids()
    }

    /// Sets the folder of `security init` for the nodes that are started from now on.
    pub fn set_security(&mut self, folder: Option<PathBuf>) {
        self.security = folder;
    }

    fn security_flag(&self, flag: &str, file: &str) -> Option<String> {
        self.security.as_ref().map(|folder| format!("{flag}={}", folder.join(file).display()))
    }

    /// Returns the addresses of all control nodes, whether or not they are running.
    pub fn coordinators(&self) -> Vec<String> {
        (1..=CONTROL_NODES).map(|n| self.control_addr(n)).collect()
    }

    /// Returns the address of control node `n`.
    pub fn control_addr(&self, n: u16) -> String {
        format!("127.0.0.1:{}", self.base_port + n)
    }

    /// Starts control node `n`, counted from 1.
    ///
    /// # Errors
    /// If the process can't be started.
    pub fn start_control(&mut self, n: u16) -> Result<()> {
        let name = format!("n{n}");
        let seeds = self.coordinators().join(",");
        let addr = self.control_addr(n);
        let mut args = vec!["server".to_owned()];
        args.extend(flags::control_node(&name, &addr, &self.work_dir.join(&name), &seeds));
        args.extend(self.security_flag("--security-dir", "control"));
        args.extend(self.setup.control_args.iter().cloned());
        let mut program = binary(&self.bin_dir, "ruvector-cluster")?;
        if let Some(descriptors) = self.control_descriptors {
            // `ulimit` also sets the hard limit, to which a node raises its own.
            let script = format!(r#"ulimit -n {descriptors} && exec nice -n 4 "$0" "$@""#);
            args.splice(..0, ["-c".to_owned(), script, program.display().to_string()]);
            program = "sh".into();
        }
        self.start_program(&name, &addr, &program, args)
    }

    /// Starts a program that listens on `addr`. [`Self::stop_all`] stops names that begin with `d` first, then those with `n`.
    ///
    /// # Errors
    /// If the process can't be started.
    pub fn start_program(&mut self, name: &str, addr: &str, program: &Path, args: Vec<String>) -> Result<()> {
        let (name, addr, program) = (name.to_owned(), addr.to_owned(), program.to_path_buf());
        self.start_node(Node { name, addr, program, args, environment: Vec::new(), process: None })
    }

    fn start_node(&mut self, node: Node) -> Result<()> {
        self.nodes.retain(|known| known.name != node.name);
        self.nodes.push(node);
        self.spawn(self.nodes.len() - 1)
    }

    /// Returns the process id of a node.
    ///
    /// # Errors
    /// If the node is not running.
    pub fn pid(&self, name: &str) -> Result<u32> {
        Ok(self.running(name)?.id())
    }

    /// Starts data node `n`, counted from 1, in `rack`.
    ///
    /// # Errors
    /// If the process can't be started.
    pub fn start_vector(&mut self, n: u16, rack: &str) -> Result<()> {
        self.start_vector_with(n, vec!["--rack".to_owned(), rack.to_owned()], Vec::new())
    }

    /// Starts data node `n`, counted from 1, with additional flags and environment variables.
    ///
    /// # Errors
    /// If the process can't be started.
    pub fn start_vector_with(
        &mut self,
        n: u16,
        more_flags: Vec<String>,
        environment: Vec<(&'static str, PathBuf)>,
    ) -> Result<()> {
        let name = format!("d{n}");
        let coordinators = self.coordinators().join(",");
        let addr = self.vector_addr(n);
        let data_dir = self.work_dir.join(&name);
        let mut args = flags::vector_node(&name, &addr, &data_dir, &coordinators, self.setup.dimensions);
        args.extend(more_flags);
        args.extend(self.security_flag("--access", "join.json"));
        let program = binary(&self.bin_dir, "vector-node")?;
        self.start_node(Node { name, addr, program, args, environment, process: None })
    }

    /// Returns the address of data node `n`.
    pub fn vector_addr(&self, n: u16) -> String {
        format!("127.0.0.1:{}", self.base_port + 100 + n)
    }

    /// Returns a node's data directory.
    pub fn folder(&self, name: &str) -> String {
        self.work_dir.join(name).to_string_lossy().into_owned()
    }

    /// Restarts a killed node with the same flags.
    ///
    /// # Errors
    /// If the node is unknown or can't be started.
    pub fn restart(&mut self, name: &str) -> Result<()> {
        let index = self.index(name)?;
        self.spawn(index)
    }

    fn spawn(&mut self, index: usize) -> Result<()> {
        let log = self.work_dir.join(format!("{}.log", self.nodes[index].name));
        let node = &mut self.nodes[index];
        let mut command = Command::new(&node.program);
        command.args(&node.args).envs(node.environment.iter().cloned()).process_group(0);
        let process = Process::start(command, &log);
        node.process = Some(process.with_context(|| format!("cannot start {}", node.program.display()))?);
        self.write_pids()
    }

    fn write_pids(&self) -> Result<()> {
        let ids: Vec<String> =
            self.nodes.iter().filter_map(|node| Some(node.process.as_ref()?.id().to_string())).collect();
        fs::write(self.work_dir.join("pids"), ids.join("\n") + "\n").context("cannot write the pids file")
    }

    fn running(&self, name: &str) -> Result<&Process> {
        let process = self.nodes[self.index(name)?].process.as_ref();
        process.with_context(|| format!("{name} is not running"))
    }

    fn index(&self, name: &str) -> Result<usize> {
        self.nodes.iter().position(|node| node.name == name).with_context(|| format!("unknown node {name}"))
    }

    /// Pauses a node with SIGSTOP.
    ///
    /// # Errors
    /// If the node is not running.
    pub fn pause(&self, name: &str) -> Result<()> {
        self.signal(name, Signal::STOP)
    }

    /// Resumes a paused node with SIGCONT.
    ///
    /// # Errors
    /// If the node is not running.
    pub fn resume(&self, name: &str) -> Result<()> {
        self.signal(name, Signal::CONT)
    }

    fn signal(&self, name: &str, signal: Signal) -> Result<()> {
        self.running(name)?.signal(signal).with_context(|| format!("cannot signal {name}"))
    }

    /// Kills a node with SIGKILL, and waits until it has exited.
    ///
    /// # Errors
    /// If the node is not running.
    pub fn kill(&mut self, name: &str) -> Result<()> {
        let index = self.index(name)?;
        let process = self.nodes[index].process.take();
        process.with_context(|| format!("{name} is not running"))?.kill();
        self.write_pids()
    }

    /// Checks that no node has exited unexpectedly.
    ///
    /// # Errors
    /// Names the first node that has, and its exit status.
    pub fn check(&mut self) -> Result<()> {
        for node in &mut self.nodes {
            if let Some(process) = &mut node.process
                && let Some(status) = process.try_wait()?
            {
                bail!("{} exited unexpectedly: {status}", node.name);
            }
        }
        Ok(())
    }

    /// Sends SIGTERM to all nodes, data nodes first. Kills those that do not exit `within` that time, and returns their names.
    pub async fn stop_all(&mut self, within: Duration) -> Vec<String> {
        let mut slow = Vec::new();
        for prefix in ["d", "n"] {
            let deadline = Instant::now() + within;
            for node in self.nodes.iter().filter(|node| node.name.starts_with(prefix)) {
                if let Some(process) = &node.process {
                    // This fails only if the process has already exited.
                    process.signal(Signal::TERM).ok();
                }
            }
            for node in self.nodes.iter_mut().filter(|node| node.name.starts_with(prefix)) {
                let Some(mut process) = node.process.take() else { continue };
                let remaining = deadline.saturating_duration_since(Instant::now());
                if matches!(process.wait(remaining).await, Ok(None)) {
                    slow.push(node.name.clone());
                }
            }
        }
        self.write_pids().ok();
        slow
    }

    /// Leaves all nodes running after this process exits.
    pub fn keep(&mut self) {
        self.nodes.iter_mut().filter_map(|node| node.process.take()).for_each(Process::detach);
    }

    /// Describes how to reach and stop a cluster that was left running.
    pub fn usage_hint(&self) -> String {
        let mut out = String::from("\nthe cluster is still running:\n");
        let scheme = if self.security.is_some() { "https" } else { "http" };
        for node in &self.nodes {
            let kind = if node.name.starts_with('n') { "control node" } else { "data node" };
            writeln!(out, "  {kind} {}  {scheme}://{}", node.name, node.addr).ok();
        }
        let (control, folder) = (self.control_addr(1), self.work_dir.display());
        let example = match self.security_flag("--access", "admin.json") {
            Some(access) => format!("{}/ruvector-cluster security status {access}", self.bin_dir.display()),
            None => format!("curl http://{control}/v1/health"),
        };
        writeln!(out, "  try:  {example}").ok();
        writeln!(out, "  stop it:  kill $(cat {folder}/pids) && rm -r {folder}").ok();
        out
    }

    /// Returns the end of each node's log.
    pub fn log_tails(&self) -> String {
        let mut out = String::new();
        for node in &self.nodes {
            let path = self.work_dir.join(format!("{}.log", node.name));
            writeln!(out, "---- {}\n{}", path.display(), log_tail(&path, LAST_LINES)).ok();
        }
        out
    }
}

/// Returns the first base port (7000, 9000, ...) at which all ports of the cluster are free.
fn free_base_port(vector_nodes: u16) -> Result<u16> {
    let is_free = |port: u16| TcpListener::bind(("127.0.0.1", port)).is_ok();
    let ports = |base: u16| {
        let control = (1..=CONTROL_NODES).flat_map(move |n| [base + n, base + 1_000 + n]);
        control.chain((1..=vector_nodes).map(move |n| base + 100 + n))
    };
    let mut bases = (0..12).map(|n| 7_000 + 2_000 * n);
    bases.find(|base| ports(*base).all(is_free)).context("no free ports from 7001 to 30003 on 127.0.0.1")
}
