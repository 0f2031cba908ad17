//! Bodies within the size limit, whose parsed form is too large, or which readers could not parse again.

use serde_json::{Value, json};

use crate::api::call;
use crate::support::http::Api;
use crate::support::process::program;
use crate::support::{ControlCluster, Options};

const MIB: usize = 1 << 20;
const REPORTS: &str = "/v1/nodes/d1/reports";
const HEARTBEAT: &str = "/v1/nodes/d1/heartbeat";

async fn start() -> (ControlCluster, Api) {
    let flags = ["--failure-timeout", "10m", "--replication-factor", "1"];
    let options = Options { count: 1, flags: Vec::new(), ..Options::default() }.shards(1).flags(&flags);
    let cluster = ControlCluster::start_with(options).await;
    let api = cluster.api(cluster.wait_for_leader().await);
    let node = json!({"addr": "127.0.0.1:1", "store_id": "s", "splits": true, "collections": true});
    call(&api, "PUT", "/v1/nodes/d1", Some(node), 200).await;
    (cluster, api)
}

/// Sends `template`, with `count` times `element` in place of its `*`.
async fn post(api: &Api, path: &str, template: &str, element: &str, count: usize) -> (u16, Value) {
    let body = template.replace('*', &vec![element; count].join(","));
    let response =
        reqwest::Client::new().post(format!("{}{path}", api.base())).body(body).send().await.unwrap();
    (response.status().as_u16(), response.json().await.unwrap())
}

/// Each of these took from 170 MiB to over 1 GiB.
#[tokio::test(flavor = "multi_thread")]
async fn limits_apply_while_a_body_is_parsed() {
    let reports = r#"{"incarnation":1,"reports":[*]}"#;
    let records =
        r#"{"incarnation":1,"installed_revision":0,"collections":{"records":[{"config":{"a":[*]}}]}}"#;
    let (retired, progress) = (r#"{"shard":0,"epoch":1,"retired":true}"#, r#"{"shard":0,"epoch":1}"#);
    for (path, template, element, bytes, most_mib) in [
        (REPORTS, reports, retired, 8 * MIB, 48),
        (REPORTS, reports, progress, 8 * MIB, 96),
        (HEARTBEAT, records, r#"{"a":0}"#, 8 * MIB, 96),
        ("/v1/collections", r#"{"name":"a","config":{"a":[*]}}"#, r#"{"a":0}"#, MIB - 100, 32),
    ] {
        let (mut cluster, api) = start().await;
        let before_kib = cluster.process(0).memory_peak_kib();
        let (status, problem) = post(&api, path, template, element, bytes / (element.len() + 1)).await;
        assert!(status == 422 && problem["code"] == "invalid", "{path}: {problem}");
        let used_mib = (cluster.process(0).memory_peak_kib() - before_kib) >> 10;
        assert!(used_mib <= most_mib, "{path} with {element} took {used_mib} MiB");
    }
    let (_cluster, api) = start().await;
    for (element, count, status) in [(retired, 1_000, 200), (retired, 1_001, 422), (progress, 30_000, 200)] {
        assert_eq!(post(&api, REPORTS, reports, element, count).await.0, status, "{count} of {element}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn heartbeat_may_have_the_records_of_the_densest_configs() {
    let (_cluster, api) = start().await;
    let config = json!({"a": vec![json!({"": {"": {"": 0}}}); 230]});
    let mut record = Value::Null;
    for n in 0..100 {
        let request = json!({"name": format!("c{n}"), "num_shards": 1, "config": config});
        record = call(&api, "POST", "/v1/collections", Some(request), 202).await.body;
    }
    let template = r#"{"incarnation":1,"installed_revision":0,"collections":{"records":[*]}}"#;
    let (status, response) = post(&api, HEARTBEAT, template, &record.to_string(), 100).await;
    assert_eq!(status, 200, "{response}");
}

/// After a config of 125 levels, no data node could register, and `collections list` failed.
#[tokio::test(flavor = "multi_thread")]
async fn json_that_readers_cannot_parse_is_refused() {
    let (cluster, api) = start().await;
    let nested = |levels: usize| json!({"a": (1..levels).fold(json!(0), |inner, _| json!([inner]))});
    let reserved = |value: Value| json!({"!": value, "$serde_json::private::RawValue": value});
    for (method, path, body) in [
        ("POST", "/v1/collections", json!({"name": "a", "config": nested(119)})),
        ("POST", "/v1/collections", json!({"name": "a", "config": {"a": reserved(json!(1))}})),
        ("POST", "/v1/collections", json!({"name": "a", "placement": {"exclude": reserved(json!(["a"]))}})),
        ("PATCH", "/v1/nodes/d1", json!({"labels": reserved(json!("a"))})),
        ("PUT", "/v1/nodes/d2", json!({"addr": "a:1", "store_id": "t", "labels": reserved(json!("a"))})),
    ] {
        call(&api, method, path, Some(body), 422).await;
    }

    call(&api, "POST", "/v1/collections", Some(json!({"name": "a", "config": nested(118)})), 202).await;
    assert_eq!(api.get("/v1/map").await.unwrap().body["collections"][0]["record"]["config"], nested(118));
    let mut list = std::process::Command::new(program("ruvector-cluster"));
    let output = list.args(["collections", "list", "--url", &cluster.addrs()]).output().unwrap();
    assert!(output.status.success(), "{output:?}");
}
