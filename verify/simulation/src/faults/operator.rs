//! Operator actions, injected at random times like faults.

use std::time::Duration;

use futures::future::join_all;
use http::Method;
use serde_json::json;

use super::Faults;
use crate::control::End;
use ruvector_cluster_witness::{ApiRequest, ApiResponse};

/// How long the simulated operator retries a request.
const OPERATOR: Duration = Duration::from_secs(20);

impl Faults {
    pub(super) async fn transfer(&self) -> bool {
        let ask = ApiRequest::write(Method::POST, "/v1/leader/transfer", Some(json!({})));
        self.cluster.operate(&ask).await.is_some_and(|reply| reply.status == 200)
    }

    pub(super) async fn replace_member(&self) -> bool {
        let Some(node) = self.any_control() else { return false };
        let others_up = self.cluster.control().iter().all(|other| other.is_up());
        if !others_up || !self.cluster.may_replace() {
            return false;
        }
        node.kill(End::PowerLoss);
        let ask = ApiRequest::write(Method::DELETE, format!("/v1/members/{}", node.name), None);
        // 404 also counts: an earlier attempt may have succeeded without a response.
        let gone = |reply: &ApiResponse| reply.status == 200 || reply.status == 404;
        let is_gone = self.cluster.insist_for(&ask, OPERATOR, gone).await.is_some();
        if is_gone {
            self.cluster.replace_control(&node).start();
        } else {
            node.start();
        }
        is_gone
    }

    /// Replaces a running member. The new node also joins through its seeds, and the operator's request must hold whichever comes
    /// first.
    pub(super) async fn swap_member(&self) -> bool {
        let Some(old) = self.any_control().filter(|_| self.cluster.may_replace()) else { return false };
        let names = |reply: &ApiResponse, name: &str| {
            let members = reply.body["members"].as_array().filter(|_| reply.status == 200);
            members.is_some_and(|members| members.iter().any(|member| member["id"] == name))
        };
        let listed = self.cluster.operate(&ApiRequest::get("/v1/members")).await;
        if !old.is_up() || !listed.is_some_and(|reply| names(&reply, &old.name)) {
            return false;
        }
        let new = self.cluster.add_control();
        new.start();
        self.wait(0, 1_000).await;
        let body = json!({
            "id": new.name,
            "client_url": format!("http://{}", new.addr()),
            "peer_url": format!("http://{}", new.peer_addr()),
            "replaces": old.name,
        });
        let ask = ApiRequest::write(Method::POST, "/v1/members", Some(body));
        // 404: an earlier attempt got no response, but has already removed the replaced node.
        let done = |reply: &ApiResponse| reply.status == 200 || reply.status == 404;
        let is_asked = self.cluster.insist_for(&ask, OPERATOR, done).await.is_some();
        // The new node is promoted once it has caught up. Until then, the old one still votes.
        let is_gone = |reply: &ApiResponse| names(reply, &new.name) && !names(reply, &old.name);
        let is_swapped = is_asked
            && self.cluster.insist_for(&ApiRequest::get("/v1/members"), OPERATOR, is_gone).await.is_some();
        if is_swapped {
            old.kill(End::PowerLoss);
            self.cluster.forget_control(&old);
        }
        is_swapped
    }

    /// Leaves the new value in force. The run restores the first one when it heals.
    pub(super) async fn change_timeout(&self) -> bool {
        let first_ms = self.cluster.world.plan.settings.failure_timeout_ms;
        let body = json!({ "failure_timeout_ms": self.between(first_ms / 2, first_ms * 3) });
        let ask = ApiRequest::write(Method::PATCH, "/v1/settings", Some(body));
        self.cluster.operate(&ask).await.is_some_and(|reply| reply.status == 200)
    }

    pub(super) async fn rebalance(&self) -> bool {
        let ask = ApiRequest::write(Method::POST, "/v1/rebalance", Some(json!({})));
        self.cluster.operate(&ask).await.is_some_and(|reply| reply.status == 202)
    }

    pub(super) async fn migrate(&self) -> bool {
        let shard = self.any_shard();
        let Some(to) = self.cluster.world.rng.pick(&self.cluster.data_names()).cloned() else {
            return false;
        };
        let ask =
            ApiRequest::write(Method::POST, "/v1/migrations", Some(json!({ "shard": shard, "to": to })));
        let Some(reply) = self.cluster.operate(&ask).await else { return false };
        if reply.status == 202 && self.between(0, 3) == 0 {
            self.wait(1, 300).await;
            let cancel = format!("/v1/migrations/{}", reply.body["id"].as_u64().unwrap_or(0));
            drop(self.cluster.operate(&ApiRequest::write(Method::DELETE, cancel, None)).await);
        }
        reply.status == 202
    }

    /// Returns whether any node got its turn. Other faults may keep a node from getting one.
    pub(super) async fn maintenances(&self) -> bool {
        let nodes = self.cluster.data_names().into_iter().enumerate().filter(|_| self.between(0, 3) > 0);
        join_all(nodes.map(|(at, name)| self.restart_in_turn(at, name))).await.contains(&true)
    }

    async fn restart_in_turn(&self, at: usize, name: String) -> bool {
        // The maintenance expires if the request that ends it is lost.
        let (path, body) = (format!("/v1/nodes/{name}/maintenance"), json!({ "duration_ms": 20_000 }));
        drop(self.cluster.operate(&ApiRequest::write(Method::POST, path.clone(), Some(body))).await);
        let wait = ApiRequest::get(format!("/v1/nodes/{name}?wait_for=safe_to_stop&wait_ms=2000"));
        let is_safe = self
            .cluster
            .insist_for(&wait, OPERATOR, |reply| reply.body["stop"]["safe"] == true)
            .await
            .is_some();
        if is_safe {
            self.cluster.with_data(at, |node| node.kill());
            self.wait(10, 3_000).await;
            self.revive_data(at);
        }
        let end = ApiRequest::write(Method::DELETE, path, None);
        self.cluster.insist_for(&end, OPERATOR, |reply| reply.status == 200).await;
        is_safe
    }

    pub(super) async fn drain(&self) -> bool {
        let Some(node) = self.cluster.world.rng.pick(&self.cluster.data_names()).cloned() else {
            return false;
        };
        let path = format!("/v1/nodes/{node}/drain");
        let asked =
            self.cluster.operate(&ApiRequest::write(Method::POST, path.clone(), Some(json!({})))).await;
        self.wait(500, 8_000).await;
        let undo = ApiRequest::write(Method::DELETE, path, None);
        self.cluster.insist_for(&undo, OPERATOR, |reply| reply.status == 200).await;
        asked.is_some_and(|reply| reply.status == 200)
    }
}
