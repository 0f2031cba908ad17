//! This build's sidecar serves beside the released sidecar. Both run the release's `sums.py` (`stored_sidecar.rs`).

use std::ops::Range;
use std::path::Path;

use serde_json::{Value, json};

use crate::support::ports::PortPair;
use crate::support::process::{Process, program};
use crate::support::{Api, ControlCluster, DEADLINE, Options, wait_for};
use crate::upgrade::splits::split;
use crate::upgrade::stored::Stored;

pub(super) fn spawn_sidecar(binary: &Path, flags: &str, dir: &Path, sums: &Path) -> Process {
    let last = ["--data-dir", dir.to_str().unwrap(), "--", "python3", sums.to_str().unwrap()];
    let arguments = ["store", "--layout", "sums"].into_iter().chain(flags.split(' ')).chain(last);
    Process::spawn(
        "sidecar",
        binary,
        &Vec::from_iter(arguments.map(str::to_owned)),
        &dir.with_extension("log"),
    )
}

/// Repeats a request until it succeeds, since the node may still be starting.
pub(super) async fn post(node: &PortPair, path: &str, body: Value) -> Value {
    wait_for(path, DEADLINE, async || Api::new(&node.addr()).post_as(path, &body).await).await
}

/// Returns the rows in key order.
pub(super) fn rows(numbers: Range<u64>) -> Value {
    let mut numbers = Vec::from_iter(numbers);
    numbers.sort_by_key(u64::to_string);
    numbers.into_iter().map(|n| json!({"key": format!("k{n}"), "value": n})).collect()
}

/// Requires both the sidecar and its program to have exactly the first `count` rows.
pub(super) async fn assert_rows(node: &PortPair, count: u64) {
    assert_eq!(post(node, "/v1/scroll", json!({"limit": 1_000})).await["rows"], rows(0..count));
    let response = post(node, "/v1/query", json!({"query": {}})).await;
    let sums = response["results"].as_array().unwrap().iter().map(|sum| sum.as_u64().unwrap());
    assert_eq!(sums.sum::<u64>(), (0..count).sum::<u64>());
}

#[tokio::test(flavor = "multi_thread")]
async fn released_and_current_sidecars_replicate_split_and_replace_each_other() {
    let Some(release) = super::last_release() else { return };
    let options = Options { count: 1, ..Options::default() }.shards(2);
    let mut cluster = ControlCluster::prepare(options.flags(&["--replication-factor", "2"]));
    // A node can go back only while the cluster has the release's command version.
    cluster.spawn_program(&release.join("ruvector-cluster"), 0, &[]);
    cluster.wait_for_leader().await;
    let released = release.join("ruvector-sidecar");
    let current = program("ruvector-sidecar");
    let ports = [PortPair::reserve(), PortPair::reserve()];
    let stored = Stored::unpack(&release, "stored-collections");
    let sums = stored.path("sidecar/sums.py");
    let spawn = |node: usize, binary: &Path| {
        let flags =
            format!("--node-id d{node} --listen {} --coordinators {}", ports[node].addr(), cluster.addrs());
        spawn_sidecar(binary, &flags, &cluster.folder().join(format!("d{node}")), &sums)
    };
    let mut nodes = [spawn(0, &released), spawn(1, &current)];
    cluster.wait_for_healthy(2).await;
    post(&ports[0], "/v1/rows", json!({"rows": rows(0..20)})).await;
    post(&ports[1], "/v1/rows", json!({"rows": rows(20..40)})).await;
    split(&cluster.any(), 0).await;

    // Each build serves alone, and then brings the other up to date. Then one node is upgraded, and one downgraded.
    let mut count = 40;
    for (node, binary) in [(0, &released), (1, &current), (0, &current), (1, &released)] {
        cluster.wait_for_healthy(2).await;
        nodes[node].stop(DEADLINE).await;
        post(&ports[1 - node], "/v1/rows", json!({"rows": rows(count..count + 20)})).await;
        count += 20;
        assert_rows(&ports[1 - node], count).await;
        nodes[node] = spawn(node, binary);
        assert_rows(&ports[node], count).await;
    }
    cluster.wait_for_healthy(2).await;
    nodes[0].stop(DEADLINE).await;
    assert_rows(&ports[1], count).await;
}
