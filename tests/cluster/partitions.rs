//! Partitioned collections: a dominant tenant is spread, its cut survives restores, and one tenant is deleted and restored.

use std::collections::BTreeMap;
use std::ops::Range;
use std::path::Path;

use ruvector_cluster_protocol::hashing::hash_of_key;
use ruvector_cluster_protocol::wire::ClusterView;
use serde_json::{Value, json};
use tokio::process::Command;

use super::collections::{change, create, settled};
use super::restored::{back_up, lose_and_restore};
use super::vector_backups::{start, url_of};
use crate::support::kind::{Kind, keys, post};
use crate::support::process::program;
use crate::support::{Api, ControlCluster, DEADLINE, wait_for};

const DOMINANT: &str = "acme";
/// Enough to be spread, but only once.
const DOMINANT_KEYS: usize = 1_050;
/// The neighbours of the dominant tenant in key order: `.` precedes the separator, and `0` follows it.
const SMALL: [&str; 5] = ["acm", "acme.", "acme0", "acmé", "b"];

/// The JSON of each row by its key.
type Rows = BTreeMap<String, String>;

fn keys_of(tenant: &str, numbers: Range<usize>) -> Vec<String> {
    keys(numbers).iter().map(|key| format!("{tenant}/{key}")).collect()
}

fn rows_of(tenant: &str, rows: &Rows) -> Rows {
    rows.clone().into_iter().filter(|(key, _)| key.starts_with(&format!("{tenant}/"))).collect()
}

fn dominant_hash() -> String {
    format!("{:016x}", hash_of_key(DOMINANT))
}

async fn get(cluster: &ControlCluster, path: &str) -> Value {
    wait_for(path, DEADLINE, async || cluster.any().get_as(path).await).await
}

/// Creates and fills `docs` with one shard. Returns its id and its rows.
async fn fill(kind: Kind, cluster: &ControlCluster, node: &Api, copies: usize) -> (u64, Rows) {
    let fields = json!({"partition_separator": "/", "num_shards": 1, "replication_factor": copies});
    let id = create(cluster, "docs", fields).await;
    let mut all = keys_of(DOMINANT, 0..DOMINANT_KEYS);
    all.extend(SMALL.iter().flat_map(|tenant| keys_of(tenant, 0..8)));
    kind.write(node, "docs", &all, "old").await;
    // A split decides by the primary's last report.
    wait_for("the shard's size", DEADLINE, async || {
        let shard = get(cluster, &format!("/v1/shards/{id}")).await;
        if shard["vectors"] == all.len() { Ok(()) } else { Err(shard) }
    })
    .await;
    let rows = kind.read_all(node, "docs").await;
    assert_eq!(rows.len(), all.len());
    (id, rows)
}

async fn lower_split_limit(cluster: &ControlCluster) {
    change(cluster, "PATCH", "/v1/collections/docs", json!({"split_bytes": 1_000, "split_interval_ms": 0}))
        .await;
}

/// Waits for the only cut of `docs`, which must spread the dominant tenant. Returns the new shard.
async fn wait_for_spread(cluster: &ControlCluster) -> u64 {
    let cuts = wait_for("the cut", DEADLINE, async || {
        let map = get(cluster, "/v1/map").await;
        let cuts = map["partitioned"][0]["split_off"].as_array().filter(|cuts| !cuts.is_empty()).cloned();
        cuts.ok_or(map)
    })
    .await;
    assert_eq!((cuts.len(), &cuts[0]["spread"]), (1, &json!(dominant_hash())), "{cuts:?}");
    cuts[0]["id"].as_u64().unwrap()
}

/// Waits until `shards explain` names the dominant tenant by its hash, and gives the `reason`.
async fn wait_for_explanation(cluster: &ControlCluster, shard: u64, reason: &str) {
    wait_for("the explanation", DEADLINE, async || {
        let mut command = Command::new(program("ruvector-cluster"));
        command.args(["shards", "explain", &shard.to_string(), "--url", &cluster.addr(0)]);
        let output = String::from_utf8(command.output().await.unwrap().stdout).unwrap();
        let text = Vec::from_iter(output.split_whitespace()).join(" ");
        let is_complete = text.contains(&dominant_hash()) && text.contains(reason);
        if is_complete { Ok(()) } else { Err(output) }
    })
    .await;
}

/// Requires each tenant's requests to reach exactly its own points, and only its own shards.
async fn assert_tenants(cluster: &ControlCluster, node: &Api, rows: &Rows) {
    let ids = |points: &Value| -> Vec<String> {
        points.as_array().unwrap().iter().map(|point| point["id"].as_str().unwrap().to_owned()).collect()
    };
    for (tenant, shards) in SMALL.map(|tenant| (tenant, 1_usize)).into_iter().chain([(DOMINANT, 2)]) {
        let own = Vec::from_iter(rows_of(tenant, rows).into_keys());
        let route = get(cluster, &format!("/v1/route?collection=docs&partition={tenant}")).await;
        assert_eq!(route["shards"].as_array().unwrap().len(), shards, "{route}");
        let page =
            post(node, "docs", "scroll", &json!({"partition": tenant, "limit": 2_000, "with": []})).await;
        assert_eq!(ids(&page["points"]), own);
        assert_eq!(post(node, "docs", "count", &json!({ "partition": tenant })).await["count"], own.len());

        // The distance from the origin grows with a tenant's keys.
        let nearest = &own[..own.len().min(30)];
        assert_eq!(post(node, "docs", "get", &json!({ "ids": nearest })).await["missing"], json!([]));
        wait_for("a search by the current map", DEADLINE, async || {
            let found =
                post(node, "docs", "search", &json!({"partition": tenant, "vector": [0, 0, 0, 0], "k": 30}))
                    .await;
            assert_eq!(ids(&found["results"]), nearest);
            if found["shards_searched"] == shards { Ok(()) } else { Err(found) }
        })
        .await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn dominant_tenant_is_spread_by_itself_and_stays_so_after_restores_of_the_control_nodes() {
    let (mut cluster, mut nodes) = start(Kind::VectorNode, &[0, 0]).await;
    let [before_cut, before_collection] =
        ["before-cut", "before-collection"].map(|name| cluster.folder().join(name));
    let original: ClusterView = serde_json::from_value(get(&cluster, "/v1/cluster").await).unwrap();
    back_up(&cluster.any(), &before_collection).await;
    let (id, rows) = fill(Kind::VectorNode, &cluster, &nodes[0].api(), 2).await;
    back_up(&cluster.any(), &before_cut).await;

    nodes[0].process().arm("hold.split.advance");
    lower_split_limit(&cluster).await;
    wait_for_explanation(&cluster, id, "spreads the partition").await;
    nodes[0].process().disarm("hold.split.advance");
    let half = wait_for_spread(&cluster).await;
    wait_for_explanation(&cluster, half, "was spread for having over half").await;
    assert_tenants(&cluster, &nodes[0].api(), &rows).await;

    for (turn, backup) in [before_cut, before_collection].iter().enumerate() {
        lose_and_restore(&mut cluster, backup, &original);
        // In the second turn, the separator and the cut can come only from the data nodes' files.
        for node in nodes.iter_mut().filter(|_| turn == 1) {
            node.kill();
            node.spawn();
        }
        cluster.spawn(0);
        let resume = async || cluster.any().post_as::<Value>("/v1/cluster/resume", &json!({})).await;
        wait_for("the resume", DEADLINE, resume).await;
        cluster.wait_for_healthy(2).await;
        assert_eq!(wait_for_spread(&cluster).await, half);
        // These replace equal points. In the wrong shard, they would be counted twice.
        Kind::VectorNode.write(&nodes[turn].api(), "docs", &keys_of(DOMINANT, 0..30), "old").await;
        assert_tenants(&cluster, &nodes[1 - turn].api(), &rows).await;
    }
    let recorded = format!("{} {}", get(&cluster, "/v1/events").await, cluster.process(0).log());
    assert!(!recorded.contains(DOMINANT), "the control node has recorded a tenant's name: {recorded}");
}

async fn assert_rows(kind: Kind, node: &Api, collection: &str, expected: &Rows) {
    let found = kind.read_all(node, collection).await;
    assert_eq!(expected.iter().find(|(key, row)| found.get(*key) != Some(row)), None, "missing or changed");
    assert_eq!(found.keys().find(|key| !expected.contains_key(*key)), None, "unexpected");
    assert_eq!(kind.count(node, collection).await, expected.len());
}

async fn assert_export(file: &Path, options: &str, expected: Rows) {
    Kind::VectorNode.run(0, "export", file, options).await;
    let text = std::fs::read_to_string(file).unwrap();
    let parse = |line: &str| serde_json::from_str::<Value>(line).unwrap();
    assert!(text.lines().map(parse).eq(expected.values().map(|row| parse(row))), "{text}");
}

async fn delete_and_restore_one_tenant(kind: Kind) {
    let (cluster, nodes) = start(kind, &[0]).await;
    let (node, backup) = (nodes[0].api(), cluster.folder().join("backup"));
    let options = |more: &str| format!("{} --collection docs {more}", url_of(&cluster));
    let (_, saved) = fill(kind, &cluster, &node, 1).await;
    lower_split_limit(&cluster).await;
    wait_for_spread(&cluster).await;
    kind.run(0, "backup", &backup, &options("")).await;
    if kind == Kind::VectorNode {
        for tenant in [DOMINANT, "acmé"] {
            let (file, options) =
                (cluster.folder().join("export.jsonl"), options(&format!("--partition {tenant}")));
            assert_export(&file, &options, rows_of(tenant, &saved)).await;
        }
    }

    // The neighbours change after the backup. No restore of another tenant may undo that.
    for tenant in SMALL {
        kind.write(&node, "docs", &keys_of(tenant, 0..2), "new").await;
        kind.delete(&node, "docs", &keys_of(tenant, 2..4)).await;
    }
    let mut expected = kind.read_all(&node, "docs").await;
    post(&node, "docs", "delete", &json!({ "partition": DOMINANT })).await;
    expected.retain(|key, _| !key.starts_with("acme/"));
    assert_rows(kind, &node, "docs", &expected).await;

    kind.run(0, "restore", &backup, &options("--partition acme")).await;
    expected.extend(rows_of(DOMINANT, &saved));
    assert_rows(kind, &node, "docs", &expected).await;

    // A tenant that has rows needs `--missing`, which keeps them.
    let refusal = kind.run(1, "restore", &backup, &options("--partition acm")).await;
    assert!(refusal.contains("--missing"), "{refusal}");
    kind.run(0, "restore", &backup, &options("--partition acm --missing")).await;
    expected.extend(keys_of("acm", 2..4).into_iter().map(|key| (key.clone(), saved[&key].clone())));
    assert_rows(kind, &node, "docs", &expected).await;

    kind.run(0, "restore", &backup, &options("--partition acmé --as copy")).await;
    assert_eq!(settled(&cluster, "copy").await["partition_separator"], "/");
    assert_rows(kind, &node, "copy", &rows_of("acmé", &saved)).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn one_tenant_is_exported_deleted_and_restored_without_its_neighbours() {
    delete_and_restore_one_tenant(Kind::VectorNode).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn one_tenant_of_a_sidecar_is_deleted_and_restored_without_its_neighbours() {
    let Some(kind) = Kind::sidecar() else { return };
    delete_and_restore_one_tenant(kind).await;
}
