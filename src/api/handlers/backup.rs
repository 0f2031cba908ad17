//! `GET /v1/snapshot`: validates the whole replicated state and streams it as a backup.
//!
//! A separate task encodes the backup in chunks, and stays at most [`MAX_BUFFERED`] chunks ahead of the client. The task has a
//! deadline, which bounds how long a slow client can keep an old copy of the state in memory. The response stream could not
//! enforce that deadline: the stream is polled only when the socket is writable, and the socket fills up when the client stops
//! reading.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use axum::body::Body;
use axum::extract::State;
use axum::response::Response;
use bytes::Bytes;
use futures::Stream;
use http::{HeaderValue, header};
use tokio::sync::mpsc;

use crate::api::app::App;
use crate::api::error::{ErrorCode, HttpError, bootstrapped};
use crate::api::limits::Permit;
use crate::api::parameters::Params;
use crate::api::response::{CLUSTER_REVISION, HandlerResult};
use crate::backup;
use crate::driver::run_blocking;
use crate::engine::metadata::check::check;
use crate::engine::metadata::{Metadata, view};

/// The deadline of one backup: about 600 MB (a million shards with their names and copies) at 1 MB/s.
const MAX_TIME: Duration = Duration::from_secs(600);

/// The maximum number of buffered chunks.
const MAX_BUFFERED: usize = 2;

/// Streams the state at one revision, unaffected by later changes. An interrupted stream lacks the trailer, so a reader of the
/// file detects the truncation.
pub(crate) async fn snapshot(State(app): State<Arc<App>>, params: Params) -> HandlerResult {
    let permit = app.limits.backup_permit()?;
    let state = app.read(&params).await?;
    check_state(&state).await?;
    let founded = bootstrapped(&state)?;
    let name = format!("{}-{}-{}.snapshot", founded.cluster_id, founded.generation, state.revision());
    let created_ms = state.day_ms(app.clock.wall_ms());
    let chunks =
        backup::pieces(&state, view::time(created_ms)).ok_or_else(|| HttpError::unexpected("a backup"))?;
    let metrics = app.metrics.clone();
    let chunks = chunks.chain(std::iter::from_fn(move || {
        metrics.observe_backup(created_ms);
        None
    }));
    let mut response = Response::new(Body::from_stream(stream_chunks(chunks, permit, MAX_TIME)));
    let headers = response.headers_mut();
    headers.insert(header::CONTENT_TYPE, HeaderValue::from_static("application/octet-stream"));
    headers.insert(CLUSTER_REVISION, HeaderValue::from(state.revision().0));
    if let Ok(disposition) = HeaderValue::from_str(&format!("attachment; filename=\"{name}\"")) {
        headers.insert(header::CONTENT_DISPOSITION, disposition);
    }
    Ok(response)
}

/// Rejects a state that a restore would reject, so that the operator finds out while the cluster still runs.
async fn check_state(state: &Arc<Metadata>) -> Result<(), HttpError> {
    let state = Arc::clone(state);
    // The check walks the whole state, so it must not block other requests.
    let violations = run_blocking(move || check(&state))
        .await
        .map_err(|e| HttpError::new(ErrorCode::Internal, format!("cannot validate the state: {e}")))?;
    let Some(first) = violations.first() else { return Ok(()) };
    let detail = format!(
        "no backup was made: the state violates its invariants. Violation 1 of {}: {first}. This is a bug, so keep the data directories for analysis",
        violations.len()
    );
    Err(HttpError::new(ErrorCode::Internal, detail))
}

/// Streams the chunks. Ends with an error if that takes longer than `most`.
fn stream_chunks(
    chunks: impl Iterator<Item = Bytes> + Send + 'static,
    permit: Permit,
    deadline: Duration,
) -> impl Stream<Item = io::Result<Bytes>> + Send {
    // `None` marks that all chunks were sent.
    let (sender, receiver) = mpsc::channel::<Option<Bytes>>(MAX_BUFFERED);
    tokio::spawn(async move {
        let _held = permit;
        let all = async move {
            for chunk in chunks.map(Some).chain([None]) {
                if sender.send(chunk).await.is_err() {
                    return;
                }
            }
        };
        if tokio::time::timeout(deadline, all).await.is_err() {
            tracing::warn!("aborted a backup because the client read it too slowly");
        }
    });
    futures::stream::unfold(Some(receiver), |receiver| async move {
        let mut receiver = receiver?;
        match receiver.recv().await {
            Some(Some(chunk)) => Some((Ok(chunk), Some(receiver))),
            Some(None) => None,
            None => Some((Err(io::Error::other("the backup took too long, or was cancelled")), None)),
        }
    })
}

#[cfg(test)]
mod tests {
    use axum::response::IntoResponse;
    use futures::StreamExt;
    use http::StatusCode;
    use ruvector_cluster_protocol::ids::ShardId;

    use super::*;
    use crate::api::limits::Limits;
    use crate::engine::metadata::{COMMAND_VERSION, Command, LogEntry, Settings, ShardRow, apply_log_entry};

    fn chunks(count: usize) -> impl Iterator<Item = Bytes> + Send + 'static {
        std::iter::repeat_n(Bytes::from_static(b"piece"), count)
    }

    /// Takes all free backup permits.
    fn permits(limits: &Limits) -> Vec<Permit> {
        std::iter::from_fn(|| limits.backup_permit().ok()).collect()
    }

    /// Waits until `count` backup permits are free.
    async fn wait_for_permits(limits: &Limits, count: usize) {
        let free = async {
            while permits(limits).len() < count {
                tokio::time::sleep(Duration::from_millis(1)).await;
            }
        };
        tokio::time::timeout(Duration::from_secs(20), free).await.expect("a permit is released");
    }

    #[tokio::test]
    async fn unread_backup_releases_its_permit_and_fails() {
        let limits = Limits::new(100);
        let mut all = permits(&limits);
        assert_eq!(all.len(), 4);
        let refused = limits.backup_permit().unwrap_err();
        assert_eq!(refused.into_response().status(), StatusCode::TOO_MANY_REQUESTS);
        let permit = all.pop().unwrap();
        let mut slow = Box::pin(stream_chunks(chunks(100), permit, Duration::from_millis(50)));
        slow.next().await.unwrap().unwrap();
        assert!(limits.backup_permit().is_err(), "it is still being read");
        wait_for_permits(&limits, 1).await;
        let rest: Vec<_> = slow.collect().await;
        assert!(rest.len() <= MAX_BUFFERED + 2 && rest.last().unwrap().is_err(), "{rest:?}");
    }

    #[tokio::test]
    async fn fully_read_backup_is_complete() {
        let limits = Limits::new(100);
        let stream = stream_chunks(chunks(100), limits.backup_permit().unwrap(), MAX_TIME);
        let whole: Vec<Bytes> = stream.map(Result::unwrap).collect().await;
        assert_eq!(whole, chunks(100).collect::<Vec<_>>());
        wait_for_permits(&limits, 4).await;
        // A reader that disconnects midway also releases its permit.
        let mut gone = Box::pin(stream_chunks(chunks(100), limits.backup_permit().unwrap(), MAX_TIME));
        gone.next().await.unwrap().unwrap();
        drop(gone);
        wait_for_permits(&limits, 4).await;
    }

    fn bootstrapped() -> Metadata {
        let settings = Settings {
            num_shards: 2,
            replication_factor: 1,
            failure_timeout_ms: 5_000,
            lease_ms: 4_000,
            heartbeat_interval_ms: 1_000,
        };
        let command = Command::Bootstrap { cluster_id: "c1".to_owned(), settings, first_tokens: None };
        let entry = LogEntry { version: COMMAND_VERSION, actor: "client".to_owned(), key: None, command };
        let mut state = Metadata::new();
        apply_log_entry(&mut state, 1, 1, &entry).outcome.result.unwrap();
        state
    }

    async fn assert_invalid_state_is_rejected() {
        check_state(&Arc::new(bootstrapped())).await.unwrap();
        // Invalid: a shard that is lost but was never assigned.
        let lost = ShardRow { lost: true, ..ShardRow::unassigned(ShardId(0)) };
        let value = [&[1], &serde_json::to_vec(&lost).unwrap()[..]].concat();
        let broken = bootstrapped().to_rows().chain([(b"s/\0\0\0\0".to_vec(), value)]);
        let broken = Metadata::from_rows(broken).unwrap();
        let refused = check_state(&Arc::new(broken)).await.unwrap_err();
        assert_eq!(refused.status(), StatusCode::INTERNAL_SERVER_ERROR);
        assert!(refused.detail.contains("no backup was made: the state violates"), "{refused}");
    }

    #[tokio::test]
    async fn invalid_state_is_not_backed_up() {
        assert_invalid_state_is_rejected().await;
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn invalid_state_is_not_backed_up_on_a_multi_threaded_runtime() {
        assert_invalid_state_is_rejected().await;
    }
}
