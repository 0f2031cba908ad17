//! The options, the start and the exit of the programs that benchmark a cluster of processes.

use std::path::PathBuf;
use std::process::ExitCode;

use anyhow::{Context, Result};
use clap::Args;
use rustix::process::{Resource, getrlimit, setrlimit};
use ruvector_cluster_local::processes::{Processes, Setup};

/// The directories that `scripts/bench.sh` passes to every benchmark of a cluster.
#[derive(Clone, Debug, Args)]
pub struct Dirs {
    /// The directory that contains the nodes' binaries.
    #[arg(long)]
    pub bin_dir: PathBuf,
    /// The directory for the nodes' data and logs.
    #[arg(long)]
    pub work_dir: PathBuf,
}

impl Dirs {
    /// Prepares a cluster in these directories, without starting a process. Raises the limit on open files, because each
    /// watcher and each request in flight needs a descriptor.
    ///
    /// # Errors
    /// If the limit cannot be raised, the work directory cannot be created, or no ports are free.
    pub fn processes(&self, setup: Setup) -> Result<Processes> {
        let mut limit = getrlimit(Resource::Nofile);
        limit.current = limit.maximum;
        setrlimit(Resource::Nofile, limit).context("cannot raise the limit on open files")?;
        Processes::new(&self.bin_dir, &self.work_dir, setup)
    }
}

/// Parses an option whose value is a number of at least `MIN`.
///
/// # Errors
/// If `text` is not such a number.
pub fn at_least<const MIN: usize>(text: &str) -> Result<usize, String> {
    let number: usize = text.parse().map_err(|error| format!("{error}"))?;
    if number < MIN { Err(format!("must be at least {MIN}")) } else { Ok(number) }
}

/// Returns a benchmark's exit code. Prints the error if it failed.
pub fn exit_code(result: Result<ExitCode>) -> ExitCode {
    result.unwrap_or_else(|error| {
        eprintln!("error: {error:#}");
        ExitCode::FAILURE
    })
}
