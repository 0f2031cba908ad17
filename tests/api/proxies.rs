//! Event streams through a proxy with default settings. Such a proxy speaks HTTP/1.0 to the node, and fills its buffer before it
//! forwards anything.

use std::time::Duration;

use serde_json::json;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;

use crate::api::call;
use crate::support::{ControlCluster, DEADLINE, Options};

/// Proxies take a connection on which nothing comes for a minute for dead.
const PROXY_PATIENCE: Duration = Duration::from_secs(55);

/// What nginx asks with where it was told nothing, and reads until the text has come.
struct Proxied {
    stream: TcpStream,
    text: String,
}

impl Proxied {
    async fn ask(addr: &str, path: &str) -> Self {
        let mut stream = TcpStream::connect(addr).await.unwrap();
        let request = format!(
            "GET {path} HTTP/1.0\r\nHost: {addr}\r\nConnection: close\r\nAccept: text/event-stream\r\n\r\n"
        );
        stream.write_all(request.as_bytes()).await.unwrap();
        Self { stream, text: String::new() }
    }

    async fn read_until(&mut self, wanted: &str, within: Duration) -> &str {
        let reading = async {
            while !self.text.contains(wanted) {
                let mut piece = vec![0; 16 << 10];
                let length = self.stream.read(&mut piece).await.unwrap();
                assert!(length > 0, "it ended before {wanted:?}: {}", self.text);
                self.text.push_str(std::str::from_utf8(&piece[..length]).unwrap());
            }
        };
        assert!(tokio::time::timeout(within, reading).await.is_ok(), "no {wanted:?} in {}", self.text);
        &self.text
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn streams_pass_a_proxy_at_once_and_are_never_silent_for_long() {
    let cluster = ControlCluster::start_with(Options { count: 1, ..Options::default() }).await;
    let (api, addr) = (cluster.api(0), cluster.addr(0));
    let register = async |node: &str| {
        let body = json!({"addr": "127.0.0.1:1", "store_id": format!("s-{node}")});
        call(&api, "PUT", &format!("/v1/nodes/{node}"), Some(body), 200).await;
    };
    register("d1").await;
    for path in ["/v1/watch", "/v1/nodes/d1/assignments"] {
        let mut proxied = Proxied::ask(&addr, path).await;
        let head = proxied.read_until("\r\n\r\n", DEADLINE).await.to_ascii_lowercase();
        assert!(head.starts_with("http/1.0 200"), "{head}");
        assert!(!head.contains("transfer-encoding"), "HTTP/1.0 knows no pieces: {head}");
        for header in ["x-accel-buffering: no", "cache-control: no-cache, no-transform", "text/event-stream"]
        {
            assert!(head.contains(header), "{path} without {header}: {head}");
        }
    }
    let mut watch = Proxied::ask(&addr, "/v1/watch").await;
    watch.read_until("event: snapshot", DEADLINE).await;
    let body = json!({"labels": {"turn": "seen"}});
    call(&api, "PATCH", "/v1/nodes/d1", Some(body), 200).await;
    watch.read_until("seen", DEADLINE).await;
    watch.read_until("event: bookmark", PROXY_PATIENCE).await;
}
