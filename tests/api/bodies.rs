//! Request bodies that are compressed, or in another encoding than UTF-8.

use std::io::Read;

use flate2::Compression;
use flate2::bufread::GzEncoder;
use serde_json::Value;

use crate::support::{ControlCluster, Options, ScriptedNode};

fn gzip(bytes: &[u8]) -> Vec<u8> {
    let mut compressed = Vec::new();
    GzEncoder::new(bytes, Compression::fast()).read_to_end(&mut compressed).unwrap();
    compressed
}

#[tokio::test(flavor = "multi_thread")]
async fn bodies_are_decoded_or_refused_by_leader_and_followers() {
    let cluster = ControlCluster::start_with(Options::default().shards(2)).await;
    let _node = ScriptedNode::start(&cluster, "d1", None).await;
    let json = "\u{feff}{\"labels\": {\"city\": \"Zürich\"}}";
    let utf16: Vec<u8> = json.encode_utf16().flat_map(u16::to_le_bytes).collect();
    let cases = [
        ("identity", json.as_bytes().to_vec(), 200, "Zürich"),
        ("gzip", gzip(json.as_bytes()), 200, "Zürich"),
        ("br", utf16.clone(), 400, "Content-Encoding"),
        ("identity", utf16, 400, "save it as UTF-8"),
        ("gzip", json.as_bytes().to_vec(), 400, "not valid gzip"),
        ("gzip", gzip(&vec![b' '; 2 << 20]), 413, "1048576 bytes"),
    ];
    for api in (0..cluster.len()).map(|node| cluster.api(node)) {
        for (encoding, body, status, part) in &cases {
            let request = api.http().patch(format!("{}/v1/nodes/d1", api.base())).body(body.clone());
            let response = request.header("content-encoding", *encoding).send().await.unwrap();
            let (got, body): (_, Value) = (response.status(), response.json().await.unwrap());
            assert!(got == *status && body.to_string().contains(part), "{encoding}: {got} {body}");
        }
    }
}
