//! A phase of each run: all control nodes of a healthy cluster fail for several leases, alone or together with one data node fault.
//!
//! No other fault is active, so the phase can check availability. During the outage, each shard gets requests at each of its copies:
//!
//! - With `without_quorum=serve`, the primary must serve reads and writes if all in-sync copies run, and must not otherwise. Each
//!   running copy must serve stale reads. A restarted process responds to its primaries, but serves no client.
//! - With `without_quorum=stop`, no node may serve any request once the leases have expired.
//!
//! Unless a data node was restarted, no shard may fail over when the control nodes return.

use std::sync::Arc;
use std::time::Duration;

use futures::future::join_all;
use http::Method;
use ruvector_cluster::unstable::metadata::{Metadata, ShardRow};
use ruvector_cluster_check::key_set::KeySet;
use ruvector_cluster_protocol::ids::{NodeId, ShardId};
use ruvector_cluster_protocol::wire::{NodeAddr, Phase, WithoutQuorum};
use ruvector_cluster_witness::{ApiRequest, HistoryRecorder};
use serde_json::json;
use tokio::time::{Instant, sleep, timeout, timeout_at};

use super::{Run, repair};
use crate::cluster::Cluster;
use crate::data::client::DirectClient;
use crate::data::node::DataNode;
use crate::data::store::Stall;
use crate::faults::outage::Outage;

/// The rule that requests during an outage succeed or fail as the module describes.
const DURING: &str = "serving-during-an-outage";
/// The rule that an outage causes no failover.
const AFTERWARDS: &str = "no-failover-after-an-outage";
/// The client number for the requests to shard 0.
const FIRST_CLIENT: u32 = 2_000;
/// The polling interval.
const POLL: Duration = Duration::from_millis(50);
/// A cluster counts as settled after this many consecutive polls. They span more than a heartbeat interval.
const SETTLED_POLLS: u32 = 10;
/// The timeout for a migration to reach its hand-over.
const HANDS_OVER_WITHIN: Duration = Duration::from_secs(2);
/// A primary resumes 3 s after a hand-over began, by a clock that may be slow.
const RESUMES_WITHIN: Duration = Duration::from_millis(3_300);
/// Promises expire within this time, and primaries notice that a copy is back.
const REACTS_WITHIN: Duration = Duration::from_millis(500);
/// The number of leases for which failovers are counted after the outage.
const WATCHED_LEASES: u32 = 3;

/// The fault that accompanies the outage.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum DataFault {
    Nothing,
    /// A data node is killed and started again at once.
    Restart,
    /// A data node is killed, and started again later in the outage.
    Kill,
    /// A data node is paused, and resumed later in the outage.
    Pause,
    /// The outage begins after a primary has stopped for a hand-over.
    HandOver,
    /// The outage begins after the data nodes have learned of a cut, and before they have made it.
    Cut,
}

/// The state of the data node that the fault hits.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Victim {
    Running,
    /// It is dead or paused.
    Away,
    /// Its new process has not registered.
    Restarted,
}

/// A change to the data node that the fault hits, and the resulting state.
type Stage = (fn(&mut DataNode), Victim);

/// The requests to one shard.
pub(super) struct Requests {
    shard: ShardId,
    pub(super) primary: NodeAddr,
    in_sync: Vec<NodeAddr>,
    pub(super) client: DirectClient,
}

impl Requests {
    /// Whether every in-sync copy serves a stale read.
    async fn all_serve_stale(&mut self) -> bool {
        for at in &self.in_sync {
            if !self.client.read_stale(at).await {
                return false;
            }
        }
        true
    }

    /// Sends each kind of request, and describes those that succeeded or failed unexpectedly.
    async fn check(
        &mut self,
        without_quorum: WithoutQuorum,
        (node, victim): (&NodeId, Victim),
    ) -> Vec<String> {
        let serves_clients = |at: &NodeAddr| {
            without_quorum == WithoutQuorum::Serve && (at.node != *node || victim == Victim::Running)
        };
        let lacks_copy = victim == Victim::Away && self.in_sync.iter().any(|at| at.node == *node);
        let must_serve = serves_clients(&self.primary) && !lacks_copy;
        let mut results = vec![
            ("read", &self.primary, self.client.read(&self.primary).await, must_serve),
            ("write", &self.primary, self.client.write(&self.primary).await, must_serve),
        ];
        for at in self.in_sync.iter().filter(|at| at.node != *node || victim != Victim::Away) {
            results.push(("stale read", at, self.client.read_stale(at).await, serves_clients(at)));
        }
        let wrong = results.into_iter().filter(|(_, _, is_served, must_serve)| is_served != must_serve);
        wrong
            .map(|(request, at, is_served, _)| {
                let result = if is_served { "succeeded" } else { "failed" };
                format!("a {request} of shard {} at {} {result}, with {node} {victim:?}", self.shard, at.node)
            })
            .collect()
    }
}

impl Run {
    /// Runs the phase, and waits up to `bound` for the cluster to become healthy again.
    pub(super) async fn outage(&mut self, bound: Duration) {
        let (cluster, world) = (self.cluster.clone(), self.world().clone());
        let Some(state) = self.settle(bound).await else {
            return self.stuck("the cluster did not settle before an outage").await;
        };
        let fault = if world.plan.splits() && world.rng.per_mille(300) {
            DataFault::Cut
        } else {
            use DataFault::{HandOver, Kill, Nothing, Pause, Restart};
            *world.rng.pick(&[Nothing, Nothing, Restart, Kill, Pause, HandOver]).unwrap_or(&Nothing)
        };
        world.trace.note(&["outage of a healthy cluster", &format!("{fault:?}")]);
        if fault == DataFault::HandOver {
            self.watching(begin_hand_over(&cluster, &state)).await;
        }
        if fault == DataFault::Cut {
            self.begin_cut().await;
        }
        let state = cluster.newest_state().unwrap_or(state);
        let (outage, failovers) = (Outage::begin(&cluster), world.reference.failovers().all);
        world.net.withhold(None);
        cluster.set_stalls(|| None);
        let mut requests: Vec<Requests> =
            state.shards().filter_map(|row| self.requests(&state, row, FIRST_CLIENT)).collect();
        for detail in self.watching(check_requests(&cluster, fault, &mut requests)).await {
            world.recorder.violation(DURING, format!("{fault:?}, {:?}: {detail}", world.plan.without_quorum));
        }
        outage.end();
        self.checked_outages += 1;
        let lease = Duration::from_millis(world.plan.settings.lease_ms);
        self.watching(sleep(lease * WATCHED_LEASES)).await;
        if self.watching(timeout(bound, repair(cluster))).await.is_err() {
            self.stuck("the cluster did not become healthy after an outage").await;
        }
        let failovers = world.reference.failovers().all - failovers;
        if failovers > 0 && !matches!(fault, DataFault::Restart | DataFault::Kill) {
            world.recorder.violation(AFTERWARDS, format!("{fault:?}, failovers: {failovers}"));
        }
    }

    /// Commits a cut, and stalls it on all data nodes.
    async fn begin_cut(&mut self) {
        self.cluster.set_stalls(|| Some(Stall::BeforeCut));
        self.watching(self.faults.clone().commit_cut()).await;
        // A data node may poll a follower, which learns of the commit later.
        let round_trip = Duration::from_millis(self.world().plan.control_round_trip_ms);
        self.watching(sleep(POLL + round_trip)).await;
    }

    /// Waits up to `bound` until the cluster has settled, and every in-sync copy serves stale reads. A replica learns that it is in
    /// sync only from its poll for assignments, and an earlier fault may have lost that poll.
    pub(super) async fn settle(&mut self, bound: Duration) -> Option<Arc<Metadata>> {
        let (cluster, deadline) = (self.cluster.clone(), Instant::now() + bound);
        loop {
            let state = self.watching(timeout_at(deadline, settled(&cluster))).await.ok()?;
            let mut requests: Vec<Requests> =
                state.shards().filter_map(|row| self.requests(&state, row, FIRST_CLIENT)).collect();
            let served = self.watching(join_all(requests.iter_mut().map(Requests::all_serve_stale))).await;
            let is_unchanged = cluster.newest_state().is_some_and(|now| now.revision() == state.revision());
            if is_unchanged && !served.contains(&false) {
                return Some(state);
            }
        }
    }

    pub(super) fn requests(&self, state: &Metadata, row: &ShardRow, first_client: u32) -> Option<Requests> {
        let at = |node: &NodeId| Some(NodeAddr { node: node.clone(), addr: state.node(node)?.addr.clone() });
        let keys = KeySet::of_shard(row.id, &state.cuts_of(row.id));
        let key = self.keys.iter().find(|key| key.is_in(keys) && key.owner.is_none())?.clone();
        Some(Requests {
            shard: row.id,
            primary: at(row.primary.as_ref()?)?,
            in_sync: row.in_sync.iter().filter_map(at).collect(),
            client: DirectClient::new(
                first_client + row.id.0,
                &self.data,
                key,
                row.id,
                self.world().rng.fork(),
            ),
        })
    }
}

/// Waits until no migration has been active for a while, and every shard has been served with all its copies in sync.
async fn settled(cluster: &Cluster) -> Arc<Metadata> {
    let mut polls = 0;
    loop {
        sleep(POLL).await;
        let state = cluster.newest_state().filter(|state| is_settled(cluster, state));
        polls = if state.is_some() { polls + 1 } else { 0 };
        if let Some(state) = state.filter(|_| polls >= SETTLED_POLLS) {
            return state;
        }
    }
}

fn is_settled(cluster: &Cluster, state: &Metadata) -> bool {
    let is_served = |row: &ShardRow| {
        let at = row.primary.as_ref().and_then(|primary| cluster.data_at(primary));
        let status = at.and_then(|at| cluster.with_data(at, |node| node.statuses().remove(&row.id))?);
        status.is_some_and(|status| status.serving && status.epoch == row.epoch)
    };
    let is_whole = |row: &ShardRow| row.full_copies().all(|copy| row.in_sync.contains(copy));
    let has_lease = |at| cluster.with_data(at, |node| node.lease_runs()) == Some(true);
    state.active_migrations().next().is_none()
        && state.shards().all(|row| is_served(row) && is_whole(row))
        && (0..cluster.data_nodes()).all(has_lease)
}

/// Asks for a replica's promotion, and holds back the report that would complete it. Returns once the primary has sent that
/// report, or after a timeout.
async fn begin_hand_over(cluster: &Cluster, state: &Metadata) {
    let (net, rng) = (&cluster.world.net, &cluster.world.rng);
    let replicas: Vec<_> =
        state.shards().flat_map(|row| row.replicas.iter().map(|to| (row.id, to))).collect();
    let Some((shard, to)) = rng.pick(&replicas) else { return };
    net.withhold(Some(Arc::new(|report| report.done && report.phase == Some(Phase::HandingOver))));
    let ask = ApiRequest::write(Method::POST, "/v1/migrations", Some(json!({ "shard": shard, "to": to })));
    drop(cluster.operate(&ask).await);
    let reported = async {
        while net.kept_reports().is_empty() {
            sleep(POLL).await;
        }
    };
    if timeout(HANDS_OVER_WITHIN, reported).await.is_err() {
        cluster.world.trace.note(&["the hand-over did not begin"]);
    }
}

/// Injects `fault`, and sends requests in each of its stages. Describes the requests that succeeded or failed unexpectedly.
async fn check_requests(cluster: &Cluster, fault: DataFault, requests: &mut [Requests]) -> Vec<String> {
    let (plan, rng) = (&cluster.world.plan, &cluster.world.rng);
    let at = usize::try_from(rng.between(1, cluster.data_nodes() as u64)).unwrap_or(1) - 1;
    let Some(node) = cluster.with_data(at, |node| node.machine().node.clone()) else { return Vec::new() };
    let restart: fn(&mut DataNode) = |node| *node = node.restart();
    let stages: &[Stage] = match fault {
        DataFault::Nothing | DataFault::HandOver | DataFault::Cut => {
            &[(|_| {}, Victim::Running), (|_| {}, Victim::Running)]
        }
        DataFault::Restart => &[(restart, Victim::Restarted)],
        DataFault::Kill => &[(|node| node.kill(), Victim::Away), (restart, Victim::Restarted)],
        DataFault::Pause => {
            &[(|node| node.set_paused(true), Victim::Away), (|node| node.set_paused(false), Victim::Running)]
        }
    };
    // The wait also covers a hand-over that the balancer began just before the outage.
    sleep(RESUMES_WITHIN.max(Duration::from_millis(2 * plan.settings.lease_ms))).await;
    let mut wrong = Vec::new();
    for (change, victim) in stages {
        cluster.with_data(at, change);
        sleep(REACTS_WITHIN).await;
        let checks = requests.iter_mut().map(|shard| shard.check(plan.without_quorum, (&node, *victim)));
        wrong.extend(join_all(checks).await.into_iter().flatten());
    }
    wrong
}
