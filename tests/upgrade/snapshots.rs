//! Control nodes of this build and of the last release install each other's snapshots, and then compute the same states.
//!
//! A restored cluster has no log before its snapshot, so each node that joins it must install that snapshot.

use std::path::Path;

use serde_json::{Value, json};

use crate::support::kind::ends_with;
use crate::support::process::{Process, program};
use crate::support::{ControlCluster, DEADLINE, Options, wait_for, wait_for_equal_state_hashes};
use crate::upgrade::stored::Stored;

/// A control node's binary, and the flags that keep the release's command version.
struct Build<'a> {
    binary: &'a Path,
    flags: &'a [&'a str],
}

async fn send_snapshot(backup: &Path, sender: &Build<'_>, receiver: &Build<'_>) {
    let mut cluster = ControlCluster::prepare(Options { count: 1, ..Options::default() }.shards(8));
    let mut restore = ["snapshot", "restore", backup.to_str().unwrap()].map(str::to_owned).to_vec();
    restore.extend(cluster.server_flags(0));
    ends_with(0, Process::spawn("restore", sender.binary, &restore, &cluster.folder().join("restore.log")))
        .await;
    cluster.spawn_program(sender.binary, 0, sender.flags);
    cluster.wait_for_leader().await;
    let joined = cluster.add();
    cluster.spawn_program(receiver.binary, joined, receiver.flags);

    let apis = [cluster.api(0), cluster.api(joined)];
    wait_for_equal_state_hashes(&apis).await;
    let mut files = std::fs::read_dir(cluster.data_dir(joined)).unwrap();
    assert!(files.any(|file| file.unwrap().path().extension().is_some_and(|extension| extension == "snap")));

    for (path, change) in [
        ("/v1/nodes/ghost", json!({"labels": {"disk": "nvme"}})),
        ("/v1/settings", json!({"replication_factor": 3, "min_in_sync": 1})),
    ] {
        wait_for(path, DEADLINE, async || {
            apis[0].send("PATCH", path, &[], Some(&change)).await?.ok::<Value>()
        })
        .await;
        wait_for_equal_state_hashes(&apis).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn snapshots_install_in_both_directions_and_state_hashes_stay_equal() {
    let Some(release) = super::last_release() else { return };
    let stored = Stored::unpack(&release, "stored");
    let released = Build { binary: &release.join("ruvector-cluster"), flags: &[] };
    let current = Build { binary: &program("ruvector-cluster"), flags: &["--upgrade", "manual"] };
    send_snapshot(&stored.path("backup.snapshot"), &released, &current).await;
    send_snapshot(&stored.path("backup.snapshot"), &current, &released).await;
}
