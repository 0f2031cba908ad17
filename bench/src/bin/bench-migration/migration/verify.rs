//! The final check: reads every key again, and counts the vectors of all shards.

use anyhow::Result;
use futures::StreamExt;
use ruvector_cluster_protocol::ids::ShardId;
use ruvector_cluster_protocol::wire::Role;
use vector_node::unstable::Stats;

use super::history::History;
use crate::client::DataClient;
use crate::load::Targets;

/// Concurrent requests.
const CONCURRENCY: usize = 16;

/// The result of the final check.
#[derive(Clone, Debug, Default)]
pub(crate) struct Verified {
    /// Keys that were written.
    pub(crate) expected: usize,
    /// Those that are missing, or older than their acknowledged version.
    pub(crate) lost: Vec<String>,
    /// The total number of vectors on the primaries.
    pub(crate) held: u64,
}

/// Verifies all keys. The final reads of the history keys become part of the history.
pub(crate) async fn verify(
    client: &DataClient,
    targets: &Targets,
    history: &History,
    addrs: &[String],
) -> Result<Verified> {
    let keys = client.keys();
    let process = history.process();
    let history_keys: Vec<_> =
        (0..keys.shards()).flat_map(|shard| keys.history_keys(ShardId(shard))).collect();
    for key in &history_keys {
        history.read(client, process, &targets.any(), *key).await;
    }
    let reads = futures::stream::iter(0..keys.count()).map(async |key| {
        let versions = keys.ledger.versions(&key);
        // History keys have concurrent writers, so only the history check can tell which version is the last.
        let least = if history_keys.binary_search(&key).is_ok() { 1 } else { versions.acknowledged };
        let found = client.fetch(&targets.any(), key).await.map(|(version, _)| version);
        let is_there = found.flatten().is_some_and(|version| versions.allow(least, version));
        (!is_there).then(|| format!("{}: {found:?} found, {versions:?}", keys.name(key)))
    });
    let lost = reads.buffer_unordered(CONCURRENCY).filter_map(async |lost| lost).collect().await;
    let mut held = 0;
    for addr in addrs {
        let stats: Stats = client.query(addr, "/v1/stats", None).await?;
        let led = stats.shards.iter().filter(|shard| shard.role == Some(Role::Primary));
        held += led.map(|shard| shard.vectors).sum::<u64>();
    }
    Ok(Verified { expected: keys.count(), lost, held })
}
