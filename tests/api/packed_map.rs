//! `GET /v1/map`, uncompressed and gzipped.

use std::io::Read;

use flate2::read::GzDecoder;
use reqwest::Response;
use serde_json::{Value, json};

use crate::api::{Served, call};

#[tokio::test(flavor = "multi_thread")]
async fn a_map_comes_packed_to_whom_that_suits_and_says_the_same() {
    let served = Served::start().await;
    let plain = ask(&served, None, None).await;
    assert_eq!(coding(&plain), None);
    let tag = header(&plain, "etag").unwrap();
    let packed_tag = format!("{}-gzip\"", tag.trim_end_matches('"'));
    let plain: Value = plain.json().await.unwrap();
    for welcome in ["gzip", "gzip, deflate, br, zstd", "*", "br;q=1.0, gzip;q=0.2"] {
        let packed = ask(&served, Some(welcome), None).await;
        assert_eq!(coding(&packed).as_deref(), Some("gzip"), "{welcome}");
        assert_eq!(header(&packed, "etag").as_ref(), Some(&packed_tag), "other bytes have another tag");
        assert_eq!(unpacked(packed).await, plain, "{welcome}");
    }
    for unwelcome in ["identity", "gzip;q=0", "gzip;q=0, *;q=1", "deflate", "gzip;q=0.4, identity;q=0.5"] {
        let answer = ask(&served, Some(unwelcome), None).await;
        assert_eq!(coding(&answer), None, "{unwelcome}");
        assert_eq!(answer.json::<Value>().await.unwrap(), plain, "{unwelcome}");
    }
    for (welcome, tag) in [(None, &tag), (Some("gzip"), &packed_tag), (Some("gzip"), &tag)] {
        let known = ask(&served, welcome, Some(tag)).await;
        assert_eq!((known.status().as_u16(), coding(&known)), (304, None));
        assert_eq!(header(&known, "vary").as_deref(), Some("accept-encoding"));
        assert!(known.bytes().await.unwrap().is_empty());
    }
    // What changed is seen by whoever asks next, however he asks.
    for (rack, welcome) in [("r1b", Some("gzip")), ("r1c", None), ("r1d", Some("gzip"))] {
        call(&served.api, "PATCH", "/v1/nodes/d1", Some(json!({"rack": rack})), 200).await;
        let answer = ask(&served, welcome, Some(&tag)).await;
        let revision = header(&answer, "x-cluster-revision").unwrap();
        let is_packed = coding(&answer).is_some();
        let map: Value = if is_packed { unpacked(answer).await } else { answer.json().await.unwrap() };
        assert_eq!(map["nodes"]["d1"]["rack"], rack);
        assert_eq!(map["revision"].to_string(), revision);
    }
}

async fn ask(served: &Served, accept_encoding: Option<&str>, if_none_match: Option<&str>) -> Response {
    let mut request = served.api.http().get(format!("{}/v1/map", served.api.base()));
    if let Some(codings) = accept_encoding {
        request = request.header("accept-encoding", codings);
    }
    if let Some(tag) = if_none_match {
        request = request.header("if-none-match", tag);
    }
    request.send().await.unwrap()
}

fn header(answer: &Response, name: &str) -> Option<String> {
    answer.headers().get(name).map(|value| value.to_str().unwrap().to_owned())
}

fn coding(answer: &Response) -> Option<String> {
    assert_eq!(header(answer, "vary").as_deref(), Some("accept-encoding"));
    header(answer, "content-encoding")
}

async fn unpacked(answer: Response) -> Value {
    let packed = answer.bytes().await.unwrap();
    let mut json = Vec::new();
    GzDecoder::new(&packed[..]).read_to_end(&mut json).unwrap();
    serde_json::from_slice(&json).unwrap()
}
