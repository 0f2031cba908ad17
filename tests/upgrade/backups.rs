//! This build's backup commands work before and during an upgrade, and a release's work after it.

use std::path::Path;

use serde_json::Value;
use tokio::process::Command;

use crate::support::kind::{Kind, keys};
use crate::support::process::program;
use crate::support::{ControlCluster, DEADLINE, DataNode, Options, wait_for};

async fn back_up_at_each_step_of_an_upgrade(kind: Kind, release: &Path) {
    // Each shard has one copy, so a released node stays a primary until its own upgrade.
    let options = Options { count: 1, ..Options::default() }.shards(4);
    let mut cluster = ControlCluster::prepare(options.flags(&["--replication-factor", "1"]));
    cluster.spawn_program(&release.join("ruvector-cluster"), 0, &[]);
    cluster.wait_for_leader().await;
    let mut nodes = ["d0", "d1"].map(|name| DataNode::prepare(&cluster, name));
    nodes.iter_mut().for_each(|node| node.spawn_program(&release.join(kind.binary()), &[]));
    cluster.wait_for_healthy(2).await;
    let request = serde_json::json!({"name": "docs", "num_shards": 4, "config": {"dimensions": 4}});
    cluster.any().post_as::<serde_json::Value>("/v1/collections", &request).await.unwrap();
    let (api, options) = (nodes[1].api(), format!("--url {} --collection docs", nodes[1].addr()));
    kind.write(&api, "docs", &keys(0..200), "old").await;
    let (rows, folder) = (kind.read_all(&api, "docs").await, cluster.folder().to_owned());

    for (step, node) in nodes.iter_mut().enumerate() {
        let backup = folder.join(format!("backup-{step}"));
        kind.run(0, "backup", &backup, &options).await;
        kind.run(0, "restore", &backup, &format!("{options} --as copy-{step}")).await;
        assert_eq!(kind.read_all(&api, &format!("copy-{step}")).await, rows);
        let (copy, missing) = (format!("copy-{step}"), format!("{options} --as copy-{step} --missing"));
        kind.delete(&api, &copy, &keys(0..50)).await;
        kind.run(0, "restore", &backup, &missing).await;
        assert_eq!(kind.read_all(&api, &copy).await, rows);
        kind.delete(&api, &copy, &keys(0..50)).await;
        assert_eq!(kind.count(&api, &copy).await, 150);

        if step == 0 {
            cluster.kill(0);
            cluster.spawn(0);
        }
        node.kill();
        node.spawn_program(&program(kind.binary()), &[]);
        assert_eq!(kind.read_all(&node.api(), "docs").await, rows);
        cluster.wait_for_healthy(2).await;
    }
    kind.run(0, "restore", &folder.join("backup-0"), &format!("{options} --as copy-0 --missing")).await;
    assert_eq!(kind.read_all(&api, "copy-0").await, rows);

    if kind == Kind::VectorNode {
        let mut released = Command::new(release.join("vector-node"));
        let output = released
            .arg("backup")
            .arg(folder.join("released"))
            .args(options.split(' '))
            .output()
            .await
            .unwrap();
        assert!(output.status.success(), "{output:?}");
        kind.run(0, "restore", &folder.join("released"), &format!("{options} --as copy-1 --missing")).await;
        assert_eq!(kind.read_all(&api, "copy-1").await, rows);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn backup_and_restore_work_on_released_and_mixed_clusters() {
    let Some(release) = super::last_release() else { return };
    for kind in Kind::both() {
        back_up_at_each_step_of_an_upgrade(kind, &release).await;
    }
}

/// Returns the `--backup` option for the oldest backup of a series.
async fn oldest_backup(kind: Kind, series: &Path) -> String {
    let listed: Value = serde_json::from_str(&kind.run(0, "backups list", series, "--json").await).unwrap();
    format!("--backup {}", listed["backups"][0]["id"].as_str().unwrap())
}

/// The control nodes can't record a restore yet, so the machine that runs it does.
#[tokio::test(flavor = "multi_thread")]
async fn before_the_upgrade_a_repeated_restore_never_takes_a_backup_of_its_own_part_for_the_whole() {
    const ROWS: usize = 12_000;
    let kind = Kind::VectorNode;
    let Some(release) = super::last_release() else { return };
    let options = Options { count: 1, ..Options::default() }.shards(1);
    let mut cluster = ControlCluster::prepare(options.flags(&["--replication-factor", "1"]));
    cluster.spawn_program(&release.join("ruvector-cluster"), 0, &[]);
    cluster.wait_for_leader().await;
    let node = DataNode::start_for(4, &cluster, "d0");
    cluster.wait_for_healthy(1).await;
    let api = node.api();
    let series = cluster.folder().join("series");
    let url = format!("--url {}", node.addr());
    kind.write(&api, "default", &keys(0..ROWS), "old").await;
    kind.run(0, "backup", &series, &format!("{url} --keep 7")).await;
    let pin = oldest_backup(kind, &series).await;
    kind.delete(&api, "default", &keys(0..ROWS / 2)).await;
    kind.delete(&api, "default", &keys(ROWS / 2..ROWS)).await;
    let command = kind.spawn("restore", &series, &format!("{url} --parallel 1 --max-rate 150kB"));
    wait_for("the first restored rows", DEADLINE * 2, async || {
        if kind.count(&api, "default").await > 0 { Ok(()) } else { Err(command.log()) }
    })
    .await;
    command.kill();
    // However far the restore has come, the collection now lacks too little for a large loss.
    kind.write(&api, "default", &keys(0..ROWS), "old").await;
    kind.delete(&api, "default", &keys(ROWS - 10..ROWS)).await;
    kind.run(0, "backup", &series, &format!("{url} --keep 7")).await;

    for options in ["", "--missing", "--as copy"] {
        let output = kind.run(1, "restore", &series, &format!("{url} {options}")).await;
        assert!(output.contains(&format!("resume it with `{pin}`")), "{options}: {output}");
    }
    kind.run(0, "restore", &series, &format!("{url} {pin}")).await;
    assert_eq!(kind.count(&api, "default").await, ROWS);

    // The same state after ordinary deletes is no obstacle.
    kind.delete(&api, "default", &keys(ROWS - 10..ROWS)).await;
    let output = kind.run(0, "restore", &series, &url).await;
    assert!(output.contains(&format!("an earlier backup has {ROWS} points")), "{output}");

    // The release reads this build's backups.
    let mut released = Command::new(release.join("vector-node"));
    released.arg("restore").arg(&series).args(format!("{url} {pin} --as copy").split(' '));
    let output = released.output().await.unwrap();
    assert!(output.status.success(), "{output:?}");
    assert_eq!(kind.count(&api, "copy").await, ROWS);
}
