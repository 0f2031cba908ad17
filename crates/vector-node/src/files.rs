//! The commands that copy points between files and a cluster: `import` and `export` for one collection's points, and `backup`
//! and `restore` for whole collections, which the crate `backup` implements.
//!
//! All are HTTP clients that use only the public API. All stream, so their memory is bounded for files of any size. Progress and
//! errors go to stderr, because stdout may carry the points.

mod bad_rows;
mod batch;
mod columns;
mod csv;
mod csv_options;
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
mod kind;
mod made_up_ids;
mod npy;
mod npz;
mod output;
mod partitions;
mod point;
mod quoting;
mod record;
mod repeats;
mod rows;
mod transposed;
mod types;
mod vector_text;

use std::ffi::OsString;
use std::process::ExitCode;

use clap::Parser;
use ruvector_cluster_backup::{EXIT_CODES, UsageError, client, progress, run_command, until_signal};
use ruvector_cluster_server::process::parse_or_exit;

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
    #[command(flatten)]
    Backup(ruvector_cluster_backup::Command),
}

impl Command {
    /// Parses the arguments if the first one names a command. Exits the process after `--help` or a bad flag.
    pub(crate) fn from_arguments(args: &[OsString]) -> Option<Self> {
        let name = args.get(1)?.to_str()?;
        <Self as clap::Subcommand>::has_subcommand(name).then(|| parse_or_exit(args))
    }

    /// Runs the command, and reports its outcome on stderr.
    pub(crate) fn run(self) -> ExitCode {
        // Imports and exports block the main thread on file I/O. One worker drives the connections and the signal handlers.
        match self {
            Self::Import(options) => run_command(1, import::run(*options)),
            Self::Export(options) => run_command(1, export::run(options)),
            Self::Backup(command) => command.run(&kind::Vectors),
        }
    }
}

#[cfg(test)]
mod tests {
    use axum::Json;
    use axum::routing::{get, post};
    use clap::Parser;
    use http::StatusCode;
    use serde_json::Value;

    use super::client::{Client, Connection, Endpoint};

    #[derive(Parser)]
    struct Flags {
        #[command(flatten)]
        connection: Connection,
    }

    /// Serves `router` in place of a data node, and returns a client of it.
    pub(super) async fn client_of(router: axum::Router, retry_for_ms: u64) -> Client {
        Client::at(&Endpoint { url: Some(serve(router).await), access: None, retry_for_ms }).unwrap()
    }

    /// Like [`client_of`], for an alias of the collection `@7`, in which only the shard of the partition `acme` serves.
    pub(super) async fn client_of_alias(router: axum::Router) -> Client {
        let scroll = async |Json(request): Json<Value>| {
            assert_eq!(request["partition"], "acme");
            ([("x-collection-id", "7")], r#"{"points":[],"next_cursor":null}"#)
        };
        let router = router
            .route("/v1/collections/live/info", get(async || StatusCode::SERVICE_UNAVAILABLE))
            .route("/v1/collections/live/scroll", post(scroll))
            .route("/v1/collections/@7/info", get(async || r#"{"partition_separator":"/"}"#));
        let url = serve(router).await;
        let args = ["test", "--url", url.as_str(), "--collection", "live", "--retry-for", "1s"];
        Client::new(&Flags::parse_from(args).connection).unwrap()
    }

    async fn serve(router: axum::Router) -> String {
        let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
        let url = listener.local_addr().unwrap().to_string();
        tokio::spawn(axum::serve(listener, router).into_future());
        url
    }
}
