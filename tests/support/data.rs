//! Vector nodes as processes: the reference data node, built beside the control node's binary.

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

/// Numbers in a vector of these tests.
pub const DIMENSIONS: usize = 4;

/// One vector node.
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
    /// A vector node that registers with `cluster`.
    pub fn start(cluster: &ControlCluster, name: &str, rack: Option<&str>) -> Self {
        Self::prepare_at(cluster, name, rack, Arc::new(PortPair::reserve()), DIMENSIONS).started()
    }

    /// One for vectors with so many numbers.
    pub fn start_for(dimensions: usize, cluster: &ControlCluster, name: &str) -> Self {
        Self::prepare_at(cluster, name, None, Arc::new(PortPair::reserve()), dimensions).started()
    }

    /// One that is given the address of `other`, which died.
    pub fn start_in_place_of(other: &Self, cluster: &ControlCluster, name: &str) -> Self {
        assert!(other.process.is_none(), "{} runs", other.name);
        Self::prepare_at(cluster, name, None, other.ports.clone(), DIMENSIONS).started()
    }

    fn started(mut self) -> Self {
        self.spawn();
        self
    }

    /// One that does not run yet.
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

    /// Starts it again, on the files that it has.
    pub fn spawn(&mut self) {
        self.spawn_program(&program("vector-node"), &[]);
    }

    /// The same with this binary, and more flags.
    pub fn spawn_program(&mut self, program: &std::path::Path, more: &[&str]) {
        let mut args: Vec<String> = more.iter().map(|flag| (*flag).to_owned()).collect();
        args.extend(flags::vector_node(
            &self.name,
            &self.addr(),
            &self.folder,
            &self.coordinators,
            self.dimensions,
        ));
        if let Some(rack) = &self.rack {
            args.extend(["--rack".to_owned(), rack.clone()]);
        }
        assert!(self.process.is_none(), "{} runs", self.name);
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
        self.process.as_ref().expect("it runs")
    }

    /// Waits until it has ended by itself.
    pub async fn wait_for_death(&mut self) {
        let status = self.process.as_mut().expect("it runs").exit_status(DEADLINE).await;
        assert_eq!(status.signal(), Some(9), "{} ended otherwise", self.name);
        self.process = None;
    }

    /// Whether its process has not ended, whoever ended it.
    pub fn is_alive(&mut self) -> bool {
        self.process.as_mut().is_some_and(Process::is_running)
    }

    /// Whether it was started and not killed.
    pub fn runs(&self) -> bool {
        self.process.is_some()
    }

    /// SIGTERM, and waits for its end.
    pub async fn stop(&mut self) {
        self.process.as_mut().expect("it runs").stop(DEADLINE).await;
        self.process = None;
    }

    /// Where its files are.
    pub fn folder(&self) -> &std::path::Path {
        &self.folder
    }

    /// SIGKILL.
    pub fn kill(&mut self) {
        self.process.take().expect("it runs").kill();
    }

    /// Deletes its files.
    pub fn wipe(&mut self) {
        assert!(self.process.is_none(), "{} runs", self.name);
        std::fs::remove_dir_all(&self.folder).unwrap();
    }

    /// Writes one vector and waits for the acknowledgement.
    ///
    /// # Errors
    /// Whatever came instead.
    pub async fn write(&self, id: &str, vector: [f32; DIMENSIONS]) -> Result<(), String> {
        let body = json!({"points": [{"id": id, "vector": vector}]});
        let answer: Value = self.api().post_as("/v1/vectors", &body).await?;
        if answer["written"] == 1 { Ok(()) } else { Err(format!("{answer}")) }
    }

    /// Reads one vector.
    ///
    /// # Errors
    /// Whatever came instead.
    pub async fn read(&self, id: &str) -> Result<Vec<f32>, String> {
        let answer: Value = self.api().get_as(&format!("/v1/vectors/{id}")).await?;
        serde_json::from_value(answer["vector"].clone()).map_err(|e| format!("{e}: {answer}"))
    }
}
