//! Changes the replication factor from 2 to 3 and back, under the steady load. The shards have no index.

use anyhow::{Context, Result};
use ruvector_cluster_local::progress::format_duration;
use serde_json::json;
use tokio::time::Instant;

use super::Run;
use super::nodes::{check_copies, wait_for};
use super::scroll::Scrolls;
use crate::finding::Finding;
use crate::keys::Keys;

const SHARDS: u32 = 8;

pub(super) async fn measure(run: &mut Run<'_>) -> Result<Vec<Finding>> {
    let options = run.options;
    let mut testbed = run.start_empty(Keys::new(SHARDS, options.vectors), 2, &[]).await?;
    testbed.load_vectors().await.context("loading the vectors")?;
    wait_for(&mut testbed, "the first copies", async |testbed| check_copies(testbed, 2).await).await?;
    let (load, description) = testbed.start_steady_load(options.load).await;
    let mut findings = vec![Finding::new("replication: load", description)];
    for (from, to) in [(2, 3), (3, 2)] {
        let (what, began) = (format!("the change from {from} to {to} copies"), Instant::now());
        testbed.client.log().set_activity(&what);
        testbed.cluster.change_settings(&json!({"replication_factor": to})).await?;
        wait_for(&mut testbed, &what, async |testbed| check_copies(testbed, to).await).await?;
        findings.push(Finding::new(format!("replication: {what}"), format_duration(began.elapsed())));
    }
    load.stop().await?;
    let mut scrolls = Scrolls::default();
    scrolls.read_back(&testbed.client, &testbed.targets).await?;
    findings.push(scrolls.finding("replication"));
    Ok(findings)
}
