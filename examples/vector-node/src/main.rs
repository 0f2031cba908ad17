//! The `vector-node` binary: options, logging, signals; everything else is the library's.

use std::ffi::OsString;
use std::pin::pin;
use std::process::ExitCode;

use anyhow::Context;
use clap::Parser;
use ruvector_cluster_process::arguments::not_utf8;
use ruvector_cluster_process::{Format, Log, filter, signals};
use tokio_util::sync::CancellationToken;
use tracing_subscriber::EnvFilter;
use vector_node::node;
use vector_node::options::Options;

/// Gives memory back that is free: the system's own allocator kept what deleted vectors had taken.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

/// What is logged unless RUST_LOG says otherwise.
const DEFAULT_FILTER: &str = "info,ruvector_core=warn,chitchat=warn";
/// A bad flag or environment value.
const EXIT_USAGE: u8 = 2;

fn main() -> ExitCode {
    // Each thread's part of the heap would begin with some of 2 MiB. Where the kernel refuses, the node takes more memory.
    #[cfg(target_os = "linux")]
    rustix::thread::disable_transparent_huge_pages(true).ok();
    // Without a thread or a file for its log nothing else would work either, and there is nowhere to say so.
    let Ok(log) = Log::on_stderr() else { return ExitCode::FAILURE };
    let code = match understand() {
        Ok((options, filter)) => {
            log.install(filter, Format::Text);
            match run(options) {
                Ok(()) => ExitCode::SUCCESS,
                Err(error) => {
                    tracing::error!("{error:#}");
                    ExitCode::FAILURE
                }
            }
        }
        Err(why) => {
            log.line(&format!("error: {why}"));
            ExitCode::from(EXIT_USAGE)
        }
    };
    log.drain();
    code
}

fn understand() -> Result<(Options, EnvFilter), String> {
    let args: Vec<OsString> = std::env::args_os().collect();
    if let Some(name) = not_utf8(&args, &["--data-dir"]) {
        return Err(format!("{name}: is not UTF-8"));
    }
    let options = Options::parse_from(args);
    Ok((options, filter::from_environment(DEFAULT_FILTER)?))
}

#[tokio::main]
async fn run(options: Options) -> anyhow::Result<()> {
    let shutdown = CancellationToken::new();
    signals::watch(shutdown.clone()).context("can't wait for signals")?;
    let stopping = shutdown.clone();
    let mut served = pin!(node::run(options, shutdown));
    // Not a task of its own: the process could end before it ran.
    tokio::select! {
        biased;
        () = stopping.cancelled() => tracing::info!("stopping"),
        ended = &mut served => return Ok(ended?),
    }
    Ok(served.await?)
}
