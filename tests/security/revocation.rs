//! A data node misses a revocation, but still reaches the other data nodes.

use ruvector_cluster_security::Credentials;
use serde_json::{Value, json};

use crate::security::world::{World, wait_for_status};
use crate::support::{DEADLINE, wait_for};

/// The index of d2, which holds no copy, and so forwards every request.
const GATEWAY: usize = 1;

async fn status(world: &World, who: &Credentials, path: &str, body: Option<Value>) -> u16 {
    let method = if body.is_some() { "POST" } else { "GET" };
    world.data(GATEWAY, who).send(method, path, &[], body.as_ref()).await.unwrap().status
}

fn point(id: &str) -> Value {
    json!({"points": [{"id": id, "vector": [1, 2, 3, 4]}]})
}

/// Regression: the node forwarded the requests under its own certificate, and the token read and deleted all data.
#[tokio::test(flavor = "multi_thread")]
async fn revoked_token_is_refused_through_a_node_that_missed_the_revocation() {
    let mut world = World::start(1, 1).await;
    world.run("rebalance pause").await.ok();
    world.run("settings set replication_factor=1 --yes").await.ok();
    world.add_data_nodes(1).await;
    let leaked = world.create("leaked", "writer").await;
    let valid = world.create("valid", "writer").await;
    for who in [&leaked, &valid] {
        let api = world.data(GATEWAY, who);
        wait_for("a write", DEADLINE, async || api.post_as::<Value>("/v1/vectors", &point("a")).await).await;
    }

    world.nodes[GATEWAY].process().pause();
    world.run("tokens revoke leaked --timeout 3s").await.fails(3, &["leaked is revoked", "own copies: d2."]);
    wait_for_status(&world.data(0, &leaked), "/v1/stats", 401).await;
    world.cluster.kill(0);
    world.nodes[GATEWAY].process().resume();

    assert_eq!(status(&world, &leaked, "/v1/stats", None).await, 200, "d2 doesn't know");
    for (path, body) in [
        ("/v1/vectors/a", None),
        ("/v1/vectors/a?consistency=stale", None),
        ("/v1/collections/default/vectors/a", None),
        ("/v1/search", Some(json!({"vector": [1, 2, 3, 4], "k": 1, "partial": true}))),
        ("/v1/vectors", Some(point("b"))),
        ("/v1/delete", Some(json!({"all": true}))),
    ] {
        assert_eq!(status(&world, &leaked, path, body).await, 401, "{path}");
    }
    // Other tokens need no control node, although the rosters differ.
    assert_eq!(status(&world, &valid, "/v1/vectors/a", None).await, 200);
    assert_eq!(status(&world, &valid, "/v1/vectors/b", None).await, 404);
    assert_eq!(status(&world, &valid, "/v1/vectors", Some(point("c"))).await, 200);

    world.spawn_control(0, &[]);
    world.run_until_ok("tokens revoke leaked").await;
    assert_ne!(status(&world, &leaked, "/v1/stats", None).await, 200, "the command has waited for d2");
}

#[tokio::test(flavor = "multi_thread")]
async fn token_that_revokes_itself_cannot_confirm_that() {
    let world = World::start(1, 1).await;
    world.run("tokens revoke admin").await.fails(3, &["admin is revoked", "--security-dir"]);
    world.run("tokens revoke admin --security-dir control").await.ok();
}
