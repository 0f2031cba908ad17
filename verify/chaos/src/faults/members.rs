//! Membership changes, with small faults injected while they run.

use anyhow::Result;
use reqwest::Method;
use ruvector_cluster_faults::links::Link;
use serde_json::json;

use super::Faults;
use crate::cluster::{Cluster, MEMBERSHIP_TIMEOUT};
use ruvector_cluster_witness::{ApiRequest, HistoryRecorder};

impl Faults {
    /// Starts a new, empty control node, which discovers the cluster through its seeds. Half of the time, an operator also adds
    /// it explicitly.
    pub(super) async fn add_member(&mut self, cluster: &mut Cluster) -> Result<bool> {
        let members = cluster.members();
        let Some(new) = (0..cluster.count()).find(|node| !members.contains(node)) else { return Ok(false) };
        cluster.start(new)?;
        let addr = cluster.addr(new);
        let body = json!({
            "id": cluster.name(new),
            "client_url": format!("http://{addr}"),
            "peer_url": cluster.peer_url(new),
        });
        let request = ApiRequest::write(Method::POST, "/v1/members", Some(body));
        let requested = if self.rng.per_mille(500) {
            let added = cluster.retry_until(&request, MEMBERSHIP_TIMEOUT, |response| response.status == 200);
            tokio::join!(added, self.inject_brief_fault(cluster)).0.map(drop)
        } else {
            self.inject_brief_fault(cluster).await;
            Ok(())
        };
        cluster.set_member(new, true);
        Ok(self.check_completed(cluster, requested))
    }

    /// Removes the control node that joined last, and deletes its files.
    pub(super) async fn remove_member(&mut self, cluster: &mut Cluster) -> Result<bool> {
        let members = cluster.members();
        let Some(last) = members.last().copied().filter(|_| members.len() > 3) else { return Ok(false) };
        let removed = self.remove(cluster, last).await;
        cluster.set_member(last, false);
        cluster.kill(last);
        cluster.wipe(last)?;
        Ok(self.check_completed(cluster, removed))
    }

    /// Kills a member, removes it, and restarts it under the same name with an empty data directory.
    pub(super) async fn replace_member(&mut self, cluster: &mut Cluster) -> Result<bool> {
        let Some(node) = self.any(cluster) else { return Ok(false) };
        cluster.kill(node);
        let removed = self.remove(cluster, node).await;
        if removed.is_ok() {
            cluster.wipe(node)?;
        }
        cluster.start(node)?;
        Ok(self.check_completed(cluster, removed))
    }

    async fn remove(&self, cluster: &Cluster, node: usize) -> Result<(), String> {
        tokio::join!(cluster.remove_member(node), self.inject_brief_fault(cluster)).0
    }

    fn check_completed(&self, cluster: &Cluster, change: Result<(), String>) -> bool {
        if let Err(last) = &change {
            let detail = format!("after {MEMBERSHIP_TIMEOUT:?}: {last}");
            cluster.recorder.violation("a membership change completes", detail);
        }
        change.is_ok()
    }

    /// Injects a brief, small fault and heals it.
    async fn inject_brief_fault(&self, cluster: &Cluster) {
        self.rng.wait_ms(0, 300).await;
        match self.rng.between(0, 3) {
            0 => {}
            1 => {
                self.delay(cluster);
                self.rng.wait_ms(100, 1_500).await;
            }
            2 => {
                self.some_links(cluster, Link::Drop);
                self.rng.wait_ms(100, 1_500).await;
            }
            _ => {
                if let Some(leader) = cluster.leader().await {
                    cluster.pause(leader);
                    self.rng.wait_ms(100, 1_500).await;
                    cluster.resume(leader);
                }
            }
        }
        cluster.links.heal();
    }
}
