//! A scheduled backup meets a collection whose restore is unfinished.

use std::path::Path;

use serde_json::{Value, json};
use tokio::process::Command;

use super::{MANY, list, paused_backup, paused_restore, row_files, start, url_of};
use crate::cluster::collections::{change, create, point_alias, settled};
use crate::support::kind::{Kind, ends_with, keys};
use crate::support::process::program;
use crate::support::{ControlCluster, DEADLINE, DataNode, Decisions, wait_for};

const KIND: Kind = Kind::VectorNode;

/// Returns the number of rows in each complete backup of `v1`, oldest first.
async fn complete_backups(kind: Kind, series: &Path) -> Vec<Value> {
    let backups = list(kind, series).await;
    let all = backups.iter().flat_map(|backup| backup["collections"].as_array().unwrap());
    let complete = all.filter(|saved| saved["name"] == "v1" && saved["is_complete"] == true);
    complete.map(|saved| saved["rows"].clone()).collect()
}

/// Returns a path to the same series with another work directory.
fn from_another_machine(series: &Path) -> std::path::PathBuf {
    let link = series.with_file_name("elsewhere");
    std::os::unix::fs::symlink(series, &link).unwrap();
    link
}

/// Leaves the record that a killed restore does.
async fn record_restore(cluster: &ControlCluster, name: &str, backup: &Value) {
    change(cluster, "POST", &format!("/v1/collections/{name}/restores"), json!({"backup": backup})).await;
}

async fn interrupted_restore_is_finished_elsewhere(kind: Kind, mode: &str) {
    let (cluster, nodes) = start(kind, &[0]).await;
    let api = nodes[0].api();
    let series = cluster.folder().join("series");
    let url = url_of(&cluster);
    let saving = format!("{url} --keep 1");
    let restoring = format!("{url} --collection v1 {mode}");
    create(&cluster, "v1", json!({"num_shards": 1})).await;
    create(&cluster, "other", json!({"num_shards": 1})).await;
    kind.write(&api, "v1", &keys(0..MANY), "old").await;
    kind.run(0, "backup", &series, &saving).await;
    kind.delete(&api, "v1", &keys(0..MANY / 2)).await;
    kind.delete(&api, "v1", &keys(MANY / 2..MANY)).await;
    paused_restore(kind, &series, &restoring, &nodes[0], 0).await.kill();
    // However far the restore has come, the collection now lacks too little for a large loss.
    kind.write(&api, "v1", &keys(0..MANY), "old").await;
    kind.delete(&api, "v1", &keys(MANY - 10..MANY)).await;

    let output = kind.run(1, "backup", &series, &saving).await;
    assert!(output.contains("collections is incomplete: v1;"), "{output}");
    assert_eq!(complete_backups(kind, &series).await, [MANY]);
    assert_eq!(settled(&cluster, "v1").await["health"]["status"], "degraded");

    kind.run(0, "restore", &from_another_machine(&series), &restoring).await;
    assert_eq!(kind.count(&api, "v1").await, MANY);
    kind.run(0, "backup", &series, &saving).await;
    cluster.wait_for_healthy(1).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn interrupted_restore_is_never_backed_up_and_is_finished_on_another_machine() {
    interrupted_restore_is_finished_elsewhere(KIND, "").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn interrupted_restore_of_a_sidecars_missing_rows_is_finished_on_another_machine() {
    let Some(kind) = Kind::sidecar() else { return };
    interrupted_restore_is_finished_elsewhere(kind, "--missing").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn interrupted_restore_into_a_new_collection_retains_its_backup_and_names_it() {
    let (cluster, nodes) = start(KIND, &[0]).await;
    let api = nodes[0].api();
    let series = cluster.folder().join("series");
    let url = url_of(&cluster);
    let saving = format!("{url} --keep 1");
    let id = create(&cluster, "v1", json!({"num_shards": 1})).await;
    KIND.write(&api, "v1", &keys(0..20), "old").await;
    KIND.run(0, "backup", &series, &saving).await;
    let backup = list(KIND, &series).await[0]["id"].take();
    let pin = format!("--backup {}", backup.as_str().unwrap());
    let copy = create(&cluster, "copy", json!({"num_shards": 1, "restore": {"backup": backup}})).await;
    KIND.run(1, "backup", &series, &saving).await;
    assert_eq!(complete_backups(KIND, &series).await, [20, 20]);
    let output = KIND.run(1, "restore", &series, &format!("{url} --collection v1 --as copy")).await;
    assert!(output.contains(&format!("resume it with `{pin}`")), "{output}");

    for dropped in [id, copy] {
        change(&cluster, "DELETE", &format!("/v1/collections/@{dropped}"), json!({})).await;
        settled(&cluster, &format!("@{dropped}")).await;
    }
    create(&cluster, "v1", json!({"num_shards": 1, "restore": {"backup": backup}})).await;
    KIND.run(1, "backup", &series, &saving).await;
    let output = KIND.run(1, "restore", &series, &url).await;
    assert!(output.contains(&format!("resume it with `{pin}`")), "{output}");
    KIND.run(0, "restore", &series, &format!("{url} {pin}")).await;
    assert_eq!(KIND.count(&api, "v1").await, 20);
    KIND.run(0, "backup", &series, &saving).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn abandoned_restore_no_longer_degrades_health_or_stops_backups() {
    let (cluster, nodes) = start(KIND, &[0]).await;
    let backup = cluster.folder().join("backup");
    let url = url_of(&cluster);
    create(&cluster, "v1", json!({"num_shards": 1})).await;
    KIND.write(&nodes[0].api(), "v1", &keys(0..MANY), "old").await;
    let decisions = Decisions::make(&cluster, |name| DataNode::start_for(0, &cluster, name)).await;
    cluster.wait_for_healthy(3).await;
    // This restore begins after the backup has listed the collections.
    let command = paused_backup(KIND, &backup, &url).await;
    record_restore(&cluster, "v1", &json!("earlier")).await;
    command.resume();
    assert!(ends_with(1, command).await.contains("its restore from the backup earlier is unfinished"));
    assert!(row_files(&backup).is_empty());

    wait_for("the finding", DEADLINE, async || {
        let health: Value = cluster.any().get_as("/v1/health").await?;
        let text = health.to_string();
        let is_reported =
            text.contains("restore_unfinished") && text.contains("`collections abandon-restore v1`");
        if is_reported && health["status"] == "degraded" { Ok(()) } else { Err(text) }
    })
    .await;
    decisions.assert_advice(&cluster, "restore_unfinished").await;
    for (consent, code) in [("", 2), ("--yes", 0)] {
        let line = format!("collections abandon-restore v1 {url} {consent}");
        let output =
            Command::new(program("ruvector-cluster")).args(line.split_whitespace()).output().await.unwrap();
        assert_eq!(output.status.code(), Some(code), "{output:?}");
    }
    cluster.wait_for_healthy(3).await;
    KIND.run(0, "backup", &backup, &url).await;
}

/// The restore began before the cluster could record it.
#[tokio::test(flavor = "multi_thread")]
async fn recreated_collection_is_not_called_complete_without_its_rows_and_aliases() {
    let (cluster, nodes) = start(KIND, &[0]).await;
    let api = nodes[0].api();
    let series = cluster.folder().join("series");
    let url = url_of(&cluster);
    let id = create(&cluster, "v1", json!({"num_shards": 1})).await;
    point_alias(&cluster, None, "v1").await;
    KIND.write(&api, "v1", &keys(0..20), "old").await;
    KIND.run(0, "backup", &series, &format!("{url} --keep 7")).await;
    let pin = format!("--backup {}", list(KIND, &series).await[0]["id"].as_str().unwrap());
    change(&cluster, "POST", "/v1/aliases", json!({"changes": [{"alias": "docs", "from": "v1"}]})).await;
    change(&cluster, "DELETE", "/v1/collections/v1", json!({})).await;
    settled(&cluster, &format!("@{id}")).await;
    create(&cluster, "v1", json!({"num_shards": 1})).await;

    // First it lacks a row, and then only its alias.
    for count in [19, 20] {
        KIND.write(&api, "v1", &keys(0..count), "old").await;
        KIND.run(0, "backup", &series, &format!("{url} --keep 7")).await;
        let output = KIND.run(1, "restore", &series, &url).await;
        assert!(output.contains(&format!("choose with `{pin}`")), "{output}");
    }
    KIND.run(0, "restore", &series, &format!("{url} {pin}")).await;
    assert_eq!(KIND.count(&api, "docs").await, 20);

    // It has been whole since, so a smaller backup is no sign of an unfinished restore.
    KIND.run(0, "backup", &series, &format!("{url} --keep 7")).await;
    KIND.delete(&api, "v1", &keys(0..1)).await;
    KIND.run(0, "backup", &series, &format!("{url} --keep 7")).await;
    KIND.run(0, "restore", &series, &url).await;
}
