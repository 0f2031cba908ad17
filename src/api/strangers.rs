//! Rejects requests from foreign nodes, which belong to another cluster, and reports them in health for a while.
//!
//! A control node that lost its disk bootstraps a new cluster at the old address. The data nodes still hold the old cluster's
//! copies. If the new cluster accepted them, it would tell them to delete those copies.

use std::collections::BTreeMap;
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use http::{HeaderMap, HeaderValue};
use ruvector_cluster_protocol::control::{CLUSTER_ID, NODE_ID, RESTORED_FROM};
use ruvector_cluster_protocol::ids::NodeId;
use ruvector_cluster_protocol::wire::operator::Finding;
use ruvector_cluster_protocol::wire::{HealthStatus, Lineage};
use tokio::time::Instant;

use super::error::LaterError;
use super::resume::findings;
use crate::health::Remedy;
use crate::metadata::Metadata;
use crate::text::quoted;

/// A rejected data node retries within seconds, so one that is silent for this long is gone.
const REMEMBERED_FOR: Duration = Duration::from_secs(20);
/// Bounds the memory that made-up node names can use.
const MAX_REMEMBERED: usize = 1_000;
/// The maximum number of foreign nodes that health lists.
const MAX_NAMED: usize = 10;

/// Recently rejected data nodes of other clusters.
#[derive(Debug, Default)]
pub(super) struct Strangers(Mutex<BTreeMap<NodeId, Stranger>>);

#[derive(Debug)]
struct Stranger {
    cluster: String,
    seen: Instant,
}

/// This cluster's identity, as sent in response headers.
pub(super) struct Own {
    id: HeaderValue,
    /// The request's cluster id if this cluster is its successor, so that the client switches over. Otherwise the backup's
    /// cluster id.
    restored_from: Option<HeaderValue>,
}

impl Own {
    /// Returns `None` before the cluster is bootstrapped.
    pub(super) fn of(state: &Metadata, request: &HeaderMap) -> Option<Self> {
        let value = |id: &str| HeaderValue::from_str(id).ok();
        let id = value(&state.founded()?.cluster_id)?;
        let restored_from = state.restored().and_then(|restored| {
            let theirs = request.get(CLUSTER_ID).filter(|id| id.to_str().is_ok_and(|id| state.succeeds(id)));
            theirs.cloned().or_else(|| value(&restored.backup_cluster_id))
        });
        Some(Self { id, restored_from })
    }

    /// Adds the identity to the response headers.
    pub(super) fn name_in(self, headers: &mut HeaderMap) {
        headers.insert(CLUSTER_ID, self.id);
        if let Some(restored_from) = self.restored_from {
            headers.insert(RESTORED_FROM, restored_from);
        }
    }
}

impl Strangers {
    fn remembered(&self) -> MutexGuard<'_, BTreeMap<NodeId, Stranger>> {
        let mut remembered = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        remembered.retain(|_, stranger| stranger.seen.elapsed() < REMEMBERED_FOR);
        remembered
    }

    /// Accepts a request that names this cluster or none. A foreign node is recorded for health only if `is_credible` holds.
    ///
    /// # Errors
    /// 421 if the request is for another cluster.
    pub(super) fn check(
        &self,
        headers: &HeaderMap,
        own: Option<&Own>,
        is_credible: impl FnOnce() -> bool,
    ) -> Result<(), LaterError> {
        let (Some(theirs), Some(own)) = (headers.get(CLUSTER_ID), own) else { return Ok(()) };
        if theirs == own.id || Some(theirs) == own.restored_from.as_ref() {
            return Ok(());
        }
        let text = |value: &HeaderValue| String::from_utf8_lossy(value.as_bytes()).into_owned();
        let (theirs, own) = (text(theirs), text(&own.id));
        let node = headers.get(NODE_ID).and_then(|name| NodeId::new(name.to_str().ok()?).ok());
        if let Some(node) = node.filter(|_| is_credible()) {
            let mut remembered = self.remembered();
            if remembered.len() < MAX_REMEMBERED || remembered.contains_key(&node) {
                let stranger = Stranger { cluster: theirs.clone(), seen: Instant::now() };
                if remembered.insert(node.clone(), stranger).is_none() {
                    tracing::warn!(%node, cluster = theirs, "a data node of another cluster is refused");
                }
            }
        }
        Err(LaterError::other_cluster(format!(
            "this control node is of cluster {own}, and the request is for {theirs}; nothing was done"
        )))
    }

    /// Returns the health finding about foreign nodes, if there are any.
    pub(super) fn reason(&self, state: &Metadata) -> Option<Finding> {
        let mut remembered = self.remembered();
        remembered.retain(|_, stranger| !state.succeeds(&stranger.cluster));
        let (_, Stranger { cluster, .. }) = remembered.first_key_value()?;
        let own = state.founded().filter(|_| state.is_suspended()).map(|own| Lineage::of(&own.cluster_id));
        let is_related = |id: &&String| own.is_some_and(|own| own.origin == Lineage::of(id).origin);
        if let Some(other) = remembered.values().map(|stranger| &stranger.cluster).find(is_related) {
            let nodes = remembered.iter().filter(|(_, stranger)| stranger.cluster == *other);
            return Some(findings::other_restore(
                other,
                &nodes.map(|(node, _)| node.clone()).collect::<Vec<_>>(),
            ));
        }
        let names: Vec<&str> = remembered.keys().take(MAX_NAMED).map(NodeId::as_str).collect();
        let more = remembered.len() - names.len();
        let more = if more > 0 { format!(" and {more} more") } else { String::new() };
        let detail = format!(
            "data nodes hold copies of another cluster ({cluster}) and are refused: {}{more}. If that cluster lost its control nodes, restore \
             them from its backup (`ruvector-cluster snapshot restore`) in place of this one. To give its copies up, start these nodes \
             with empty data directories",
            names.join(", ")
        );
        let finding = Finding::new(HealthStatus::Healthy, "foreign_data_nodes", detail);
        if own.is_some() && remembered.keys().any(|node| state.node(node).is_some()) {
            let advice = "The backup has nodes of these names. Only if that cluster is an earlier restore of this one, made by version \
                          0.1.0";
            return Some(finding.remedy(advice, &format!("cluster adopt {}", quoted(cluster))));
        }
        Some(finding.remedy("These are the steps of a restore", "snapshot restore --help"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn request(cluster: &'static str, node: &'static str) -> HeaderMap {
        let named = [(CLUSTER_ID, cluster), (NODE_ID, node)];
        named.into_iter().map(|(name, value)| (name, HeaderValue::from_static(value))).collect()
    }

    #[tokio::test(start_paused = true)]
    async fn foreign_node_is_rejected_and_reported_until_it_goes_silent() {
        let own = |restored_from| Own { id: HeaderValue::from_static("c2"), restored_from };
        let (strangers, restored) = (Strangers::default(), own(Some(HeaderValue::from_static("c1"))));
        strangers.check(&request("c1", "d1"), Some(&restored), || true).unwrap();
        let own = own(None);
        strangers.check(&HeaderMap::new(), Some(&own), || true).unwrap();
        strangers.check(&request("c2", "d1"), Some(&own), || true).unwrap();
        strangers.check(&request("c1", "d1"), None, || true).unwrap();
        assert_eq!(strangers.reason(&Metadata::new()), None);
        let refused = strangers.check(&request("c1", "d1"), Some(&own), || true).unwrap_err();
        assert_eq!(refused.response("r").status(), 421);
        assert!(format!("{refused:?}").contains("other_cluster"), "{refused:?}");
        let reason = strangers.reason(&Metadata::new()).unwrap().detail;
        assert!(reason.contains("c1") && reason.contains("d1") && reason.contains("backup"), "{reason}");
        tokio::time::advance(REMEMBERED_FOR).await;
        assert_eq!(strangers.reason(&Metadata::new()), None);
    }
}
