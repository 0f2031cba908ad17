//! Notifies systemd that the process is ready.

/// Reports that the process is listening, for units of `Type=notify`. Does nothing without `NOTIFY_SOCKET`.
pub fn notify_ready() {
    if let Err(error) = sd_notify::notify(&[sd_notify::NotifyState::Ready]) {
        tracing::warn!(%error, "failed to notify the service manager at NOTIFY_SOCKET; the service manager may conclude that this process failed to start");
    }
}
