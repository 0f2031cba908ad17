//! The demo behind scripts/demo.sh: a cluster of processes on loopback, with real vectors. A client continuously reads, writes
//! and searches while nodes join, die, return, hand shards over and leave, and one becomes hot.
//!
//! The demo prints its progress, then its findings. It exits with 1 if anything was lost or wrong, or if a request failed outside
//! of the failover after a primary is killed. It always stops all processes, unless `--keep` is given.

mod data;
mod digits;
mod ledger;
mod load;
mod racks;
mod script;
mod shard_requests;
mod summary;
mod verify;

use std::path::PathBuf;
use std::process::ExitCode;
use std::time::Duration;

use anyhow::{Result, anyhow};
use clap::Parser;
use ruvector_cluster_security::{Access, Credentials, SecurityDir, now_ms};
use tokio::time::timeout;

use crate::script::Demo;
use ruvector_cluster_local::interruption::{INTERRUPTED, INTERRUPTED_WITHIN, STOP_WITHIN, interruption};
use ruvector_cluster_local::narrator::Narrator;
use ruvector_cluster_local::processes::{Processes, Setup};

/// Timeout for the whole demo. It takes under a minute with release builds, and about two with other builds on busy processors.
const WITHIN: Duration = Duration::from_secs(600);

/// Runs the demo on binaries that are built already. `scripts/demo.sh` builds them and calls this.
#[derive(Debug, Parser)]
struct Args {
    /// Where `ruvector-cluster` and `vector-node` are.
    #[arg(long)]
    bin_dir: PathBuf,
    /// The digits, unpacked: 64 numbers and the digit a line.
    #[arg(long)]
    digits: PathBuf,
    /// Where the nodes keep their files and logs.
    #[arg(long)]
    work_dir: PathBuf,
    /// Leaves the cluster running.
    #[arg(long)]
    keep: bool,
    /// With TLS, tokens and roles.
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
    let narrator = Narrator::start();
    let credentials = args.secure.then(|| secure(&mut processes, narrator)).transpose()?;
    let play = async { Demo::start(narrator, &digits, &mut processes, credentials).await?.play().await };
    let ended = tokio::select! {
        ended = timeout(WITHIN, play) => {
            Some(ended.unwrap_or_else(|_| Err(anyhow!("the demo did not end within {WITHIN:?}"))))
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
            narrator.say(format!("{} did not stop within {within:?} and were killed", slow.join(", ")));
        }
    }
    match ended {
        None => {
            narrator.say("interrupted: every process is stopped");
            Ok(ExitCode::from(INTERRUPTED))
        }
        Some(Err(error)) => {
            eprint!("{}", processes.last_words());
            Err(error)
        }
        Some(Ok(verdict)) => {
            verdict.print();
            if is_kept {
                print!("{}", processes.how_to_reach());
            }
            Ok(if verdict.is_clean() { ExitCode::SUCCESS } else { ExitCode::FAILURE })
        }
    }
}

fn setup() -> Setup {
    // One joins later.
    Setup { vector_nodes: 6, dimensions: digits::DIMENSIONS, control_args: Vec::new() }
}

/// Does what `security init` does, and returns the admin's credentials.
fn secure(processes: &mut Processes, narrator: Narrator) -> Result<Credentials> {
    let out = PathBuf::from(processes.folder("sec"));
    SecurityDir::init(&out, &processes.coordinators(), now_ms())?;
    narrator
        .say(format!("all nodes speak TLS, and the client has a token: the files are in {}", out.display()));
    let credentials = Credentials::of_client(&Access::read_file(&out.join("admin.json"))?)?;
    processes.set_security(Some(out));
    Ok(credentials)
}
