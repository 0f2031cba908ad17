//! Handles SIGTERM, SIGINT and SIGHUP.

use std::io;

use tokio::signal::unix::{SignalKind, signal};
use tokio_util::sync::CancellationToken;

/// Installs the signal handlers. The first SIGTERM or SIGINT cancels `shutdown`, and the second exits immediately. SIGHUP is
/// ignored: scripts send it to all machines at once, so stopping on it would lose the quorum.
///
/// # Errors
/// If a handler can't be installed.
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
                    tracing::info!("ignoring SIGHUP; send SIGTERM to stop this process");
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
