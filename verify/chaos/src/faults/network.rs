//! Brief faults of the links between control nodes.

use std::time::Duration;

use ruvector_cluster_faults::links::Link;
use ruvector_cluster_witness::{ApiRequest, HistoryRecorder};

use super::Faults;
use crate::cluster::{Cluster, retry_until};

/// A connected majority must serve within this time, whichever nodes a former leader still reaches.
const SERVES_WITHIN: Duration = Duration::from_secs(20);

impl Faults {
    /// Returns all directed links between members.
    fn links(cluster: &Cluster) -> Vec<(usize, usize)> {
        let members = cluster.members();
        let pairs = members.iter().flat_map(|from| members.iter().map(|to| (*from, *to)));
        pairs.filter(|(from, to)| from != to).collect()
    }

    pub(super) fn some_links(&self, cluster: &Cluster, link: Link) -> bool {
        let links = Self::links(cluster);
        for _ in 0..self.rng.between(1, 3) {
            if let Some((from, to)) = self.rng.pick(&links).cloned() {
                cluster.links.set(from, to, link);
            }
        }
        !links.is_empty()
    }

    pub(super) fn delay(&self, cluster: &Cluster) -> bool {
        let delay = || Link::Delay(Duration::from_millis(self.rng.between(10, 500)));
        if self.rng.per_mille(500) {
            return self.some_links(cluster, delay());
        }
        for (from, to) in Self::links(cluster) {
            cluster.links.set(from, to, delay());
        }
        true
    }

    pub(super) async fn cut(&self, cluster: &Cluster) -> bool {
        for _ in 0..self.rng.between(1, 5) {
            self.some_links(cluster, Link::Cut);
            self.rng.wait_ms(10, 500).await;
            if self.rng.per_mille(500) {
                cluster.links.heal();
            }
        }
        true
    }

    pub(super) fn one_way(&self, cluster: &Cluster) -> bool {
        let Some(node) = self.any(cluster) else { return false };
        let outward = self.rng.per_mille(500);
        for (from, to) in Self::links(cluster) {
            if (if outward { from } else { to }) == node {
                cluster.links.set(from, to, Link::Drop);
            }
        }
        true
    }

    pub(super) fn isolate(&self, cluster: &Cluster) -> bool {
        let Some(node) = self.any(cluster) else { return false };
        let link = if self.rng.per_mille(500) { Link::Drop } else { Link::Cut };
        for (from, to) in Self::links(cluster) {
            if from == node || to == node {
                cluster.links.set(from, to, link);
            }
        }
        true
    }

    /// Partially partitions the leader, so that it reaches only one other node. With five voters it then has no quorum, and must
    /// not keep that node from voting for another candidate.
    pub(super) async fn partition_leader(&self, cluster: &Cluster) -> bool {
        let Some(leader) = cluster.leader().await else { return false };
        let others: Vec<usize> = cluster.members().into_iter().filter(|node| *node != leader).collect();
        let Some(reached) = self.rng.pick(&others).copied() else { return false };
        for other in others.iter().filter(|node| **node != reached) {
            cluster.links.set(leader, *other, Link::Drop);
            cluster.links.set(*other, leader, Link::Drop);
        }
        if others.iter().all(|node| cluster.is_up(*node)) {
            let addrs: Vec<String> = others.iter().map(|node| cluster.addr(*node)).collect();
            let request = ApiRequest::get("/v1/cluster");
            let served =
                retry_until(&cluster.api, &addrs, &request, SERVES_WITHIN, |response| response.status == 200)
                    .await;
            if let Err(why) = served {
                cluster.recorder.violation("a connected majority serves requests", why);
            }
        }
        true
    }
}
