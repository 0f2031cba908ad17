//! Tests retries and the choice of nodes.

use std::sync::atomic::{AtomicUsize, Ordering};

use axum::routing::get;
use axum::{Json, Router};
use ruvector_cluster_protocol::control::CLUSTER_ID;
use serde_json::{Value, json};

use super::*;

/// Serves `router` in place of a data node, and returns a client of it.
pub(crate) async fn client_of(router: Router, retry_for_ms: u64) -> Client {
    client_at(&[serve(router).await], retry_for_ms)
}

async fn serve(router: Router) -> String {
    let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap().to_string();
    tokio::spawn(axum::serve(listener, router).into_future());
    address
}

fn client_at(addresses: &[String], retry_for_ms: u64) -> Client {
    Client::at(&Endpoint { url: Some(addresses.join(",")), access: None, retry_for_ms }).unwrap()
}

fn problem(status: u16, code: &str) -> (StatusCode, Json<Value>) {
    let body = json!({
        "type": "", "title": "", "status": status, "code": code, "detail": code, "retryable": false, "request_id": "",
    });
    (StatusCode::from_u16(status).unwrap(), Json(body))
}

/// Returns a router that responds to `GET /` with each status in turn.
fn responding(statuses: &'static [u16]) -> Router {
    let count = Arc::new(AtomicUsize::new(0));
    let next = move || statuses[count.fetch_add(1, Ordering::SeqCst) % statuses.len()];
    Router::new().route("/", get(async move || StatusCode::from_u16(next()).unwrap()))
}

#[tokio::test]
async fn only_transient_errors_are_retried() {
    let client = client_of(responding(&[408, 200, 429, 200, 503, 200, 504, 200, 500, 200]), 60_000).await;
    for _ in 0..4 {
        client.get("/").await.unwrap();
    }
    assert!(matches!(client.get("/").await, Err(RequestError::Rejected { status, .. }) if status == 500));
}

#[tokio::test]
async fn retries_end_after_the_time_limit() {
    let error = client_of(responding(&[503]), 200).await.get("/").await.unwrap_err().to_string();
    let (_, rest) = error.split_once("503 Service Unavailable; gave up after ").expect(&error);
    assert!(rest.split_once(" s").unwrap().0.parse::<f64>().unwrap() >= 0.2, "{error}");
}

#[tokio::test]
async fn client_moves_on_to_a_gateway_that_serves_and_stays_there() {
    let mut addresses = Vec::new();
    for statuses in [&[404, 500][..], &[503, 500], &[421, 500], &[200]] {
        addresses.push(client_of(responding(statuses), 0).await.address);
    }
    let client = client_at(&addresses, 60_000);
    for _ in 0..2 {
        client.get("/").await.unwrap();
    }
    let unknown = client.get("/unknown").await;
    assert!(matches!(unknown, Err(RequestError::Rejected { status, .. }) if status == 404));
}

#[test]
fn https_requires_an_access_file() {
    let endpoint = Endpoint { url: Some("https://127.0.0.1:1".to_owned()), access: None, retry_for_ms: 0 };
    assert!(Client::at(&endpoint).is_err_and(|error| error.is::<UsageError>()));
}

#[tokio::test]
async fn preferred_node_is_avoided_once_it_proves_wrong() {
    let direct = client_of(responding(&[429, 200, 503, 200, 421, 200]), 0).await.address;
    let gateway = client_of(Router::new().route("/", get(async || "gateway")), 60_000).await;
    let client = gateway.preferring(Some(&direct));
    for expected in ["", "gateway", "", "gateway", "gateway"] {
        assert_eq!(client.get("/").await.unwrap(), expected);
    }
}

#[tokio::test]
async fn node_that_does_not_respond_costs_no_retry() {
    let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
    let broken = listener.local_addr().unwrap().to_string();
    tokio::spawn(async move { while listener.accept().await.is_ok() {} });
    let gateway = client_of(responding(&[200]), 0).await;
    let client = client_at(&[gateway.address, broken.clone()], 0);
    client.preferring(Some(&broken)).get("/").await.unwrap();
}

#[tokio::test]
async fn bad_gateway_is_retried_only_if_it_is_a_proxys() {
    let client = client_of(responding(&[502, 200, 421, 200, 522, 200]), 60_000).await;
    for _ in 0..3 {
        client.get("/").await.unwrap();
    }
    let sidecar = Router::new().route("/", get(async || problem(502, "program_failed")));
    let failed = client_of(sidecar, 60_000).await.get("/").await;
    assert!(matches!(failed, Err(RequestError::Rejected { status, .. }) if status == 502));
}

#[tokio::test]
async fn unknown_collection_is_final_although_another_node_is_unavailable() {
    let first = serve(Router::new().route("/", get(async || problem(404, "no_collection")))).await;
    let client = client_at(&[first, serve(responding(&[503])).await], 0);
    let named = client.of_collection(CollectionId(7)).get("/").await;
    assert!(matches!(named, Err(RequestError::Rejected { status, .. }) if status == 404));
    assert!(matches!(client.get("/").await, Err(RequestError::Transient(_))), "it may hold `default`");
}

#[test]
fn addresses_come_from_the_flag_the_variable_or_the_access_file() {
    let urls = |flag: Option<&str>, variable: &str, of_file: &[&str]| {
        let endpoint = Endpoint { url: flag.map(str::to_owned), access: None, retry_for_ms: 0 };
        let of_file = of_file.iter().map(|url| (*url).to_owned()).collect();
        endpoint.urls(Some(variable.to_owned()), Some(of_file)).map_err(|error| error.0)
    };
    assert_eq!(urls(Some("a:1"), "b:1", &["c:1"]).unwrap(), ["a:1"]);
    assert_eq!(urls(None, "b:1, b:2", &["c:1"]).unwrap(), ["b:1", "b:2"]);
    assert_eq!(urls(None, "", &["c:1", "c:2"]).unwrap(), ["c:1", "c:2"]);
    assert_eq!(urls(None, "", &[]).unwrap(), ["127.0.0.1:7100"]);
    assert!(urls(None, "b", &[]).unwrap_err().starts_with(URL_VARIABLE));
}

/// Returns a data node of the cluster `id` that names the control node at `control`.
fn data_node(id: &'static str, control: String, routes: Router) -> Router {
    let coordinators = async move |headers: HeaderMap| match headers.get(CLUSTER_ID) {
        Some(named) if named != id => Err(StatusCode::MISDIRECTED_REQUEST),
        _ => Ok(Json(json!({"coordinators": [control]}))),
    };
    routes.route("/v1/coordinators", get(coordinators))
}

/// Returns a control node's list of data nodes, with a working one.
async fn list_of_one_node() -> Value {
    let listed = serve(data_node("c", String::new(), responding(&[200]))).await;
    let node = json!({
        "id": "d2", "addr": listed, "store_id": "s", "labels": {}, "capacity": 1.0, "status": "alive", "intent": "schedulable",
        "incarnation": 1, "shards": [], "primaries": 0, "size_bytes": 0, "heard_by_gossip": false, "revision": 3,
        "reads_per_s": 0, "writes_per_s": 0,
    });
    json!({"cluster_id": "c", "nodes": [node]})
}

#[tokio::test]
async fn data_nodes_are_found_without_a_quorum() {
    let cluster = list_of_one_node().await;
    let list = async move |uri: http::Uri| match uri.query() {
        Some(query) if query.contains("consistency=stale") => Ok(([(CLUSTER_ID, "c")], Json(cluster))),
        _ => Err(problem(503, "no_leader")),
    };
    let control = Router::new().route("/v1/cluster", get(list.clone())).route("/v1/nodes", get(list));
    let mut client = client_of(control, 60_000).await;
    client.find_data_nodes().await.unwrap();
    client.get("/").await.unwrap();
}

#[tokio::test]
async fn client_moves_to_a_listed_node_only_in_the_cluster_of_the_given_one() {
    let cluster = list_of_one_node().await;
    let control = serve(Router::new().fallback(async move || ([(CLUSTER_ID, "c")], Json(cluster)))).await;
    for (id, retry_for_ms, moves) in [("c", 60_000, true), ("other", 500, false)] {
        let mut client = client_of(data_node(id, control.clone(), responding(&[502])), retry_for_ms).await;
        client.find_data_nodes().await.unwrap();
        assert_eq!(client.get("/").await.is_ok(), moves, "{id}");
    }
}
