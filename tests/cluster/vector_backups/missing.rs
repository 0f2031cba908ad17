//! `restore --missing` into a collection that serves.

use serde_json::{Value, json};

use super::{MANY, files_under, last_backup_at, paused_restore, start, url_of};
use crate::cluster::collections::create;
use crate::support::kind::{Kind, ends_with, keys};
use crate::support::process::program;
use crate::support::{ControlCluster, DEADLINE, DataNode, wait_for};

async fn restore_keeps_concurrent_updates_and_deletes(kind: Kind) {
    let (cluster, nodes) = start(kind, &[0]).await;
    let (api, backup, all) = (nodes[0].api(), cluster.folder().join("backup"), keys(0..MANY / 2));
    create(&cluster, "v1", json!({"num_shards": 2})).await;
    kind.write(&api, "v1", &all, "old").await;
    let mut expected = kind.read_all(&api, "v1").await;
    kind.run(0, "backup", &backup, &url_of(&cluster)).await;

    // The last digit of a key decides its fate, so each batch of the restore meets all cases.
    let ending = |digits: &str| -> Vec<String> {
        all.iter().filter(|key| key.ends_with(|last| digits.contains(last))).cloned().collect()
    };
    kind.write(&api, "v1", &ending("0"), "new").await;
    let options = format!("{} --missing", url_of(&cluster));
    let command = wait_for("a restore that is paused midway", DEADLINE * 2, async || {
        kind.delete(&api, "v1", &ending("456789")).await;
        let command = paused_restore(kind, &backup, &options, &nodes[0], ending("0123").len()).await;
        if kind.count(&api, "v1").await < all.len() * 8 / 10 {
            return Ok(command);
        }
        command.resume();
        Err(ends_with(0, command).await)
    })
    .await;
    // The restore has listed the keys with 4 as missing, and those with 1 and 2 as present.
    kind.write(&api, "v1", &[ending("14"), vec!["added".to_owned()]].concat(), "new").await;
    kind.delete(&api, "v1", &ending("2")).await;
    expected.retain(|key, _| !key.ends_with('2'));
    expected.extend(kind.read_all(&api, "v1").await.into_iter().filter(|(_, row)| row.contains("new")));
    assert_eq!(expected.values().filter(|row| row.contains("new")).count(), ending("014").len() + 1);

    // A resume must use the first list, or it would bring back the keys with 2.
    if kind == Kind::VectorNode {
        command.kill();
        kind.run(0, "restore", &backup, &options).await;
    } else {
        command.resume();
        ends_with(0, command).await;
    }
    let found = kind.read_all(&api, "v1").await;
    assert_eq!(expected.iter().find(|(key, row)| found.get(*key) != Some(row)), None);
    assert_eq!((found.len(), kind.count(&api, "v1").await), (expected.len(), expected.len()));
}

#[tokio::test(flavor = "multi_thread")]
async fn resumed_restore_of_missing_points_keeps_concurrent_updates_and_deletes() {
    restore_keeps_concurrent_updates_and_deletes(Kind::VectorNode).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn restore_of_missing_rows_of_a_sidecar_keeps_concurrent_updates_and_deletes() {
    let Some(kind) = Kind::sidecar() else { return };
    restore_keeps_concurrent_updates_and_deletes(kind).await;
}

/// Restarts a node with a flipped bit in each row that contains `text`.
async fn damage(kind: Kind, node: &mut DataNode, text: &[u8]) {
    node.stop().await;
    let files = files_under(node.folder());
    for file in
        files.iter().filter(|file| file.file_name().unwrap().to_string_lossy().starts_with("database-"))
    {
        let mut bytes = std::fs::read(file).unwrap();
        while let Some(at) = bytes.windows(text.len()).position(|window| window == text) {
            bytes[at] ^= 1;
        }
        std::fs::write(file, bytes).unwrap();
    }
    node.spawn_program(&program(kind.binary()), &[]);
}

async fn wait_for_health(cluster: &ControlCluster, what: &str, holds: impl Fn(&str) -> bool) {
    wait_for(what, DEADLINE, async || {
        let health = cluster.any().get_as::<Value>("/v1/health").await?.to_string();
        if holds(&health) { Ok(()) } else { Err(health) }
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn lost_rows_come_back_from_the_last_backup_that_has_them() {
    for kind in Kind::both() {
        let (cluster, mut nodes) = start(kind, &[0]).await;
        let (api, series) = (nodes[0].api(), cluster.folder().join("series"));
        let options = |more: &str| format!("{} --collection v1 {more}", url_of(&cluster));
        create(&cluster, "v1", json!({"num_shards": 1})).await;
        kind.write(&api, "v1", &keys(0..3), "needle").await;
        kind.write(&api, "v1", &keys(3..9), "old").await;
        let mut expected = kind.read_all(&api, "v1").await;
        kind.run(0, "backup", &series, &options("--keep 1")).await;
        let recorded = last_backup_at(&cluster, "v1").await;

        damage(kind, &mut nodes[0], b"needle").await;
        let remedy = format!("{} restore TARGET --missing", kind.binary());
        wait_for_health(&cluster, "the remedy", |health| health.contains(&remedy)).await;
        let output = kind.run(1, "backup", &series, &options("--keep 1")).await;
        assert!(output.contains("v00000") && output.contains("--skip-lost"), "{output}");
        // A backup without the lost rows neither counts as the last one, nor replaces the one that has them.
        kind.run(0, "backup", &series, &options("--keep 1 --skip-lost")).await;
        assert_eq!(last_backup_at(&cluster, "v1").await, recorded);
        let listed = super::list(kind, &series).await;
        assert_eq!(Vec::from_iter(listed.iter().map(|one| one["collections"][0]["skipped"].clone())), [0, 3]);

        kind.write(&api, "v1", &keys(2..4), "new").await;
        expected.extend(kind.read_all(&api, "v1").await);
        let older = format!("--missing --backup {}", listed[0]["id"].as_str().unwrap());
        let output = kind.run(0, "restore", &series, &options(&older)).await;
        assert!(output.contains("brought back 2 "), "{output}");
        assert_eq!((kind.read_all(&api, "v1").await, kind.count(&api, "v1").await), (expected, 9));
        wait_for_health(&cluster, "no lost rows", |health| !health.contains("rows_lost")).await;
    }
}
