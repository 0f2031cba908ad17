//! `GET` and `PATCH /v1/settings`.

use ruvector_cluster_protocol::control::{ControlClient, ControlOptions};
use ruvector_cluster_protocol::wire::WithoutQuorum::{Serve, Stop};
use serde_json::json;

use crate::api::{call, call_with};
use crate::support::ControlCluster;

const PATH: &str = "/v1/settings";

#[tokio::test(flavor = "multi_thread")]
async fn a_new_cluster_has_serve_and_a_change_takes_effect_once() {
    let cluster = ControlCluster::start(3).await;
    let api = &cluster.api((cluster.wait_for_leader().await + 1) % 3);
    let first = call(api, "GET", PATH, None, 200).await;
    assert_eq!(first.body["without_quorum"], "serve");
    let tag = first.header("etag").unwrap();
    assert_eq!(tag, format!("\"{}\"", first.body["revision"]));
    let policy = call(api, "GET", "/v1/rebalance/policy", None, 200).await;

    let (stop, headers) = (json!({"without_quorum": "stop"}), [("if-match", tag), ("idempotency-key", "k")]);
    let changed = call_with(api, "PATCH", PATH, &headers, Some(stop.clone()), 200).await.body;
    assert_eq!(call(api, "GET", PATH, None, 200).await.body, changed);
    assert_eq!(call(api, "GET", "/v1/status", None, 200).await.body["without_quorum"], "stop");
    call_with(api, "PATCH", PATH, &headers[..1], Some(stop.clone()), 412).await;
    let events = call(api, "GET", "/v1/events?kind=settings", None, 200).await.body;
    assert_eq!(
        events["events"][0]["changes"],
        json!([{"field": "without_quorum", "old": "serve", "new": "stop"}])
    );

    let client = ControlClient::new(ControlOptions::new(vec![cluster.addr(0)])).unwrap();
    let read = client.settings().await.unwrap();
    assert_eq!(read.without_quorum, Stop);
    let written = client.set_settings(&Serve.into(), Some(read.revision)).await.unwrap();
    let stale = client.set_settings(&Stop.into(), Some(read.revision)).await.unwrap_err();
    assert_eq!(stale.status(), Some(412));
    assert_eq!(call_with(api, "PATCH", PATH, &headers, Some(stop), 200).await.body, changed);

    for (body, status) in [(json!({"without_quorum": "maybe"}), 400), (json!({}), 422)] {
        let refused = call(api, "PATCH", PATH, Some(body), status).await.body;
        assert!(refused["detail"].as_str().unwrap().contains("`serve` or `stop`"), "{refused}");
    }
    let mistyped = call(api, "PATCH", PATH, Some(json!({"without_quorum": true})), 400).await.body;
    let detail = mistyped["detail"].as_str().unwrap();
    assert!(detail.starts_with("field `without_quorum`: invalid type"), "{detail}");
    assert!(detail.contains("expected `serve` or `stop`"), "{detail}");
    assert_eq!((written.without_quorum, client.settings().await.unwrap()), (Serve, written.clone()));
    assert_eq!(
        call(api, "GET", "/v1/rebalance/policy", None, 200).await.header("etag"),
        policy.header("etag")
    );
}
