//! Tests retries and the choice of nodes.

use std::sync::atomic::{AtomicUsize, Ordering};

use axum::Router;
use axum::routing::get;

use super::*;

/// Serves `router` in place of a data node, and returns a client of it.
pub(crate) async fn client_of(router: Router, retry_for_ms: u64) -> Client {
    let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
    let url = listener.local_addr().unwrap().to_string();
    tokio::spawn(axum::serve(listener, router).into_future());
    Client::at(&Endpoint { url, access: None, retry_for_ms }).unwrap()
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
    let client = client_of(Router::new(), 60_000).await.through("c".to_owned(), addresses);
    for _ in 0..2 {
        client.get("/").await.unwrap();
    }
    let unknown = client.get("/unknown").await;
    assert!(matches!(unknown, Err(RequestError::Rejected { status, .. }) if status == 404));
}

#[test]
fn https_requires_an_access_file() {
    let endpoint = Endpoint { url: "https://127.0.0.1:1".to_owned(), access: None, retry_for_ms: 0 };
    assert!(Client::at(&endpoint).is_err_and(|error| error.is::<UsageError>()));
}

#[tokio::test]
async fn preferred_node_is_avoided_once_it_proves_wrong() {
    let direct = client_of(responding(&[429, 200, 503, 200, 421, 200]), 0).await.address;
    let gateway = client_of(Router::new().route("/", get(async || "gateway")), 60_000).await;
    let client = gateway.clone().through("c".to_owned(), vec![gateway.address]).preferring(Some(&direct));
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
    let client = gateway.clone().through("c".to_owned(), vec![gateway.address, broken.clone()]);
    client.preferring(Some(&broken)).get("/").await.unwrap();
    assert!(client.lacks_route("/new").await && !client.lacks_route("/").await);
}
