//! A scheduled backup saves a collection whose restore is unfinished.

use serde_json::json;

use super::{MANY, list, paused_restore, start, url_of};
use crate::cluster::collections::{change, create, point_alias, settled};
use crate::support::kind::{Kind, keys};

const KIND: Kind = Kind::VectorNode;

#[tokio::test(flavor = "multi_thread")]
async fn repeated_restore_never_takes_a_backup_of_its_own_part_for_the_whole() {
    let (cluster, nodes) = start(KIND, &[0]).await;
    let (api, series, url) = (nodes[0].api(), cluster.folder().join("series"), url_of(&cluster));
    create(&cluster, "v1", json!({"num_shards": 1})).await;
    KIND.write(&api, "v1", &keys(0..MANY), "old").await;
    KIND.run(0, "backup", &series, &format!("{url} --keep 7")).await;
    let pin = format!("--backup {}", list(KIND, &series).await[0]["id"].as_str().unwrap());
    KIND.delete(&api, "v1", &keys(0..MANY / 2)).await;
    KIND.delete(&api, "v1", &keys(MANY / 2..MANY)).await;
    paused_restore(KIND, &series, &url, &nodes[0], 0).await.kill();
    // However far the restore has come, the collection now lacks too little for a large loss.
    KIND.write(&api, "v1", &keys(0..MANY), "old").await;
    KIND.delete(&api, "v1", &keys(MANY - 10..MANY)).await;
    KIND.run(0, "backup", &series, &format!("{url} --keep 7")).await;

    for options in ["", "--missing", "--as copy"] {
        let output = KIND.run(1, "restore", &series, &format!("{url} {options}")).await;
        assert!(output.contains(&format!("resume it with `{pin}`")), "{options}: {output}");
    }
    // New rows hide the gap from the counts.
    KIND.write(&api, "v1", &keys(MANY..MANY + 10), "new").await;
    KIND.run(0, "backup", &series, &format!("{url} --keep 7")).await;
    let output = KIND.run(1, "restore", &series, &url).await;
    let record = output.split_once("elsewhere, delete ").and_then(|(_, rest)| rest.lines().next());
    assert!(record.is_some_and(|path| std::path::Path::new(path).is_file()), "{output}");
    KIND.delete(&api, "v1", &keys(MANY..MANY + 10)).await;
    KIND.run(0, "backup", &series, &format!("{url} --keep 7")).await;

    KIND.run(0, "restore", &series, &format!("{url} {pin}")).await;
    assert_eq!(KIND.count(&api, "v1").await, MANY);

    // The same state after ordinary deletes is no obstacle.
    KIND.delete(&api, "v1", &keys(MANY - 10..MANY)).await;
    let output = KIND.run(0, "restore", &series, &url).await;
    assert!(output.contains(&format!("warning: v1: an earlier backup has {MANY} points")), "{output}");
}

/// The restore of another machine has left no record.
#[tokio::test(flavor = "multi_thread")]
async fn recreated_collection_is_not_called_complete_without_its_rows_and_aliases() {
    let (cluster, nodes) = start(KIND, &[0]).await;
    let (api, series, url) = (nodes[0].api(), cluster.folder().join("series"), url_of(&cluster));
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
