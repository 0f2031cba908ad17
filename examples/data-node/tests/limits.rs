//! Tests that the short example enforces the library's limits, and can search anything that it stored. Runs one data node under
//! an in-process coordinator.
#![allow(clippy::unwrap_used, reason = "a test's helpers panic as its tests do")]

#[path = "../../../crates/vector-node/tests/three_nodes/coordinator.rs"]
#[allow(dead_code, reason = "the other tests need more of it")]
mod coordinator;

use std::io::{Read, Write};
use std::process::Command;

use coordinator::Coordinator;
use ruvector_cluster_client::ids::NodeId;
use ruvector_cluster_client::node::MAX_VALUE_BYTES;
use ruvector_cluster_client::testing::CoordinatorOptions;
use ruvector_cluster_local::ports::PortPair;
use ruvector_cluster_local::process::Process;
use tempfile::TempDir;

struct Node {
    _process: Process,
    addr: String,
    http: reqwest::Client,
    _ports: PortPair,
    _dir: TempDir,
    _coordinator: Coordinator,
}

impl Node {
    async fn start() -> Self {
        let options = CoordinatorOptions { replication_factor: 1, ..CoordinatorOptions::default() };
        let (coordinator, dir) = (Coordinator::start(options).await, tempfile::tempdir().unwrap());
        let ports = PortPair::reserve();
        let addr = ports.addr();
        let args = ["d1", &addr, dir.path().to_str().unwrap(), &coordinator.addr];
        let mut command = Command::new(env!("CARGO_BIN_EXE_data-node"));
        command.args(args);
        let process = Process::start_without_log(command).unwrap();
        let id = NodeId::new("d1").unwrap();
        coordinator.until("a registration", |coordinator| coordinator.node(&id).is_some()).await;
        coordinator.found();
        coordinator.until_opened().await;
        let http = reqwest::Client::builder().no_proxy().build().unwrap();
        Self { _process: process, addr, http, _ports: ports, _dir: dir, _coordinator: coordinator }
    }

    async fn put(&self, id: &str, vector: String) -> (u16, String) {
        let request = self.http.put(format!("http://{}/vectors/{id}", self.addr)).body(vector);
        let answer = request.header("content-type", "application/json").send().await.unwrap();
        (answer.status().as_u16(), answer.text().await.unwrap())
    }

    async fn search(&self, query: &str) -> Vec<(f32, String)> {
        let request = self.http.post(format!("http://{}/search", self.addr)).body(query.to_owned());
        let answer = request.header("content-type", "application/json").send().await.unwrap();
        assert_eq!(answer.status(), 200, "{}", answer.text().await.unwrap());
        answer.json().await.unwrap()
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn extreme_vectors_do_not_break_search() {
    let node = Node::start().await;
    for (id, vector) in [("near", "[1.0]"), ("far", "[1e25]"), ("farther", "[1e300]")] {
        assert_eq!(node.put(id, vector.to_owned()).await.0, 200);
    }
    assert!(node.put("none", "[1e400]".to_owned()).await.0 >= 400);
    let found = node.search("[[0.0], 5]").await;
    assert_eq!(found.iter().map(|(_, id)| &**id).collect::<Vec<_>>(), ["near", "far", "farther"]);
    assert_eq!(found[2].0, f32::MAX);
    assert_eq!(node.search("[[-1e300], 5]").await.len(), 3);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn oversized_request_is_rejected_with_the_limit() {
    let node = Node::start().await;
    let large = format!("[{}1.5]", "1.5,".repeat(MAX_VALUE_BYTES / 4));
    let (status, text) = node.put("large", large).await;
    assert_eq!(status, 413);
    assert!(text.contains(&MAX_VALUE_BYTES.to_string()), "{text}");
    let addr = node.addr.clone();
    let sending = tokio::task::spawn_blocking(move || {
        let mut stream = std::net::TcpStream::connect(&addr).unwrap();
        let body = vec![b' '; 65 << 20];
        let head = format!(
            "PUT /vectors/a HTTP/1.1\r\nhost: a\r\nconnection: close\r\ncontent-length: {}\r\n\r\n",
            body.len()
        );
        stream.write_all(head.as_bytes()).unwrap();
        stream.write_all(&body).unwrap();
        let mut answer = String::new();
        stream.read_to_string(&mut answer).unwrap();
        answer
    });
    let answer = sending.await.unwrap();
    assert!(answer.starts_with("HTTP/1.1 413 ") && answer.contains(&(64 << 20).to_string()), "{answer}");
    assert_eq!(node.put("small", "[1.0]".to_owned()).await.0, 200);
}
