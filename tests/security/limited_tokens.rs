//! A token that is limited to one collection gets no id of another from a control node, and can't report its backups.

use ruvector_cluster_security::NodeKind;
use serde_json::{Value, json};

use crate::security::world::{World, api};
use crate::support::{DEADLINE, wait_for};

#[tokio::test(flavor = "multi_thread")]
async fn ids_of_lost_rows_are_shown_only_to_tokens_of_their_collection() {
    let world = World::start(2, 1).await;
    world.run("collections create staff --dimensions 4").await.ok();
    let own = world.create("own", "reader --collections staff").await;
    let other = world.create("other", "reader --collections shop").await;
    let admin = world.control(0, &world.holder("admin"));
    let shard = admin.get_as::<Value>("/v1/collections/staff").await.unwrap()["id"].clone();

    // The test plays a data node that has lost a row.
    let (_key, credentials) = world.join("played").await;
    let node = api(&world.cluster.addr(0), NodeKind::Control, Some(&credentials));
    let registration =
        json!({"addr": "127.0.0.1:1", "store_id": "s", "capacity": 0, "splits": true, "collections": true});
    let joined =
        node.send("PUT", "/v1/nodes/played", &[], Some(&registration)).await.unwrap().ok::<Value>().unwrap();
    let beat = json!({
        "incarnation": joined["incarnation"], "installed_revision": joined["revision"], "splits": {},
        "integrity": {"copies": [{"shard": shard, "found_rows": 1, "lost_rows": 1, "lost_ids": ["contract.pdf"]}]},
    });
    let verification = admin.post_as::<Value>("/v1/verifications", &json!({})).await.unwrap();
    let verification = format!("verifications/{}", verification["id"]);
    for path in
        ["health", "health?collection=staff", "status", "troubles", "events", "collections", &verification]
    {
        let path = format!("/v1/{path}");
        for control in 0..2 {
            wait_for("the id", DEADLINE, async || {
                node.post_as::<Value>("/v1/nodes/played/heartbeat", &beat).await?;
                let seen = world.control(control, &own).get_as::<Value>(&path).await?.to_string();
                if seen.contains("contract.pdf") { Ok(()) } else { Err(format!("{path}: {seen}")) }
            })
            .await;
            let seen = world.control(control, &other).get_as::<Value>(&path).await.unwrap().to_string();
            assert!(seen.contains("lost") && !seen.contains("contract"), "{path}: {seen}");
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn backup_is_reported_only_by_tokens_for_the_collection_or_its_alias() {
    let world = World::start(2, 1).await;
    let alias = json!({"changes": [{"alias": "live", "to": "default"}]});
    world.control(0, &world.holder("admin")).post_as::<Value>("/v1/aliases", &alias).await.unwrap();
    let report = json!({"started_at": "2020-01-02T03:04:05Z"});
    for (name, expected) in [("shop", 403), ("live", 200), ("default", 200)] {
        let token = world.create(name, &format!("reader --collections {name}")).await;
        for control in 0..2 {
            let api = world.control(control, &token);
            let response = wait_for("a decision", DEADLINE, async || {
                let response = api.send("POST", "/v1/collections/@0/backups", &[], Some(&report)).await?;
                if response.status >= 503 { Err(format!("{response:?}")) } else { Ok(response) }
            })
            .await;
            assert_eq!(response.status, expected, "{name}: {response:?}");
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn token_for_an_alias_reads_raw_rows_only_through_it() {
    let world = World::start(1, 1).await;
    world.run("collections create v1 --dimensions 4").await.ok();
    world.run("aliases create docs v1").await.ok();
    let token = world.create("team", "reader --collections docs").await;
    let node = api(&world.nodes[0].addr(), NodeKind::Data, Some(&token));
    let listed: Value =
        wait_for("the pieces", DEADLINE, async || node.get_as("/v1/collections/docs/raw/pieces").await).await;
    let id = &listed["collection_id"];
    for (path, id, expected) in [
        ("docs/raw/states", id, 200),
        ("docs/raw/states", &json!(0), 409),
        ("v1/raw/states", id, 403),
        ("docs/raw/write-missing", id, 403),
    ] {
        let (path, body) = (format!("/v1/collections/{path}"), json!({"collection_id": id, "keys": ["a"]}));
        let response = wait_for("a decision", DEADLINE, async || {
            let response = node.send("POST", &path, &[], Some(&body)).await?;
            if response.status >= 503 { Err(format!("{response:?}")) } else { Ok(response) }
        })
        .await;
        assert_eq!(response.status, expected, "{path}: {response:?}");
    }
}
