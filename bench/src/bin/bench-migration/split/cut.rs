//! Requests one split, and waits until both halves serve.

use std::time::Duration;

use anyhow::{Context, Result, ensure};
use reqwest::Method;
use ruvector_cluster_protocol::control::Call;
use ruvector_cluster_protocol::hashing::Cuts;
use ruvector_cluster_protocol::ids::{Epoch, ShardId};
use ruvector_cluster_protocol::wire::{Split, SplitRequest};
use serde::Deserialize;
use tokio::time::Instant;

use super::nodes::{TIMEOUT, wait_for};
use crate::keys::{KeyIndex, Keys};
use crate::testbed::Testbed;

/// Long, because the polls add to the traffic that is measured.
const POLL_INTERVAL: Duration = Duration::from_millis(500);

/// The fields of `GET /v1/shards/{id}` that show a split.
#[derive(Debug, Deserialize)]
struct Row {
    epoch: Epoch,
    #[serde(default)]
    into: Vec<ShardId>,
    split: Option<Split>,
}

/// Returns a key that stays in `shard` at its first split, and one that moves. The steady load uses neither.
pub(super) fn keys_of_halves(keys: &Keys, shard: ShardId) -> Result<[KeyIndex; 2]> {
    let find = |moves| {
        let mut spare = keys.history_keys(shard).chain([keys.moving(shard)]);
        spare.find(|key| Cuts::default().next_moves(keys.name(*key)) == moves)
    };
    Ok(find(false)
        .zip(find(true))
        .with_context(|| format!("a half of shard {shard} has no spare key"))?
        .into())
}

/// Splits a shard that has never split.
pub(super) async fn split(testbed: &mut Testbed<'_>, shard: ShardId) -> Result<()> {
    let (path, began) = (format!("/v1/shards/{shard}"), Instant::now());
    let call = Call::write(Method::POST, format!("{path}/split"), &SplitRequest::default())?;
    let mut row: Row = testbed.cluster.control().send(&call).await.context("requesting a split")?.body;
    while row.into.is_empty() {
        testbed.processes.check()?;
        ensure!(row.split.is_some(), "the split of shard {shard} was cancelled");
        ensure!(began.elapsed() < TIMEOUT, "shard {shard} did not split within {TIMEOUT:?}: {row:?}");
        tokio::time::sleep(POLL_INTERVAL).await;
        row = testbed.cluster.get(&path).await?;
    }
    let keys = keys_of_halves(testbed.client.keys(), shard)?;
    wait_for(testbed, "both halves to serve", async |testbed| {
        for key in keys {
            let (_, epoch) =
                testbed.client.fetch(&testbed.targets.any(), key).await.context("a read failed")?;
            ensure!(epoch >= Some(row.epoch), "a read was served under {epoch:?}");
        }
        Ok(())
    })
    .await
}
