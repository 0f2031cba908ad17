//! Collects the heartbeats' reports about stored data, and runs the leader's task that commits what they
//! show: new damage, repairs, and the end of a verification. So no lease waits for such a commit.
//!
//! Invariant: a verification ends only after the damage in the reports that complete it is committed.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use ruvector_cluster_protocol::ids::NodeId;
use ruvector_cluster_protocol::wire::{CopyIntegrity, NodeFiles, VerifyRequest};
use ruvector_cluster_raft::{Leadership, ProposeError};

use crate::api::app::App;
use crate::health::damage::ids;
use crate::health::storage_reports::{StorageReport, StorageReports, copies_to_verify};
use crate::metadata::integrity::{DamageCounts, DamageRecord, IntegrityChange, KNOWS_INTEGRITY};
use crate::metadata::{Entry, Metadata};
use crate::proposer;

/// The pause between two rounds. Reports arrive about once a second.
const PAUSE: Duration = Duration::from_millis(250);

type ByNode = BTreeMap<NodeId, Arc<StorageReport>>;

/// The last report of each data node. Empty on a follower.
#[derive(Debug, Default)]
pub(crate) struct DamageRecorder(Mutex<ByNode>);

impl DamageRecorder {
    fn lock(&self) -> MutexGuard<'_, ByNode> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Stores the report of an accepted heartbeat, and returns what the node should verify.
    pub(crate) fn observe(
        &self,
        state: &Metadata,
        node: &NodeId,
        report: StorageReport,
    ) -> Vec<VerifyRequest> {
        let report = Arc::new(report.bounded(state));
        self.lock().insert(node.clone(), report);
        let own = state.running_verifications().filter(|row| copies_to_verify(state, row, node) > 0);
        own.map(|row| VerifyRequest::new(row.id.0, row.shard)).collect()
    }

    /// Returns the current reports, and forgets those of nodes that are down, restarted or removed.
    pub(crate) fn reports(&self, state: &Metadata) -> StorageReports {
        let mut reports = self.lock();
        reports.retain(|node, report| {
            state.node(node).is_some_and(|row| !row.is_down() && row.incarnation <= report.incarnation)
        });
        StorageReports(reports.clone())
    }
}

/// Runs until the node ends.
pub(crate) async fn record_damage(app: Arc<App>) {
    let (mut leadership, mut committed) = (app.node.leadership(), ByNode::new());
    let recording = async {
        while leadership.wait_for(|state| state.mine.is_some()).await.is_ok() {
            loop {
                tokio::time::sleep(PAUSE).await;
                let Some(fence) = leadership.borrow().mine else { break };
                if let Err(error) = round(&app, fence, &mut committed).await {
                    tracing::debug!(%error, "failed to commit a report of damage; will retry");
                }
            }
            app.damage.lock().clear();
        }
    };
    app.shutdown.run_until_cancelled(recording).await;
}

/// `committed` has the last report with damage that this process has committed for each node.
async fn round(app: &App, fence: Leadership, committed: &mut ByNode) -> Result<(), ProposeError> {
    let state = app.published();
    let has_damage =
        app.damage.lock().values().any(|report| !report.copies().is_empty() || report.node_files().is_some());
    let has_work = has_damage || state.running_verifications().next().is_some();
    if !has_work || state.command_version() < KNOWS_INTEGRITY {
        return Ok(());
    }
    let reports = app.damage.reports(&state);
    committed.retain(|node, _| reports.0.contains_key(node));
    for (node, report) in &reports.0 {
        let incarnation = report.incarnation;
        let known = committed.get(node).filter(|known| known.incarnation == incarnation);
        let is_new = |copy: &&CopyIntegrity| known.is_none_or(|known| !known.copies().contains(copy));
        let mut copies: Vec<_> = report.copies().iter().filter(is_new).map(to_record).collect();
        let files =
            report.node_files().filter(|files| known.is_none_or(|known| known.node_files() != Some(files)));
        copies.extend(files.map(record_of_files));
        if !copies.is_empty() {
            let command = IntegrityChange::Record { node: node.clone(), incarnation, copies };
            let entry = Entry::new(format!("node:{node}"), None, command);
            proposer::propose_entry(&app.node, Some(fence), &entry).await?;
            committed.insert(node.clone(), report.clone());
        }
    }
    for row in state.running_verifications() {
        let (result, waiting_for) = reports.progress(&state, row);
        if waiting_for.is_empty() {
            let entry = Entry::new("coordinator", None, IntegrityChange::Finish { id: row.id, result });
            proposer::propose_entry(&app.node, Some(fence), &entry).await?;
        }
    }
    Ok(())
}

fn to_record(copy: &CopyIntegrity) -> DamageRecord {
    let CopyIntegrity { found_rows, repaired_rows, found_files, repaired_files, .. } = *copy;
    // An event retains no more than this.
    let short = |text: String| text[..text.floor_char_boundary(CopyIntegrity::MAX_TEXT_BYTES)].to_owned();
    DamageRecord {
        shard: Some(copy.shard),
        counts: DamageCounts { found_rows, repaired_rows, found_files, repaired_files },
        lost_rows: copy.lost_rows,
        differing_rows: copy.differing_rows,
        detail: copy.detail.clone(),
        lost_ids: short(ids(copy.lost_rows, &copy.lost_ids)),
        differing_ids: short(ids(copy.differing_rows, &copy.differing_ids)),
    }
}

fn record_of_files(files: &NodeFiles) -> DamageRecord {
    let NodeFiles { found_files, repaired_files, .. } = *files;
    let counts = DamageCounts { found_files, repaired_files, ..DamageCounts::default() };
    DamageRecord { counts, detail: files.detail.clone(), ..DamageRecord::default() }
}
