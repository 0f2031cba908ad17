//! Splits of shards and changes of the replication factor. They run in addition to a plan's other faults.

use std::sync::Arc;
use std::time::Duration;

use http::Method;
use ruvector_cluster_protocol::hashing::Cuts;
use ruvector_cluster_protocol::ids::ShardId;
use ruvector_cluster_witness::ApiRequest;
use serde_json::json;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, timeout};

use super::{BEYOND_LEASES_MS, Faults};
use crate::data::store::Stall;

/// Faults add at most this many shards, since each one makes a run slower.
const MAX_SPLIT_OFF: u32 = 10;
/// The polling interval. It is shorter than a cut, so that a fault can interrupt one.
const POLL: Duration = Duration::from_millis(2);
/// A healthy cluster commits a cut within this time.
const COMMITS_WITHIN: Duration = Duration::from_secs(3);

impl Faults {
    /// Injects the plan's resizing faults until `until`. A cut is too short for faults at random times, so this also injects
    /// one of the plan's other faults right after many cuts.
    pub(crate) async fn resize(self: Arc<Self>, until: Instant) {
        let world = &self.cluster.world;
        let (mut in_flight, mut due, mut cuts) =
            (JoinSet::new(), Instant::now(), world.reference.cut_count());
        while Instant::now() < until {
            let mut inject_one_of = |kinds: &[_]| {
                if let Some(kind) = world.rng.pick(kinds) {
                    in_flight.spawn(self.clone().inject(*kind));
                }
            };
            if Instant::now() >= due {
                inject_one_of(&world.plan.resizing);
                due += Duration::from_millis(self.between(200, 4_000));
            }
            if std::mem::replace(&mut cuts, world.reference.cut_count()) < cuts && world.rng.per_mille(600) {
                self.wait(0, 20).await;
                inject_one_of(&world.plan.faults);
            }
            sleep(POLL).await;
        }
        while in_flight.join_next().await.is_some() {}
    }

    /// Requests a split, and sometimes cancels it, or stalls it on some nodes.
    pub(super) async fn split(&self) -> bool {
        let Some(state) = self.cluster.newest_state() else { return false };
        if state.shards().count() + state.active_splits().count()
            >= (state.num_shards() + MAX_SPLIT_OFF) as usize
        {
            return false;
        }
        let Some(shard) = self.request_split().await else { return false };
        match self.between(0, 5) {
            0 => {
                self.wait(0, 400).await;
                drop(
                    self.cluster
                        .operate(&ApiRequest::write(
                            Method::DELETE,
                            format!("/v1/shards/{shard}/split"),
                            None,
                        ))
                        .await,
                );
            }
            1..=3 => self.stall_divisions().await,
            _ => {}
        }
        true
    }

    /// Stalls the divisions of random data nodes for a while.
    pub(crate) async fn stall_divisions(&self) {
        let stalls =
            [None, None, None, Some(Stall::BeforeCut), Some(Stall::BeforeCut), Some(Stall::WithinCut)];
        self.cluster.set_stalls(|| self.cluster.world.rng.pick(&stalls).copied().flatten());
        self.wait(300, BEYOND_LEASES_MS.1).await;
        self.cluster.set_stalls(|| None);
    }

    /// Requests the split of a random shard. Returns the shard if the request was accepted.
    pub(crate) async fn request_split(&self) -> Option<ShardId> {
        let shard = self.any_shard();
        let ask = ApiRequest::write(Method::POST, format!("/v1/shards/{shard}/split"), Some(json!({})));
        self.cluster.operate(&ask).await.filter(|reply| reply.status == 202).map(|_| shard)
    }

    /// Splits a random shard. Returns once a cut is committed, or after a timeout.
    pub(crate) async fn commit_cut(&self) {
        let reference = &self.cluster.world.reference;
        let before = reference.cut_count();
        let committed = async {
            self.request_split().await;
            while reference.cut_count() == before {
                sleep(POLL).await;
            }
        };
        if timeout(COMMITS_WITHIN, committed).await.is_err() {
            self.cluster.world.trace.note(&["no cut was committed"]);
        }
    }

    /// Returns a random shard, which may be split off.
    pub(super) fn any_shard(&self) -> ShardId {
        let world = &self.cluster.world;
        let split_off = |(shard, cuts): (ShardId, Cuts)| cuts.parent_of(shard).map(|_| shard);
        let from_bootstrap = (0..world.plan.settings.num_shards).map(ShardId);
        let shards: Vec<ShardId> =
            from_bootstrap.chain(world.reference.cuts().into_iter().filter_map(split_off)).collect();
        shards[self.between(0, shards.len() as u64 - 1) as usize]
    }

    pub(super) async fn change_replication_factor(&self) -> bool {
        let factor = self.cluster.world.rng.pick(&[1, 2, 2, 2, 3, 3, 3, 4]);
        let ask =
            ApiRequest::write(Method::PATCH, "/v1/settings", Some(json!({ "replication_factor": factor })));
        self.cluster.operate(&ask).await.is_some_and(|reply| reply.status == 200)
    }
}
