//! Signal handling for programs that run a local cluster: stops all nodes when the program ends or is interrupted.

use std::process::ExitCode;
use std::time::Duration;

use anyhow::{Context, Result};
use tokio::signal::unix::{SignalKind, signal};

use crate::processes::Processes;

/// Nodes that were asked to stop are killed after that.
pub const STOP_WITHIN: Duration = Duration::from_secs(10);
/// The same when somebody waits for the prompt.
pub const INTERRUPTED_WITHIN: Duration = Duration::from_millis(500);
/// As a shell reports a process that SIGINT ended.
pub const INTERRUPTED: u8 = 130;

/// Resolves when somebody wants the program to end.
///
/// # Errors
/// When signals can't be handled.
pub fn interruption() -> Result<impl Future<Output = ()>> {
    let mut int = signal(SignalKind::interrupt()).context("SIGINT can't be handled")?;
    let mut term = signal(SignalKind::terminate()).context("SIGTERM can't be handled")?;
    let mut hangup = signal(SignalKind::hangup()).context("SIGHUP can't be handled")?;
    Ok(async move {
        tokio::select! {
            _ = int.recv() => {}
            _ = term.recv() => {}
            _ = hangup.recv() => {}
        }
    })
}

/// Runs `work` until it ends or somebody interrupts it, and ends every process; where it failed, the end of their logs is printed.
/// The exit code is that of an interrupted program, or what `conclude` makes of its result.
///
/// # Errors
/// What `work` failed with, or when signals can't be handled.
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
        eprint!("{}", processes.last_words());
    }
    processes.stop_all(if ended.is_some() { STOP_WITHIN } else { INTERRUPTED_WITHIN }).await;
    match ended {
        None => Ok(ExitCode::from(INTERRUPTED)),
        Some(ended) => ended.map(conclude),
    }
}
