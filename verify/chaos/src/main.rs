//! `chaos` runs real control nodes on one machine under kills, pauses, cut links, full disks and membership changes.
//!
//! It records what clients, watchers and a monitor observe, and checks that history with `verify/check/`, as the simulation
//! does. It runs only on Linux, since it finds the owner of a connection in /proc. scripts/chaos.sh builds the binaries that it
//! needs. docs/internals/reliability.md describes what it does and doesn't show.

mod api;
mod cluster;
mod data;
mod disk;
mod faults;
mod judge;
mod links;
mod load;
mod monitor;
mod points;
#[path = "../../../tests/support/ports.rs"]
#[allow(clippy::unwrap_used, unreachable_pub, reason = "the tests' own")]
mod ports;
mod process;
mod record;
mod reopen;
mod run;
mod secure;
mod summary;
mod vectors;

use std::path::PathBuf;
use std::process::ExitCode;
use std::time::Duration;

use anyhow::{Context, Result};
use clap::{Parser, ValueEnum};
use ruvector_cluster_protocol::clock::{Clock, SystemClock};
use tokio::signal::unix::{SignalKind, signal};

use crate::faults::Kind;
use crate::run::Task;

/// Runs real control nodes under faults, and judges what their clients saw. Exits 1 on a violation, and keeps the files then.
#[derive(Parser)]
struct Options {
    /// For so long.
    #[arg(long, conflicts_with = "seconds")]
    minutes: Option<u64>,
    /// For so long.
    #[arg(long)]
    seconds: Option<u64>,
    /// Chooses faults and their times; default: by the time of day, printed. Processes keep their own time, so a seed does not make
    /// the same run twice.
    #[arg(long)]
    seed: Option<u64>,
    /// Only these kinds of faults.
    #[arg(long, value_delimiter = ',')]
    only: Vec<Kind>,
    /// Instead of that, kills one control node so many times and opens its directory again, a third of them while it opens.
    #[arg(long, value_name = "CYCLES")]
    reopen: Option<u64>,
    /// Control nodes.
    #[arg(long, default_value_t = 3, value_parser = clap::value_parser!(u8).range(1..=5))]
    nodes: u8,
    /// Data nodes are processes, too (`vector-node`), with vectors that clients write and read, and are killed and paused.
    #[arg(long, conflicts_with = "reopen")]
    vector_nodes: bool,
    /// With TLS, tokens and roles.
    #[arg(long)]
    secure: bool,
    /// Clients at once.
    #[arg(long, default_value_t = 6)]
    clients: u32,
    /// Where the built binaries are; default: beside this one.
    #[arg(long)]
    bin_dir: Option<PathBuf>,
    /// The control node's binary of another build: every second node runs it, and every second vector-node the one beside it.
    #[arg(long, value_name = "PROGRAM")]
    beside: Option<PathBuf>,
    /// Makes a folder in this one for the nodes' files and logs; default: the system's for temporary files.
    #[arg(long)]
    work_dir: Option<PathBuf>,
    /// Keeps that folder, whatever comes of it.
    #[arg(long)]
    keep: bool,
    /// Given to each control node as well.
    #[arg(last = true)]
    flags: Vec<String>,
}

fn main() -> ExitCode {
    let args: Vec<String> = std::env::args().collect();
    if args.get(1).is_some_and(|arg| arg == process::AS_CHILD) {
        return process::become_child(&args[2..]);
    }
    let options = Options::parse();
    let runtime = tokio::runtime::Builder::new_multi_thread().enable_all().build();
    let ran = runtime.map_err(anyhow::Error::from).and_then(|runtime| runtime.block_on(supervised(&options)));
    match ran {
        Ok(code) => code,
        Err(error) => {
            eprintln!("error: {error:#}");
            ExitCode::from(2)
        }
    }
}

/// Runs until completion, or until SIGINT or SIGTERM.
async fn supervised(options: &Options) -> Result<ExitCode> {
    let mut terminate = signal(SignalKind::terminate())?;
    tokio::select! {
        ended = chaos(options) => ended,
        _ = tokio::signal::ctrl_c() => Ok(ExitCode::from(130)),
        _ = terminate.recv() => Ok(ExitCode::from(143)),
    }
}

async fn chaos(options: &Options) -> Result<ExitCode> {
    let beside = || Some(std::env::current_exe().ok()?.parent()?.to_path_buf());
    let bin_dir = options.bin_dir.clone().or_else(beside).context("where are the binaries? say --bin-dir")?;
    let parent = options.work_dir.clone().unwrap_or_else(std::env::temp_dir);
    let mut work = tempfile::Builder::new().prefix("ruvector-chaos.").tempdir_in(&parent)?;
    let seconds = options.seconds.unwrap_or(options.minutes.unwrap_or(1) * 60);
    let kinds = if options.only.is_empty() { Kind::value_variants().to_vec() } else { options.only.clone() };
    let mut programs = vec![cluster::program(&bin_dir, "ruvector-cluster")?];
    if let Some(other) = &options.beside {
        programs.push(other.canonicalize().with_context(|| format!("--beside: {}", other.display()))?);
    }
    let mut vector_programs = Vec::new();
    if options.vector_nodes {
        let folders = programs.iter().filter_map(|program| program.parent());
        vector_programs = folders.map(|dir| cluster::program(dir, "vector-node")).collect::<Result<_>>()?;
    } else if let Some(kind) = options.only.iter().find(|kind| kind.is_of_data()) {
        anyhow::bail!("--only {} wants --vector-nodes", kind.name());
    }
    if options.secure {
        secure::init(work.path())?;
    }
    let control_nodes = usize::from(options.nodes);
    let task = Task {
        seed: options.seed.unwrap_or_else(|| SystemClock.wall_ms()),
        duration: Duration::from_secs(seconds),
        kinds,
        clients: options.clients,
        programs,
        vector_programs,
        control_nodes,
        work: work.path().to_path_buf(),
        flags: options.flags.iter().cloned().chain(secure::flag("--security-dir", "control")).collect(),
    };
    let summary = match options.reopen {
        Some(cycles) => reopen::run(&task, cycles).await?,
        None => run::run(&task).await?,
    };
    println!("{:<36}{}\n{summary}", "seed", task.seed);
    let fine = summary.violations.is_empty();
    if options.keep || !fine {
        work.disable_cleanup(true);
        summary.history.keep(work.path())?;
        println!("the nodes' logs and files, trace.log and history.json are in {}", work.path().display());
    }
    Ok(if fine { ExitCode::SUCCESS } else { ExitCode::FAILURE })
}
