//! The demo behind scripts/demo.sh: a cluster of processes on loopback, with real vectors. A client continuously reads, writes
//! and searches while nodes join, die, return, hand shards over and leave, and one becomes hot. For a while, all control nodes are
//! dead. Then a shard splits. Finally, the collection is rebuilt into another, and the client's alias is switched to that.
//!
//! The demo prints its progress, then its findings. It exits with 1 if anything was lost or wrong, or if a request failed for any
//! reason other than the killed data node. It always stops all processes, unless `--keep` is given.

mod clients;
mod data;
mod digits;
mod map;
mod racks;
mod script;
mod shard_requests;
mod summary;
mod totals;
mod verify;

use std::path::PathBuf;
use std::process::ExitCode;
use std::time::Duration;

use anyhow::{Result, anyhow};
use clap::Parser;
use ruvector_cluster_security::Credentials;
use ruvector_cluster_witness::control::init_security;
use tokio::time::timeout;

use crate::script::Demo;
use ruvector_cluster_local::interruption::{INTERRUPTED, INTERRUPTED_WITHIN, STOP_WITHIN, interruption};
use ruvector_cluster_local::processes::{Processes, Setup};
use ruvector_cluster_local::progress::ProgressLog;

/// Timeout for the whole demo. It takes under a minute with release builds, and about two with other builds on busy processors.
const TIMEOUT: Duration = Duration::from_secs(600);

/// Runs the demo with prebuilt binaries. `scripts/demo.sh` builds them and calls this program.
#[derive(Debug, Parser)]
struct Args {
    /// The directory that contains `ruvector-cluster` and `vector-node`.
    #[arg(long)]
    bin_dir: PathBuf,
    /// The uncompressed CSV file of digits. Each line has 64 pixel values and a label.
    #[arg(long)]
    digits: PathBuf,
    /// The directory for the nodes' data and logs.
    #[arg(long)]
    work_dir: PathBuf,
    /// Leave the cluster running afterwards.
    #[arg(long)]
    keep: bool,
    /// Enable TLS, tokens and roles.
    #[arg(long)]
    secure: bool,
}

#[tokio::main]
async fn main() -> ExitCode {
    match run(Args::parse()).await {
        Ok(code) => code,
        Err(error) => {
            eprintln!("error: {error:#}");
            ExitCode::FAILURE
        }
    }
}

async fn run(args: Args) -> Result<ExitCode> {
    let digits = digits::read(&args.digits)?;
    let mut processes = Processes::new(&args.bin_dir, &args.work_dir, setup())?;
    let progress = ProgressLog::start();
    if !ruvector_cluster_effort::IS_OPTIMIZED {
        progress
            .print("all timings below are those of a debug build; scripts/bench.sh measures a release build");
    }
    let credentials = args.secure.then(|| secure(&mut processes, progress)).transpose()?;
    let run_steps =
        async { Demo::start(progress, &digits, &mut processes, credentials).await?.run_steps().await };
    let ended = tokio::select! {
        ended = timeout(TIMEOUT, run_steps) => {
            Some(ended.unwrap_or_else(|_| Err(anyhow!("the demo did not finish within {TIMEOUT:?}"))))
        }
        () = interruption()? => None,
    };
    let is_kept = args.keep && matches!(ended, Some(Ok(_)));
    if is_kept {
        processes.keep();
    } else {
        let within = if ended.is_some() { STOP_WITHIN } else { INTERRUPTED_WITHIN };
        let slow = processes.stop_all(within).await;
        if !slow.is_empty() && ended.is_some() {
            progress.print(format!(
                "killed {} after waiting {within:?} for a graceful shutdown",
                slow.join(", ")
            ));
        }
    }
    match ended {
        None => {
            progress.print("interrupted; all nodes have been stopped");
            Ok(ExitCode::from(INTERRUPTED))
        }
        Some(Err(error)) => {
            eprint!("{}", processes.log_tails());
            Err(error)
        }
        Some(Ok(summary)) => {
            summary.print();
            if is_kept {
                print!("{}", processes.usage_hint());
            }
            Ok(if summary.is_clean() { ExitCode::SUCCESS } else { ExitCode::FAILURE })
        }
    }
}

fn setup() -> Setup {
    // Five data nodes start at once, and one joins later. The collections bring their own dimensions.
    Setup { vector_nodes: 6, dimensions: 0, control_args: Vec::new() }
}

/// Does what `security init` does, and returns the admin's credentials.
fn secure(processes: &mut Processes, progress: ProgressLog) -> Result<Credentials> {
    let out = PathBuf::from(processes.folder("sec"));
    let credentials = init_security(&out, &processes.coordinators())?;
    progress.print(format!(
        "TLS and token authentication are enabled; the certificates and tokens are in {}",
        out.display()
    ));
    processes.set_security(Some(out));
    Ok(credentials)
}
