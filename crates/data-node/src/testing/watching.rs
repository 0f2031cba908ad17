//! Serves the long polls for assignments and for changes of the map in the mock control plane.

use std::time::Duration;

use ruvector_cluster_protocol::ids::{NodeId, Revision};

use super::Coordinator;
use super::refusal::Refusal;
use super::routes::{Answer, Query, json};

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

    pub(super) async fn poll_map_changes(&self, query: &Query) -> Result<Answer, Refusal> {
        let from = Revision(query.number("from")?.unwrap_or(0));
        let wait = Duration::from_millis(query.number("wait_ms")?.unwrap_or(0).min(60_000));
        if from < self.rows().compacted {
            return Err(Refusal::new(410, "compacted", "the requested revision has been compacted"));
        }
        let mut published = self.inner.published.subscribe();
        let mut faults = self.inner.faults.subscribe();
        tokio::select! {
            biased;
            _ = faults.wait_for(|faults| faults.unavailable) => {
                return Err(Refusal::new(503, "no_leader", "injected fault: the control plane is unavailable"));
            }
            _ = published.wait_for(|revision| *revision > from) => {}
            () = tokio::time::sleep(wait) => {}
        }
        json(200, &self.rows().map_changes())
    }
}
