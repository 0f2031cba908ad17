//! This build reads the partitioned collection that a release stored, and restores its series of backups.
//!
//! The archive `stored-partitions` has `control` (node c1) and `data` (node d1) after a graceful stop, with the
//! collection `docs`. `backups` is a series of two. `expected.json` has each tenant's count and first 1,000 points, and the
//! number of shards of the tenant `big`, which a split has spread.

use serde_json::json;

use crate::support::Api;
use crate::support::kind::{Kind, post};
use crate::support::process::Process;
use crate::upgrade::splits::split;
use crate::upgrade::stored::Stored;

fn archives() -> impl Iterator<Item = Stored> {
    let releases = super::stored_releases().filter(|release| super::has_partitions(release));
    releases.map(|release| Stored::unpack(&release, "stored-partitions"))
}

fn spawn_data_node(stored: &Stored, dir: &str) -> Process {
    stored.spawn("vector-node", &format!("{} --index-threshold 20", stored.data_flags()), dir)
}

/// Requires each tenant to see exactly its own points.
async fn assert_tenants(stored: &Stored) {
    let (api, tenants) = (Api::new(&stored.data.addr()), stored.expected["tenants"].as_object().unwrap());
    assert!(tenants.contains_key("big"));
    for (tenant, expected) in tenants {
        let counted = post(&api, "docs", "count", &json!({ "partition": tenant })).await;
        assert_eq!(counted["count"], expected["count"], "{tenant}");
        let page = post(&api, "docs", "scroll", &json!({"partition": tenant, "limit": 1_000})).await;
        assert_eq!(page["points"], expected["points"], "{tenant}");
    }
    let total: u64 = tenants.values().map(|tenant| tenant["count"].as_u64().unwrap()).sum();
    assert_eq!(post(&api, "docs", "count", &json!({})).await["count"], total);
}

#[tokio::test(flavor = "multi_thread")]
async fn partitioned_collection_of_each_release_opens_and_splits_again() {
    for stored in archives() {
        let control = stored.spawn_control_node("control");
        let data = spawn_data_node(&stored, "data");
        assert_tenants(&stored).await;
        let route = stored.get(&stored.control, "/v1/route?collection=docs&partition=big").await;
        assert_eq!(route["shards"].as_array().unwrap().len(), stored.expected["shards_of_big"]);

        split(&Api::new(&stored.control.addr()), route["shards"][0]["shard"].as_u64().unwrap()).await;
        assert_tenants(&stored).await;

        data.kill();
        control.kill();
        let _nodes = (stored.spawn_control_node("control"), spawn_data_node(&stored, "data"));
        assert_tenants(&stored).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn series_of_backups_of_each_release_is_restored_into_a_new_cluster() {
    for stored in archives() {
        let flags = format!("server --node-id c1 --listen {} --replication-factor 1", stored.control.addr());
        let _control = stored.spawn("ruvector-cluster", &flags, "new-control");
        let _data = spawn_data_node(&stored, "new-data");
        stored.get(&stored.data, "/readyz").await;
        let (kind, series) = (Kind::VectorNode, stored.path("backups"));
        let listed = kind.run(0, "backups list", &series, "").await;
        for backup in std::fs::read_dir(&series).unwrap() {
            let id = backup.unwrap().file_name().into_string().unwrap();
            assert!(listed.contains(&id), "{listed}");
            kind.run(0, "backups verify", &series, &format!("--backup {id}")).await;
        }
        kind.run(0, "restore", &series, &format!("--url {}", stored.data.addr())).await;
        assert_tenants(&stored).await;
    }
}
