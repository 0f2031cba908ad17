//! Which signals end a node, and how.

use std::io::Write;
use std::net::TcpStream;

use rustix::process::Signal;

use crate::api::log_reader::Piped;

/// A closed terminal sends SIGHUP, scripts that rotate logs do, and a broken pipe sends SIGPIPE.
#[tokio::test(flavor = "multi_thread")]
async fn a_node_goes_on_after_a_hangup_and_a_broken_pipe() {
    let control = Piped::control_node("info", "text").await;
    let data = Piped::data_node("info").await;
    for (mut node, path) in [(control, "/readyz"), (data, "/v1/stats")] {
        let log = node.read_log();
        node.signal(Signal::PIPE);
        node.signal(Signal::HUP);
        log.find("ignoring SIGHUP");
        assert_eq!(node.api().get(path).await.unwrap().status, 200);
        node.signal(Signal::TERM);
        log.find("stopping");
        assert_eq!(node.exit_code().await, Some(0));
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_second_signal_ends_a_node_that_still_waits_for_a_request() {
    let control = Piped::control_node("info", "text").await;
    let data = Piped::data_node("info").await;
    for (mut node, request) in [(control, "PUT /v1/nodes/d1"), (data, "POST /v1/vectors")] {
        let mut client = TcpStream::connect(node.api().base().trim_start_matches("http://")).unwrap();
        let head = "host: n\r\ncontent-type: application/json\r\ncontent-length: 100\r\n\r\n";
        write!(client, "{request} HTTP/1.1\r\n{head}{{").unwrap();
        // Connections are accepted in order, so that this one is there once a later one is answered.
        node.api().get("/").await.unwrap();
        let log = node.read_log();
        node.signal(Signal::TERM);
        log.find("stopping");
        node.signal(Signal::TERM);
        assert_eq!(node.exit_code().await, Some(1));
    }
}
