//! Defines the command line.

use std::ffi::OsString;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::time::Duration;

use clap::{Args, Parser};
use ruvector_cluster_process::arguments::{duration_ms, listen_address, size_bytes};
use ruvector_cluster_protocol::ids::{CollectionId, NodeId, Thousandths};
use ruvector_cluster_protocol::origin::AllowedOrigins;
use ruvector_cluster_protocol::unstable::AttachedStorage;
use ruvector_cluster_security::Audience;
use ruvector_cluster_server::flags::{
    CertificateFlags, NodeFlags, SecurityFlags, advertised_address, coordinator, label,
};

use crate::proxy::source::Source;

const MAX_LAYOUT_BYTES: usize = 128;
const MAX_TIMEOUT_MS: u64 = 24 * 3_600_000;
/// The proxy buffers four such bodies at a time.
const MAX_BODY_BYTES: u64 = 1 << 30;

const STORE_HELP: &str = "\
Example:
  ruvector-sidecar store --layout faiss-384 --node-id d1 --coordinators 127.0.0.1:7000 --data-dir d1 -- python3 index.py

The RUST_LOG environment variable sets the filter for the log on stderr. The program's output goes there too.

Exit codes: 0 stopped by SIGTERM or SIGINT (a second signal stops the process immediately), 1 failed while starting or
running, 2 a bad flag or environment value, or the program can't be started.";

const ATTACH_HELP: &str = "\
Example:
  ruvector-sidecar attach --collection cache --storage shared --node-id d1 --coordinators 127.0.0.1:7000 --data-dir d1 \\
    --advertise 10.0.0.5:8080

The server polls `POST /v1/sync` at --listen for the shards that it may serve, and for its tasks. The RUST_LOG environment
variable sets the filter for the log on stderr.

Exit codes: 0 stopped by SIGTERM or SIGINT (a second signal stops the process immediately), 1 failed while starting or
running, 2 a bad flag or environment value, or the cluster can't have a server with this --collection and --storage.";

const PROXY_HELP: &str = "\
Example:
  ruvector-sidecar proxy --coordinators 127.0.0.1:7000 --key header:x-tenant

A SOURCE is header:NAME, query:NAME, or path:N for the path's Nth segment, counted from 1. The RUST_LOG environment variable
sets the filter for the log on stderr.

Exit codes: 0 stopped by SIGTERM or SIGINT (a second signal stops the process immediately), 1 failed while starting or
running, or unusable certificate files, 2 a bad flag, access file or environment value.";

const CHECK_HELP: &str = r#"Example:
  echo '{"values": [{"text": "red fox"}, {"text": "red hen"}], "queries": [{"match": "red"}]}' >samples.json
  ruvector-sidecar check --samples samples.json -- python3 index.py

Exit codes: 0 passed, 1 the program broke a rule, 2 a bad flag or file, or the program can't be started."#;

/// Shards and replicates an index that is written in any language.
#[derive(Parser)]
#[command(name = "ruvector-sidecar", version)]
pub(crate) enum Command {
    /// Run a data node that stores rows, and has a program index them and answer queries
    #[command(after_help = STORE_HELP)]
    Store(Box<StoreFlags>),
    /// Run a data node for a server that keeps its own storage and clients
    #[command(after_help = ATTACH_HELP)]
    Attach(Box<AttachFlags>),
    /// Forward each HTTP request to the attached server that has its shard
    #[command(after_help = PROXY_HELP)]
    Proxy(Box<ProxyFlags>),
    /// Test a program against the protocol's rules, without a cluster
    #[command(after_help = CHECK_HELP)]
    Check(CheckFlags),
    #[command(flatten)]
    Backup(ruvector_cluster_backup::Command),
}

#[derive(Debug, Args)]
pub(crate) struct StoreFlags {
    #[command(flatten)]
    pub(crate) node: NodeFlags,
    /// A name for your kind of rows, such as faiss-384. Must be the same on all data nodes. A data directory keeps its first one.
    #[arg(long, value_parser = layout)]
    pub(crate) layout: String,
    #[command(flatten)]
    pub(crate) program: ProgramFlags,
}

#[derive(Debug, Args)]
pub(crate) struct AttachFlags {
    /// The name or @ID of the collection whose shards the server holds, numbered from 0. The sidecar waits until it exists, and a data
    /// directory stays with that collection. Without this flag, it is `default`.
    #[arg(long, value_name = "NAME", value_parser = collection_reference)]
    pub(crate) collection: Option<String>,
    /// Where the shards are: in storage that all servers share, on one server's disk, or on several disks and never changed. Must
    /// be the collection's storage.
    #[arg(long, value_name = "shared|local|read-only", value_parser = storage)]
    pub(crate) storage: AttachedStorage,
    /// The node's unique name: 1 to 64 characters from A-Z a-z 0-9 . _ -
    #[arg(long)]
    pub(crate) node_id: NodeId,
    /// The loopback address that the server polls. Each sidecar on a machine needs its own. It has no authentication, so all users
    /// of this machine must be trusted.
    #[arg(long, default_value = "127.0.0.1:7300", value_parser = loopback_address)]
    pub(crate) listen: SocketAddr,
    /// A second address, which serves only /livez, /readyz and /metrics, without authentication.
    #[arg(long, value_parser = listen_address)]
    pub(crate) probe_listen: Option<SocketAddr>,
    /// The host:port of the server, for the shard map. Clients and other servers connect to it.
    #[arg(long, value_parser = advertised_address)]
    pub(crate) advertise: String,
    /// Comma-separated host:port addresses of control nodes.
    #[arg(long, value_delimiter = ',', required_unless_present = "access", value_parser = coordinator)]
    // `--url` is no alias, since it could also mean the server.
    #[arg(alias = "seeds")]
    pub(crate) coordinators: Vec<String>,
    #[command(flatten)]
    pub(crate) security: SecurityFlags,
    /// The directory for the node's identity and its list of assigned shards. No other node may use it.
    #[arg(long)]
    pub(crate) data_dir: PathBuf,
    /// The node's zone: a failure domain that contains racks.
    #[arg(long)]
    pub(crate) zone: Option<String>,
    /// The node's rack: a failure domain that contains nodes.
    #[arg(long)]
    pub(crate) rack: Option<String>,
    /// The node's weight: its share of shard copies relative to other nodes. By default, a new node has 1,
    /// and a known one keeps its weight.
    #[arg(long, value_parser = Thousandths::parse)]
    pub(crate) capacity: Option<Thousandths>,
    /// A label of this node, such as disk=ssd. Placement rules select nodes by their labels. May be repeated.
    #[arg(long = "label", value_name = "KEY=VALUE", value_parser = label)]
    pub(crate) labels: Vec<(String, String)>,
    /// Lets this data directory replace the node's previous one, even if the server had the last copy of some shards. Stop the
    /// previous sidecar first, and pass this flag for one start only. Implied by --storage shared.
    #[arg(long)]
    pub(crate) accept_data_loss: bool,
}

#[derive(Debug, Args)]
pub(crate) struct ProxyFlags {
    /// The name, alias or @ID of an attached collection. The proxy follows a switch of the alias. Without it, it serves `default`.
    #[arg(long, value_name = "NAME", value_parser = collection_reference)]
    pub(crate) collection: Option<String>,
    /// Where a request has its key. The cluster's hash maps that to a shard.
    #[arg(long, value_name = "SOURCE", value_parser = Source::parse, required_unless_present = "shard")]
    pub(crate) key: Option<Source>,
    /// Where a request has its shard's number.
    #[arg(long, value_name = "SOURCE", value_parser = Source::parse, conflicts_with = "key")]
    pub(crate) shard: Option<Source>,
    /// The address for clients. It has no TLS and no authentication.
    #[arg(long, default_value = "127.0.0.1:7400", value_parser = listen_address)]
    pub(crate) listen: SocketAddr,
    /// Allows a --listen address other than loopback. All who reach it can send requests to your servers.
    #[arg(long)]
    pub(crate) insecure_listen: bool,
    /// The origins (SCHEME://HOST:PORT) whose web pages may send requests. Pages on localhost always may.
    #[arg(long, value_name = "ORIGIN,...", value_parser = AllowedOrigins::parse)]
    pub(crate) allow_origin: Option<AllowedOrigins>,
    /// A second address, which serves only /livez, /readyz and /metrics, without authentication.
    #[arg(long, value_parser = listen_address)]
    pub(crate) probe_listen: Option<SocketAddr>,
    /// Comma-separated host:port addresses of control nodes.
    #[arg(long, value_delimiter = ',', required_unless_present = "access", value_parser = coordinator)]
    pub(crate) coordinators: Vec<String>,
    /// An access file with a reader's token, for a secure cluster. It also lists the control nodes. No server gets the token.
    #[arg(long, value_name = "FILE", conflicts_with_all = ["trust", "ca_file", "cert_file", "key_file"])]
    pub(crate) access: Option<PathBuf>,
    #[command(flatten)]
    pub(crate) certificates: CertificateFlags,
    /// The proxy's zone. Read-only copies in it are tried first.
    #[arg(long)]
    pub(crate) zone: Option<String>,
    /// How long a request waits for a server that serves its shard, and then for that server's response to begin.
    #[arg(long, value_name = "DURATION", default_value = "10s", value_parser = timeout)]
    pub(crate) timeout: Duration,
    /// The largest body of a request.
    #[arg(long, value_name = "SIZE", default_value = "16MiB", value_parser = max_body)]
    pub(crate) max_body: usize,
}

#[derive(Debug, Args)]
pub(crate) struct CheckFlags {
    /// A JSON file with example "values" and "queries", and optionally a collection's "config".
    #[arg(long, value_name = "FILE")]
    pub(crate) samples: PathBuf,
    /// Repeats the operations of an earlier run. Random by default.
    #[arg(long)]
    pub(crate) seed: Option<u64>,
    /// The number of rounds. Six rounds include each kind of fault once.
    #[arg(long, default_value_t = 12, value_parser = clap::value_parser!(u32).range(1..=100_000))]
    pub(crate) rounds: u32,
    /// For an approximate index: the share of a freshly built index's hits that it must return, from 0 to 1.
    #[arg(long, value_name = "SHARE", default_value_t = 1.0, value_parser = share)]
    pub(crate) min_recall: f64,
    #[command(flatten)]
    pub(crate) program: ProgramFlags,
}

/// How to run the program.
#[derive(Clone, Debug, Args)]
pub(crate) struct ProgramFlags {
    /// A request fails if the program takes longer than this. A program that responds on no connection is killed after this
    /// time, or after six times as long if it has work.
    #[arg(long, value_name = "DURATION", default_value = "5s", value_parser = timeout)]
    pub(crate) call_timeout: Duration,
    /// The time for the program to start, and to open or close an index. It is killed if any call takes longer.
    #[arg(long, value_name = "DURATION", default_value = "10m", value_parser = timeout)]
    pub(crate) open_timeout: Duration,
    /// The program and its arguments, after `--`. No shell interprets them.
    #[arg(last = true, required = true, value_name = "PROGRAM")]
    pub(crate) command: Vec<OsString>,
}

fn storage(text: &str) -> Result<AttachedStorage, String> {
    let storage = AttachedStorage::ALL.into_iter().find(|storage| storage.as_str() == text);
    storage.ok_or_else(|| "expected shared, local or read-only".to_owned())
}

fn collection_name(text: &str) -> Result<String, String> {
    let name = NodeId::new(text)
        .map_err(|_| "expected a collection's name: 1 to 64 characters from A-Z a-z 0-9 . _ -")?;
    Ok(name.to_string())
}

fn collection_reference(text: &str) -> Result<String, String> {
    match CollectionId::from_reference(text) {
        Some(_) => Ok(text.to_owned()),
        None => collection_name(text).map_err(|why| format!("{why}, or an @ID")),
    }
}

fn loopback_address(text: &str) -> Result<SocketAddr, String> {
    let addr = listen_address(text)?;
    if Audience::of(addr.ip()) != Audience::Loopback {
        return Err(
            "expected a loopback address, since polls are not authenticated; --probe-listen takes any"
                .to_owned(),
        );
    }
    Ok(addr)
}

fn layout(text: &str) -> Result<String, String> {
    if text.trim().is_empty() || text.len() > MAX_LAYOUT_BYTES || text.contains(char::is_control) {
        return Err(format!("expected a name of 1 to {MAX_LAYOUT_BYTES} bytes, without control characters"));
    }
    Ok(text.to_owned())
}

fn timeout(text: &str) -> Result<Duration, String> {
    match duration_ms(text)? {
        ms @ 1..=MAX_TIMEOUT_MS => Ok(Duration::from_millis(ms)),
        _ => Err("expected a duration from 1ms to 24h".to_owned()),
    }
}

fn max_body(text: &str) -> Result<usize, String> {
    let bytes = Some(size_bytes(text)?).filter(|bytes| *bytes <= MAX_BODY_BYTES);
    bytes.and_then(|bytes| bytes.try_into().ok()).ok_or_else(|| "expected a size of at most 1GiB".to_owned())
}

fn share(text: &str) -> Result<f64, String> {
    let share = text.parse().ok().filter(|share| (0.0..=1.0).contains(share));
    share.ok_or_else(|| "expected a number from 0 to 1, such as 0.9".to_owned())
}
