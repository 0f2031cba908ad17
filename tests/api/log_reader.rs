//! The process that reads a node's stderr stalls or dies. The node keeps serving, shuts down gracefully, and reports how many log
//! lines it dropped.

use std::io::{BufRead, BufReader, PipeReader};
use std::process::{Command, Stdio};
use std::sync::mpsc::Receiver;

use rustix::process::Signal;
use ruvector_cluster_local::process::Process;
use serde_json::Value;
use tempfile::TempDir;
use tokio::time::Instant;

use crate::support::http::Api;
use crate::support::ports::PortPair;
use crate::support::process::program;
use crate::support::{ControlCluster, DEADLINE, Options, wait_for};

/// What the log says once it is read again.
const NOTICE: &str = "dropped log lines";

/// A pipe takes 64 KiB, less what is left of its last page.
const FULL_BYTES: u64 = 56 << 10;

/// A node with its log in a pipe.
pub(super) struct Piped {
    child: Process,
    ports: PortPair,
    /// Where its log comes out.
    log: Option<PipeReader>,
    _folder: TempDir,
}

impl Piped {
    fn start(name: &str, flags: impl FnOnce(&str, &str) -> Vec<String>, filter: &str) -> Self {
        let (folder, ports) = (tempfile::tempdir().unwrap(), PortPair::reserve());
        let (log, writer) = std::io::pipe().unwrap();
        let mut command = Command::new(program(name));
        command.args(flags(&ports.addr(), folder.path().join("data").to_str().unwrap()));
        command.env("RUST_LOG", filter).stdin(Stdio::null());
        command.stdout(writer.try_clone().unwrap()).stderr(writer);
        let child = Process::start_without_log(command).unwrap();
        Self { child, ports, log: Some(log), _folder: folder }
    }

    /// A cluster of one that serves.
    pub(super) async fn control_node(filter: &str, format: &str) -> Self {
        let flags = |addr: &str, dir: &str| {
            let flags = ["server", "--node-id", "n1", "--listen", addr, "--data-dir", dir, "--log", filter];
            flags.into_iter().chain(["--log-format", format]).map(str::to_owned).collect()
        };
        let node = Self::start("ruvector-cluster", flags, "");
        node.wait_for("/readyz").await;
        node
    }

    /// A data node whose control node doesn't answer: nothing listens at the second port of its pair.
    pub(super) async fn data_node(filter: &str) -> Self {
        let flags = |addr: &str, dir: &str| {
            let (host, port) = addr.rsplit_once(':').unwrap();
            let control = format!("{host}:{}", port.parse::<u16>().unwrap() + 1_000);
            let flags = ["--node-id", "d1", "--listen", addr, "--data-dir", dir, "--dimensions", "4"];
            flags.into_iter().chain(["--coordinators", &control]).map(str::to_owned).collect()
        };
        let node = Self::start("vector-node", flags, filter);
        node.wait_for("/v1/stats").await;
        node
    }

    /// Its API.
    pub(super) fn api(&self) -> Api {
        Api::new(&self.ports.addr())
    }

    async fn wait_for(&self, path: &str) {
        let api = self.api();
        wait_for("the node to serve", DEADLINE, async || api.get(path).await?.ok::<Value>()).await;
    }

    /// Sends a signal.
    pub(super) fn signal(&self, signal: Signal) {
        self.child.signal(signal).unwrap();
    }

    /// Its exit code, once it has ended.
    pub(super) async fn exit_code(&mut self) -> Option<i32> {
        self.child.wait(DEADLINE).await.unwrap().expect("the node exits").code()
    }

    /// Asks until nothing more fits into the pipe, each time over a new connection, which is a line.
    async fn fill_pipe(&self) {
        let (api, log) = (self.api(), self.log.as_ref().unwrap());
        wait_for("a full pipe", DEADLINE, async || {
            for _ in 0..100 {
                api.send("GET", "/", &[("connection", "close")], None).await?;
            }
            let waiting = rustix::io::ioctl_fionread(log).unwrap();
            if waiting > FULL_BYTES { Ok(()) } else { Err(format!("{waiting} bytes")) }
        })
        .await;
    }

    /// The rest of its log, line by line, on a thread that ends with the node.
    pub(super) fn read_log(&mut self) -> Lines {
        let (lines, read) = std::sync::mpsc::channel();
        let log = BufReader::new(self.log.take().unwrap());
        std::thread::spawn(move || log.lines().map_while(Result::ok).try_for_each(|line| lines.send(line)));
        Lines(read)
    }
}

/// What a node logs from now on.
pub(super) struct Lines(Receiver<String>);

impl Lines {
    /// The next line with `text` in it.
    pub(super) fn find(&self, text: &str) -> String {
        let started = Instant::now();
        while started.elapsed() < DEADLINE {
            let line =
                self.0.recv_timeout(DEADLINE).unwrap_or_else(|_| panic!("the log ended without {text:?}"));
            if line.contains(text) {
                return line;
            }
        }
        panic!("{text:?} was not logged");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_control_node_serves_while_nobody_reads_its_log_and_then_counts_what_is_missing() {
    let mut node = Piped::control_node("trace", "json").await;
    let api = node.api();
    let dropped = async || {
        for _ in 0..500 {
            api.get("/livez").await?;
        }
        let metrics = api.get("/metrics").await?;
        let text = metrics.body.as_str().unwrap_or_default();
        let line = text.lines().find(|line| line.starts_with("ruvector_cluster_log_lines_dropped_total "));
        let count: u64 = line.and_then(|line| line.rsplit(' ').next()?.parse().ok()).unwrap_or(0);
        if count > 0 { Ok(count) } else { Err("no line was dropped".to_owned()) }
    };
    let before = wait_for("lines to be dropped", DEADLINE, dropped).await;
    let body = serde_json::json!({"addr": "127.0.0.1:1", "store_id": "s"});
    api.put_as::<Value>("/v1/nodes/d1", &body).await.unwrap();
    let lines = node.read_log();
    let notice: Value = serde_json::from_str(&lines.find(NOTICE)).unwrap();
    assert!(notice["fields"]["dropped"].as_u64() >= Some(before), "{notice}");
    node.signal(Signal::TERM);
    lines.find("stopping: handing leadership over");
    assert_eq!(node.exit_code().await, Some(0));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_data_node_serves_while_nobody_reads_its_log() {
    let mut node = Piped::data_node("trace").await;
    node.fill_pipe().await;
    node.fill_pipe().await;
    assert_eq!(node.api().get("/v1/stats").await.unwrap().status, 200);
    let lines = node.read_log();
    node.signal(Signal::TERM);
    lines.find("stopping");
    assert_eq!(node.exit_code().await, Some(0));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_node_whose_log_is_never_read_again_ends_in_order() {
    let mut control = Piped::control_node("trace", "text").await;
    control.fill_pipe().await;
    let mut data = Piped::data_node("trace").await;
    data.fill_pipe().await;
    for node in [&mut control, &mut data] {
        node.signal(Signal::TERM);
        assert_eq!(node.exit_code().await, Some(0));
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_node_outlives_whoever_read_its_log() {
    for format in ["text", "json"] {
        let mut node = Piped::control_node("debug", format).await;
        drop(node.log.take());
        let body = serde_json::json!({"addr": "127.0.0.1:1", "store_id": "s"});
        node.api().put_as::<Value>("/v1/nodes/d1", &body).await.unwrap();
        node.signal(Signal::TERM);
        assert_eq!(node.exit_code().await, Some(0), "{format}");
    }
    let mut node = Piped::data_node("debug").await;
    drop(node.log.take());
    node.wait_for("/v1/stats").await;
    node.signal(Signal::TERM);
    assert_eq!(node.exit_code().await, Some(0));
}

#[tokio::test(flavor = "multi_thread")]
async fn readiness_probes_that_are_refused_are_no_lines_of_the_log() {
    let mut cluster = ControlCluster::prepare(Options { count: 2, ..Options::default() });
    // The other founder never comes.
    cluster.spawn(0);
    let api = cluster.api(0);
    wait_for("the node to listen", DEADLINE, async || api.get("/livez").await).await;
    for _ in 0..20 {
        assert_eq!(api.get("/readyz").await.unwrap().status, 503);
    }
    cluster.process(0).terminate(DEADLINE).await;
    let log = cluster.process(0).log();
    assert!(log.contains("listening") && !log.contains("/readyz"), "{log}");
}
