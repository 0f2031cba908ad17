//! A refusal whose cause passes by itself is retryable, even under an idempotency key.

use serde_json::json;

use super::World;
use crate::api::{call, call_with};

#[tokio::test(flavor = "multi_thread")]
async fn requests_about_an_initializing_shard_are_retryable() {
    let world = World::start().await;
    world.register("b").await;
    for (path, body) in [
        ("/v1/nodes/a/drain", json!({"dry_run": true})),
        ("/v1/nodes/a/drain", json!({})),
        ("/v1/shards/0/split", json!({})),
        ("/v1/migrations", json!({"shard": 0, "to": "b"})),
    ] {
        let problem =
            call_with(&world.api, "POST", path, &[("idempotency-key", "k")], Some(body), 422).await.body;
        assert!(problem["retryable"] == true && problem["detail"].to_string().contains("retry"), "{problem}");
    }
    world.propose(&["a"]).await;
    let unheard = call(&world.api, "POST", "/v1/shards/0/split", Some(json!({})), 409).await.body;
    assert_eq!(unheard["retryable"], true, "{unheard}");
    call_with(&world.api, "POST", "/v1/nodes/a/drain", &[("idempotency-key", "k")], Some(json!({})), 200)
        .await;
}
