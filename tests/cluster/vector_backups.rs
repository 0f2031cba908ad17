//! `vector-node backup` and `vector-node restore` on real clusters: faults during a backup, kills of both commands, and refusals.

use std::cell::Cell;
use std::collections::BTreeMap;
use std::ops::Range;
use std::path::Path;
use std::sync::atomic::{AtomicUsize, Ordering};

use serde_json::{Value, json};

use super::collections::{change, count, create, point_alias, post, settled, split};
use crate::support::process::{Process, program};
use crate::support::{ControlCluster, DEADLINE, DataNode, Options, wait_for};

/// Many pages and batches, so that a test can stop a command midway.
const MANY: usize = 40_000;

/// Starts a data node for each of `dimensions`. A node with 0 holds only named collections.
async fn start(dimensions: &[usize]) -> (ControlCluster, Vec<DataNode>) {
    let factor = dimensions.iter().filter(|count| **count > 0).count().max(1).to_string();
    let options =
        Options { count: 1, ..Options::default() }.shards(2).flags(&["--replication-factor", &factor]);
    let cluster = ControlCluster::start_with(options).await;
    let start = |(index, dimensions): (usize, &usize)| {
        DataNode::start_for(*dimensions, &cluster, &format!("d{index}"))
    };
    let nodes = dimensions.iter().enumerate().map(start).collect();
    cluster.wait_for_healthy(dimensions.len() as u64).await;
    (cluster, nodes)
}

fn spawn(verb: &str, backup: &Path, url: &str, more: &[&str]) -> Process {
    static RUNS: AtomicUsize = AtomicUsize::new(0);
    let log = backup.with_extension(format!("{}.log", RUNS.fetch_add(1, Ordering::Relaxed)));
    let words = [verb, backup.to_str().unwrap(), "--url", url];
    let args: Vec<String> = words.iter().chain(more).map(|word| (*word).to_owned()).collect();
    Process::spawn(verb, &program("vector-node"), &args, &log)
}

/// Waits for the exit `code`, and returns the output.
async fn ends_with(code: i32, mut command: Process) -> String {
    let status = command.exit_status(DEADLINE * 2).await;
    assert_eq!(status.code(), Some(code), "{}", command.log());
    command.log()
}

async fn write(node: &DataNode, collection: &str, numbers: Range<usize>) {
    let point = |n| json!({"id": format!("v{n}"), "vector": [n, 0.1, -0.0, 1e-40], "metadata": {"n": n}});
    for first in numbers.clone().step_by(5_000) {
        let body = json!({"points": (first..numbers.end.min(first + 5_000)).map(point).collect::<Vec<_>>()});
        wait_for("a write", DEADLINE, async || {
            post(node, collection, "vectors", body.clone()).await.ok::<Value>()
        })
        .await;
    }
}

/// Returns the JSON of each point by its id.
async fn read_all(node: &DataNode, collection: &str) -> BTreeMap<String, String> {
    let (mut points, mut request) = (BTreeMap::new(), json!({"limit": 10_000}));
    loop {
        let scroll = async || post(node, collection, "scroll", request.clone()).await.ok::<Value>();
        let page = wait_for("a page", DEADLINE, scroll).await;
        let entry = |point: &Value| (point["id"].as_str().unwrap().to_owned(), point.to_string());
        points.extend(page["points"].as_array().unwrap().iter().map(entry));
        request["cursor"] = page["next_cursor"].clone();
        if request["cursor"].is_null() {
            return points;
        }
    }
}

/// Starts a backup of all collections, and pauses it after its first checkpoint within `v1`.
async fn paused_backup(backup: &Path, url: &str) -> Process {
    let is_midway = || {
        let text = std::fs::read(backup.join("unfinished.json")).unwrap_or_default();
        let manifest: Value = serde_json::from_slice(&text).unwrap_or_default();
        let mut all = manifest["backup"]["collections"].as_array().into_iter().flatten();
        all.any(|saved| saved["collection"]["name"] == "v1" && saved["cursor"].is_string())
    };
    wait_for("a backup that is paused midway", DEADLINE, async || {
        std::fs::remove_dir_all(backup).ok();
        let mut command = spawn("backup", backup, url, &[]);
        while !is_midway() {
            if !command.is_running() {
                return Err(command.log());
            }
            tokio::time::sleep(std::time::Duration::from_millis(1)).await;
        }
        command.pause();
        // A record has about 40 bytes, so more than half of the pages remain.
        let sizes =
            std::fs::read_dir(backup).unwrap().filter_map(|entry| Some(entry.ok()?.metadata().ok()?.len()));
        if sizes.sum::<u64>() < 16 * MANY as u64 {
            Ok(command)
        } else {
            Err("the backup was too fast".to_owned())
        }
    })
    .await
}

#[tokio::test(flavor = "multi_thread")]
async fn backup_under_writes_a_failover_and_a_split_restores_every_earlier_write() {
    let (source, mut nodes) = start(&[4, 4, 4]).await;
    let settings = json!({"num_shards": 3, "min_in_sync": 2, "split_bytes": 1 << 29, "placement": {"exclude": {"a": ["b"]}}});
    let id = create(&source, "v1", settings).await;
    create(&source, "v2", json!({"num_shards": 1})).await;
    point_alias(&source, None, "v1").await;
    write(&nodes[0], "v1", 0..MANY).await;
    write(&nodes[0], "default", 0..10).await;
    let (earlier, default) = (read_all(&nodes[0], "v1").await, read_all(&nodes[0], "default").await);
    let original = settled(&source, "v1").await;

    // The node that fails is both a primary and the backup's gateway.
    let shard: Value = source.any().get_as(&format!("/v1/shards/{}", id + 1)).await.unwrap();
    let mut victim = nodes.remove(nodes.iter().position(|node| shard["primary"] == node.name()).unwrap());
    let (backup, is_done) = (source.folder().join("backup"), Cell::new(false));
    let writes = async {
        for first in (MANY..).step_by(10).take_while(|_| !is_done.get()) {
            write(&nodes[0], "v1", first..first + 10).await;
        }
    };
    let faults = async {
        let command = paused_backup(&backup, &victim.addr()).await;
        split(&source, "v1", id).await;
        point_alias(&source, Some("v1"), "v2").await;
        victim.kill();
        command.resume();
        let output = ends_with(0, command).await;
        is_done.set(true);
        assert!(output.contains("retrying"), "{output}");
    };
    tokio::join!(writes, faults);
    drop(nodes);

    // The first node does not hold `default`, so the restore has to find the other.
    let (target, nodes) = start(&[0, 4]).await;
    let output = ends_with(0, spawn("restore", &backup, &nodes[0].addr(), &[])).await;
    assert!(output.contains("v1 has a replication factor of 2 instead of 3"), "{output}");
    let warning = "default keeps its own settings, which differ from the backup's: replication_factor is 1 instead of 3";
    assert!(output.contains(warning), "{output}");
    let restored = read_all(&nodes[1], "docs").await;
    assert_eq!(earlier.iter().find(|(id, point)| restored.get(*id) != Some(point)), None);
    assert_eq!((earlier.len(), read_all(&nodes[1], "default").await), (MANY, default));
    let copy = settled(&target, "v1").await;
    for field in ["aliases", "config", "shards", "min_in_sync", "split_bytes", "split_auto", "placement"] {
        assert_eq!(copy[field], original[field], "{field}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn backup_and_restore_resume_after_a_kill() {
    let (source, nodes) = start(&[0]).await;
    create(&source, "v1", json!({})).await;
    point_alias(&source, None, "v1").await;
    write(&nodes[0], "v1", 0..MANY).await;
    let (backup, (target, others)) = (source.folder().join("backup"), start(&[0]).await);
    paused_backup(&backup, &source.addr(0)).await.kill();
    assert!(ends_with(1, spawn("restore", &backup, &target.addr(0), &[])).await.contains("incomplete"));
    assert!(ends_with(1, spawn("backup", &backup, &target.addr(0), &[])).await.contains("another cluster"));
    let output = ends_with(0, spawn("backup", &backup, &source.addr(0), &[])).await;
    assert!(output.contains("resuming") && !output.contains(&format!("saved {MANY} ")), "{output}");

    let command = spawn("restore", &backup, &target.addr(0), &[]);
    // The first batches may complete in any order, so wait for more points than can be in flight.
    let has_begun =
        async || count(&others[0], "v1").await.ok().filter(|count| *count > 4_000).ok_or("too few");
    wait_for("the first points", DEADLINE, has_begun).await;
    command.kill();
    let is_partial = count(&others[0], "v1").await.unwrap() < MANY as u64 - 4_000;
    assert!(!is_partial || settled(&target, "v1").await["aliases"] == json!([]), "aliases come last");
    let output = ends_with(0, spawn("restore", &backup, &target.addr(0), &[])).await;
    assert!(output.contains("it already had"), "{output}");
    assert!(read_all(&others[0], "docs").await == read_all(&nodes[0], "v1").await);
}

#[tokio::test(flavor = "multi_thread")]
async fn backup_never_continues_in_a_new_collection_of_the_same_name() {
    let (cluster, nodes) = start(&[0]).await;
    let (old, backup) = (create(&cluster, "v1", json!({})).await, cluster.folder().join("backup"));
    write(&nodes[0], "v1", 0..MANY).await;
    let command = paused_backup(&backup, &nodes[0].addr()).await;
    change(&cluster, "DELETE", "/v1/collections/v1", json!({})).await;
    settled(&cluster, &format!("@{old}")).await;
    create(&cluster, "v1", json!({})).await;
    write(&nodes[0], "v1", 0..3).await;
    command.resume();
    ends_with(1, command).await;
    let output = ends_with(0, spawn("backup", &backup, &nodes[0].addr(), &[])).await;
    assert!(output.contains("starts again") && output.contains("3 points in 1 collection"), "{output}");
    assert_eq!(std::fs::read_dir(&backup).unwrap().count(), 2);
}

#[tokio::test(flavor = "multi_thread")]
async fn refused_restore_changes_nothing() {
    let (cluster, nodes) = start(&[0]).await;
    let (backup, url) = (cluster.folder().join("backup"), cluster.addr(0));
    create(&cluster, "first", json!({})).await;
    let id = create(&cluster, "v1", json!({})).await;
    point_alias(&cluster, None, "v1").await;
    write(&nodes[0], "v1", 0..20).await;
    ends_with(0, spawn("backup", &backup, &url, &["--collection", "docs", "--collection", "first"])).await;
    // A restore would create this collection again, if it got that far.
    change(&cluster, "DELETE", "/v1/collections/first", json!({})).await;
    for (name, config) in
        [("cosine", json!({"dimensions": 4, "metric": "cosine"})), ("wide", json!({"dimensions": 5}))]
    {
        change(&cluster, "POST", "/v1/collections", json!({"name": name, "config": config})).await;
        settled(&cluster, name).await;
    }
    let refuses = async |code, options: &str, cause: &str| {
        let options: Vec<&str> = options.split_whitespace().collect();
        let output = ends_with(code, spawn("restore", &backup, &url, &options)).await;
        assert!(output.contains(cause), "{output}");
        let listed: Value = cluster.any().get_as("/v1/collections").await.unwrap();
        assert_eq!(listed["collections"].as_array().unwrap().len(), 4, "{listed}");
    };
    refuses(2, "--as copy", "--as renames one collection").await;
    refuses(2, "--collection wide", "it has: first, v1").await;
    refuses(
        1,
        "--collection v1 --as cosine",
        "metric cosine, but the backup has dimensions 4 and metric euclidean",
    )
    .await;
    refuses(1, "--collection v1 --as wide", "dimensions 5").await;
    refuses(1, "--collection v1 --as docs", "docs is an alias of v1").await;
    refuses(1, "--collection v1 --as default", "no data node holds `default`").await;
    write(&nodes[0], "v1", 20..21).await;
    refuses(1, "", r#"other data than the backup, such as the point "v20""#).await;
    point_alias(&cluster, Some("v1"), "wide").await;
    refuses(1, "", "refers to wide in the cluster").await;

    let file = backup.join(format!("{id}.points"));
    let intact = std::fs::read(&file).unwrap();
    let mut flipped = intact.clone();
    flipped[12] ^= 1;
    for bytes in [&flipped[..], &intact[..intact.len() - 1]] {
        std::fs::write(&file, bytes).unwrap();
        refuses(1, "--collection v1 --as copy", "is damaged").await;
    }
    std::fs::write(&file, intact).unwrap();
    ends_with(0, spawn("restore", &backup, &url, &["--collection", "docs", "--as", "copy"])).await;
    assert_eq!((count(&nodes[0], "copy").await, count(&nodes[0], "cosine").await), (Ok(20), Ok(0)));
}
