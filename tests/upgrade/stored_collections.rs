//! This build reads the collections that a release stored, and restores their backup.
//!
//! The archive `stored-collections` has `control` (node c1) and `data` (node d1, with the label `disk=nvme`) after a
//! SIGKILL. They hold a collection for each quantization. The one with the alias `docs` has split, and requires the
//! label. `backup` is their `vector-node backup`. `expected.json` has a search, and for each name the points and the
//! hits. `stored_sidecar.rs` describes the rest.

use serde_json::{Value, json};

use crate::support::kind::Kind;
use crate::support::process::Process;
use crate::support::{Api, DEADLINE, wait_for};
use crate::upgrade::splits::split;
use crate::upgrade::stored::Stored;

/// Returns a copy of each release's archive.
pub(super) fn archives() -> impl Iterator<Item = Stored> {
    let releases = super::stored_releases().filter(|release| super::has_collections(release));
    releases.map(|release| Stored::unpack(&release, "stored-collections"))
}

fn spawn_data_node(stored: &Stored, dir: &str) -> Process {
    stored.spawn("vector-node", &format!("{} --label disk=nvme", stored.data_flags()), dir)
}

/// Requires each collection to be as the backup's manifest describes it, apart from the fields in `except`.
async fn assert_definitions(stored: &Stored, except: &[&str]) {
    let read = |name: &str| -> Value {
        serde_json::from_slice(&std::fs::read(stored.path("backup").join(name)).unwrap()).unwrap()
    };
    let manifest = read("backup.json");
    let collections = manifest["backup"]["collections"].as_array().unwrap();
    assert!(!collections.is_empty());
    for listed in collections {
        // From format 2 on, each collection's plan has its description.
        let saved = match manifest["format"].as_u64() {
            Some(1) => listed.clone(),
            _ => read(&format!("{}.plan.json", listed["id"]))["backup"]["saved"].take(),
        };
        let path = format!("/v1/collections/{}", saved["collection"]["name"].as_str().unwrap());
        let found = stored.get(&stored.control, &path).await;
        assert_eq!(found["shards"], saved["shards"], "{path}");
        let fields = saved["collection"].as_object().unwrap();
        for (field, value) in fields.iter().filter(|(field, _)| !except.contains(&field.as_str())) {
            assert_eq!(&found[field], value, "`{field}` of {path}");
        }
    }
}

/// Requires exactly the expected points and hits, under each name and alias.
async fn assert_points(stored: &Stored) {
    let (api, collections) =
        (Api::new(&stored.data.addr()), stored.expected["collections"].as_object().unwrap());
    assert!(collections.contains_key("docs"));
    for (name, expected) in collections {
        let post = async |route: &str, body: &Value| -> Value {
            let path = format!("/v1/collections/{name}/{route}");
            wait_for(&path, DEADLINE, async || api.post_as(&path, body).await).await
        };
        assert_eq!(post("scroll", &json!({"limit": 1_000})).await["points"], expected["points"], "{name}");
        // A scroll reads all shards, so only a get shows that a point is in the right one.
        for point in expected["points"].as_array().unwrap().iter().step_by(10) {
            let path = format!("/v1/collections/{name}/vectors/{}", point["id"].as_str().unwrap());
            assert_eq!(&stored.get(&stored.data, &path).await, point);
        }
        let found = post("search", &stored.expected["search"]).await;
        let hits: Value = found["results"].as_array().unwrap().iter().map(|hit| hit["id"].clone()).collect();
        assert_eq!(hits, expected["hits"], "{name}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn collections_of_each_release_open_and_split_again() {
    for stored in archives() {
        let control = stored.spawn_control_node("control");
        // The data node is not running yet, so these come from the control node's files.
        assert_definitions(&stored, &[]).await;
        assert_eq!(stored.get(&stored.control, "/v1/nodes/d1").await["labels"], json!({"disk": "nvme"}));
        let data = spawn_data_node(&stored, "data");
        assert_points(&stored).await;

        let shards = stored.get(&stored.control, "/v1/shards?collection=docs").await;
        split(&Api::new(&stored.control.addr()), shards["shards"][0]["into"][0].as_u64().unwrap()).await;
        assert_points(&stored).await;

        data.kill();
        control.kill();
        let _nodes = (stored.spawn_control_node("control"), spawn_data_node(&stored, "data"));
        assert_points(&stored).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn backup_of_collections_of_each_release_is_restored_into_a_new_cluster() {
    for stored in archives() {
        let flags = format!("server --node-id c1 --listen {} --replication-factor 1", stored.control.addr());
        let _control = stored.spawn("ruvector-cluster", &flags, "new-control");
        let _data = spawn_data_node(&stored, "new-data");
        stored.get(&stored.data, "/readyz").await;
        let (kind, backup) = (Kind::VectorNode, stored.path("backup"));
        kind.run(0, "backups list", &backup, "").await;
        kind.run(0, "backups verify", &backup, "").await;
        kind.run(0, "restore", &backup, &format!("--url {}", stored.data.addr())).await;
        // A restored collection begins with as many shards as the saved one had after its splits.
        assert_definitions(&stored, &["id", "num_shards", "created", "revision"]).await;
        assert_points(&stored).await;
    }
}
