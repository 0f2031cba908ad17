//! Backups of a partitioned collection, and the restore of one tenant.

use std::collections::BTreeMap;
use std::path::PathBuf;

use serde_json::json;

use super::{MANY, list, row_files, shard, start, url_of};
use crate::cluster::collections::{create, point_alias, settled, split};
use crate::support::kind::{Kind, keys};
use crate::support::{Api, ControlCluster, DEADLINE, wait_for};

const KIND: Kind = Kind::VectorNode;

/// A cluster with a backup of the partitioned collection `v1`, and of `plain`.
struct Fixture {
    cluster: ControlCluster,
    api: Api,
    backup: PathBuf,
    /// The rows of `v1` in the backup.
    saved: BTreeMap<String, String>,
}

/// Of 4 shards, the first has `acme` and `é`, the second `acme2`, and the last `globex`.
fn keys_of(tenant: &str) -> Vec<String> {
    let count = if tenant == "acme" { 1_000 } else { 9 };
    keys(0..count).into_iter().chain([String::new()]).map(|rest| format!("{tenant}/{rest}")).collect()
}

impl Fixture {
    async fn restore(&self, code: i32, options: &str, expected: &str) {
        let output =
            KIND.run(code, "restore", &self.backup, &format!("{} {options}", url_of(&self.cluster))).await;
        assert!(output.contains(expected), "{options}: {output}");
    }

    async fn restores_into_any_shape(&self) {
        self.restore(0, "--collection v1 --as copy", "complete: 1031 points").await;
        assert_eq!(settled(&self.cluster, "copy").await["partition_separator"], "/");
        self.restore(0, "--partition acme --as acme", "was spread starts in one shard of acme").await;
        create(&self.cluster, "flat", json!({"num_shards": 1})).await;
        self.restore(1, "--partition acme --as flat", "flat has no partitions").await;
        self.restore(0, "--collection v1 --as flat", "partition_separator is null").await;
        for name in ["copy", "flat"] {
            assert_eq!(KIND.read_all(&self.api, name).await, self.saved, "{name}");
        }
        create(&self.cluster, "colon", json!({"num_shards": 1, "partition_separator": ":"})).await;
        self.restore(1, "--collection v1 --as colon", "has the partition separator `:`").await;
        self.restore(0, "--collection plain --as colon", "complete: 1 point").await;
        self.restore(1, "--collection plain --as copy --missing", "nothing was written").await;
    }

    async fn restores_one_tenant_beside_others(&self) {
        // A tenant in the same shard, and one with a similar name, have changed since the backup.
        KIND.write(&self.api, "v1", &["é/".to_owned(), "é/added".to_owned()], "new").await;
        KIND.delete(&self.api, "v1", &[keys_of("acme2"), vec!["é/v00001".to_owned()]].concat()).await;
        let mut expected = KIND.read_all(&self.api, "v1").await;
        KIND.delete(&self.api, "v1", &keys_of("acme")).await;
        self.restore(0, "--partition acme", "complete: 1001 points").await;
        assert_eq!(KIND.read_all(&self.api, "v1").await, expected);

        KIND.write(&self.api, "v1", &["acme/added".to_owned()], "new").await;
        self.restore(1, "--partition acme", "\"acme/added\"").await;
        KIND.delete(&self.api, "v1", &["acme/added".to_owned()]).await;
        self.restore(0, "--partition é --collection docs --missing", "brought back 1 point").await;
        expected.insert("é/v00001".to_owned(), self.saved["é/v00001"].clone());
        assert_eq!(KIND.read_all(&self.api, "v1").await, expected);
    }

    async fn reads_only_the_tenants_files(&self) {
        for file in row_files(&self.backup) {
            if !String::from_utf8_lossy(&std::fs::read(&file).unwrap()).contains("globex/") {
                std::fs::remove_file(file).unwrap();
            }
        }
        self.restore(0, "--partition globex --as globex", "complete: 10 points").await;
        let mut expected = self.saved.clone();
        expected.retain(|key, _| key.starts_with("globex/"));
        assert_eq!(KIND.read_all(&self.api, "globex").await, expected);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn partitioned_backup_restores_all_tenants_or_one() {
    let (cluster, nodes) = start(KIND, &[0]).await;
    let (api, backup) = (nodes[0].api(), cluster.folder().join("backup"));
    let id = create(&cluster, "v1", json!({"num_shards": 4, "partition_separator": "/"})).await;
    KIND.write(&api, "v1", &["acme", "é", "acme2", "globex"].map(keys_of).concat(), "old").await;
    create(&cluster, "plain", json!({"num_shards": 1})).await;
    KIND.write(&api, "plain", &["a:1".to_owned()], "old").await;
    point_alias(&cluster, None, "v1").await;
    // The heartbeat with this count also reports that `acme` dominates the shard.
    wait_for("the shard's size", DEADLINE, async || {
        let shard = shard(&cluster, id).await;
        if shard["vectors"] == 1_011 { Ok(()) } else { Err(shard.to_string()) }
    })
    .await;
    split(&cluster, "v1", id).await;
    KIND.run(0, "backup", &backup, &format!("{} --parallel 5", url_of(&cluster))).await;
    let plan = std::fs::read_to_string(backup.join(format!("{id}.plan.json"))).unwrap();
    assert_eq!(plan.matches(r#""spread":"bb189bfb846fec0c""#).count(), 2, "{plan}");

    let fixture = Fixture { saved: KIND.read_all(&api, "v1").await, cluster, api, backup };
    fixture.restore(1, "--partition acm", "has no point of the partition \"acm\"").await;
    fixture.restore(2, "--partition acme --collection plain", "has no partitions").await;
    // Through a control node, and an alias.
    for (code, collection) in [(0, "docs"), (2, "plain")] {
        let options = format!("{} --collection {collection} --partition globex", url_of(&fixture.cluster));
        KIND.run(code, "export", &fixture.backup.with_extension("jsonl"), &options).await;
    }
    fixture.restores_into_any_shape().await;
    fixture.restores_one_tenant_beside_others().await;
    fixture.reads_only_the_tenants_files().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn restore_of_a_tenant_compares_only_that_tenants_counts() {
    let (cluster, nodes) = start(KIND, &[0]).await;
    let (api, series, url) = (nodes[0].api(), cluster.folder().join("series"), url_of(&cluster));
    let rows =
        |tenant: &str, count| Vec::from_iter(keys(0..count).iter().map(|key| format!("{tenant}/{key}")));
    let restore =
        async |code, options: &str| KIND.run(code, "restore", &series, &format!("{url} {options}")).await;
    let id = create(&cluster, "v1", json!({"num_shards": 1, "partition_separator": "/"})).await;
    KIND.write(&api, "v1", &[rows("a", 100), rows("b", 10), rows("c", MANY)].concat(), "old").await;
    KIND.run(0, "backup", &series, &format!("{url} --keep 7")).await;
    let whole = list(KIND, &series).await[0]["id"].as_str().unwrap().to_owned();

    // The collection hardly shrinks.
    KIND.delete(&api, "v1", &rows("a", 90)).await;
    KIND.run(0, "backup", &series, &format!("{url} --keep 7")).await;
    let warning = format!("has 100 points of the partition instead of 10: `--backup {whole}`");
    for (code, options) in [(1, ""), (0, "--missing"), (0, "--as copy")] {
        let output = restore(code, &format!("--partition a {options}")).await;
        assert!(output.contains(&warning), "{output}");
    }

    // The collection shrinks, but not `b`.
    KIND.delete(&api, "v1", &rows("c", 6_000)).await;
    KIND.delete(&api, "v1", &rows("a", 100)).await;
    KIND.run(0, "backup", &series, &format!("{url} --keep 7 --collection v1")).await;
    assert!(!restore(0, "--collection v1 --partition b").await.contains("--backup"));
    assert!(restore(1, "--collection v1 --partition a").await.contains(&whole));
    assert!(restore(1, "--collection v1 --partition c").await.contains(&format!("has {MANY} points")));

    for file in row_files(&series.join(&whole).join(id.to_string())) {
        std::fs::remove_file(file).unwrap();
    }
    let output = restore(0, "--collection v1 --partition b").await;
    assert!(output.contains(&format!("cannot tell whether the backup {whole}")), "{output}");

    // Neither a pinned restore reads that backup, nor one that has found the peak among the newer ones.
    KIND.run(0, "backup", &series, &format!("{url} --keep 7 --collection v1")).await;
    let newest = list(KIND, &series).await[3]["id"].as_str().unwrap().to_owned();
    let output = restore(0, &format!("--collection v1 --partition b --backup {newest}")).await;
    assert!(!output.contains("cannot tell"), "{output}");
    KIND.delete(&api, "v1", &rows("b", 5)).await;
    KIND.run(0, "backup", &series, &format!("{url} --keep 7 --collection v1")).await;
    let output = restore(1, "--collection v1 --partition b").await;
    assert!(output.contains(&newest) && !output.contains("cannot tell"), "{output}");
}
