//! Lets a follower serve many linearizable reads with one message to the leader. This applies only to reads of a single data
//! node, shard or migration.
//!
//! Such a read needs two things from the leader: the revision that the follower must reach, as in Raft's read index, and the
//! object's soft fields. One message fetches these two things for all the reads that arrived while the previous message was in
//! flight. The follower then builds the responses from its own copy of the replicated state.
//!
//! Invariants:
//! - The message that serves a read is sent after the read has arrived at the follower.
//! - The leader confirms its leadership after it has received the message.
//! - The follower responds only after its own state has reached the revision that the leader returned.
//!
//! Caveat: during a rolling upgrade, the leader may run a build that predates batched reads. The follower then forwards each read
//! as a separate request, and tries the message again later.

use std::sync::Arc;
use std::time::Duration;

use ruvector_cluster_raft::ReadError;
use tokio::sync::oneshot;

use super::messages::RowViewsRequest;
use super::{CALL_TIMEOUT, Peers};
use crate::api::app::App;
use crate::api::error::HttpError;
use crate::api::local::read_queue::{Outcome, Row, RowView};

/// The maximum number of messages in flight. With two, few reads wait for two round trips.
const MAX_MESSAGES: usize = 2;
/// How long a read waits for this node to catch up with the leader.
const CATCH_UP: Duration = Duration::from_secs(5);

/// Fetches the row's soft fields from the leader, and waits until this node has caught up with the leader's revision. Returns
/// `None` if the caller must forward the whole request instead.
///
/// # Errors
/// 503 if the leader doesn't respond or this node doesn't catch up. 429 if the leader is overloaded.
pub(crate) async fn read(app: &Arc<App>, row: Row) -> Outcome {
    let (send, receiver) = oneshot::channel();
    {
        let mut queue = app.leader_reads.lock();
        queue.push((row, send));
        if queue.messages < MAX_MESSAGES {
            queue.messages += 1;
            drop(app.node.spawn(send_messages(app.clone())));
        }
    }
    match tokio::time::timeout(CALL_TIMEOUT + CATCH_UP, receiver).await {
        Ok(Ok(outcome)) => outcome,
        // The sender is dropped only when this control node shuts down.
        Ok(Err(_)) => Err(HttpError::stopping()),
        Err(_) => Err(ReadError::Timeout.into()),
    }
}

async fn send_messages(app: Arc<App>) {
    while let Some(reads) = app.leader_reads.take() {
        let (rows, senders): (Vec<Row>, Vec<_>) = reads.into_iter().unzip();
        let fetched = fetch(&app, rows).await;
        let count = senders.len();
        let outcomes: Vec<Outcome> = match fetched {
            Ok(Some(views)) if views.len() == count => views.into_iter().map(|view| Ok(Some(view))).collect(),
            Ok(_) => (0..count).map(|_| Ok(None)).collect(),
            Err(error) => (0..count).map(|_| Err(error.clone())).collect(),
        };
        for (sender, outcome) in senders.into_iter().zip(outcomes) {
            // The reader may have given up.
            drop(sender.send(outcome));
        }
    }
}

async fn fetch(app: &App, rows: Vec<Row>) -> Result<Option<Vec<RowView>>, HttpError> {
    let leader = app.node.leadership().borrow().leader.as_ref().map(|leader| leader.raft_id);
    let Some(leader) = leader.filter(|leader| *leader != app.node.raft_id()) else { return Ok(None) };
    let Some(fetched) = Peers::new(app).row_views(leader, &RowViewsRequest { rows }).await? else {
        return Ok(None);
    };
    let mut state = app.state.clone();
    let caught_up = state.wait_for(|state| state.revision() >= fetched.revision);
    match tokio::time::timeout(CATCH_UP, caught_up).await {
        Ok(Ok(_)) => Ok(Some(fetched.views)),
        Ok(Err(_)) => Err(ReadError::Stopped.into()),
        Err(_) => Err(ReadError::Timeout.into()),
    }
}

#[cfg(test)]
mod tests {
    use ruvector_cluster_protocol::ids::{NodeId, ShardId};

    use super::*;
    use crate::api::error::ErrorCode;
    use crate::api::local::read_queue::NodeView;
    use crate::api::peers::batch_error;
    use crate::api::peers::messages::RowViewsResponse;
    use crate::engine::metadata::RejectionCode;
    use crate::engine::metadata::view::{NodeSoft, ShardSoft};

    /// Otherwise the follower would forward each read of the batch separately.
    #[test]
    fn leader_overload_fails_the_whole_batch() {
        for code in [ErrorCode::Overloaded, ErrorCode::NoLeader, ErrorCode::Rejected(RejectionCode::Founding)]
        {
            let problem = HttpError::new(code, "why").problem("id");
            let fetched = batch_error(&serde_json::to_vec(&problem).unwrap()).unwrap();
            assert_eq!((fetched.code, fetched.detail.as_str()), (code, "why"));
        }
        let unknown = HttpError::new(ErrorCode::NotFound, "there is no such path").problem("id");
        assert!(batch_error(&serde_json::to_vec(&unknown).unwrap()).is_none());
    }

    #[test]
    fn wire_format_is_stable() {
        let request =
            RowViewsRequest { rows: vec![Row::Shard(ShardId(7)), Row::Node(NodeId::new("a").unwrap())] };
        assert_eq!(serde_json::to_string(&request).unwrap(), r#"{"rows":[{"shard":7},{"node":"a"}]}"#);
        // Absent fields are null, and unknown ones are ignored.
        let fetched = r#"{"revision":5,"known":[{"shard":{"vectors":3}},{"node":{"suspect":true,"new":1}}]}"#;
        let fetched: RowViewsResponse = serde_json::from_str(fetched).unwrap();
        let shard = ShardSoft { vectors: Some(3), ..ShardSoft::default() };
        let node =
            NodeView { soft: NodeSoft { suspect: true, ..NodeSoft::default() }, ..NodeView::default() };
        assert_eq!(fetched.views, [RowView::Shard(shard), RowView::Node(node)]);
    }
}
