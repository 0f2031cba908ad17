//! Serves the watch stream and the long poll for assignments in the mock control plane.

use std::time::Duration;

use futures::StreamExt;
use ruvector_cluster_protocol::control::{Body, ExchangeError};
use ruvector_cluster_protocol::ids::{NodeId, Revision};
use ruvector_cluster_protocol::wire::WatchBookmark;
use serde::Serialize;
use tokio::sync::watch;

use super::Coordinator;
use super::refusal::Refusal;
use super::routes::{Answer, Query, json};

/// The interval between bookmarks on an idle watch.
const BOOKMARK: Duration = Duration::from_millis(500);

/// The state of a watch.
struct Watching {
    coordinator: Coordinator,
    /// The last revision whose changes were sent; `None` before the snapshot.
    sent: Option<Revision>,
    published: watch::Receiver<Revision>,
}

impl Coordinator {
    pub(super) async fn poll_assignments(&self, node: &NodeId, query: &Query) -> Result<Answer, Refusal> {
        let since = Revision(query.number("since")?.unwrap_or(0));
        let wait = Duration::from_millis(query.number("wait_ms")?.unwrap_or(0).min(60_000));
        let asks_delta = query.get("delta") == Some("true");
        let delta = Some(since).filter(|since| asks_delta && *since > Revision(0));
        let mut published = self.inner.published.subscribe();
        let news = published.wait_for(|_| {
            let rows = self.rows();
            let too_old = delta.is_some_and(|since| since < rows.compacted);
            since == Revision(0) || too_old || !rows.nodes.contains_key(node) || rows.has_news(node, since)
        });
        // On a timeout, the response has no changes.
        if tokio::time::timeout(wait, news).await.is_err() {
            tracing::trace!(%node, "no new assignments");
        }
        json(200, &self.rows().assignments_answer(node, delta)?)
    }

    pub(super) fn watch(&self, query: &Query) -> Result<Answer, Refusal> {
        let from = query.number("from")?.map(Revision);
        let mut published = self.inner.published.subscribe();
        published.mark_changed();
        if from.is_some_and(|from| from < self.rows().compacted) {
            return Err(Refusal::new(410, "compacted", "the requested revision has been compacted"));
        }
        let watching = Watching { coordinator: self.clone(), sent: from, published };
        let pieces = futures::stream::unfold(watching, |mut watching| async move {
            let piece = watching.next().await?;
            Some((piece, watching))
        });
        let body: Body = pieces.boxed();
        Ok(Answer { status: 200, kind: "text/event-stream", body })
    }
}

impl Watching {
    async fn next(&mut self) -> Option<Result<bytes::Bytes, ExchangeError>> {
        let mut faults = self.coordinator.inner.faults.subscribe();
        let faulty = faults.wait_for(|faults| faults.silent || faults.unavailable);
        let changed = tokio::time::timeout(BOOKMARK, self.published.changed());
        let quiet = tokio::select! {
            biased;
            _ = faulty => return None,
            changed = changed => changed.is_err(),
        };
        let rows = self.coordinator.rows();
        let mut text = String::new();
        match self.sent {
            None => text = event("snapshot", rows.revision, &rows.map()),
            // The changes since then were compacted, so the client must start over.
            Some(sent) if sent < rows.compacted => return None,
            Some(sent) => {
                for change in rows.events.iter().filter(|event| event.revision > sent) {
                    text.push_str(&event("change", change.revision, change));
                }
            }
        }
        if text.is_empty() || quiet {
            text.push_str(&event("bookmark", rows.revision, &WatchBookmark { revision: rows.revision }));
        }
        self.sent = Some(rows.revision);
        Some(Ok(text.into()))
    }
}

fn event(name: &str, revision: Revision, data: &impl Serialize) -> String {
    let data = serde_json::to_string(data).unwrap_or_default();
    format!("id: {revision}\nevent: {name}\ndata: {data}\n\n")
}
