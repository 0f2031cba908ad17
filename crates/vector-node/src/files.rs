//! The commands that copy points between files and a cluster: `import` and `export` for one collection's points, and `backup`
//! and `restore` for whole collections.
//!
//! All are HTTP clients that use only the public API. All stream, so their memory is bounded for files of any size. Progress and
//! errors go to stderr, because stdout may carry the points.

mod backup;
mod bad_rows;
mod batch;
mod client;
mod columns;
mod csv;
mod dry_run;
mod encoding;
mod expected;
mod export;
mod fields;
mod gzip;
mod import;
mod input;
mod json_array;
mod json_lines;
mod json_records;
mod npy;
mod npz;
mod output;
mod point;
mod progress;
mod record;
mod repeats;
mod rows;
mod transposed;
mod types;
mod vector_text;

use std::ffi::OsString;
use std::process::ExitCode;

use anyhow::{Context, bail};
use clap::Parser;
use ruvector_cluster_process::signals;
use tokio_util::sync::CancellationToken;

const EXIT_CODES: &str = "Exit codes: 0 done, 1 failed or interrupted, 2 a bad flag or environment value.";

/// A command that copies points between a file and a cluster.
#[derive(Parser)]
#[command(name = "vector-node")]
pub(crate) enum Command {
    /// Writes the points of a JSON, JSON Lines, CSV, .npy, .npz or .fvecs file to a cluster.
    ///
    /// A record such as {"id": "a", "vector": [0.1, 0.2], "year": 2020} becomes a point, with its other fields as metadata. The
    /// file may be gzipped. A point replaces the one with the same id, so it is safe to repeat an import. Each column gets
    /// one type, which is inferred from the first rows and printed. Use --dry-run to check a file first.
    #[command(after_help = EXIT_CODES)]
    Import(Box<import::Options>),
    /// Writes the points of a cluster to a JSON Lines file, which `import` reads.
    ///
    /// An existing file is replaced only once the export is complete. The export is not a snapshot: it has every point that exists
    /// throughout, and may or may not reflect concurrent writes.
    #[command(after_help = EXIT_CODES)]
    Export(export::Options),
    /// Saves collections to a directory, with their configs, settings, aliases and checksums.
    ///
    /// The cluster keeps serving. The backup has every write that was acknowledged before it began, and may have later ones. To
    /// resume an interrupted backup, repeat the command. A secure cluster needs the role `reader`.
    #[command(after_help = EXIT_CODES)]
    Backup(backup::save::Options),
    /// Restores the collections of a backup, and then their aliases.
    ///
    /// Nothing is written if the backup is damaged, or if an existing collection has another metric, other dimensions or other
    /// points. To resume an interrupted restore, repeat the command. A secure cluster needs the role `admin`, or `writer` if no
    /// collection or alias has to be created. For `default`, data nodes must run with the backup's --dimensions and --metric.
    #[command(after_help = EXIT_CODES)]
    Restore(backup::restore::Options),
}

/// A bad flag or environment value that the argument parser can't detect.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
struct UsageError(String);

impl Command {
    /// Parses the arguments if the first one names a command. Exits the process after `--help` or a bad flag.
    pub(crate) fn from_arguments(args: &[OsString]) -> Option<Self> {
        let name = args.get(1)?.to_str()?;
        <Self as clap::Subcommand>::has_subcommand(name).then(|| Self::parse_from(args))
    }

    /// Runs the command, and reports its outcome on stderr.
    pub(crate) fn run(self) -> ExitCode {
        let Err(error) = self.execute() else { return ExitCode::SUCCESS };
        progress::print_line(&format!("error: {error:#}"));
        if error.is::<UsageError>() {
            ExitCode::from(ruvector_cluster_server::process::EXIT_USAGE)
        } else {
            ExitCode::FAILURE
        }
    }

    /// The command blocks the main thread on file I/O. The worker thread drives the connections and the signal handlers.
    #[tokio::main(worker_threads = 1)]
    async fn execute(self) -> anyhow::Result<()> {
        match self {
            Self::Import(options) => import::run(*options).await,
            Self::Export(options) => export::run(options).await,
            Self::Backup(options) => backup::save::run(options).await,
            Self::Restore(options) => backup::restore::run(options).await,
        }
    }
}

/// Runs `work`, but fails on SIGINT or SIGTERM. The caller can then clean up, and report how far it got.
async fn until_signal<T>(work: impl Future<Output = anyhow::Result<T>>) -> anyhow::Result<T> {
    let signalled = CancellationToken::new();
    signals::watch(signalled.clone()).context("cannot install the signal handlers")?;
    tokio::select! {
        biased;
        () = signalled.cancelled() => bail!("interrupted by a signal"),
        result = work => result,
    }
}
