//! What web pages may do: those of other origins read nothing and change nothing.

use serde_json::{Value, json};

use crate::api::{call, call_with};
use crate::support::http::Answer;
use crate::support::{Api, ControlCluster, Options};

const ELSEWHERE: (&str, &str) = ("origin", "http://elsewhere.example");
const CROSS_SITE: (&str, &str) = ("sec-fetch-site", "cross-site");

async fn revision(api: &Api) -> Option<u64> {
    call(api, "GET", "/v1/map", None, 200).await.number("x-cluster-revision")
}

fn is_readable_by_pages(answer: &Answer) -> bool {
    answer.headers.keys().any(|name| name.as_str().starts_with("access-control-"))
}

#[tokio::test(flavor = "multi_thread")]
async fn a_page_of_another_origin_changes_nothing() {
    let options = Options { count: 1, ..Options::default() };
    let cluster = ControlCluster::start_with(options.flags(&["--allow-origin", "https://ui.example"])).await;
    let api = &cluster.api(0);
    for n in 1..=2 {
        let body = json!({"addr": format!("127.0.0.1:{n}"), "store_id": format!("s{n}")});
        call(api, "PUT", &format!("/v1/nodes/d{n}"), Some(body), 200).await;
    }
    let maintenance = || Some(json!({"duration_ms": 60_000}));
    let writes: [(&str, &str, Option<Value>); 6] = [
        ("POST", "/v1/nodes/d2/maintenance", maintenance()),
        ("PUT", "/v1/nodes/d9", Some(json!({"addr": "127.0.0.1:9", "store_id": "s9"}))),
        ("PATCH", "/v1/nodes/d2", Some(json!({"labels": {"a": "b"}}))),
        ("DELETE", "/v1/nodes/d2", None),
        ("POST", "/v1/rebalance/pause", None),
        ("DELETE", "/v1/members/n1", None),
    ];
    // Its name may stand for this control node's address by now.
    let rebound = [("host", "elsewhere.example"), ELSEWHERE, ("sec-fetch-site", "same-origin")];
    let pages: [&[(&str, &str)]; 5] =
        [&[ELSEWHERE], &[CROSS_SITE], &[ELSEWHERE, CROSS_SITE], &rebound, &[("origin", "null")]];
    for headers in pages {
        for (method, path, body) in &writes {
            let answer = call_with(api, method, path, headers, body.clone(), 403).await;
            assert_eq!(answer.body["code"], "foreign_page", "{headers:?}");
            let detail = answer.body["detail"].as_str().unwrap();
            assert!(detail.contains("only trusted origins") && detail.contains("--allow-origin"), "{detail}");
            assert!(!is_readable_by_pages(&answer));
        }
        // A browser would let a page read the responses for its own name.
        let status = if headers == rebound { 403 } else { 200 };
        for path in ["/v1/nodes", "/v1/map", "/v1/health"] {
            assert!(
                !is_readable_by_pages(&call_with(api, "GET", path, headers, None, status).await),
                "{path}"
            );
        }
    }
    assert!(!is_readable_by_pages(
        &call_with(api, "OPTIONS", "/v1/nodes/d2/maintenance", &[ELSEWHERE], None, 405).await
    ));
    let untouched = call(api, "GET", "/v1/nodes/d2", None, 200).await;
    assert_eq!((&untouched.body["intent"], &untouched.body["labels"]), (&json!("schedulable"), &json!({})));

    for (host, status) in [("elsewhere.example", 403), ("ui.example", 200), ("localhost:7000", 200)] {
        call_with(api, "GET", "/v1/map", &[("host", host), ("user-agent", "Mozilla/5.0")], None, status)
            .await;
    }
    call_with(api, "GET", "/v1/map", &[("host", "elsewhere.example")], None, 200).await;

    let before = revision(api).await;
    let own = format!("http://{}", cluster.addr(0));
    for origin in [own.as_str(), "http://localhost:3000", "https://ui.example"] {
        let headers = [("origin", origin)];
        call_with(api, "POST", "/v1/nodes/d2/maintenance", &headers, maintenance(), 200).await;
    }
    assert!(revision(api).await > before);
}
