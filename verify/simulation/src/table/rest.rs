//! The end of one run (a *cell*) of the migration fault table: the operator's clean-up, and the conditions that must hold once
//! the cluster has settled.

use std::time::Duration;

use ruvector_cluster::unstable::metadata::Metadata;
use ruvector_cluster_protocol::ids::NodeId;
use ruvector_cluster_protocol::wire::{ReportsResponse, Role};

use super::rig::{Rig, Step, broken};
use super::witness::copies_on_disks;
use crate::net::KeptReports;
use ruvector_cluster_witness::{ApiRequest, ApiResponse};

/// The actions that a fault defers until the migration has ended.
#[derive(Clone, Debug, Default)]
pub(super) struct Late {
    /// The request that undoes the operator's action.
    pub(super) undo: Option<ApiRequest>,
    /// The reports to replay.
    pub(super) reports: Vec<KeptReports>,
}

impl Rig {
    pub(super) async fn put_right(&mut self, late: Late) -> Step {
        for kept in late.reports {
            let reply = self.repeat(&kept).await?;
            let results: Option<ReportsResponse> = serde_json::from_slice(&reply.bytes).ok();
            let retired = String::from_utf8_lossy(&kept.body).contains("\"retired\":true");
            let taken = results.is_none_or(|results| results.results.iter().any(|result| result.accepted));
            // A replayed `retired` report may be accepted: it is still true, and changes nothing.
            if taken && !retired {
                return broken("a late report is refused", format!("{kept:?}: {:?}", reply.body));
            }
        }
        if let Some(undo) = late.undo {
            let reply = self.ask(undo).await?;
            if reply.status >= 300 {
                return broken("an operator's request can be undone", format!("{:?}", reply.body));
            }
        }
        Ok(())
    }

    /// Replays a held report request.
    pub(super) async fn repeat(&mut self, kept: &KeptReports) -> Step<ApiResponse> {
        let body = serde_json::from_slice(&kept.body).ok();
        self.ask(ApiRequest::write(http::Method::POST, kept.path.clone(), body)).await
    }

    /// Waits up to `bound` for the cluster to settle. On a timeout, returns what is still missing.
    pub(super) async fn rest_within(&mut self, bound: Duration) -> Option<String> {
        let rests = self.wait(bound, |rig, state| rig.unrest(state).is_none()).await;
        if rests {
            return None;
        }
        let state = self.cluster.newest_state();
        Some(state.and_then(|state| self.unrest(&state)).unwrap_or_else(|| "no state".to_owned()))
    }

    /// Describes why the cluster has not settled, or returns `None` if it has.
    pub(super) fn unrest(&self, state: &Metadata) -> Option<String> {
        if state.shard_counts().unassigned > 0 || state.num_shards() == 0 {
            return Some("shards are unassigned".to_owned());
        }
        if let Some(row) = state.active_migrations().next() {
            return Some(format!("{row:?} runs"));
        }
        if let Some(row) = state.retiring().find(|row| !self.gone.contains(&row.node)) {
            return Some(format!("{row:?} is left"));
        }
        if !self.cluster.has_made_cuts(state) {
            return Some("an in-sync copy lacks a cut".to_owned());
        }
        let living = state.num_nodes() - self.gone.len();
        for row in state.shards() {
            let serves = |node: &NodeId| self.serves(node, row.id, row.epoch);
            let is_led =
                row.primary.as_ref().is_some_and(|primary| state.is_alive(primary) && serves(primary));
            let copies = row.full_copies().count();
            let whole = copies == state.replication_factor().min(living) && row.learners.is_empty();
            let in_sync = |copy: &NodeId| row.in_sync.contains(copy) && state.is_alive(copy);
            if row.lost || row.founding || !is_led || !whole || !row.full_copies().all(in_sync) {
                return Some(format!("{row:?} lacks in-sync copies, or is not served"));
            }
        }
        for (node, held) in copies_on_disks(&self.cluster) {
            if self.gone.contains(&node) {
                continue;
            }
            let assigned = |role: Role| role != Role::Retiring;
            let wanted = state.roles_of(&node).filter(|(_, role)| assigned(*role)).map(|(shard, _)| shard);
            if !state.is_alive(&node) || !wanted.eq(held.iter().copied()) {
                return Some(format!("{node} holds {held:?}, or is down"));
            }
        }
        None
    }

    fn serves(
        &self,
        node: &NodeId,
        shard: ruvector_cluster_protocol::ids::ShardId,
        epoch: ruvector_cluster_protocol::ids::Epoch,
    ) -> bool {
        let at = self.cluster.data_at(node);
        let status = at.and_then(|at| self.cluster.with_data(at, |data| data.statuses().remove(&shard)));
        status.flatten().is_some_and(|status| status.serving && status.epoch == epoch)
    }
}
