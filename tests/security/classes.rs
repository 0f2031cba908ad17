//! Only operators and nodes enter a higher class of work, whatever the others request.

use crate::security::world::World;

/// Waits until this many connections of the first control node are in `class`.
async fn wait_for_connections(world: &World, class: &str, count: usize) {
    world.wait_for_page("/metrics", &[&format!(r#"class_connections{{class="{class}"}} {count}.0"#)]).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn readers_and_callers_without_a_token_stay_in_the_lower_classes() {
    let world = World::start(1, 0).await;
    let callers = [world.create("app", "reader").await, world.nobody()];
    let claims = [("x-node-id", "d1"), ("x-operator", "1")];
    let requests = [
        ("GET", "/v1/map"),
        ("GET", "/v1/nodes"),
        ("GET", "/v1/nodes/d1/assignments"),
        ("POST", "/v1/rebalance/pause"),
        ("GET", "/v1/health"),
        ("GET", "/readyz"),
    ];
    // Each client keeps its connection, which stays in the class of its request.
    let mut clients = Vec::new();
    for who in &callers {
        for (method, path) in requests {
            let client = world.control(0, who);
            client.send(method, path, &claims, None).await.unwrap();
            clients.push(client);
        }
    }
    wait_for_connections(&world, "client", 8).await;
    wait_for_connections(&world, "monitoring", 4).await;
    wait_for_connections(&world, "cluster", 0).await;

    let (_key, node) = world.join("d1").await;
    wait_for_connections(&world, "cluster", 0).await;
    let node = world.control(0, &node);
    assert_eq!(node.send("GET", "/v1/map", &claims, None).await.unwrap().status, 200);
    wait_for_connections(&world, "cluster", 1).await;
}
