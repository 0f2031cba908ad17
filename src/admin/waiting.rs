//! Implements `--wait` for admin commands: polls until the cluster has finished background work, such as a drain.

use std::time::Duration;

use futures::future::OptionFuture;

use super::failure::{Exit, Failure};
use super::terminal::Progress;
use crate::config::parse_duration_ms;
use crate::engine::text::duration;

const POLL_INTERVAL: Duration = Duration::from_millis(300);

#[derive(clap::Args)]
pub(super) struct Wait {
    /// Show progress and wait for completion; Ctrl-C stops waiting, but does not cancel the operation
    #[arg(long)]
    pub(super) wait: bool,
    /// Stop waiting after this long, such as 10m, with exit code 3
    #[arg(long, value_name = "DURATION", value_parser = parse_duration_ms, requires = "wait")]
    pub(super) timeout: Option<u64>,
}

/// Polls until `poll` returns a result. Keeps polling while the cluster is unreachable.
pub(super) async fn follow<T>(
    mut poll: impl AsyncFnMut(&mut Progress) -> Result<Option<T>, Failure>,
) -> Result<T, Failure> {
    let mut progress = Progress::default();
    loop {
        match poll(&mut progress).await {
            Ok(Some(result)) => return Ok(result),
            Ok(None) => {}
            Err(failure) if failure.exit == Exit::Unreachable => {
                progress.show("cannot reach a leader; retrying", "")
            }
            Err(failure) => return Err(failure),
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

/// Like `follow`, but gives up on timeout or Ctrl-C. The error then includes `unfinished`.
pub(super) async fn until<T>(
    timeout_ms: Option<u64>,
    unfinished: &str,
    poll: impl AsyncFnMut(&mut Progress) -> Result<Option<T>, Failure>,
) -> Result<T, Failure> {
    let timer = OptionFuture::from(timeout_ms.map(|ms| tokio::time::sleep(Duration::from_millis(ms))));
    let why = tokio::select! {
        result = follow(poll) => return result,
        Some(()) = timer => format!("stopped waiting after {}", duration(timeout_ms.unwrap_or(0))),
        Ok(()) = tokio::signal::ctrl_c() => "stopped waiting".to_owned(),
    };
    Err(Failure::new(Exit::Unhealthy, format!("{why}: {unfinished}")))
}
