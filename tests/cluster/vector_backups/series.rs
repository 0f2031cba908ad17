//! Each collection's backups are complete, retained and recorded by themselves.

use std::path::Path;

use serde_json::{Value, json};

use super::{kill_primary, last_backup_at, list, start, url_of};
use crate::cluster::collections::{change, create, settled};
use crate::support::kind::{Kind, keys};
use crate::support::{DEADLINE, wait_for};

const KIND: Kind = Kind::VectorNode;

/// Returns the number of rows in each complete backup of a collection, oldest first.
async fn complete_backups(series: &Path, name: &str) -> Vec<Value> {
    let backups = list(KIND, series).await;
    let all = backups.iter().flat_map(|backup| backup["collections"].as_array().unwrap());
    all.filter(|saved| saved["name"] == name && saved["is_complete"] == true)
        .map(|saved| saved["rows"].clone())
        .collect()
}

/// Runs a backup that fails only for `cache`. On a busy machine, the short wait may fail another collection too.
async fn back_up_without_cache(target: &Path, options: &str) {
    wait_for("the backup of the other collection", DEADLINE, async || {
        let output = KIND.run(1, "backup", target, &format!("{options} --retry-for 1s")).await;
        if output.contains("is incomplete: cache;") { Ok(()) } else { Err(output) }
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn dead_shard_neither_blocks_nor_ages_the_backups_of_other_collections() {
    let (cluster, mut nodes) = start(KIND, &[0, 0]).await;
    let (single, series, url) =
        (cluster.folder().join("single"), cluster.folder().join("series"), url_of(&cluster));
    // The broken collection comes first, by its id, its name and its size.
    let cache = create(&cluster, "cache", json!({"num_shards": 2, "replication_factor": 1})).await;
    create(&cluster, "docs", json!({"num_shards": 2, "replication_factor": 2})).await;
    for name in ["cache", "docs"] {
        KIND.write(&nodes[0].api(), name, &keys(0..20), "old").await;
    }
    KIND.run(0, "backup", &series, &format!("{url} --keep 1")).await;
    let first = list(KIND, &series).await[0]["began_at"].take();
    cluster.wait_for_healthy(2).await;
    let mut dead = kill_primary(&cluster, &mut nodes, cache).await;
    let api = nodes[0].api();
    KIND.write(&api, "docs", &keys(20..40), "old").await;

    back_up_without_cache(&single, &url).await;
    assert!(!single.join("backup.json").exists());
    assert!(KIND.run(1, "restore", &single, &url).await.contains("--collection docs"));
    for count in [41, 42] {
        KIND.write(&api, "docs", &keys(40..count), "old").await;
        back_up_without_cache(&series, &format!("{url} --keep 1")).await;
        assert_eq!(complete_backups(&series, "docs").await, [count]);
    }
    assert_eq!(complete_backups(&series, "cache").await, [20]);
    assert_eq!(last_backup_at(&cluster, "cache").await, first);
    assert_eq!(last_backup_at(&cluster, "docs").await, list(KIND, &series).await.last().unwrap()["began_at"]);

    // A retry leaves the recent backups alone for as long as it fails.
    KIND.write(&api, "docs", &keys(42..43), "old").await;
    let retry = format!("{url} --keep 1 --defer-recent 1h");
    back_up_without_cache(&series, &retry).await;
    assert_eq!(complete_backups(&series, "docs").await, [42]);
    KIND.delete(&api, "docs", &keys(42..43)).await;

    dead.spawn();
    cluster.wait_for_healthy(2).await;
    KIND.run(0, "restore", &single, &format!("{url} --collection docs --as copy")).await;
    assert_eq!(KIND.count(&api, "copy").await, 40);
    let (target, others) = start(KIND, &[0]).await;
    KIND.run(0, "restore", &series, &url_of(&target)).await;
    for name in ["cache", "docs"] {
        assert_eq!(KIND.read_all(&others[0].api(), name).await, KIND.read_all(&api, name).await);
    }
    KIND.write(&api, "docs", &keys(42..44), "old").await;
    KIND.run(0, "backup", &series, &retry).await;
    assert_eq!(complete_backups(&series, "docs").await, [44]);
    assert_ne!(last_backup_at(&cluster, "cache").await, first);
    KIND.run(0, "backups verify", &series, "").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn keep_removes_only_the_older_backups_of_its_own_cluster() {
    let ((cluster, nodes), (other, _nodes)) = tokio::join!(start(KIND, &[0]), start(KIND, &[0]));
    let (api, series, url) = (nodes[0].api(), cluster.folder().join("series"), url_of(&cluster));
    tokio::join!(create(&cluster, "docs", json!({})), create(&other, "docs", json!({})));
    KIND.run(0, "backup", &series, &format!("{} --keep 1", url_of(&other))).await;
    let back_up = async |count: usize| {
        KIND.write(&api, "docs", &keys(0..count), "old").await;
        KIND.run(0, "backup", &series, &format!("{url} --keep 2")).await;
        list(KIND, &series).await.last().unwrap()["id"].as_str().unwrap().to_owned()
    };
    let oldest = series.join(back_up(1).await);
    std::fs::write(oldest.join("notes.txt"), "an operator's file").unwrap();
    let older = back_up(2).await;
    back_up(3).await;
    assert_eq!(complete_backups(&series, "docs").await, [0, 2, 3]);
    assert_eq!(super::files_under(&oldest), [oldest.join("notes.txt")]);

    let own = list(KIND, &series).await[1]["cluster_id"].as_str().unwrap().to_owned();
    assert!(KIND.run(2, "restore", &series, &format!("{url} --as newest")).await.contains(&own));
    KIND.run(0, "restore", &series, &format!("{url} --as newest --cluster {own}")).await;
    let output = KIND.run(0, "restore", &series, &format!("{url} --as older --backup {older}")).await;
    assert!(output.contains(&older), "{output}");
    assert_eq!((KIND.count(&api, "newest").await, KIND.count(&api, "older").await), (3, 2));
    let output =
        KIND.run(0, "restore", &series, &format!("{} --missing --cluster {own}", url_of(&other))).await;
    assert!(output.contains("the backup is of another cluster"), "{output}");
}

#[tokio::test(flavor = "multi_thread")]
async fn series_keeps_the_last_good_backup_and_a_manual_one() {
    let (cluster, nodes) = start(KIND, &[0]).await;
    let (api, series, url) = (nodes[0].api(), cluster.folder().join("series"), url_of(&cluster));
    let back_up = async |options: &str| KIND.run(0, "backup", &series, &format!("{url} {options}")).await;
    create(&cluster, "docs", json!({"num_shards": 1})).await;
    KIND.write(&api, "docs", &keys(0..20), "old").await;
    back_up("--keep 1").await;
    let good = list(KIND, &series).await.remove(0);
    assert!(good["ended_at"].is_string(), "{good}");
    let pin = format!("--backup {}", good["id"].as_str().unwrap());

    KIND.delete(&api, "docs", &keys(0..20)).await;
    back_up("--keep 1").await;
    assert!(KIND.run(1, "restore", &series, &url).await.contains(&pin));
    KIND.write(&api, "docs", &keys(20..50), "new").await;
    back_up("--keep 1").await;
    assert!(back_up("--keep 1").await.contains(&pin));
    assert_eq!(complete_backups(&series, "docs").await, [20, 30]);
    back_up("").await;
    assert_eq!(complete_backups(&series, "docs").await, [20, 30, 30]);
    KIND.write(&api, "docs", &keys(50..51), "new").await;
    back_up("--keep 1 --keep-spared 1ms --lower-keep").await;
    assert_eq!(complete_backups(&series, "docs").await, [30, 31], "the manual backup stays");
}

#[tokio::test(flavor = "multi_thread")]
async fn series_keeps_its_peak_through_a_loss_during_a_backup_and_a_second_schedule() {
    let (cluster, nodes) = start(KIND, &[0]).await;
    let (api, series, url) = (nodes[0].api(), cluster.folder().join("series"), url_of(&cluster));
    let back_up = async |options: &str| KIND.run(0, "backup", &series, &format!("{url} {options}")).await;
    create(&cluster, "docs", json!({"num_shards": 1})).await;
    KIND.write(&api, "docs", &keys(0..100), "old").await;
    for _ in 0..3 {
        back_up("--keep 3").await;
    }
    let pin = format!("--backup {}", list(KIND, &series).await[2]["id"].as_str().unwrap());
    KIND.delete(&api, "docs", &keys(0..19)).await;
    assert!(!back_up("--keep 3").await.contains("warning"));

    KIND.delete(&api, "docs", &keys(0..100)).await;
    let output = back_up("--keep 1").await;
    assert!(output.contains(&pin) && output.contains("from a schedule with --keep 3"), "{output}");
    assert_eq!(complete_backups(&series, "docs").await, [100, 100, 81, 0]);
    let output = back_up("--keep 1 --lower-keep").await;
    assert!(output.contains(&pin) && !output.contains("schedule"), "{output}");
    assert_eq!(complete_backups(&series, "docs").await, [100, 81, 0]);
    assert!(KIND.run(1, "restore", &series, &url).await.contains(&pin));

    // A schedule with a higher number displaces the other's backup in its second run.
    assert!(!back_up("--keep 2").await.contains("was made with"));
    let output = back_up("--keep 2").await;
    assert!(output.contains("removes a backup of docs that was made with --keep 1"), "{output}");
    assert!(!back_up("--keep 2").await.contains("was made with"));
}

#[tokio::test(flavor = "multi_thread")]
async fn restore_that_meets_a_newer_backup_names_the_one_that_resumes_it() {
    let (cluster, nodes) = start(KIND, &[0]).await;
    let (api, series, url) = (nodes[0].api(), cluster.folder().join("series"), url_of(&cluster));
    let (saving, restoring) = (format!("{url} --keep 7"), format!("{url} --collection docs --as copy"));
    create(&cluster, "docs", json!({"num_shards": 1})).await;
    KIND.write(&api, "docs", &keys(0..20), "old").await;
    KIND.run(0, "backup", &series, &saving).await;
    let pin = format!("--backup {}", list(KIND, &series).await[0]["id"].as_str().unwrap());
    KIND.run(0, "restore", &series, &restoring).await;
    KIND.delete(&api, "copy", &keys(10..20)).await;
    KIND.write(&api, "docs", &keys(0..20), "new").await;
    for _ in 0..2 {
        KIND.run(0, "backup", &series, &saving).await;
    }
    let output = KIND.run(1, "restore", &series, &restoring).await;
    assert!(output.contains(&format!("such as `{pin}`")), "{output}");
    KIND.run(0, "restore", &series, &format!("{restoring} {pin}")).await;
    assert_eq!(KIND.count(&api, "copy").await, 20);

    // A dropped collection may come back, so its backups stay.
    let id = settled(&cluster, "copy").await["id"].take();
    change(&cluster, "DELETE", "/v1/collections/copy", json!({})).await;
    settled(&cluster, &format!("@{id}")).await;
    KIND.run(0, "backup", &series, &format!("{saving} --keep-purged 1ms")).await;
    assert_eq!(complete_backups(&series, "copy").await, [10, 10]);
}
