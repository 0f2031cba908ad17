//! The configuration that all kinds of run share.

use std::path::PathBuf;
use std::time::Duration;

use clap::ValueEnum;

use crate::dialect::Dialect;
use crate::programs::IndexBug;

/// The configuration of a run.
#[derive(Clone)]
pub(crate) struct RunConfig {
    pub(crate) seed: u64,
    pub(crate) duration: Duration,
    /// Whether the faults include splits. They need data nodes that all run this build.
    pub(crate) splits_shards: bool,
    pub(crate) clients: u32,
    /// The control node binaries, assigned round-robin.
    pub(crate) programs: Vec<PathBuf>,
    /// The data node binaries, assigned round-robin. If empty, data nodes run in this process and store nothing.
    pub(crate) vector_programs: Vec<PathBuf>,
    /// The kind of those binaries.
    pub(crate) dialect: Dialect,
    pub(crate) index_bug: Option<IndexBug>,
    /// Whether the workload includes named collections (`rebuilds.rs`).
    pub(crate) rebuilds_collections: bool,
    /// Whether proxies hold attempts of writes throughout, and deliver them late.
    pub(crate) holds_writes: bool,
    /// Number of control nodes that bootstrap the cluster.
    pub(crate) control_nodes: usize,
    /// The value of the cluster setting for the whole run. If `None`, each outage chooses one.
    pub(crate) without_quorum: Option<WithoutQuorum>,
    /// Where nodes keep their files and logs.
    pub(crate) work: PathBuf,
    /// Extra flags for every control node.
    pub(crate) flags: Vec<String>,
}

impl RunConfig {
    /// Whether some control nodes run another build.
    pub(crate) fn has_mixed_control_nodes(&self) -> bool {
        self.programs.len() > 1
    }
}

/// What a primary does when its lease has expired.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(crate) enum WithoutQuorum {
    /// Data nodes keep serving.
    Serve,
    /// Data nodes stop serving when their leases expire.
    Stop,
}
