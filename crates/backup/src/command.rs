//! Defines the commands, and runs one as a process.

use std::process::ExitCode;

use anyhow::{Context, bail};
use ruvector_cluster_process::signals;
use ruvector_cluster_server::process::EXIT_USAGE;
use tokio_util::sync::CancellationToken;

use crate::kind::Kind;
use crate::progress::print_line;
use crate::{inspect, restore, save};

/// Ends the help of each command.
pub const EXIT_CODES: &str =
    "Exit codes: 0 done, 1 failed or interrupted, 2 a bad flag or environment value.";
/// The threads only copy, checksum and encrypt bytes, and each has a heap of its own.
const MAX_THREADS: usize = 8;

// A doc comment would replace the description of a program that flattens this into its own commands.
#[expect(missing_docs, reason = "clap would show them")]
#[expect(private_interfaces, reason = "programs only parse and run a command")]
#[derive(clap::Subcommand)]
pub enum Command {
    /// Saves collections to a directory or to S3, with their configs, settings, aliases and checksums.
    ///
    /// The cluster keeps serving. The backup has every write that was acknowledged before the command began, and may have later
    /// ones. If a collection fails, the others are still saved. After an interruption, repeat the command. A secure cluster
    /// needs the role `reader`, or `admin` to include the control plane's snapshot.
    #[command(after_help = EXIT_CODES)]
    Backup(Box<save::Options>),
    /// Restores the collections of a backup, and then their aliases.
    ///
    /// Nothing is written if the backup is damaged, or if an existing collection has another layout or, without --missing, other
    /// data. To resume an interrupted restore, repeat the command on any machine. A secure cluster needs the role `admin`, or
    /// `writer` if no collection or alias has to be created.
    #[command(after_help = EXIT_CODES)]
    Restore(Box<restore::Options>),
    /// Lists and verifies backups, without a cluster.
    #[command(subcommand, after_help = EXIT_CODES)]
    Backups(Box<inspect::Command>),
}

/// A bad flag or environment value that the argument parser can't detect.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
pub struct UsageError(pub String);

impl Command {
    /// Runs the command, and reports its outcome on stderr.
    pub fn run(self, kind: &'static dyn Kind) -> ExitCode {
        let threads = std::thread::available_parallelism().map_or(1, usize::from).min(MAX_THREADS);
        match self {
            Self::Backup(options) => run_command(threads, save::run(kind, *options)),
            Self::Restore(options) => run_command(threads, restore::run(kind, *options)),
            Self::Backups(command) => run_command(threads, inspect::run(kind, *command)),
        }
    }
}

/// Runs `command` on this thread, with `threads` more for its tasks. Prints its error on stderr.
pub fn run_command(threads: usize, command: impl Future<Output = anyhow::Result<()>>) -> ExitCode {
    let runtime = tokio::runtime::Builder::new_multi_thread().worker_threads(threads).enable_all().build();
    let result = runtime.context("cannot start the runtime").and_then(|runtime| runtime.block_on(command));
    let Err(error) = result else { return ExitCode::SUCCESS };
    print_line(&format!("error: {error:#}"));
    if error.is::<UsageError>() { ExitCode::from(EXIT_USAGE) } else { ExitCode::FAILURE }
}

/// Runs `work` until SIGINT or SIGTERM. The caller can then clean up, and report how far it got.
///
/// # Errors
/// If `work` fails, or a signal arrives.
pub async fn until_signal<T>(work: impl Future<Output = anyhow::Result<T>>) -> anyhow::Result<T> {
    let signalled = CancellationToken::new();
    signals::watch(signalled.clone()).context("cannot install the signal handlers")?;
    tokio::select! {
        biased;
        () = signalled.cancelled() => bail!("interrupted by a signal"),
        result = work => result,
    }
}
