//! Polls each control node, and records the leader of each term and the state hash at each revision.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::Ordering;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use futures::future::join_all;
use ruvector_cluster_check::history::Seen;
use ruvector_cluster_protocol::wire::ClusterView;

use crate::api::HttpTransport;
use crate::cluster::NodeInfo;
use ruvector_cluster_witness::recorder::Recorder;
use ruvector_cluster_witness::{ApiClient, ApiRequest, HistoryRecorder, hash_of};

/// The polling interval.
const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// The monitor's statistics. Clones share them.
#[derive(Clone, Default)]
pub(crate) struct MonitorStats(Arc<Mutex<Observations>>);

#[derive(Default)]
struct Observations {
    terms: BTreeSet<u64>,
    /// By revision: the first node seen at it, and whether another node was seen at it too.
    states: BTreeMap<u64, (u64, bool)>,
}

impl MonitorStats {
    /// Counts the terms that had a leader, except the first.
    pub(crate) fn elections(&self) -> usize {
        self.0.lock().unwrap_or_else(PoisonError::into_inner).terms.len().saturating_sub(1)
    }

    /// Counts the revisions at which the states of two control nodes were compared.
    pub(crate) fn compared(&self) -> usize {
        let observed = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        observed.states.values().filter(|(_, twice)| *twice).count()
    }

    fn record(&self, raft_id: u64, view: &ClusterView) {
        let mut observed = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        if view.leader.is_some() {
            observed.terms.insert(view.term);
        }
        if view.state_hash.is_some() {
            let (first, twice) = observed.states.entry(view.revision.0).or_insert((raft_id, false));
            *twice |= *first != raft_id;
        }
    }
}

/// Polls forever.
pub(crate) async fn run(
    infos: Vec<NodeInfo>,
    api: ApiClient<HttpTransport>,
    recorder: Recorder,
    stats: MonitorStats,
) {
    // The last revision seen from each run of each process.
    let mut published: BTreeMap<(String, u32), u64> = BTreeMap::new();
    loop {
        tokio::time::sleep(POLL_INTERVAL).await;
        // Poll concurrently, so that many nodes are seen at the same revision.
        let views = join_all(infos.iter().map(|info| poll(info, &api))).await;
        for (info, run, view) in views.into_iter().flatten() {
            let before = published.insert((info.name.clone(), run), view.revision.0).unwrap_or(0);
            if view.revision.0 < before {
                let detail = format!("{}: {} after {before}", info.name, view.revision);
                recorder.violation("a process's published revision never decreases", detail);
            }
            record_view(info, &view, &recorder, &stats);
        }
    }
}

/// Returns a control node's view and its run number. Returns `None` if the request fails or the node restarts meanwhile.
async fn poll<'a>(
    info: &'a NodeInfo,
    api: &ApiClient<HttpTransport>,
) -> Option<(&'a NodeInfo, u32, ClusterView)> {
    let run = info.run.load(Ordering::Relaxed);
    let request = ApiRequest::get("/v1/cluster?consistency=stale&state_hash=true");
    let response = api.send(&info.addr, &request).await.ok()?;
    let view = serde_json::from_value::<ClusterView>(response.body).ok()?;
    (info.run.load(Ordering::Relaxed) == run).then_some((info, run, view))
}

fn record_view(info: &NodeInfo, view: &ClusterView, recorder: &Recorder, stats: &MonitorStats) {
    let Some(own) = view.members.iter().find(|member| member.id.as_str() == info.name) else { return };
    let own = own.raft_id;
    // Trust only a node's claim to be the leader itself. It knows another leader only by name, and that name may now belong to a
    // new disk.
    if view.leader.as_ref().is_some_and(|leader| leader.id.as_str() == info.name) {
        recorder.node(own, Seen::Leads { term: view.term });
    }
    if let Some(hash) = &view.state_hash {
        recorder.node(own, Seen::State { index: view.revision.0, hash: hash_of(&[hash.as_bytes()]) });
    }
    stats.record(own, view);
}
