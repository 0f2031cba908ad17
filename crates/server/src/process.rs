//! Runs a data node as a process: sets up logging and signal handling, and chooses the exit code.

use std::ffi::OsString;
use std::pin::pin;
use std::process::ExitCode;
use std::sync::atomic::{AtomicBool, Ordering};

use anyhow::Context;
use ruvector_cluster_process::arguments::{exit_if_secret, not_utf8};
use ruvector_cluster_process::{Format, Log, filter, signals};
use tokio_util::sync::CancellationToken;

/// The log filter if RUST_LOG is not set.
const DEFAULT_FILTER: &str = "info,chitchat=warn";
/// The exit code for a bad option or environment value. The systemd unit does not restart after it.
pub const EXIT_USAGE: u8 = 2;
/// How long the process waits for threads that are still in a call, since a hung disk may never return. Ending them is like a crash,
/// which loses nothing.
const EXIT_WAIT: std::time::Duration = std::time::Duration::from_secs(2);

/// Whether this process has disabled huge pages itself, rather than inherited that.
static HAS_DISABLED_HUGE_PAGES: AtomicBool = AtomicBool::new(false);

/// Disables transparent huge pages, with which each thread's heap would start with several 2 MiB pages.
pub fn use_small_pages() {
    // If this fails, the node only uses more memory.
    #[cfg(target_os = "linux")]
    if rustix::thread::transparent_huge_pages_are_disabled() != Ok(true) {
        let is_disabled = rustix::thread::disable_transparent_huge_pages(true).is_ok();
        HAS_DISABLED_HUGE_PAGES.store(is_disabled, Ordering::SeqCst);
    }
}

/// Undoes [`use_small_pages`] while `spawn` runs, since a child process would inherit the setting.
pub fn with_inherited_pages<T>(spawn: impl FnOnce() -> T) -> T {
    if !HAS_DISABLED_HUGE_PAGES.load(Ordering::SeqCst) {
        return spawn();
    }
    #[cfg(target_os = "linux")]
    rustix::thread::disable_transparent_huge_pages(false).ok();
    let spawned = spawn();
    use_small_pages();
    spawned
}

/// Parses `args`, or exits with a usage error. `version` and `help` work like the flags of these names.
#[must_use]
pub fn parse<P: clap::Parser>(mut args: Vec<OsString>) -> P {
    if let [_, word] = args.as_mut_slice()
        && (*word == "version" || *word == "help")
    {
        *word = format!("--{}", word.to_string_lossy()).into();
    }
    if let Some(name) = not_utf8(&args, &["--data-dir"]) {
        clap::Error::raw(clap::error::ErrorKind::InvalidUtf8, format!("{name}: is not UTF-8\n")).exit();
    }
    parse_or_exit(&args)
}

/// Like `P::parse_from`, but a usage error shows no token or password.
#[must_use]
pub fn parse_or_exit<P: clap::Parser>(args: &[OsString]) -> P {
    P::try_parse_from(args).inspect_err(exit_if_secret).unwrap_or_else(|error| error.exit())
}

/// Runs `node` until it ends. The first SIGTERM or SIGINT cancels its token. `is_usage` recognizes the errors that a restart
/// won't fix.
pub fn run<F, E>(node: impl FnOnce(CancellationToken) -> F, is_usage: fn(&E) -> bool) -> ExitCode
where
    F: Future<Output = Result<(), E>>,
    E: std::error::Error + Send + Sync + 'static,
{
    // If the log can't get a thread or a file, nothing else would work either, and there is nowhere to report it.
    let Ok(log) = Log::on_stderr() else { return ExitCode::FAILURE };
    let code = match filter::from_environment(DEFAULT_FILTER) {
        Ok(filter) => {
            log.install(filter, Format::Text);
            match until_stopped(node) {
                Ok(()) => ExitCode::SUCCESS,
                Err(error) => {
                    tracing::error!("{error:#}");
                    if error.downcast_ref().is_some_and(is_usage) {
                        ExitCode::from(EXIT_USAGE)
                    } else {
                        ExitCode::FAILURE
                    }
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

fn until_stopped<F, E>(node: impl FnOnce(CancellationToken) -> F) -> anyhow::Result<()>
where
    F: Future<Output = Result<(), E>>,
    E: std::error::Error + Send + Sync + 'static,
{
    let runtime = tokio::runtime::Runtime::new().context("cannot start the runtime")?;
    let ended = runtime.block_on(serve(node));
    runtime.shutdown_timeout(EXIT_WAIT);
    ended
}

async fn serve<F, E>(node: impl FnOnce(CancellationToken) -> F) -> anyhow::Result<()>
where
    F: Future<Output = Result<(), E>>,
    E: std::error::Error + Send + Sync + 'static,
{
    let shutdown = CancellationToken::new();
    signals::watch(shutdown.clone()).context("cannot install the signal handlers")?;
    let mut served = pin!(node(shutdown.clone()));
    // Log here rather than in a separate task, which might not run before the process exits.
    tokio::select! {
        biased;
        () = shutdown.cancelled() => tracing::info!("stopping"),
        ended = &mut served => return Ok(ended?),
    }
    Ok(served.await?)
}
