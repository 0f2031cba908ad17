//! Single-row reads on a follower.
//!
//! Such a read needs two things from the leader: the revision that makes it linearizable, and the row's soft fields. One message
//! fetches both for all reads that arrived while the previous message was in flight. The follower then builds the responses from
//! its own published state.
//!
//! Invariants:
//! - A read is served by a message that was sent after the read arrived.
//! - The leader confirms its leadership after the message arrived.
//! - The follower responds only once it has published the revision that the leader returned.
//!
//! Caveat: a leader of an older build doesn't support the message. The follower then forwards whole requests for a while.

use std::sync::Arc;
use std::time::Duration;

use axum::extract::State;
use bytes::Bytes;
use http::StatusCode;
use ruvector_cluster_protocol::ids::Revision;
use ruvector_cluster_protocol::wire::Problem;
use ruvector_cluster_raft::ReadError;
use serde::{Deserialize, Serialize};
use tokio::sync::oneshot;
use tokio::time::Instant;

use super::answer;
use super::app::App;
use super::error::{ApiError, Code};
use super::extract::JsonBody;
use super::forward::{self, CALL_TIMEOUT, LEADER_READS_PATH};
use super::limits::Place;
use super::read_queue::{Outcome, Row, RowView};
use super::rows;
use crate::leader_view::LeaderView;
use crate::metadata::{Metadata, RejectionCode};

/// The maximum number of messages in flight. With two, few reads wait for two round trips.
const MESSAGES: usize = 2;
/// How long a read waits for this node to catch up with the leader.
const CATCH_UP: Duration = Duration::from_secs(5);
/// How long to wait before retrying a leader that doesn't support the message.
const UNKNOWN_FOR: Duration = Duration::from_secs(10);

#[derive(Serialize, Deserialize)]
pub(super) struct ReadResponse {
    revision: Revision,
    /// In the order of the requested rows.
    known: Vec<RowView>,
}

/// The rows whose soft fields a follower requests.
#[derive(Serialize, Deserialize)]
pub(super) struct ReadRequest {
    rows: Vec<Row>,
}

/// `POST /v1/told`, called by other control nodes.
pub(super) async fn answer_rows(State(app): State<Arc<App>>, asked: JsonBody<ReadRequest>) -> answer::Answer {
    let leadership = app.node.leadership().borrow().mine.ok_or_else(ApiError::not_leading_any_more)?;
    let state = app.read_leading(leadership).await?;
    let boot_ms = app.clock.boot_ms();
    let rows = &asked.0.rows;
    let look =
        |leader_view: &LeaderView| rows.iter().map(|row| known(&state, row, leader_view, boot_ms)).collect();
    let known = app.coordinator.look_under(leadership, look).ok_or_else(ApiError::not_leading_any_more)?;
    answer::ok(state.revision(), &ReadResponse { revision: state.revision(), known })
}

fn known(state: &Metadata, row: &Row, leader_view: &LeaderView, boot_ms: u64) -> RowView {
    match row {
        Row::Shard(id) => {
            RowView::Shard(state.shard(*id).map(|row| rows::of_shard(row, leader_view)).unwrap_or_default())
        }
        Row::Node(id) => RowView::Node(
            state.node(id).map(|row| rows::of_node(row, leader_view, boot_ms)).unwrap_or_default(),
        ),
    }
}

/// Fetches the row's soft fields from `leader`, and waits until this node has caught up with the leader's revision. Returns
/// `None` if the caller must forward the whole request instead.
///
/// # Errors
/// 503 if the leader doesn't respond or this node doesn't catch up. 429 if the leader is overloaded.
pub(super) async fn read(app: &Arc<App>, leader: u64, row: Row) -> Outcome {
    let (send, answer) = oneshot::channel();
    {
        let mut queue = app.leader_reads.lock();
        if queue.unknown_to.is_some_and(|(who, until)| who == leader && Instant::now() < until) {
            return Ok(None);
        }
        queue.join((row, send));
        if queue.messages < MESSAGES {
            queue.messages += 1;
            drop(app.node.spawn(send_messages(app.clone())));
        }
    }
    match tokio::time::timeout(CALL_TIMEOUT + CATCH_UP, answer).await {
        Ok(Ok(outcome)) => outcome,
        // The sender is dropped only when this control node shuts down.
        Ok(Err(_)) => Err(ApiError::stopping()),
        Err(_) => Err(ReadError::Timeout.into()),
    }
}

async fn send_messages(app: Arc<App>) {
    while let Some(reads) = app.leader_reads.take() {
        let (rows, senders): (Vec<Row>, Vec<_>) = reads.into_iter().unzip();
        let told = ask_leader(&app, rows).await;
        let count = senders.len();
        let outcomes: Vec<Outcome> = match told {
            Ok(Some(known)) if known.len() == count => known.into_iter().map(|k| Ok(Some(k))).collect(),
            Ok(_) => (0..count).map(|_| Ok(None)).collect(),
            Err(error) => (0..count).map(|_| Err(error.clone())).collect(),
        };
        for (sender, outcome) in senders.into_iter().zip(outcomes) {
            // The reader may have given up.
            drop(sender.send(outcome));
        }
    }
}

async fn ask_leader(app: &Arc<App>, rows: Vec<Row>) -> Result<Option<Vec<RowView>>, ApiError> {
    let leader = app.node.leadership().borrow().leader.clone();
    let Some(leader) = leader.filter(|leader| leader.raft_id != app.node.raft_id()) else { return Ok(None) };
    let internal = |why: String| ApiError::new(Code::Internal, why);
    let body = serde_json::to_vec(&ReadRequest { rows }).map_err(|e| internal(e.to_string()))?;
    let (parts, ()) = app
        .own_request()
        .method("POST")
        .uri(LEADER_READS_PATH)
        .body(())
        .map_err(|e| internal(e.to_string()))?
        .into_parts();
    let answer = forward::pass_on(app, Place::LeaderRead, &leader, &parts, &Bytes::from(body)).await?;
    let Some(answer) = answer else { return Ok(None) };
    if answer.status() == StatusCode::NOT_FOUND {
        app.leader_reads.lock().unknown_to = Some((leader.raft_id, Instant::now() + UNKNOWN_FOR));
    }
    if answer.status() != StatusCode::OK {
        return refusal(answer.body()).map_or(Ok(None), Err);
    }
    let Ok(told) = serde_json::from_slice::<ReadResponse>(answer.body()) else { return Ok(None) };
    let mut state = app.state.clone();
    let caught_up = state.wait_for(|state| state.revision() >= told.revision);
    match tokio::time::timeout(CATCH_UP, caught_up).await {
        Ok(Ok(_)) => Ok(Some(told.known)),
        Ok(Err(_)) => Err(ReadError::Stopped.into()),
        Err(_) => Err(ReadError::Timeout.into()),
    }
}

/// Returns the leader's error if it applies to the whole batch, such as overload or no quorum. Forwarding each read separately
/// would only add load.
fn refusal(problem: &[u8]) -> Option<ApiError> {
    let problem: Problem = serde_json::from_slice(problem).ok()?;
    let code = match problem.code.as_str() {
        "overloaded" => Code::Overloaded,
        "no_leader" => Code::NoLeader,
        "founding" => Code::Rejected(RejectionCode::Founding),
        _ => return None,
    };
    Some(ApiError::new(code, problem.detail))
}

#[cfg(test)]
mod tests {
    use ruvector_cluster_protocol::ids::{NodeId, ShardId};

    use super::*;
    use crate::api::read_queue::KnownNode;
    use crate::metadata::view::{NodeSoft, ShardSoft};

    /// Otherwise the follower would forward each read of the batch separately.
    #[test]
    fn leader_overload_fails_the_whole_batch() {
        for code in [Code::Overloaded, Code::NoLeader, Code::Rejected(RejectionCode::Founding)] {
            let problem = ApiError::new(code, "why").problem("id");
            let told = refusal(&serde_json::to_vec(&problem).unwrap()).unwrap();
            assert_eq!((told.code, told.detail.as_str()), (code, "why"));
        }
        let unknown = ApiError::new(Code::NotFound, "there is no such path").problem("id");
        assert!(refusal(&serde_json::to_vec(&unknown).unwrap()).is_none());
    }

    #[test]
    fn wire_format_is_stable() {
        let asked = ReadRequest { rows: vec![Row::Shard(ShardId(7)), Row::Node(NodeId::new("a").unwrap())] };
        assert_eq!(serde_json::to_string(&asked).unwrap(), r#"{"rows":[{"shard":7},{"node":"a"}]}"#);
        // Fields that an older leader does not send are null.
        let told = r#"{"revision":5,"known":[{"shard":{"vectors":3}},{"node":{"suspect":true,"new":1}}]}"#;
        let told: ReadResponse = serde_json::from_str(told).unwrap();
        let shard = ShardSoft { size_bytes: None, vectors: Some(3) };
        let node =
            KnownNode { soft: NodeSoft { suspect: true, ..NodeSoft::default() }, ..KnownNode::default() };
        assert_eq!(told.known, [RowView::Shard(shard), RowView::Node(node)]);
    }
}
