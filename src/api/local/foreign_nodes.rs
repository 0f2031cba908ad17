//! Rejects requests from *foreign nodes*, which are data nodes of another cluster. `GET /v1/health` lists the recently rejected
//! nodes.
//!
//! Foreign nodes appear when a control node loses its disk and bootstraps a new cluster at the old address. The data nodes still
//! hold the old cluster's copies. If the new cluster accepted these nodes, it would tell them to delete those copies.

use std::collections::BTreeMap;
use std::sync::{Mutex, MutexGuard, OnceLock, PoisonError};
use std::time::Duration;

use http::{HeaderMap, HeaderValue, Method};
use ruvector_cluster_protocol::control::{CLUSTER_ID, NODE_ID, RESTORED_FROM};
use ruvector_cluster_protocol::ids::NodeId;
use tokio::time::Instant;

use crate::api::error::{ErrorCode, HttpError, not_bootstrapped};
use crate::engine::health::foreign_nodes;
use crate::engine::health::issue::Issue;
use crate::engine::metadata::Metadata;

/// A rejected data node retries within seconds, so one that is silent for this long is gone.
const RETAINED_FOR: Duration = Duration::from_secs(20);
/// Bounds the memory that made-up node names can use.
const MAX_RETAINED: usize = 1_000;

/// Recently rejected data nodes of other clusters.
#[derive(Debug, Default)]
pub(crate) struct ForeignNodes(Mutex<BTreeMap<NodeId, ForeignNode>>);

#[derive(Debug)]
struct ForeignNode {
    cluster: String,
    seen: Instant,
}

/// This cluster's identity, as sent in response headers.
pub(crate) struct ClusterIdentity {
    id: HeaderValue,
    /// The request's cluster id if this cluster is its successor, so that the client switches over. Otherwise the backup's
    /// cluster id.
    restored_from: Option<HeaderValue>,
}

impl ClusterIdentity {
    /// Returns `None` before the cluster is bootstrapped.
    pub(crate) fn of(state: &Metadata, request: &HeaderMap, cache: &OnceLock<HeaderValue>) -> Option<Self> {
        let value = |id: &str| HeaderValue::from_str(id).ok();
        let cluster_id = state.founded()?.cluster_id.as_str();
        let id = match cache.get().filter(|cached| cached.as_bytes() == cluster_id.as_bytes()) {
            Some(cached) => cached.clone(),
            None => {
                let id = value(cluster_id)?;
                cache.get_or_init(|| id.clone());
                id
            }
        };
        let restored_from = state.restored().and_then(|restored| {
            let theirs = request.get(CLUSTER_ID).filter(|id| id.to_str().is_ok_and(|id| state.succeeds(id)));
            theirs.cloned().or_else(|| value(&restored.backup_cluster_id))
        });
        Some(Self { id, restored_from })
    }

    /// Adds the identity to the response headers.
    pub(crate) fn add_to(self, headers: &mut HeaderMap) {
        headers.insert(CLUSTER_ID, self.id);
        if let Some(restored_from) = self.restored_from {
            headers.insert(RESTORED_FROM, restored_from);
        }
    }
}

/// Refuses a write that names a cluster while this node has none. The node may bootstrap another cluster while the write waits
/// for a leader.
///
/// # Errors
/// 503, so that the client tries another control node.
pub(crate) fn check_early_write(
    method: &Method,
    headers: &HeaderMap,
    own: Option<&ClusterIdentity>,
) -> Result<(), HttpError> {
    if own.is_none() && !method.is_safe() && headers.contains_key(CLUSTER_ID) {
        return Err(not_bootstrapped());
    }
    Ok(())
}

impl ForeignNodes {
    fn recent(&self) -> MutexGuard<'_, BTreeMap<NodeId, ForeignNode>> {
        let mut recent = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        recent.retain(|_, foreign| foreign.seen.elapsed() < RETAINED_FOR);
        recent
    }

    /// Accepts a request that names this cluster or none. A foreign node is recorded for health only if `is_credible` holds.
    ///
    /// # Errors
    /// 421 if the request is for another cluster.
    pub(crate) fn check(
        &self,
        headers: &HeaderMap,
        own: Option<&ClusterIdentity>,
        is_credible: impl FnOnce() -> bool,
    ) -> Result<(), HttpError> {
        let (Some(theirs), Some(own)) = (headers.get(CLUSTER_ID), own) else { return Ok(()) };
        if theirs == own.id || Some(theirs) == own.restored_from.as_ref() {
            return Ok(());
        }
        let text = |value: &HeaderValue| String::from_utf8_lossy(value.as_bytes()).into_owned();
        let (theirs, own) = (text(theirs), text(&own.id));
        let node = headers.get(NODE_ID).and_then(|name| NodeId::new(name.to_str().ok()?).ok());
        if let Some(node) = node.filter(|_| is_credible()) {
            let mut recent = self.recent();
            if recent.len() < MAX_RETAINED || recent.contains_key(&node) {
                let foreign = ForeignNode { cluster: theirs.clone(), seen: Instant::now() };
                if recent.insert(node.clone(), foreign).is_none() {
                    tracing::warn!(%node, cluster = theirs, "rejected a data node of another cluster");
                }
            }
        }
        let detail = format!(
            "this control node belongs to cluster {own}, but the request is for cluster {theirs}; nothing was done"
        );
        Err(HttpError::new(ErrorCode::OtherCluster, detail))
    }

    /// Returns the health finding about foreign nodes, if there are any.
    pub(crate) fn finding(&self, state: &Metadata) -> Option<Issue> {
        let mut recent = self.recent();
        recent.retain(|_, foreign| !state.succeeds(&foreign.cluster));
        foreign_nodes::finding(
            state,
            &recent.iter().map(|(node, foreign)| (node, foreign.cluster.as_str())).collect(),
        )
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn request(cluster: &'static str, node: &'static str) -> HeaderMap {
        let named = [(CLUSTER_ID, cluster), (NODE_ID, node)];
        named.into_iter().map(|(name, value)| (name, HeaderValue::from_static(value))).collect()
    }

    #[test]
    fn write_for_a_cluster_is_refused_before_bootstrap() {
        let named = request("c1", "d1");
        let refused = check_early_write(&Method::PUT, &named, None).unwrap_err();
        assert_eq!(refused.problem("r").status, 503);
        check_early_write(&Method::GET, &named, None).unwrap();
        check_early_write(&Method::PUT, &HeaderMap::new(), None).unwrap();
        let own = ClusterIdentity { id: HeaderValue::from_static("c1"), restored_from: None };
        check_early_write(&Method::PUT, &named, Some(&own)).unwrap();
    }

    #[tokio::test(start_paused = true)]
    async fn foreign_node_is_rejected_and_reported_until_it_goes_silent() {
        let own = |restored_from| ClusterIdentity { id: HeaderValue::from_static("c2"), restored_from };
        let (foreign_nodes, restored) = (ForeignNodes::default(), own(Some(HeaderValue::from_static("c1"))));
        foreign_nodes.check(&request("c1", "d1"), Some(&restored), || true).unwrap();
        let own = own(None);
        foreign_nodes.check(&HeaderMap::new(), Some(&own), || true).unwrap();
        foreign_nodes.check(&request("c2", "d1"), Some(&own), || true).unwrap();
        foreign_nodes.check(&request("c1", "d1"), None, || true).unwrap();
        assert_eq!(foreign_nodes.finding(&Metadata::new()), None);
        let refused = foreign_nodes.check(&request("c1", "d1"), Some(&own), || true).unwrap_err();
        assert_eq!(refused.problem("r").status, 421);
        assert_eq!(refused.problem("r").code, "other_cluster");
        let finding = foreign_nodes.finding(&Metadata::new()).unwrap().render().detail;
        assert!(finding.contains("c1") && finding.contains("d1") && finding.contains("backup"), "{finding}");
        tokio::time::advance(RETAINED_FOR).await;
        assert_eq!(foreign_nodes.finding(&Metadata::new()), None);
    }
}
