//! The entry point of the `ruvector-cluster` binary. It handles the command line, logging, signals and exit codes.

use std::ffi::OsString;
use std::io::Write;
use std::net::SocketAddr;
use std::num::NonZeroUsize;
use std::path::Path;
use std::process::ExitCode;
use std::sync::Arc;

use anyhow::Context;
use ruvector_cluster::unstable::backup::{self, Backup};
use ruvector_cluster::unstable::cli::{self, Action, CliError};
use ruvector_cluster::unstable::config::{self, Config, LogFormat};
use ruvector_cluster::unstable::restore::{self, Restored};
use ruvector_cluster::unstable::security::Security;
use ruvector_cluster::unstable::server::{self, Parts};
use ruvector_cluster::unstable::{self, admin};
use ruvector_cluster_data_node::node::raise_open_files;
use ruvector_cluster_process::{Format, Log, arguments, filter, signals, supervisor};
use ruvector_cluster_storage::{SledRows, Verifier};
use tokio::net::TcpSocket;
use tokio::runtime::{Handle, Runtime};
use tokio_util::sync::CancellationToken;

/// Responses consist of many small allocations, which one thread allocates and another frees.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

/// The maximum number of threads for consensus, leases and peer traffic, which never wait for a client. Few of these tasks can
/// run in parallel.
const MAX_CONTROL_THREADS: usize = 4;
/// The exit code for an invalid flag, environment value or config file.
const EXIT_USAGE: u8 = 2;

fn main() -> ExitCode {
    use_small_pages();
    Verifier::run_if_child();
    // If the log can't get a thread or a file descriptor, nothing else would work either, and the error can't be printed.
    let Ok(log) = Log::on_stderr() else { return ExitCode::FAILURE };
    let args: Vec<OsString> = std::env::args_os().collect();
    let result = match admin::run(cli::command(), &args) {
        Some(result) => result.map_err(Failure::Admin),
        None => run_action(args, &log),
    };
    let code = match result {
        Ok(()) => ExitCode::SUCCESS,
        Err(Failure::Usage(why)) => {
            log.line(&format!("error: {why}"));
            ExitCode::from(EXIT_USAGE)
        }
        Err(Failure::Admin(failure)) => {
            log.line(&format!("error: {failure}"));
            ExitCode::from(failure.exit_code())
        }
        Err(Failure::Run(error)) => {
            log.line(&format!("error: {error:#}"));
            ExitCode::FAILURE
        }
    };
    log.drain();
    code
}

/// Disables transparent huge pages. The allocator requests 2 MiB pages, and each thread touches some of its own. They cost an
/// idle control node 60 MiB, without making writes faster.
fn use_small_pages() {
    // If the kernel refuses, the node only uses more memory.
    #[cfg(target_os = "linux")]
    rustix::thread::disable_transparent_huge_pages(true).ok();
}

fn run_action(args: Vec<OsString>, log: &Log) -> Result<(), Failure> {
    let environment = config::environment(std::env::vars_os()).map_err(|e| Failure::Usage(e.to_string()))?;
    let unknown = config::unknown_variables(&environment);
    let action = match cli::parse(args.clone(), environment) {
        Ok(action) => action,
        Err(CliError::Usage(error)) => {
            arguments::exit_if_secret(&error);
            error.exit()
        }
        Err(CliError::Config(error)) => return Err(Failure::Usage(error.to_string())),
    };
    match action {
        Action::Server(config) => start(*config, Announce::Log, log, &unknown),
        Action::Dev { config } => dev(*config, log, &unknown),
        Action::Inspect { from } => inspect(&from),
        Action::Restore { from, config } => restore(&args, &from, &config),
    }
}

enum Failure {
    Usage(String),
    Run(anyhow::Error),
    Admin(admin::Failure),
}

impl From<anyhow::Error> for Failure {
    fn from(error: anyhow::Error) -> Self {
        Self::Run(error)
    }
}

/// Where the node announces its URL.
#[derive(Clone, Copy)]
enum Announce {
    /// In the log.
    Log,
    /// Also as the first line of standard output, for people and scripts.
    Print,
}

fn dev(mut config: Config, log: &Log, unknown: &[String]) -> Result<(), Failure> {
    // The directory is deleted when this is dropped, after the node has stopped.
    let temporary = tempfile::Builder::new().prefix("ruvector-cluster-dev-").tempdir();
    let temporary = temporary.context("cannot create a temporary directory")?;
    if config.data_dir.as_os_str().is_empty() {
        config.data_dir = temporary.path().join("data");
    }
    start(config, Announce::Print, log, unknown)
}

fn inspect(from: &Path) -> Result<(), Failure> {
    let Backup { head, state } = backup::read(from).context("the backup cannot be used")?;
    let shards = state.shard_counts();
    let opened = state.shards().filter(|row| row.was_opened()).count();
    let mut stdout = std::io::stdout();
    let lines = [
        ("cluster", head.cluster_id),
        ("generation", head.generation.to_string()),
        ("revision", head.revision.to_string()),
        ("made_at", head.made_at.to_rfc3339()),
        ("version", head.version),
        ("data_nodes", state.num_nodes().to_string()),
        ("shards", shards.total.to_string()),
        ("opened_shards", opened.to_string()),
        ("active_migrations", state.active_migrations().count().to_string()),
    ];
    let collections = unstable::describe_collections(&state).into_iter().map(|line| ("collection", line));
    for (name, value) in lines.into_iter().chain(collections).chain(unstable::describe_setup(&state)) {
        writeln!(stdout, "{name}: {value}").context("cannot write to stdout")?;
    }
    Ok(())
}

fn restore(args: &[OsString], from: &Path, config: &Config) -> Result<(), Failure> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
    let runtime = runtime.context("cannot start the runtime")?;
    let owner = unstable::Owner::of(&config.data_dir);
    let restored = runtime.block_on(restore::restore(from, config)).context("nothing was restored")?;
    if config.security.is_some() {
        runtime
            .block_on(restore::require_security(config))
            .context("cannot mark the restored directory as secure (empty it, and restore again)")?;
    }
    owner.iter().try_for_each(unstable::Owner::take_all).context("the restore is unfinished")?;
    let Restored { cluster_id, generation, revision, raft_id } = restored;
    let url = config.client_url(config.listen);
    let steps = unstable::unit_steps(config, &url)
        .unwrap_or_else(|| restore::next_steps(args, from, &url, config.security.as_ref()));
    let mut stdout = std::io::stdout();
    writeln!(
        stdout,
        "restored {} for {} (raft id {raft_id}): cluster {cluster_id}, generation {generation}, revision {revision}\n{steps}",
        config.data_dir.display(),
        config.node_id
    )
    .context("cannot write to stdout")?;
    Ok(())
}

fn start(config: Config, announce: Announce, log: &Log, unknown: &[String]) -> Result<(), Failure> {
    install(log, &config)?;
    if !unknown.is_empty() {
        tracing::info!(?unknown, "ignoring environment variables that match no option");
    }
    let copies = config.settings.replication_factor;
    if matches!(announce, Announce::Print) && copies > 1 {
        tracing::warn!(
            "collections are degraded with fewer than {copies} data nodes: to use only one, start with --replication-factor 1"
        );
    }
    let security = open_security(&config)?;
    raise_open_files();
    let cores = std::thread::available_parallelism().map_or(1, NonZeroUsize::get);
    // On two cores, a second thread costs more in wakeups than it gains.
    let control = runtime("control", (cores / 2).clamp(1, MAX_CONTROL_THREADS))?;
    let clients = runtime("clients", cores)?;
    let ran = control.block_on(run(config, security, announce, log.clone(), clients.handle().clone()));
    // The server has already waited for in-flight requests.
    clients.shutdown_background();
    // Dropping the runtime would wait forever for a call to a hung disk.
    control.shutdown_timeout(std::time::Duration::from_secs(1));
    Ok(ran?)
}

fn open_security(config: &Config) -> Result<Option<Arc<Security>>, Failure> {
    let Some(options) = &config.security else { return Ok(None) };
    match Security::open(&config.node_id, options) {
        Ok(security) => Ok(Some(Arc::new(security))),
        // A supervisor doesn't retry after a usage error, but the issuer may still deliver the files.
        Err(error) if options.certificates.is_some() => Err(Failure::Run(error.into())),
        Err(error) => Err(Failure::Usage(error.to_string())),
    }
}

fn runtime(name: &str, threads: usize) -> anyhow::Result<Runtime> {
    let mut builder = tokio::runtime::Builder::new_multi_thread();
    builder.worker_threads(threads).thread_name(name).enable_all().build().context("cannot start the runtime")
}

fn install(log: &Log, config: &Config) -> Result<(), Failure> {
    let filter = filter::parse(&config.log).map_err(|why| Failure::Usage(format!("--log: {why}")))?;
    log.install(
        filter,
        match config.log_format {
            LogFormat::Text => Format::Text,
            LogFormat::Json => Format::Json,
        },
    );
    Ok(())
}

async fn run(
    config: Config,
    security: Option<Arc<Security>>,
    announce: Announce,
    log: Log,
    clients: Handle,
) -> anyhow::Result<()> {
    let shutdown = CancellationToken::new();
    signals::watch(shutdown.clone()).context("cannot install the signal handlers")?;
    let socket = bind(config.listen).with_context(|| {
        format!(
            "cannot listen on {}: stop the process that uses the address, or choose another --listen",
            config.listen
        )
    })?;
    // The argument only labels the process in `ps`.
    let verifier = Verifier::this_program(&["verify-stored-state"]);
    let rows = Arc::new(SledRows::verifying(config.data_dir.join("rows"), verifier));
    let parts = Parts { rows, clients: Some(clients), ..Parts::new(&config, security.as_deref())? };
    let scheme = if security.is_some() { "https" } else { "http" };
    let listening = |addr| {
        supervisor::notify_ready();
        match announce {
            Announce::Log => Ok(()),
            Announce::Print => print_url(format!("{scheme}://{addr}"), log),
        }
    };
    server::run(config, security, socket, parts, listening, shutdown).await?;
    Ok(())
}

/// Reserves the port. Connections are refused until the socket starts listening.
fn bind(addr: SocketAddr) -> std::io::Result<TcpSocket> {
    let socket = if addr.is_ipv4() { TcpSocket::new_v4()? } else { TcpSocket::new_v6()? };
    socket.set_reuseaddr(true)?;
    socket.bind(addr)?;
    Ok(socket)
}

/// Prints the URL after the pending log lines. Uses a separate thread, since the write blocks if nobody reads standard output.
fn print_url(url: String, log: Log) -> std::io::Result<()> {
    let print = move || {
        log.drain();
        let mut stdout = std::io::stdout();
        if let Err(error) = writeln!(stdout, "{url}").and_then(|()| stdout.flush()) {
            tracing::warn!(%error, "cannot print this control node's URL to stdout");
        }
    };
    std::thread::Builder::new().name("url".to_owned()).spawn(print).map(drop)
}
