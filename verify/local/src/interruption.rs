//! Signal handling for programs that run a local cluster: stops all nodes when the program ends or is interrupted.

use std::process::ExitCode;
use std::time::Duration;

use anyhow::{Context, Result};
use tokio::signal::unix::{SignalKind, signal};

use crate::processes::Processes;

/// How long nodes may take to exit after SIGTERM before they are killed.
pub const STOP_WITHIN: Duration = Duration::from_secs(10);
/// The shorter timeout that applies after an interruption.
pub const INTERRUPTED_WITHIN: Duration = Duration::from_millis(500);
/// The exit code after an interruption, as a shell reports it for SIGINT.
pub const INTERRUPTED: u8 = 130;

/// Returns a future that resolves on SIGINT, SIGTERM or SIGHUP.
///
/// # Errors
/// If the signal handlers can't be installed.
pub fn interruption() -> Result<impl Future<Output = ()>> {
    let mut int = signal(SignalKind::interrupt()).context("cannot handle SIGINT")?;
    let mut term = signal(SignalKind::terminate()).context("cannot handle SIGTERM")?;
    let mut hangup = signal(SignalKind::hangup()).context("cannot handle SIGHUP")?;
    Ok(async move {
        tokio::select! {
            _ = int.recv() => {}
            _ = term.recv() => {}
            _ = hangup.recv() => {}
        }
    })
}

/// Runs `work` until it completes or is interrupted, then stops all processes. If `work` fails, prints the end of their logs.
/// Returns [`INTERRUPTED`], or the exit code that `conclude` derives from the result.
///
/// # Errors
/// If `work` fails, or the signal handlers can't be installed.
pub async fn run_and_stop<T>(
    mut processes: Processes,
    work: impl AsyncFnOnce(&mut Processes) -> Result<T>,
    conclude: impl FnOnce(T) -> ExitCode,
) -> Result<ExitCode> {
    let ended = tokio::select! {
        ended = work(&mut processes) => Some(ended),
        () = interruption()? => None,
    };
    if let Some(Err(_)) = &ended {
        eprint!("{}", processes.log_tails());
    }
    processes.stop_all(if ended.is_some() { STOP_WITHIN } else { INTERRUPTED_WITHIN }).await;
    match ended {
        None => Ok(ExitCode::from(INTERRUPTED)),
        Some(ended) => ended.map(conclude),
    }
}
