//! The `vector-node` binary. It parses the options, and sets up logging and signal handling. The node itself is in this crate's
//! library. The module `files` has the commands `import`, `export`, `backup` and `restore`.

mod files;
mod json;

use std::ffi::OsString;
use std::pin::pin;
use std::process::ExitCode;

use anyhow::Context;
use clap::Parser;
use ruvector_cluster_process::arguments::not_utf8;
use ruvector_cluster_process::{Format, Log, filter, signals};
use tokio_util::sync::CancellationToken;
use tracing_subscriber::EnvFilter;
use vector_node::CommandLine;
use vector_node::node::{self, NodeError};

/// Returns free memory to the OS. The system allocator retains the memory of deleted vectors.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

/// The log filter if RUST_LOG is not set.
const DEFAULT_FILTER: &str = "info,chitchat=warn";
/// The exit code for a bad option or environment value. The systemd unit does not restart after it.
const EXIT_USAGE: u8 = 2;

fn main() -> ExitCode {
    // With huge pages, each thread's heap would start with several 2 MiB pages. If this fails, the node only uses more memory.
    #[cfg(target_os = "linux")]
    rustix::thread::disable_transparent_huge_pages(true).ok();
    let args: Vec<OsString> = std::env::args_os().collect();
    if let Some(command) = files::Command::from_arguments(&args) {
        return command.run();
    }
    // If the log can't get a thread or a file, nothing else would work either, and there is nowhere to report it.
    let Ok(log) = Log::on_stderr() else { return ExitCode::FAILURE };
    let code = match parse_arguments(args) {
        Ok((options, filter)) => {
            log.install(filter, Format::Text);
            match run(options) {
                Ok(()) => ExitCode::SUCCESS,
                Err(error) => {
                    tracing::error!("{error:#}");
                    let is_usage = error.downcast_ref().is_some_and(NodeError::is_misconfiguration);
                    if is_usage { ExitCode::from(EXIT_USAGE) } else { ExitCode::FAILURE }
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

fn parse_arguments(args: Vec<OsString>) -> Result<(CommandLine, EnvFilter), String> {
    if let Some(name) = not_utf8(&args, &["--data-dir"]) {
        return Err(format!("{name}: is not UTF-8"));
    }
    let options = CommandLine::parse_from(args);
    Ok((options, filter::from_environment(DEFAULT_FILTER)?))
}

#[tokio::main]
async fn run(options: CommandLine) -> anyhow::Result<()> {
    let shutdown = CancellationToken::new();
    signals::watch(shutdown.clone()).context("cannot install the signal handlers")?;
    let stopping = shutdown.clone();
    let mut served = pin!(node::run_with(options, shutdown));
    // Log here rather than in a separate task, which might not run before the process exits.
    tokio::select! {
        biased;
        () = stopping.cancelled() => tracing::info!("stopping"),
        ended = &mut served => return Ok(ended?),
    }
    Ok(served.await?)
}
