//! Tests of a whole data node whose searches block until the test releases them.

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::{Condvar, Mutex};

use http_body_util::{BodyExt, Full};
use hyper_util::rt::{TokioExecutor, TokioIo};
use hyper_util::server::conn::auto;
use ruvector_cluster_protocol::ids::{Epoch, Incarnation, NodeId, Position};
use tempfile::TempDir;
use tokio::sync::oneshot;
use tokio_util::sync::CancellationToken;
use tokio_util::task::AbortOnDropHandle;

use super::*;
use crate::gateway::{HOLD_MS, MAX_VALUE_BYTES};
use crate::node::{DataNode, GatewayError, NodeConfig, NodeError, Row, ShardStore, Stamp, StoreFault, View};
use crate::replica::{Key, Value};
use crate::testing::{Coordinator, CoordinatorOptions};

/// Blocks searches and rejects forwarded writes until it is opened. It counts the searches that have started.
#[derive(Clone, Default)]
struct Gate(Arc<(Mutex<Passing>, Condvar)>);

#[derive(Default)]
struct Passing {
    open: bool,
    begun: usize,
    forwarded: usize,
    layout: String,
    /// Takes the next forwarded write instead of the node.
    proxy: Option<oneshot::Sender<HeldWrite>>,
}

/// A forwarded write that has not reached its primary. Once this is dropped, its sender gets 502.
struct HeldWrite {
    head: http::request::Parts,
    body: bytes::Bytes,
    _connection: oneshot::Sender<()>,
}

impl Gate {
    fn pass(&self) {
        let mut passing = self.0.0.lock().unwrap();
        passing.begun += 1;
        drop(self.0.1.wait_while(passing, |passing| !passing.open).unwrap());
    }

    fn open(&self) {
        self.0.0.lock().unwrap().open = true;
        self.0.1.notify_all();
    }

    /// Blocks searches again, and restarts their count.
    fn close(&self) {
        let mut passing = self.0.0.lock().unwrap();
        (passing.open, passing.begun) = (false, 0);
    }

    fn begun(&self) -> usize {
        self.0.0.lock().unwrap().begun
    }
}

struct Slow {
    rows: Mutex<BTreeMap<Key, (Position, Value)>>,
    gate: Gate,
}

impl ShardStore for Slow {
    type Options = Gate;
    type Query = ();
    type Found = usize;

    fn layout(gate: &Gate) -> String {
        gate.0.0.lock().unwrap().layout.clone()
    }

    fn open(_: &Path, gate: &Gate) -> Result<Self, StoreFault> {
        Ok(Self { rows: Mutex::default(), gate: gate.clone() })
    }

    fn stamps(&self) -> Result<Vec<Stamp>, StoreFault> {
        Ok(Vec::new())
    }

    fn get(&self, key: &str) -> Result<Option<Value>, StoreFault> {
        Ok(self.rows.lock().unwrap().get(key).map(|(_, value)| value.clone()))
    }

    fn write(&self, put: &[Row], remove: &[Key]) -> Result<(), StoreFault> {
        let mut rows = self.rows.lock().unwrap();
        rows.extend(put.iter().map(|row| (row.key.clone(), (row.position, row.value.clone()))));
        rows.retain(|key, _| !remove.contains(key));
        Ok(())
    }

    fn admit_forwarded(gate: &Gate, _: usize) -> bool {
        let mut passing = gate.0.0.lock().unwrap();
        passing.forwarded += 1;
        passing.open
    }

    fn search(view: &View<'_, Self>, (): &()) -> Result<usize, StoreFault> {
        view.store().gate.pass();
        Ok(view.rows().count())
    }
}

struct Running {
    node: DataNode<Slow>,
    gate: Gate,
    coordinator: Coordinator,
    _task: AbortOnDropHandle<Result<(), NodeError>>,
    server: AbortOnDropHandle<()>,
    _dir: TempDir,
}

/// Serves peer requests. Dropping the future closes all connections.
async fn serve_peers(listener: tokio::net::TcpListener, node: DataNode<Slow>) {
    let mut connections = tokio::task::JoinSet::new();
    let service = hyper::service::service_fn(move |request: http::Request<hyper::body::Incoming>| {
        let (node, (head, body)) = (node.clone(), request.into_parts());
        async move {
            let body = body.collect().await?.to_bytes();
            let is_write = head.uri.path().ends_with("/writes");
            let proxy = node.store_options().0.0.lock().unwrap().proxy.take_if(|_| is_write);
            if let Some(proxy) = proxy {
                let (connection, closed) = oneshot::channel();
                assert!(proxy.send(HeldWrite { head, body, _connection: connection }).is_ok());
                closed.await.unwrap_err();
                return Ok(http::Response::builder().status(502).body(Full::default()).unwrap());
            }
            Ok::<_, hyper::Error>(node.answer_peer(&head, &body).await.map(Full::new))
        }
    });
    while let Ok((stream, _)) = listener.accept().await {
        let server = auto::Builder::new(TokioExecutor::new());
        connections.spawn(server.serve_connection(TokioIo::new(stream), service.clone()).into_owned());
    }
}

impl Running {
    async fn start() -> Self {
        Self::with_shards(CoordinatorOptions::default().num_shards).await
    }

    async fn with_shards(num_shards: u32) -> Self {
        Self::with_options(CoordinatorOptions {
            num_shards,
            replication_factor: 1,
            ..CoordinatorOptions::default()
        })
        .await
    }

    /// Starts the primary of the only shard, and a node with `layout` that forwards requests to it. Their leases don't expire.
    async fn primary_and_gateway(layout: &str) -> (Self, Self) {
        let options = CoordinatorOptions {
            num_shards: 1,
            replication_factor: 1,
            lease_ms: 60_000,
            ..CoordinatorOptions::default()
        };
        let primary = Self::with_options(options).await;
        let gateway = Self::join(primary.coordinator.clone(), "d2", layout).await;
        (primary, gateway)
    }

    async fn with_options(options: CoordinatorOptions) -> Self {
        let running = Self::join(Coordinator::new(options), "d1", "cosine").await;
        running.coordinator.found();
        running.coordinator.until_opened().await;
        running
    }

    /// Starts a node that has no shards yet.
    async fn join(coordinator: Coordinator, name: &str, layout: &str) -> Self {
        let (id, gate, dir) = (NodeId::new(name).unwrap(), Gate::default(), tempfile::tempdir().unwrap());
        layout.clone_into(&mut gate.0.0.lock().unwrap().layout);
        let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
        let addr = listener.local_addr().unwrap().to_string();
        let mut config = NodeConfig::new(id.clone(), addr, ["coordinator.test:7000"], dir.path());
        config.gossip = None;
        let (node, task) =
            DataNode::open_under(coordinator.client().unwrap(), config, gate.clone()).await.unwrap();
        let server = AbortOnDropHandle::new(tokio::spawn(serve_peers(listener, node.clone())));
        let running = task.run(CancellationToken::new(), std::future::pending());
        let task = AbortOnDropHandle::new(tokio::spawn(running));
        coordinator.until("a registration", |coordinator| coordinator.node(&id).is_some()).await;
        Self { node, gate, coordinator, _task: task, server, _dir: dir }
    }

    /// Returns the node's incarnation and the epochs of its shards.
    fn standing(&self) -> (Incarnation, Vec<Epoch>) {
        let node = self.coordinator.node(&NodeId::new("d1").unwrap()).unwrap();
        let epochs = node.shards.iter().map(|shard| self.coordinator.shard(*shard).unwrap().epoch);
        (node.incarnation, epochs.collect())
    }

    async fn write(&self, key: &str, bytes: usize) -> Result<(), RequestError> {
        self.node.try_write(vec![(key.into(), Some(vec![b'x'; bytes].into()))], None).await.map(drop)
    }
}

impl Drop for Running {
    fn drop(&mut self) {
        // Release the search threads, since shutdown waits for them.
        self.gate.open();
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn excess_searches_are_rejected_and_block_nothing() {
    let running = Running::start().await;
    // The counts below hold only for a node that already serves all its shards.
    running.gate.open();
    running.node.try_search(()).await.unwrap();
    running.gate.close();
    let (cores, before) = (cores(), running.standing());
    let searches = (0..HELD_SEARCHES_PER_CORE * cores + 8).map(|_| {
        let node = running.node.clone();
        tokio::spawn(async move { node.try_search(()).await })
    });
    let mut searches: Vec<_> = searches.collect();
    let (mut refused, mut rest) = (0, Vec::new());
    // Searches that hold a permit keep waiting for the database. All others are eventually rejected.
    while searches.len() + rest.len() > (SEARCHES_PER_CORE + LONG_SEARCHES_PER_CORE) * cores {
        for search in std::mem::take(&mut searches) {
            if search.is_finished() {
                assert_eq!(search.await.unwrap().unwrap_err(), RequestError::Overloaded("searches"));
                refused += 1;
            } else {
                rest.push(search);
            }
        }
        std::mem::swap(&mut searches, &mut rest);
        running.write("a", 1).await.unwrap();
        assert!(running.node.try_read(&"a".into(), None).await.unwrap().1.is_some());
    }
    assert!(refused > 0);
    assert!(running.gate.begun() <= cores, "more searches run than there are cores");
    assert_eq!(running.standing(), before, "its lease ran out");
    running.gate.open();
    for search in searches.into_iter().chain(rest) {
        assert_eq!(search.await.unwrap().unwrap().into_iter().sum::<usize>(), 1);
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn oversized_value_is_rejected_without_effect() {
    let running = Running::start().await;
    for bytes in [MAX_VALUE_BYTES, 50 * MIB] {
        let refused = running.write("file", bytes).await.unwrap_err();
        assert_eq!(refused.status(), StatusCode::PAYLOAD_TOO_LARGE);
        assert!(refused.to_string().contains(&MAX_VALUE_BYTES.to_string()), "{refused}");
        assert!(refused.to_string().contains("file"), "{refused}");
        let value = Some(Value::from(vec![0; bytes]));
        let refused =
            running.node.try_write(vec![("a".into(), Some("1".into())), ("b".into(), value)], None).await;
        let text = refused.unwrap_err().to_string();
        assert!(text.contains(&MAX_VALUE_BYTES.to_string()), "{text}");
        assert_eq!(running.node.try_read(&"a".into(), None).await.unwrap().1, None, "nothing of it was done");
    }
    running.write("file", MAX_VALUE_BYTES - "file".len()).await.unwrap();
    running.write("late", 1).await.unwrap();
    let read = running.node.try_read(&"file".into(), None).await.unwrap().1.unwrap();
    assert_eq!(read.len(), MAX_VALUE_BYTES - "file".len());
}

/// The wait must not grow with the number of shards. The clock is paused once the node is running.
#[tokio::test]
async fn requests_without_lease_share_one_deadline() {
    // More shards than a request works on concurrently.
    let running = Running::with_shards(70).await;
    running.coordinator.until("a map", |_| running.node.router().cache().get().is_some()).await;
    running.coordinator.fault(|faults| faults.unavailable = true);
    running.coordinator.until("the end of the lease", |_| !running.node.inner.lease.runs()).await;
    tokio::time::pause();
    let (node, begun) = (&running.node, tokio::time::Instant::now());
    let keys: Vec<Key> = (0..1_000).map(|n| n.to_string().into()).collect();
    let (search, read) = tokio::join!(node.try_search(()), node.try_read(&keys[0], None));
    assert_eq!(search.unwrap_err().status(), StatusCode::SERVICE_UNAVAILABLE);
    let refused = read.unwrap_err();
    assert_eq!(refused.status(), StatusCode::SERVICE_UNAVAILABLE);
    assert!(refused.to_string().contains("ms; this node has no lease"), "{refused}");
    assert_eq!(begun.elapsed().as_secs(), HOLD_MS / 1_000);

    let begun = tokio::time::Instant::now();
    let failed =
        node.try_write_batch(keys.iter().map(|key| (key.clone(), None)).collect(), None).await.unwrap_err();
    assert_eq!(failed.not_written.len() + failed.unknown.len(), keys.len());
    assert!((HOLD_MS / 1_000..=12).contains(&begun.elapsed().as_secs()), "{:?}", begun.elapsed());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn slow_search_is_forwarded_only_once() {
    let (primary, gateway) = Running::primary_and_gateway("cosine").await;
    let release = async {
        primary.coordinator.until("the search", |_| primary.gate.begun() > 0).await;
        // A stale search would have been sent again by now.
        tokio::time::sleep(std::time::Duration::from_millis(HOLD_MS / 2 + 500)).await;
        primary.gate.open();
    };
    let (found, ()) = tokio::join!(gateway.node.try_search(()), release);
    assert_eq!((found.unwrap(), primary.gate.begun()), (vec![0], 1));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn throttled_write_has_no_effect_and_names_the_primary() {
    let (primary, gateway) = Running::primary_and_gateway("cosine").await;
    let refused = gateway.write("a", 1).await.unwrap_err().to_string();
    assert!(refused.contains("d1, the primary of shard 0, is overloaded"), "{refused}");
    assert_eq!(gateway.node.try_read(&"a".into(), None).await.unwrap().1, None);
    gateway.node.try_delete(vec!["a".into()], None).await.unwrap();
    primary.gate.open();
    gateway.write("a", 1).await.unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn write_whose_primary_fails_after_throttling_does_not_blame_overload() {
    let (primary, gateway) = Running::primary_and_gateway("cosine").await;
    let fail = async {
        let was_retried = |_: &Coordinator| primary.gate.0.0.lock().unwrap().forwarded > 1;
        primary.coordinator.until("a retry of the throttled write", was_retried).await;
        primary.server.abort();
    };
    let (written, ()) = tokio::join!(gateway.write("a", 1), fail);
    let refused = written.unwrap_err().to_string();
    assert!(!refused.contains("overloaded"), "{refused}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn request_through_a_node_with_another_layout_names_both_layouts() {
    let (_primary, gateway) = Running::primary_and_gateway("dot").await;
    let refused = gateway.node.try_search(()).await.unwrap_err().to_string();
    assert!(refused.contains("configured for cosine, but other nodes for dot"), "{refused}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn given_up_forward_does_not_overwrite_a_later_write_through_its_gateway() {
    let (primary, gateway) = Running::primary_and_gateway("cosine").await;
    primary.gate.open();
    gateway.write("k", 1).await.unwrap();
    for client_disconnects in [false, true] {
        let (proxy, held) = oneshot::channel();
        primary.gate.0.0.lock().unwrap().proxy = Some(proxy);
        let mut old = Box::pin(gateway.write("k", 1));
        let held = tokio::select! {
            held = held => held.unwrap(),
            result = &mut old => panic!("the write was not held: {result:?}"),
        };
        let (head, body) = (held.head.clone(), held.body.clone());
        if client_disconnects {
            drop(old);
        } else {
            drop(held);
            assert_eq!(old.await, Err(GatewayError::Unknown.into()));
        }
        gateway.write("k", 2).await.unwrap();
        let response = primary.node.answer_peer(&head, &body).await;
        assert_eq!(response.body().as_ref(), br#"[{"outcome":"unavailable"}]"#);
        assert_eq!(primary.node.try_read(&"k".into(), None).await.unwrap().1, Some("xx".into()));
    }
}
