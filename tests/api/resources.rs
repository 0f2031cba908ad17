//! A heartbeat reports memory and disk, and `GET /v1/resources`, the node's record and the command line show them.

use serde_json::{Value, json};

use crate::api::call;
use crate::support::process::program;
use crate::support::{Api, ControlCluster, DEADLINE, Options, wait_for};

const GIB: u64 = 1 << 30;

async fn get(api: &Api, path: &str) -> Value {
    call(api, "GET", path, None, 200).await.body
}

#[tokio::test(flavor = "multi_thread")]
async fn reported_memory_and_disk_are_shown_with_their_watermarks() {
    let flags = ["--replication-factor", "1", "--failure-timeout", "1h", "--heartbeat-interval", "100ms"];
    let options = Options { count: 1, flags: Vec::new(), ..Options::default() }.shards(1).flags(&flags);
    let cluster = ControlCluster::start_with(options).await;
    let api = &cluster.api(0);
    assert_eq!(get(api, "/v1/resources").await["nodes"], json!([]));

    let register = async |id: &str| {
        let body = json!({"addr": format!("{id}.invalid:1"), "store_id": id});
        call(api, "PUT", &format!("/v1/nodes/{id}"), Some(body), 200).await.body
    };
    register("silent").await;
    let joined = register("a").await;
    let beat = json!({
        "incarnation": joined["incarnation"], "installed_revision": joined["revision"], "shards": [],
        "disk_total_bytes": 100 * GIB, "disk_free_bytes": 80 * GIB,
        "memory": {"total_bytes": 10 * GIB, "available_bytes": 6 * GIB, "holds_copies": true},
    });
    call(api, "POST", "/v1/nodes/a/heartbeat", Some(beat), 200).await;
    let resources = wait_for("the node's memory", DEADLINE, async || {
        let body = get(api, "/v1/resources").await;
        if body["nodes"][0]["memory"].is_object() { Ok(body) } else { Err(body.to_string()) }
    })
    .await;

    // The only shard is empty, so the plan changes no figure.
    let unchanged = |used: u64, total: u64, limit: u64| {
        let (used, total, limit) = (used * GIB, total * GIB, limit * GIB);
        json!({"used": used, "planned": used, "total": total, "limit": limit})
    };
    assert_eq!(
        resources["nodes"],
        json!([
            {"id": "a", "memory": unchanged(4, 10, 9), "disk": unchanged(20, 100, 90), "load": null},
            {"id": "silent", "memory": null, "disk": null, "load": null},
        ])
    );

    let node = get(api, "/v1/nodes/a").await;
    assert_eq!(node["memory_used_bytes"], 4 * GIB);
    assert_eq!(node["memory_total_bytes"], 10 * GIB);
    assert_eq!(get(api, "/v1/nodes/silent").await.get("memory_used_bytes"), Some(&Value::Null));
    let mut command = std::process::Command::new(program("ruvector-cluster"));
    let output = command.args(["nodes", "list", "--url", &cluster.addrs()]).output().unwrap();
    let table = String::from_utf8(output.stdout).unwrap();
    assert!(table.contains("MEMORY") && table.contains("40% of 10.0 GiB"), "{table}");

    call(api, "GET", "/v1/resources?consistency=stale", None, 400).await;
    call(api, "POST", "/v1/resources", None, 405).await;
}
