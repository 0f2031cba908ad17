use ruvector_cluster_witness::client::NodeClient;
use serde_json::json;

use super::*;

/// The bodies that a node has received.
type Received = Arc<Mutex<Vec<String>>>;

fn start_node(listener: TcpListener) -> Received {
    let received = Received::default();
    let echo = async |State(received): State<Received>, body: String| {
        received.lock().unwrap().push(body.clone());
        body
    };
    let router = axum::Router::new().fallback(echo).with_state(received.clone());
    tokio::spawn(axum::serve(listener, router).into_future());
    received
}

/// Starts a proxy that harms every write, and returns a client of it.
async fn start_proxy(node: SocketAddr) -> (LateWrites, NodeClient) {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let client = NodeClient::new(&listener.local_addr().unwrap().to_string());
    let proxy = LateWrites::serve(vec![(listener, node)], SharedRng::new(1), Trace::default()).unwrap();
    proxy.hold(1_000);
    (proxy, client)
}

#[tokio::test]
async fn each_harmed_write_arrives_once_and_other_requests_pass() {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let (proxy, client) = start_proxy(listener.local_addr().unwrap()).await;
    let received = start_node(listener);
    for (n, path) in ["/v1/vectors", "/peer/v1/shards/3/writes"].iter().cycle().take(16).enumerate() {
        assert_eq!(client.post(path, &json!(n)).await.unwrap().status, 502);
    }
    for (n, path) in [(16, "/v1/search"), (17, "/peer/v1/shards/3/messages"), (18, "/peer/v1/shards/3/rows")]
    {
        assert_eq!(client.post(path, &json!(n)).await.unwrap().body, json!(n));
    }
    proxy.finish().await;
    assert_eq!(client.post("/v1/vectors", &json!(19)).await.unwrap().status, 200);

    let mut arrived: Vec<u32> = received.lock().unwrap().iter().map(|body| body.parse().unwrap()).collect();
    assert!(!arrived.is_sorted(), "no write was overtaken");
    arrived.sort_unstable();
    assert_eq!(arrived, Vec::from_iter(0..20));
    let LateCounts { attempts, forwards, lost_responses } = proxy.counts();
    assert!(attempts > 0 && forwards > 0);
    assert_eq!(attempts + forwards + lost_responses, 16);
}

#[tokio::test]
async fn held_write_reaches_a_node_that_starts_later() {
    let ports = ruvector_cluster_local::ports::PortPair::reserve();
    let (proxy, client) = start_proxy(ports.addr().parse().unwrap()).await;
    for n in 0..8 {
        assert_eq!(client.post("/v1/vectors", &json!(n)).await.unwrap().status, 502);
    }
    let received = start_node(TcpListener::bind(ports.addr()).await.unwrap());
    proxy.finish().await;
    let counts = proxy.counts();
    assert!(counts.attempts > 0);
    assert_eq!(counts.attempts + counts.lost_responses, 8);
    assert_eq!(received.lock().unwrap().len() as u64, counts.attempts);
}
