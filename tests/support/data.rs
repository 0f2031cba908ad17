//! Data nodes as processes, by default of `vector-node`. The binaries are built beside the control node's.

use std::os::unix::process::ExitStatusExt;
use std::path::PathBuf;
use std::sync::Arc;

use ruvector_cluster_local::flags;
use serde_json::{Value, json};

use super::control::ControlCluster;
use super::http::Api;
use super::ports::PortPair;
use super::process::{Process, program};
use super::wait::DEADLINE;

/// The dimensions of these tests' vectors.
pub const DIMENSIONS: usize = 4;

/// One data node.
pub struct DataNode {
    name: String,
    rack: Option<String>,
    coordinators: String,
    ports: Arc<PortPair>,
    folder: PathBuf,
    log: PathBuf,
    dimensions: usize,
    process: Option<Process>,
}

impl DataNode {
    /// Starts a data node that registers with `cluster`.
    pub fn start(cluster: &ControlCluster, name: &str, rack: Option<&str>) -> Self {
        Self::prepare_at(cluster, name, rack, Arc::new(PortPair::reserve()), DIMENSIONS).started()
    }

    /// Starts a data node with other dimensions. With 0, it has no `--dimensions`, and holds only named collections.
    pub fn start_for(dimensions: usize, cluster: &ControlCluster, name: &str) -> Self {
        Self::prepare_at(cluster, name, None, Arc::new(PortPair::reserve()), dimensions).started()
    }

    /// Starts a data node at the address of the dead node `other`.
    pub fn start_in_place_of(other: &Self, cluster: &ControlCluster, name: &str) -> Self {
        assert!(other.process.is_none(), "{} is still running", other.name);
        Self::prepare_at(cluster, name, None, other.ports.clone(), DIMENSIONS).started()
    }

    fn started(mut self) -> Self {
        self.spawn();
        self
    }

    /// Allocates a data node without starting it.
    pub fn prepare(cluster: &ControlCluster, name: &str) -> Self {
        Self::prepare_at(cluster, name, None, Arc::new(PortPair::reserve()), DIMENSIONS)
    }

    fn prepare_at(
        cluster: &ControlCluster,
        name: &str,
        rack: Option<&str>,
        ports: Arc<PortPair>,
        dimensions: usize,
    ) -> Self {
        Self {
            name: name.to_owned(),
            rack: rack.map(str::to_owned),
            coordinators: cluster.addrs(),
            ports,
            folder: cluster.folder().join(name),
            log: cluster.folder().join(format!("{name}.log")),
            dimensions,
            process: None,
        }
    }

    /// Starts or restarts the node on its files.
    pub fn spawn(&mut self) {
        self.spawn_program(&program("vector-node"), &[]);
    }

    /// Like [`Self::spawn`], with another binary and extra flags. A sidecar runs `counting_index.py`.
    pub fn spawn_program(&mut self, program: &std::path::Path, more: &[&str]) {
        let is_sidecar = program.ends_with("ruvector-sidecar");
        let mut args: Vec<String> = more.iter().map(|flag| (*flag).to_owned()).collect();
        args.extend(flags::vector_node(
            &self.name,
            &self.addr(),
            &self.folder,
            &self.coordinators,
            if is_sidecar { 0 } else { self.dimensions },
        ));
        if let Some(rack) = &self.rack {
            args.extend(["--rack".to_owned(), rack.clone()]);
        }
        if is_sidecar {
            let index = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/support/counting_index.py");
            args.insert(0, "store".to_owned());
            args.extend(["--layout", "counted", "--", "python3", index].map(str::to_owned));
        }
        assert!(self.process.is_none(), "{} is still running", self.name);
        self.process = Some(Process::spawn(&self.name, program, &args, &self.log));
    }

    /// Its name.
    pub fn name(&self) -> &str {
        &self.name
    }

    /// Its address.
    pub fn addr(&self) -> String {
        self.ports.addr()
    }

    /// Its API.
    pub fn api(&self) -> Api {
        Api::new(&self.ports.addr())
    }

    /// Its process.
    pub fn process(&self) -> &Process {
        self.process.as_ref().expect("the node is running")
    }

    /// Waits until the node has killed itself at a fail point.
    pub async fn wait_for_death(&mut self) {
        let status = self.process.as_mut().expect("the node is running").exit_status(DEADLINE).await;
        assert_eq!(status.signal(), Some(9), "{} was not killed by SIGKILL", self.name);
        self.process = None;
    }

    /// Whether its process is still running.
    pub fn is_alive(&mut self) -> bool {
        self.process.as_mut().is_some_and(Process::is_running)
    }

    /// Whether it was started and not killed.
    pub fn runs(&self) -> bool {
        self.process.is_some()
    }

    /// Stops the node with SIGTERM, and requires a clean exit.
    pub async fn stop(&mut self) {
        self.process.as_mut().expect("the node is running").stop(DEADLINE).await;
        self.process = None;
    }

    /// Returns its data directory.
    pub fn folder(&self) -> &std::path::Path {
        &self.folder
    }

    /// Kills the node with SIGKILL.
    pub fn kill(&mut self) {
        self.process.take().expect("the node is running").kill();
    }

    /// Deletes its files.
    pub fn wipe(&mut self) {
        assert!(self.process.is_none(), "{} is still running", self.name);
        std::fs::remove_dir_all(&self.folder).unwrap();
    }

    /// Writes one vector and waits for the acknowledgement.
    ///
    /// # Errors
    /// If the write is not acknowledged.
    pub async fn write(&self, id: &str, vector: [f32; DIMENSIONS]) -> Result<(), String> {
        let body = json!({"points": [{"id": id, "vector": vector}]});
        let response: Value = self.api().post_as("/v1/vectors", &body).await?;
        if response["written"] == 1 { Ok(()) } else { Err(format!("{response}")) }
    }

    /// Reads one vector.
    ///
    /// # Errors
    /// If the read fails, or the vector does not exist.
    pub async fn read(&self, id: &str) -> Result<Vec<f32>, String> {
        let response: Value = self.api().get_as(&format!("/v1/vectors/{id}")).await?;
        serde_json::from_value(response["vector"].clone()).map_err(|e| format!("{e}: {response}"))
    }
}
