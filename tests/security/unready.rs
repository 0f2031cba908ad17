//! What a secure cluster's control nodes say when they can't serve a request themselves.

use serde_json::json;

use crate::security::world::World;
use crate::support::{DEADLINE, wait_for};

#[tokio::test(flavor = "multi_thread")]
async fn cluster_says_that_it_awaits_its_bootstrap_and_later_names_its_leader_with_tls() {
    let mut world = World::prepare(2).await;
    world.spawn_control(0, &[]);
    let admin = world.holder("admin");
    let missing = world.cluster.addr(1);
    wait_for("the cause", DEADLINE, async || {
        let detail = world.control(0, &admin).get("/v1/status").await?.body["detail"].to_string();
        assert!(!detail.contains(&missing), "{detail}");
        if detail.contains("awaits its bootstrap") { Ok(()) } else { Err(detail) }
    })
    .await;

    world.spawn_control(1, &[]);
    let url = wait_for("a follower to name the leader", DEADLINE * 2, async || {
        for node in 0..2 {
            let (api, headers) = (world.control(node, &admin), [("X-No-Forward", "1")]);
            let response = api.send("POST", "/v1/rebalance/resume", &headers, Some(&json!({}))).await?;
            if let Some(url) = response.body["leader_url"].as_str() {
                return Ok(url.to_owned());
            }
        }
        Err("neither has named it".to_owned())
    })
    .await;
    assert!(url.starts_with("https://"), "{url}");
    let cluster = world.control(0, &admin).get("/v1/cluster").await.unwrap().body;
    assert!(cluster["leader"]["url"].as_str().unwrap().starts_with("https://"), "{cluster}");
}
