//! Puts a pause, a drain and a maintenance in force at once, so that a test proves its remedy despite them.
//!
//! The drain and the maintenance are of two spare data nodes without copies. `src/tests/remedies.rs` requires this of each test
//! of real processes that proves a remedy.

use ruvector_cluster_protocol::wire::operator::HealthReport;
use serde_json::{Value, json};

use super::control::ControlCluster;
use super::data::DataNode;
use super::wait::{DEADLINE, wait_for};

const DRAINED: &str = "spare-drained";
const IN_MAINTENANCE: &str = "spare-in-maintenance";
/// Longer than any test.
const MAINTENANCE_MS: u64 = 3_600_000;
/// The notices that show that the pause and the maintenance are in force. A finished drain has none.
const NOTICES: [&str; 2] = ["rebalancing_paused", "in_maintenance"];
/// Parts of the advice that deletes or buys something.
const COSTLY: [&str; 5] = ["add data nodes", "lower ", "--replication-factor", "nodes remove", "purge"];

/// An operator's decisions that are in force.
pub struct Decisions {
    /// The two nodes that the drain and the maintenance are about.
    pub spares: Vec<DataNode>,
}

impl Decisions {
    /// Makes the decisions, and waits until each running control node has applied them. `start` starts a data node by its name.
    ///
    /// No shard may be waiting for its first copies, since a pause doesn't keep those off the spares.
    pub async fn make(cluster: &ControlCluster, start: impl Fn(&str) -> DataNode) -> Self {
        // The pause comes first, so that no copy moves to a spare.
        post(cluster, "/v1/rebalance/pause", None).await;
        let spares = vec![start(DRAINED), start(IN_MAINTENANCE)];
        post(cluster, &format!("/v1/nodes/{DRAINED}/drain"), None).await;
        let duration = json!({"duration_ms": MAINTENANCE_MS});
        post(cluster, &format!("/v1/nodes/{IN_MAINTENANCE}/maintenance"), Some(&duration)).await;
        for control in cluster.running() {
            for (name, intent) in [(DRAINED, "drained"), (IN_MAINTENANCE, "maintenance")] {
                let path = format!("/v1/nodes/{name}?consistency=stale");
                wait_for(&format!("the intent of {name}"), DEADLINE, async || {
                    let node: Value = cluster.api(control).get_as(&path).await?;
                    if node["intent"] == intent { Ok(()) } else { Err(node.to_string()) }
                })
                .await;
            }
        }
        Self { spares }
    }

    /// Waits until health has the finding while the decisions are in force. Requires that its advice deletes and buys nothing.
    pub async fn assert_advice(&self, cluster: &ControlCluster, code: &str) {
        let read = async || cluster.any().get_as::<HealthReport>("/v1/health").await;
        self.assert_advice_of(read, code).await;
    }

    /// Like [`Self::assert_advice`], with another way to read health.
    pub async fn assert_advice_of(&self, read: impl AsyncFn() -> Result<HealthReport, String>, code: &str) {
        let reasons = wait_for(&format!("{code} beside {NOTICES:?}"), DEADLINE, async || {
            let reasons = read().await?.reasons;
            let has = |wanted: &str| reasons.iter().any(|finding| finding.code == wanted);
            let has_all = has(code) && NOTICES.into_iter().all(has);
            if has_all { Ok(reasons) } else { Err(format!("{reasons:?}")) }
        })
        .await;
        for finding in reasons.iter().filter(|finding| finding.code == code) {
            let advice = format!("{} {}", finding.advice, finding.remedy).to_lowercase();
            assert!(!COSTLY.iter().any(|part| advice.contains(part)), "{finding:?}");
        }
    }
}

/// Repeats the request until it succeeds, since its node may not have registered yet.
async fn post(cluster: &ControlCluster, path: &str, body: Option<&Value>) {
    wait_for(path, DEADLINE, async || cluster.any().send("POST", path, &[], body).await?.ok::<Value>()).await;
}
