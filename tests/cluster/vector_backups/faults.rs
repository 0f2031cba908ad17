//! Changes of the cluster in the middle of a backup, and kills of both commands.

use std::cell::Cell;

use serde_json::{Value, json};

use super::{
    MANY, SAMPLE, last_backup_at, list, paused_backup, paused_restore, row_files, shard, start, url_of,
};
use crate::cluster::collections::{change, create, point_alias, settled, split};
use crate::support::kind::{Kind, ends_with, keys};
use crate::support::{ControlCluster, DEADLINE, DataNode, wait_for};

/// Moves a shard's primary to one of `nodes` that has no copy of it.
async fn move_away(cluster: &ControlCluster, id: u64, nodes: &[String]) {
    let (control, before) = (cluster.any(), shard(cluster, id).await);
    let has_copy = |node: &str| {
        before["primary"] == node || before["replicas"].as_array().unwrap().contains(&json!(node))
    };
    let to = nodes.iter().find(|node| !has_copy(node)).unwrap();
    wait_for("the move", DEADLINE * 2, async || {
        if shard(cluster, id).await["primary"] == *to {
            return Ok(());
        }
        let accepted: Value = control.post_as("/v1/migrations", &json!({"shard": id, "to": to})).await?;
        let ended: Value =
            control.get_as(&format!("/v1/migrations/{}?wait_ms=10000", accepted["id"])).await?;
        if ended["phase"] == "done" { Ok(()) } else { Err(ended.to_string()) }
    })
    .await;
}

fn prefixed(prefix: &str) -> Vec<String> {
    (0..SAMPLE).map(|n| format!("{prefix}{n}")).collect()
}

/// Makes a backup under writes. Meanwhile, one shard of `v1` splits, one moves, and one fails over. Then each gets the keys
/// `aN` and `zN`, which are before and after all others.
async fn back_up_under_faults(kind: Kind, cluster: &ControlCluster, mut nodes: Vec<DataNode>, id: u64) {
    // The node that fails is both a primary and the one in --url.
    let names: Vec<String> = nodes.iter().map(|node| node.name().to_owned()).collect();
    let failing = shard(cluster, id + 1).await;
    let mut victim = nodes.remove(names.iter().position(|name| failing["primary"] == *name).unwrap());
    let (api, is_done) = (nodes[0].api(), Cell::new(false));
    let writes = async {
        let between: Vec<String> = keys(0..MANY).iter().step_by(49).map(|key| format!("{key}+")).collect();
        for batch in between.chunks(10).cycle().take_while(|_| !is_done.get()) {
            kind.write(&api, "v1", batch, "later").await;
            // Other tests share the cores.
            tokio::time::sleep(std::time::Duration::from_millis(20)).await;
        }
    };
    let faults = async {
        let command =
            paused_backup(kind, &cluster.folder().join("backup"), &format!("--url {}", victim.addr())).await;
        split(cluster, "v1", id).await;
        move_away(cluster, id + 2, &names).await;
        point_alias(cluster, Some("v1"), "v2").await;
        cluster.wait_for_healthy(4).await;
        victim.kill();
        kind.write(&api, "v1", &[prefixed("a"), prefixed("z")].concat(), "later").await;
        assert_ne!(shard(cluster, id + 1).await["primary"], failing["primary"]);
        command.resume();
        ends_with(0, command).await;
        is_done.set(true);
    };
    tokio::join!(writes, faults);
}

async fn backup_under_faults_restores_every_earlier_write(kind: Kind) {
    let (source, nodes) = start(kind, &[4, 4, 4, 0]).await;
    let settings = json!({"num_shards": 3, "min_in_sync": 2, "split_bytes": 1 << 29, "placement": {"exclude": {"a": ["b"]}}});
    let (id, api) = (create(&source, "v1", settings).await, nodes[0].api());
    create(&source, "v2", json!({"num_shards": 1})).await;
    point_alias(&source, None, "v1").await;
    kind.write(&api, "v1", &keys(0..MANY), "old").await;
    kind.write(&api, "default", &prefixed("d"), "old").await;
    let (earlier, default) = (kind.read_all(&api, "v1").await, kind.read_all(&api, "default").await);
    let original = settled(&source, "v1").await;
    back_up_under_faults(kind, &source, nodes, id).await;

    // The first `vector-node` does not hold `default`, so the restore has to find the other.
    let (target, nodes) = start(kind, &[0, 4]).await;
    let (backup, api) = (source.folder().join("backup"), nodes[1].api());
    let output = kind.run(0, "restore", &backup, &format!("--url {}", nodes[0].addr())).await;
    assert!(output.contains("v1 is degraded until more data nodes join"), "{output}");
    let warning = "default keeps its own settings, which differ from the backup's: replication_factor is 1 instead of 3";
    assert!(output.contains(warning), "{output}");
    let restored = kind.read_all(&api, "docs").await;
    assert_eq!(earlier.iter().find(|(key, row)| restored.get(*key) != Some(row)), None);
    assert_eq!((earlier.len(), kind.read_all(&api, "default").await), (MANY, default));
    assert_eq!(kind.count(&api, "docs").await, restored.len());
    let count_of = |prefix: char| restored.keys().filter(|key| key.starts_with(prefix)).count();
    assert_eq!(
        (count_of('a'), count_of('z')),
        (0, SAMPLE),
        "each piece began before the faults, and ended after them"
    );
    let listed = list(kind, &backup).await;
    let saved =
        listed[0]["collections"].as_array().unwrap().iter().find(|saved| saved["name"] == "v1").unwrap();
    assert_eq!(saved["rows"], restored.len(), "no row was saved twice");
    let copy = settled(&target, "v1").await;
    for field in [
        "aliases",
        "config",
        "shards",
        "replication_factor",
        "min_in_sync",
        "split_bytes",
        "split_auto",
        "placement",
    ] {
        assert_eq!(copy[field], original[field], "{field}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn backup_under_writes_a_failover_a_move_and_a_split_restores_every_earlier_point() {
    backup_under_faults_restores_every_earlier_write(Kind::VectorNode).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn backup_under_writes_a_failover_a_move_and_a_split_restores_every_earlier_row_of_sidecars() {
    let Some(kind) = Kind::sidecar() else { return };
    backup_under_faults_restores_every_earlier_write(kind).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn backup_and_restore_resume_after_a_kill() {
    let kind = Kind::VectorNode;
    let (source, nodes) = start(kind, &[0]).await;
    let id = create(&source, "v1", json!({"num_shards": 2})).await;
    point_alias(&source, None, "v1").await;
    kind.write(&nodes[0].api(), "v1", &keys(0..MANY), "old").await;
    let (backup, (target, others)) = (source.folder().join("backup"), start(kind, &[0]).await);
    paused_backup(kind, &backup, &url_of(&source)).await.kill();
    let began_at = list(kind, &backup).await[0]["began_at"].take();
    assert!(began_at.is_string() && !backup.join("backup.json").exists());
    assert_eq!(last_backup_at(&source, "v1").await, Value::Null);
    assert!(kind.run(1, "restore", &backup, &url_of(&target)).await.contains("incomplete"));
    assert!(kind.run(1, "backup", &backup, &url_of(&target)).await.contains("another cluster"));
    split(&source, "v1", id).await;
    let output = kind.run(0, "backup", &backup, &format!("{} --resume", url_of(&source))).await;
    assert!(output.contains("resuming") && !output.contains(&format!("saved {MANY} ")), "{output}");
    assert!(
        output.contains(&format!("complete: {MANY} points")) && backup.join("backup.json").exists(),
        "{output}"
    );
    assert_eq!(last_backup_at(&source, "v1").await, began_at, "a backup counts from its first start");

    paused_restore(kind, &backup, &url_of(&target), &others[0], 0).await.kill();
    let is_partial = kind.count(&others[0].api(), "v1").await < MANY;
    assert!(!is_partial || settled(&target, "v1").await["aliases"] == json!([]), "aliases come last");
    let output = kind.run(0, "restore", &backup, &url_of(&target)).await;
    assert!(output.contains("it already had"), "{output}");
    assert!(kind.read_all(&others[0].api(), "docs").await == kind.read_all(&nodes[0].api(), "v1").await);
}

#[tokio::test(flavor = "multi_thread")]
async fn repeated_backup_has_the_writes_since_the_interruption() {
    for kind in Kind::both() {
        let (cluster, nodes) = start(kind, &[0]).await;
        let api = nodes[0].api();
        create(&cluster, "v1", json!({"num_shards": 2})).await;
        kind.write(&api, "v1", &keys(0..MANY), "old").await;
        for (name, keep, backups) in [("single", "", 1), ("series", "--keep 2", 2)] {
            let (target, options) =
                (cluster.folder().join(name), format!("{} --collection v1 {keep}", url_of(&cluster)));
            paused_backup(kind, &target, &options).await.kill();
            // These keys are before the cursor of a resume.
            kind.write(&api, "v1", &prefixed("a"), name).await;
            let output = kind.run(0, "backup", &target, &options).await;
            assert!(output.contains("in 1 collection"), "{output}");
            let listed = list(kind, &target).await;
            assert_eq!(listed.iter().filter(|backup| backup["is_complete"] == true).count(), backups);
            assert_eq!(last_backup_at(&cluster, "v1").await, listed[backups - 1]["began_at"]);

            let options = format!("{} --collection v1 --as {name}", url_of(&cluster));
            kind.run(0, "restore", &target, &options).await;
            assert!(kind.read_all(&api, name).await == kind.read_all(&api, "v1").await);
            change(&cluster, "DELETE", &format!("/v1/collections/{name}"), json!({})).await;
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn backup_never_continues_in_a_new_collection_of_the_same_name() {
    let kind = Kind::VectorNode;
    let (cluster, nodes) = start(kind, &[0]).await;
    let (old, backup) = (create(&cluster, "v1", json!({})).await, cluster.folder().join("backup"));
    kind.write(&nodes[0].api(), "v1", &keys(0..MANY), "old").await;
    let url = format!("--url {}", nodes[0].addr());
    let command = paused_backup(kind, &backup, &url).await;
    change(&cluster, "DELETE", "/v1/collections/v1", json!({})).await;
    settled(&cluster, &format!("@{old}")).await;
    create(&cluster, "v1", json!({})).await;
    kind.write(&nodes[0].api(), "v1", &keys(0..3), "new").await;
    command.resume();
    ends_with(1, command).await;
    let outdated = row_files(&backup);
    let output = kind.run(0, "backup", &backup, &url).await;
    assert!(output.contains("starts again") && output.contains("3 points in 1 collection"), "{output}");
    assert_eq!(outdated.iter().find(|file| file.exists()), None);
    assert!(!backup.join(format!("{old}.plan.json")).exists() && !backup.join("unfinished.json").exists());
}

#[tokio::test(flavor = "multi_thread")]
async fn backup_leaves_out_a_collection_that_is_dropped_meanwhile() {
    let kind = Kind::VectorNode;
    let (cluster, nodes) = start(kind, &[0]).await;
    let (scratch, backup) = (create(&cluster, "scratch", json!({})).await, cluster.folder().join("backup"));
    create(&cluster, "docs", json!({"num_shards": 1})).await;
    kind.write(&nodes[0].api(), "scratch", &keys(0..MANY), "old").await;
    kind.write(&nodes[0].api(), "docs", &prefixed("d"), "old").await;
    let command = paused_backup(kind, &backup, &format!("--url {}", nodes[0].addr())).await;
    change(&cluster, "DELETE", "/v1/collections/scratch", json!({})).await;
    settled(&cluster, &format!("@{scratch}")).await;
    command.resume();
    let output = ends_with(0, command).await;
    assert!(output.contains("scratch is left out"), "{output}");
    assert!(row_files(&backup.join(scratch.to_string())).is_empty());
    let output = kind.run(0, "backups verify", &backup, "").await;
    assert!(output.contains(&format!("is intact: {SAMPLE} points")), "{output}");
}
