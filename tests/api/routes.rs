//! The table of routes against the running server, and against docs/reference/api.md.

use std::collections::{BTreeMap, BTreeSet};

use ruvector_cluster::unstable::api::{AnsweredBy, Query, ROUTES, Route};
use serde_json::json;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;

use crate::api::{Served, call};

/// Bodies of nodes: what a newer one adds to them is passed over (docs/reference/api.md, "Conventions").
const LENIENT: [&str; 8] = [
    "CertificateRequest",
    "SecurityReport",
    "SyncRequest",
    "FullRegistration",
    "HeartbeatRequest",
    "ReportsRequest",
    "NodeHistory",
    "StartReport",
];

/// The route's path with a name that nothing bears.
fn path(route: &Route) -> String {
    route.path.replace("/ui/{id}", "/ui/main.js").replace("{id}", "4000000000")
}

fn clients() -> impl Iterator<Item = &'static Route> {
    ROUTES.iter().filter(|route| route.answered_by != AnsweredBy::Peers)
}

#[tokio::test(flavor = "multi_thread")]
async fn each_route_refuses_what_its_row_does_not_name() {
    let served = Served::start().await;
    let before = served.revision().await;
    for route in clients() {
        let path = path(route);
        let answer = served.api.send(route.method, &format!("{path}?no_such=1"), &[], None).await.unwrap();
        match route.query {
            Query::Only(names) => {
                assert_eq!(answer.status, 400, "{} {path}: {}", route.method, answer.body);
                let detail = answer.body["detail"].as_str().unwrap();
                assert!(detail.contains("`no_such`"), "{} {path}: {detail}", route.method);
                assert!(names.iter().all(|name| detail.contains(name)), "{} {path}: {detail}", route.method);
            }
            Query::Ignored => assert_eq!(answer.status, 200, "{} {path}: {}", route.method, answer.body),
        }
        if route.method != "GET" && !LENIENT.iter().any(|name| (route.body)().ends_with(name)) {
            let refused =
                call(&served.api, route.method, &path, Some(json!({"no_such_field": 1})), 400).await;
            let detail = refused.body["detail"].as_str().unwrap();
            assert!(detail.contains("no_such_field"), "{} {path}: {detail}", route.method);
        }
    }
    assert_eq!(served.revision().await, before, "a refused request changed something");
}

#[tokio::test(flavor = "multi_thread")]
async fn each_path_has_the_methods_of_its_rows_alone() {
    let served = Served::start().await;
    let mut paths: BTreeMap<&str, BTreeSet<&str>> = BTreeMap::new();
    for route in ROUTES {
        assert!(paths.entry(route.path).or_default().insert(route.method), "{} has two rows", route.path);
    }
    for (path, methods) in paths {
        let path = path.replace("{id}", "4000000000");
        for method in
            ["GET", "PUT", "POST", "PATCH", "DELETE"].iter().filter(|method| !methods.contains(*method))
        {
            call(&served.api, method, &path, None, 405).await;
        }
    }
    for route in ROUTES.iter().filter(|route| route.answered_by == AnsweredBy::Peers) {
        call(&served.api, route.method, route.path, Some(json!({})), 404).await;
    }
}

/// These are refused before anybody reads the body: the connection was closed while the client still sent.
#[tokio::test(flavor = "multi_thread")]
async fn a_client_that_sends_a_long_body_reads_why_it_is_refused() {
    let served = Served::start().await;
    let body = "k".repeat(20 << 20);
    for (target, header, status) in [
        ("POST /v1/route?no_such=1", "accept: */*", 400),
        ("POST /v1/route", "origin: http://evil.example.com", 403),
        ("POST /v1/no_such", "accept: */*", 404),
        ("PUT /v1/route", "accept: */*", 405),
        ("POST /v1/route", "accept: */*", 413),
        ("POST /v1/route", "x-cluster-id: another", 421),
    ] {
        let mut stream = TcpStream::connect(served.api.base().trim_start_matches("http://")).await.unwrap();
        let head = format!("{target} HTTP/1.1\r\nhost: n1\r\nconnection: close\r\n{header}");
        let request = format!("{head}\r\ncontent-length: {}\r\n\r\n{body}", body.len());
        stream.write_all(request.as_bytes()).await.unwrap();
        let mut answer = String::new();
        stream.read_to_string(&mut answer).await.unwrap();
        assert!(answer.starts_with(&format!("HTTP/1.1 {status}")), "{target}, {header}: {answer}");
    }
}

#[test]
fn each_route_for_clients_stands_in_the_manual() {
    let manual = include_str!("../../docs/reference/api.md");
    let missing: Vec<_> = clients()
        .filter(|route| !manual.contains(&format!("`{} {}", route.method, route.path)))
        .map(|route| format!("{} {}", route.method, route.path))
        .collect();
    assert!(missing.is_empty(), "docs/reference/api.md lacks {missing:#?}");
}

#[tokio::test(flavor = "multi_thread")]
async fn the_openapi_document_describes_each_route_and_each_parameter() {
    let served = Served::start().await;
    let document = call(&served.api, "GET", "/openapi.json", None, 200).await.body;
    let is_public = |route: &&Route| {
        route.path.starts_with("/v1/")
            && !["/v1/hello", "/v1/troubles", "/v1/statuses", "/v1/security/sync"].contains(&route.path)
    };
    for route in clients().filter(is_public) {
        let parameters = document["paths"][route.path][route.method.to_lowercase()]["parameters"].as_array();
        for parameter in
            parameters.unwrap_or_else(|| panic!("{} {} has no summary", route.method, route.path))
        {
            assert!(parameter["schema"].is_object(), "src/api/openapi.rs does not know {parameter}");
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn openapi_is_at_both_paths_and_describes_the_values_of_enums() {
    let served = Served::start().await;
    let document = call(&served.api, "GET", "/openapi.json", None, 200).await.body;
    assert!(document == call(&served.api, "GET", "/v1/openapi.json", None, 200).await.body);
    for name in ["Phase", "Intent", "Role"] {
        let schema = &document["components"]["schemas"][name];
        let description = schema["description"].as_str().unwrap();
        for value in schema["enum"].as_array().unwrap() {
            assert!(description.contains(&format!("- `{}`: ", value.as_str().unwrap())), "{schema}");
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn guessed_path_gets_a_404_that_names_the_routes() {
    let served = Served::start().await;
    for path in ["/health", "/healthz", "/v1/readyz", "/docs", "/collections"] {
        let body = call(&served.api, "GET", path, None, 404).await.body;
        let detail = body["detail"].as_str().unwrap();
        let routes = ["/v1/health", "/readyz", "/openapi.json"];
        assert!(routes.iter().all(|route| detail.contains(route)), "{path}: {detail}");
    }
    // By this text, released command lines recognize a control node that is too old for a command.
    let body = call(&served.api, "GET", "/v1/future", None, 404).await.body;
    assert_eq!(body["detail"], "there is no such path");
}
