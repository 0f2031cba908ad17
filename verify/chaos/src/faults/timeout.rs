//! Changes of the failure timeout.

use std::time::Duration;

use reqwest::Method;
use ruvector_cluster_witness::{ApiRequest, ApiResponse, HistoryRecorder};
use serde_json::json;

use super::Faults;
use crate::cluster::Cluster;
use crate::settings;

/// A lowered timeout must be in force within this time, even on a busy machine.
const SETTLES_WITHIN: Duration = Duration::from_secs(60);

impl Faults {
    /// Sets 0.6 to 2 times the usual timeout, once or twice. Another fault may have removed the quorum.
    pub(super) async fn change_timeout(&mut self, cluster: &Cluster) -> bool {
        let Some(addr) = self.any(cluster).map(|node| cluster.addr(node)) else { return false };
        if self.usual_timeout_ms.is_none() {
            let current = cluster.api.send(&addr, &ApiRequest::get(settings::PATH)).await.ok();
            self.usual_timeout_ms = current.and_then(|response| response.body["failure_timeout_ms"].as_u64());
        }
        let Some(usual_ms) = self.usual_timeout_ms else { return false };
        let mut has_changed = false;
        for _ in 0..self.rng.between(1, 2) {
            let body = json!({ "failure_timeout_ms": self.rng.between(usual_ms * 3 / 5, usual_ms * 2) });
            let request = ApiRequest::write(Method::PATCH, settings::PATH, Some(body));
            has_changed |=
                cluster.api.send(&addr, &request).await.is_ok_and(|response| response.status == 200);
            self.rng.wait_ms(0, 600).await;
        }
        has_changed
    }

    /// Sets the usual timeout again, and waits until no longer lease is left. The checks of outages rely on that.
    pub(crate) async fn restore_timeout(&mut self, cluster: &Cluster) {
        let Some(usual_ms) = self.usual_timeout_ms.take() else { return };
        settings::set(cluster, "failure_timeout_ms", json!(usual_ms)).await;
        let is_in_force = |response: &ApiResponse| response.body["longest_failure_timeout_ms"] == usual_ms;
        if let Err(why) =
            cluster.retry_until(&ApiRequest::get(settings::PATH), SETTLES_WITHIN, is_in_force).await
        {
            cluster.recorder.violation("a lowered failure timeout comes into force", why);
        }
    }
}
