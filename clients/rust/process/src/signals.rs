//! The signals that end a process, and those that don't.

use std::io;

use tokio::signal::unix::{SignalKind, signal};
use tokio_util::sync::CancellationToken;

/// The first SIGTERM or SIGINT cancels `shutdown`, the second ends the process at once. SIGHUP does nothing: scripts send it to the
/// services of all machines at the same time, and as a stop it would take the quorum away.
///
/// # Errors
/// When signals can't be waited for.
pub fn watch(shutdown: CancellationToken) -> io::Result<()> {
    let mut terminate = signal(SignalKind::terminate())?;
    let mut interrupt = signal(SignalKind::interrupt())?;
    let mut hangup = signal(SignalKind::hangup())?;
    tokio::spawn(async move {
        let mut is_stopping = false;
        loop {
            tokio::select! {
                _ = terminate.recv() => {}
                _ = interrupt.recv() => {}
                _ = hangup.recv() => {
                    tracing::info!("SIGHUP does nothing here; SIGTERM stops this process");
                    continue;
                }
            }
            if is_stopping {
                std::process::exit(1);
            }
            is_stopping = true;
            shutdown.cancel();
        }
    });
    Ok(())
}
