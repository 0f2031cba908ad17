//! Repairs and scrubs between whole data nodes.

use std::time::Duration;

use http_body_util::{BodyExt, Full};
use hyper_util::rt::{TokioExecutor, TokioIo};
use hyper_util::server::conn::auto;
use ruvector_cluster_protocol::ids::NodeId;
use ruvector_cluster_protocol::wire::{IntegrityReport, VerifyRequest};
use tempfile::TempDir;
use tokio::net::TcpListener;
use tokio::task::JoinSet;
use tokio_util::sync::CancellationToken;

use super::damage::corrupt;
use super::*;
use crate::agent::ShardHost;
use crate::disk::sim::SimDisk;
use crate::node::{DataNode, NodeConfig};
use crate::replica::tail::TAIL_ENTRIES;
use crate::replica::wire::Answer;
use crate::store::content::{Stage, Version, checksum};
use crate::testing::{Coordinator, CoordinatorOptions};

pub(super) const SHARD: ShardId = ShardId(0);
const KEYS: [&str; 3] = ["a", "b", "c"];

pub(super) struct Node {
    pub(super) id: NodeId,
    pub(super) node: DataNode<Plain>,
    /// The node responds to other nodes with 502.
    is_cut_off: Arc<AtomicBool>,
    pub(super) shutdown: CancellationToken,
    pub(super) tasks: JoinSet<()>,
    pub(super) disk: Option<SimDisk>,
    dir: TempDir,
}

async fn serve(listener: TcpListener, node: DataNode<Plain>, is_cut_off: Arc<AtomicBool>) {
    let mut connections = JoinSet::new();
    let service = hyper::service::service_fn(move |request: http::Request<hyper::body::Incoming>| {
        let (node, is_cut_off, (head, body)) =
            (node.clone(), is_cut_off.load(Ordering::SeqCst), request.into_parts());
        async move {
            let body = body.collect().await?.to_bytes();
            if is_cut_off {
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

pub(super) async fn until(what: &str, condition: impl Fn() -> bool) {
    let polling = async {
        while !condition() {
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
    };
    tokio::time::timeout(Duration::from_secs(60), polling).await.expect(what);
}

impl Node {
    async fn start(coordinator: &Coordinator, id: NodeId, is_simulated: bool) -> Self {
        let (dir, listener) = (tempfile::tempdir().unwrap(), TcpListener::bind("127.0.0.1:0").await.unwrap());
        let disk = is_simulated.then(|| SimDisk::mount(dir.path(), Default::default()));
        let addr = listener.local_addr().unwrap().to_string();
        let config = NodeConfig {
            gossip: None,
            ..NodeConfig::new(id.clone(), addr, ["coordinator.test:7000"], dir.path())
        };
        let (node, task) =
            DataNode::<Plain>::open_under(coordinator.client().unwrap(), config, Gate::default())
                .await
                .unwrap();
        let (mut tasks, is_cut_off) = (JoinSet::new(), Arc::new(AtomicBool::new(false)));
        tasks.spawn(serve(listener, node.clone(), is_cut_off.clone()));
        let shutdown = CancellationToken::new();
        let stop = shutdown.clone();
        tasks.spawn(async { task.run(stop, std::future::pending()).await.unwrap() });
        coordinator.until("a registration", |coordinator| coordinator.node(&id).is_some()).await;
        Self { id, node, is_cut_off, shutdown, tasks, disk, dir }
    }

    pub(super) fn store(&self) -> Arc<Kept<Plain>> {
        self.node.inner.copies.store(SHARD).unwrap().inner()
    }

    pub(super) async fn put(&self, keys: impl IntoIterator<Item = &'static str>) {
        self.node
            .try_write(keys.into_iter().map(|key| (key.into(), Some(key.into()))).collect(), None)
            .await
            .unwrap();
    }

    /// Whether a copy that is being filled would get all rows now.
    fn sends_chunk(&self) -> bool {
        let chunk = self.store().read_chunk(None, None, u64::MAX).unwrap();
        let answer = Answer::chunk(Epoch(1), chunk, Vec::new());
        self.node.inner.for_agent.integrity.screen(SHARD, answer.clone()) == answer
    }

    async fn verify(&self) -> IntegrityReport {
        let host = &self.node.inner.for_agent;
        let is_done = || {
            // The mock's responses to heartbeats don't repeat the request.
            host.on_verify(&[VerifyRequest::new(1, None)]);
            host.integrity.report().verifying[0].done == 1
        };
        until("the scrub", is_done).await;
        host.integrity.report()
    }
}

/// Starts a node for each copy of the only shard, and writes [`KEYS`]. The primary comes first.
async fn cluster(copies: u8) -> Vec<Node> {
    cluster_on(copies, false).await.1
}

/// Like [`cluster`], on real or simulated disks.
pub(super) async fn cluster_on(copies: u8, is_simulated: bool) -> (Coordinator, Vec<Node>) {
    let options = CoordinatorOptions {
        num_shards: 1,
        replication_factor: copies.into(),
        lease_ms: 60_000,
        ..CoordinatorOptions::default()
    };
    let (coordinator, mut nodes) = (Coordinator::new(options), Vec::new());
    for n in 0..copies {
        nodes.push(
            Node::start(&coordinator, NodeId::new(format!("d{n}").as_str()).unwrap(), is_simulated).await,
        );
    }
    coordinator.found();
    coordinator.until_opened().await;
    nodes[0].put(KEYS).await;
    let is_ready = |node: &Node| {
        node.node.router().in_sync_copies(SHARD).len() == usize::from(copies)
            && node.store().get("c").is_ok_and(|value| value.is_some())
    };
    until("all copies", || nodes.iter().all(is_ready)).await;
    nodes.sort_by_key(|node| !node.node.held()[0].status.serving);
    (coordinator, nodes)
}

#[tokio::test]
async fn each_row_survives_on_a_different_copy() {
    let nodes = cluster(3).await;
    for (node, intact) in nodes.iter().zip(KEYS) {
        KEYS.into_iter().filter(|key| *key != intact).for_each(|key| corrupt(&node.store(), key));
    }
    assert_eq!(nodes[1].node.try_read(&"c".into(), None).await.unwrap().1, Some("c".into()));
    assert_eq!(nodes[1].node.try_search(()).await.unwrap()[0].all, KEYS);
    for node in &nodes {
        let copy = node.verify().await.copies.remove(0);
        assert!(copy.found_rows >= 2 && !copy.is_unresolved(), "{copy:?}");
        assert_eq!(KEYS.map(|key| node.store().get(key).unwrap().unwrap()), KEYS);
    }
}

#[tokio::test]
async fn row_waits_for_the_only_good_copy_and_survives_its_fill() {
    let nodes = cluster(2).await;
    nodes[1].is_cut_off.store(true, Ordering::SeqCst);
    for _ in 0..=TAIL_ENTRIES / 512 {
        nodes[0].put(["a"; 512]).await;
    }
    let store = nodes[0].store();
    corrupt(&store, "b");
    assert!(!nodes[0].sends_chunk(), "no other copy was asked yet");
    until("the first attempt", || nodes[0].sends_chunk()).await;
    assert!(store.get("b").is_err() && store.try_search(&()).is_err() && store.integrity().lost_rows == 0);
    nodes[1].is_cut_off.store(false, Ordering::SeqCst);
    until("the repair", || store.get("b").is_ok()).await;
    assert!(nodes.iter().all(|node| node.store().get("b").unwrap() == Some("b".into())));
}

#[tokio::test]
async fn move_waits_for_read_errors_to_pass() {
    let node = cluster(1).await.remove(0);
    let store = node.store();
    while store.tend(Idle::Yes).unwrap() {}
    *store.options.unreadable.lock().unwrap() = Some("b");
    assert!(store.get("b").is_err());
    // Only the kept file has the row now.
    while store.tend(Idle::Yes).unwrap() {}
    let is_waiting = || store.inspect(|content| content.count_at(Stage::Waiting)) == Some(1);
    until("the first attempt", is_waiting).await;
    assert!(!node.sends_chunk(), "the target would take the row for lost");

    *store.options.unreadable.lock().unwrap() = None;
    until("the repair", || node.sends_chunk()).await;
    assert_eq!(store.get("b").unwrap(), Some("b".into()));
}

#[tokio::test]
async fn row_without_a_good_copy_is_lost_alone_until_it_is_written() {
    let nodes = cluster(2).await;
    nodes.iter().for_each(|node| corrupt(&node.store(), "b"));
    let error = nodes[0].node.try_read(&"b".into(), None).await.unwrap_err().to_string();
    assert!(error.contains("damaged in every copy"), "{error}");
    for node in &nodes {
        let searched = node.node.try_search_with((), &Default::default()).await.unwrap();
        assert_eq!(searched.found[0].all, ["a", "c"]);
        assert_eq!(searched.lost, [Key::from("b")]);
        let Err(error) = node.node.try_search(()).await else { panic!("the lost row was skipped silently") };
        assert!(error.to_string().contains(r#"such as "b""#), "{error}");
    }
    assert!(nodes[0].sends_chunk(), "a lost row delays no move");
    assert_eq!(nodes[1].verify().await.copies[0].lost_ids, ["b"]);
    nodes[0].put(["b"]).await;
    until("the write", || nodes.iter().all(|node| !node.store().integrity().is_unresolved())).await;
}

#[tokio::test]
async fn copy_is_deleted_only_after_it_has_supplied_what_the_others_lack() {
    let (coordinator, nodes) = cluster_on(2, false).await;
    nodes[1].is_cut_off.store(true, Ordering::SeqCst);
    nodes[0].node.try_write(vec![("c".into(), Some("newer".into()))], None).await.unwrap();
    let (store, leaving) = (nodes[0].store(), nodes[1].store());
    ["b", "c"].into_iter().for_each(|key| corrupt(&store, key));
    assert!(store.get("b").is_err() && store.get("c").is_err());

    nodes[0].is_cut_off.store(true, Ordering::SeqCst);
    coordinator.remove(SHARD, &nodes[1].id).unwrap();
    until("the order to delete", || nodes[1].node.held().iter().all(|copy| copy.status.role.is_none())).await;
    until("the loss", || store.integrity().lost_rows == 2).await;
    assert_eq!(leaving.get("b").unwrap(), Some("b".into()), "no in-sync copy has responded");
    assert!(nodes[1].node.held()[0].status.held, "the leader can still choose this copy");

    nodes[0].is_cut_off.store(false, Ordering::SeqCst);
    until("the deletion", || leaving.last().is_none()).await;
    assert_eq!(store.get("b").unwrap(), Some("b".into()));
    assert_eq!(store.integrity().lost_ids, ["c"], "the leaving copy had only an older value");
}

#[tokio::test]
async fn scrub_replaces_a_row_that_the_majority_contradicts() {
    let nodes = cluster(3).await;
    nodes.iter().for_each(|node| _ = node.store().tend(Idle::Yes).unwrap());
    let store = nodes[0].store();
    corrupt(&store, "b");
    let position = store.read_stamps(&["b".into()]).unwrap()[0].unwrap();
    let wrong = Version { key: "b".into(), position, checksum: Some(checksum("b", position, b"wrong")) };
    store.copy().unwrap().content.write().unwrap().set_checksum(&wrong);
    assert_eq!(nodes[1].verify().await.copies, []);
    let report = nodes[0].verify().await;
    assert_eq!((report.copies[0].repaired_rows, report.verifying[0].incomplete), (1, 0));
    assert_eq!(store.get("b").unwrap(), Some("b".into()));
}

#[tokio::test]
async fn scrub_repairs_and_reports_the_files_of_the_node() {
    let node = cluster(1).await.remove(0);
    assert_eq!(node.verify().await.node_files, None);
    for (count, name) in (1..).zip(["identity.json", "identity.spare"]) {
        let path = node.dir.path().join(name);
        let intact = std::fs::read(&path).unwrap();
        std::fs::write(&path, &intact[..20]).unwrap();
        // The node forgets a request that is no longer listed.
        node.node.inner.for_agent.on_verify(&[]);
        let files = node.verify().await.node_files.unwrap();
        assert_eq!((files.found_files, files.repaired_files), (count, count));
        assert!(files.detail.contains(name) && std::fs::read(&path).unwrap() == intact);
    }
}
