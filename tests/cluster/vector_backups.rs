//! The backup commands of both kinds of data node, on real clusters. `--max-rate` gives a test the time to stop one midway.

mod faults;
mod missing;
mod partitions;
mod refusals;
mod series;
mod unfinished;

use std::path::{Path, PathBuf};

use serde_json::{Value, json};

use super::collections::{change, settled};
use crate::support::kind::{Kind, keys};
use crate::support::process::{Process, program};
use crate::support::{ControlCluster, DEADLINE, DataNode, Options, wait_for};

/// Rows for many pages and batches.
const MANY: usize = 12_000;
/// At this rate, they take about 10 s.
const SLOWLY: &str = "--max-rate 60kB";
/// So many keys include some of each shard.
const SAMPLE: usize = 30;

/// Starts a data node for each of `dimensions`. A `vector-node` with 0 holds only named collections. Only the test moves shards.
pub(super) async fn start(kind: Kind, dimensions: &[usize]) -> (ControlCluster, Vec<DataNode>) {
    let factor = dimensions.iter().filter(|count| **count > 0).count().max(1).to_string();
    let options =
        Options { count: 1, ..Options::default() }.shards(2).flags(&["--replication-factor", &factor]);
    let cluster = ControlCluster::start_with(options).await;
    let mut policy: Value = cluster.any().get_as("/v1/rebalance/policy").await.unwrap();
    policy["enabled"] = json!(false);
    change(&cluster, "PUT", "/v1/rebalance/policy", policy).await;
    let start = |(index, dimensions): (usize, &usize)| match kind {
        Kind::VectorNode => DataNode::start_for(*dimensions, &cluster, &format!("d{index}")),
        Kind::Sidecar => {
            let mut node = DataNode::prepare(&cluster, &format!("d{index}"));
            node.spawn_program(&program(kind.binary()), &[]);
            node
        }
    };
    let nodes = dimensions.iter().enumerate().map(start).collect();
    cluster.wait_for_healthy(dimensions.len() as u64).await;
    (cluster, nodes)
}

pub(super) fn url_of(cluster: &ControlCluster) -> String {
    format!("--url {}", cluster.addr(0))
}

fn files_under(directory: &Path) -> Vec<PathBuf> {
    let paths = std::fs::read_dir(directory).into_iter().flatten().flatten().map(|entry| entry.path());
    paths.flat_map(|path| if path.is_dir() { files_under(&path) } else { vec![path] }).collect()
}

fn row_files(backup: &Path) -> Vec<PathBuf> {
    files_under(backup).into_iter().filter(|path| path.extension().is_some_and(|end| end == "rows")).collect()
}

/// Starts a backup of a cluster in which one collection has the first [`MANY`] keys, in up to 4 shards. Pauses it once it has
/// saved the beginning of each shard, and the middle of none.
async fn paused_backup(kind: Kind, backup: &Path, url: &str) -> Process {
    let count_saved = |first: usize| {
        let files: Vec<_> = row_files(backup).iter().filter_map(|file| std::fs::read(file).ok()).collect();
        let text = String::from_utf8_lossy(&files.concat()).into_owned();
        keys(first..first + SAMPLE).iter().filter(|key| text.contains(key.as_str())).count()
    };
    wait_for("a backup that is paused midway", DEADLINE, async || {
        std::fs::remove_dir_all(backup).ok();
        let mut command = kind.spawn("backup", backup, &format!("{url} {SLOWLY}"));
        wait_for("the first rows of each shard", DEADLINE, async || {
            let has_begun = !command.is_running() || count_saved(0) == SAMPLE;
            if has_begun { Ok(()) } else { Err(command.log()) }
        })
        .await;
        if !command.is_running() {
            return Err(command.log());
        }
        command.pause();
        if count_saved(MANY / 2) == 0 { Ok(command) } else { Err("the backup was too fast".to_owned()) }
    })
    .await
}

/// Starts a slow restore, and pauses it once `v1` has more than `count` rows.
async fn paused_restore(kind: Kind, backup: &Path, options: &str, node: &DataNode, count: usize) -> Process {
    let command = kind.spawn("restore", backup, &format!("{options} --parallel 1 --max-rate 150kB"));
    wait_for("the first restored rows", DEADLINE * 2, async || {
        if kind.count(&node.api(), "v1").await > count { Ok(()) } else { Err(command.log()) }
    })
    .await;
    command.pause();
    command
}

/// Returns the backups in `target`, oldest first.
async fn list(kind: Kind, target: &Path) -> Vec<Value> {
    let listed: Value = serde_json::from_str(&kind.run(0, "backups list", target, "--json").await).unwrap();
    listed["backups"].as_array().unwrap().clone()
}

async fn last_backup_at(cluster: &ControlCluster, name: &str) -> Value {
    settled(cluster, name).await["last_backup_at"].take()
}

async fn shard(cluster: &ControlCluster, id: u64) -> Value {
    wait_for("the shard", DEADLINE, async || cluster.any().get_as(&format!("/v1/shards/{id}")).await).await
}

/// Kills the primary of a shard, and returns it.
async fn kill_primary(cluster: &ControlCluster, nodes: &mut Vec<DataNode>, id: u64) -> DataNode {
    let shard = shard(cluster, id).await;
    let mut node = nodes.remove(nodes.iter().position(|node| shard["primary"] == node.name()).unwrap());
    node.kill();
    node
}
