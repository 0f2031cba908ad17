//! Tests of a whole data node. Its mock control plane has two shards, and a wrapper presents the second one as a collection.

mod partitions;
mod starts;

use std::fs;
use std::path::Path;
use std::time::Duration;

use async_trait::async_trait;
use bytes::Bytes;
use futures::{StreamExt, TryStreamExt};
use ruvector_cluster_protocol::control::{Body, ControlClient, ControlOptions, Exchange, ExchangeError};
use ruvector_cluster_protocol::ids::{NodeId, Revision};
use ruvector_cluster_protocol::wire::{
    CollectionConfig, CollectionState, CollectionsReport, FullShardMap, StoredCollection,
};
use serde_json::{Value as Json, json};
use tempfile::TempDir;
use tokio_util::sync::CancellationToken;
use tokio_util::task::AbortOnDropHandle;

use super::*;
use crate::agent::CollectionShards;
use crate::copies::CopySize;
use crate::gateway::fence::Scope;
use crate::node::{DataNode, Kept, NodeConfig, NodeError, RequestError, Row, Stamp, StoreFault, View};
use crate::peers::name_fence::NameFence;
use crate::replica::store::ReplicaStore as _;
use crate::replica::{Key, Value};
use crate::testing::{Coordinator, CoordinatorOptions};

const ID: CollectionId = CollectionId(1);
const SHARD: ShardId = ShardId(1);

/// A database in memory. Its options are its layout.
struct Rows(Mutex<BTreeMap<Key, Value>>);

impl ShardStore for Rows {
    type Options = String;
    type Query = ();
    type Found = usize;

    const COLLECTIONS: bool = true;
    const PARTITIONS: bool = true;

    fn options_for(_: &String, config: &CollectionConfig) -> Result<String, StoreFault> {
        Ok(config.get("kind").ok_or("field `kind` is missing")?.to_string())
    }
    fn node_kind(_: &String) -> Option<String> {
        Some("rows".to_owned())
    }
    fn layout(options: &String) -> String {
        options.clone()
    }
    fn open(path: &Path, _: &String) -> Result<Self, StoreFault> {
        starts::read_while_slow(path);
        fs::write(path, "")?;
        Ok(Self(Mutex::default()))
    }
    fn stamps(&self) -> Result<Vec<Stamp>, StoreFault> {
        Ok(Vec::new())
    }
    fn get(&self, key: &str) -> Result<Option<Value>, StoreFault> {
        Ok(self.0.lock().unwrap().get(key).cloned())
    }
    fn write(&self, put: &[Row], _: &[Key]) -> Result<(), StoreFault> {
        self.0.lock().unwrap().extend(put.iter().map(|row| (row.key.clone(), row.value.clone())));
        Ok(())
    }
    fn search(view: &View<'_, Self>, (): &()) -> Result<usize, StoreFault> {
        Ok(view.rows().count())
    }
    fn memory_bytes(options: &String, size: CopySize) -> u64 {
        size.vectors * options.len() as u64
    }
}

fn record(revision: u64, aliases: &[&str]) -> CollectionRecord {
    let mut record = CollectionRecord::default();
    (record.id, record.name, record.state) = (ID, "docs".to_owned(), CollectionState::Active);
    (record.num_shards, record.min_in_sync, record.created) = (1, 1, Revision(1));
    (record.revision, record.aliases) = (Revision(revision), aliases.iter().map(|&one| one.into()).collect());
    record.config.insert("kind".to_owned(), json!("text"));
    record
}

/// What the wrapper adds to the responses, and what it has seen in the requests.
#[derive(Default)]
struct Script {
    /// `None` removes the collection's shard from the assignments.
    record: Option<CollectionRecord>,
    purged: Vec<CollectionId>,
    report: CollectionsReport,
    reported_records: Vec<CollectionRecord>,
}

struct Wrapper(Coordinator, Arc<Mutex<Script>>);

#[async_trait]
impl Exchange for Wrapper {
    async fn exchange(
        &self,
        mut request: http::Request<Bytes>,
    ) -> Result<http::Response<Body>, ExchangeError> {
        let path = request.uri().path().to_owned();
        if !path.starts_with("/v1/nodes/") {
            return self.0.exchange(request).await;
        }
        // A change of the script doesn't end a long poll.
        *request.uri_mut() =
            request.uri().to_string().replace("wait_ms=30000", "wait_ms=20").parse().unwrap();
        let sent: Json = serde_json::from_slice(request.body()).unwrap_or_default();
        let (head, body) = self.0.exchange(request).await?.into_parts();
        let mut body: Json = serde_json::from_slice(&body.try_collect::<Vec<_>>().await?.concat()).unwrap();
        let mut script = self.1.lock().unwrap();
        if path.ends_with("/heartbeat") {
            script.report = serde_json::from_value(sent["collections"].clone()).unwrap();
            let records = script.report.records.clone();
            script.reported_records.extend(records);
            body["purged"] = json!(script.purged);
        } else if let Some(record) = &script.record {
            body["collections"] = json!([{"record": record, "shards": [SHARD]}]);
        } else if let Some(assignments) = body["assignments"].as_array_mut() {
            assignments.retain(|one| one["shard"] != json!(SHARD));
            body["removed"] = json!([SHARD]);
        }
        let body = Bytes::from(body.to_string());
        Ok(http::Response::from_parts(head, futures::stream::once(async { Ok(body) }).boxed()))
    }
}

struct Running {
    node: DataNode<Rows>,
    coordinator: Coordinator,
    script: Arc<Mutex<Script>>,
    _task: AbortOnDropHandle<Result<(), NodeError>>,
    dir: TempDir,
}

impl Running {
    async fn spawn(dir: TempDir, script: Script) -> Self {
        let options = CoordinatorOptions {
            num_shards: 2,
            replication_factor: 1,
            lease_ms: 60_000,
            ..Default::default()
        };
        let (coordinator, script) = (Coordinator::new(options), Arc::new(Mutex::new(script)));
        let wrapper = Arc::new(Wrapper(coordinator.clone(), script.clone()));
        let control =
            ControlClient::over(ControlOptions::new(vec!["control.test:1".to_owned()]), wrapper).unwrap();
        let mut config =
            NodeConfig::new(NodeId::new("d1").unwrap(), "d1.test:1", ["control.test:1"], dir.path());
        config.gossip = None;
        let (node, task) = DataNode::open_under(control, config, "plain".to_owned()).await.unwrap();
        let task = tokio::spawn(task.run(CancellationToken::new(), std::future::pending()));
        Self { node, coordinator, script, _task: AbortOnDropHandle::new(task), dir }
    }

    /// Returns once the shard of `default` serves.
    async fn start(dir: TempDir, record: CollectionRecord) -> Self {
        let running = Self::spawn(dir, Script { record: Some(record), ..Script::default() }).await;
        running.until(|it| it.coordinator.node(&NodeId::new("d1").unwrap()).is_some()).await;
        running.coordinator.found();
        running.until(|it| it.serves(ShardId(0))).await;
        running
    }

    async fn until(&self, holds: impl Fn(&Self) -> bool) {
        let polling = async {
            while !holds(self) {
                tokio::time::sleep(Duration::from_millis(10)).await;
            }
        };
        tokio::time::timeout(Duration::from_secs(60), polling).await.expect("the condition holds in time");
    }

    fn serves(&self, shard: ShardId) -> bool {
        self.node.held().iter().any(|copy| copy.shard == shard && copy.status.serving)
    }

    fn report(&self) -> CollectionsReport {
        self.script.lock().unwrap().report.clone()
    }

    fn path(&self, name: &str) -> PathBuf {
        self.dir.path().join(name)
    }

    /// Changes the record in the assignments, and waits until the node has persisted it.
    async fn assign(&self, record: CollectionRecord) {
        self.script.lock().unwrap().record = Some(record.clone());
        let file = self.path("collections/1/collection.json");
        self.until(|_| crate::files::read_json(&file).is_ok_and(|stored: CollectionRecord| stored == record))
            .await;
    }

    /// Gives the gateway a map with `record`. Its revision is so high that the mock's maps never replace it.
    async fn set_map(&self, record: &CollectionRecord) {
        let cache = self.node.router().cache();
        self.until(|_| cache.get().is_some_and(|map| map.shard(ShardId(0)).unwrap().primary().is_some()))
            .await;
        let mut map = json!(cache.get().unwrap().to_full());
        let shard = map["shards"][0].clone();
        (map["shards"], map["num_shards"]) = (json!([shard]), json!(1));
        map["revision"] = json!(1_000_000 + record.revision.0);
        map["collections"] = json!([{"record": record, "shards": [shard]}]);
        assert!(cache.install_full(FullShardMap::from_json(map.to_string().as_bytes()).unwrap()));
    }
}

fn open_dir(path: &Path) -> Arc<DataDir> {
    Arc::new(DataDir::open(path, &NodeId::new("d1").unwrap(), "plain").unwrap())
}

async fn write(node: &DataNode<Rows>) -> Result<(), RequestError> {
    node.try_write(vec![("a".into(), Some("x".into()))], None).await.map(drop)
}

#[tokio::test]
async fn record_file_survives_damage_and_leaves_without_copies() {
    let dir = tempfile::tempdir().unwrap();
    let data = open_dir(dir.path());
    let open = || Collections::<Rows>::open(data.clone(), String::new()).unwrap();
    let (collections, stored, shards) = (open(), Arc::new(record(5, &["live"])), [SHARD].into());
    collections.accept(&stored, &shards).unwrap();
    assert!(collections.locate(SHARD).is_err(), "no copy is created before the record is durable");
    collections.save(ID).unwrap();
    let (copy, options) = collections.locate(SHARD).unwrap();
    assert_eq!((&copy, &*options), (&dir.path().join("collections/1/000001"), r#""text""#));
    fs::create_dir(&copy).unwrap();

    let mut namesake = record(9, &[]);
    namesake.created = Revision(8);
    assert!(open().accept(&Arc::new(namesake), &shards).unwrap_err().contains("another collection"));
    let damage = |name| fs::write(copy.with_file_name(name), "{").unwrap();
    damage("collection.json");
    assert_eq!((open().record(ID), open().usable_shards()), (Some(stored.clone()), vec![SHARD]));
    ["collection.json", "collection.spare"].into_iter().for_each(damage);
    let collections = open();
    assert!(collections.usable_shards().is_empty() && copy.exists());
    collections.accept(&stored, &shards).unwrap();
    assert_eq!(collections.locate(SHARD).unwrap().0, copy);

    fs::remove_dir(&copy).unwrap();
    assert_eq!(open().record(ID), None);
    assert!(!dir.path().join("collections/1").exists());
}

#[tokio::test]
async fn invalid_config_holds_back_only_its_collection() {
    let mut invalid = record(1, &[]);
    invalid.config.clear();
    let running = Running::start(tempfile::tempdir().unwrap(), invalid.clone()).await;
    running.until(|it| !it.report().errors.is_empty()).await;
    assert_eq!(running.report().errors[0].detail, "field `kind` is missing");
    running.set_map(&invalid).await;
    write(&running.node).await.unwrap();
    assert!(matches!(running.node.collection("docs").await, Err(RequestError::UnusableCollection(_))));
    assert!(!running.path("collections").exists() && !running.path("shards/000001").exists());

    running.script.lock().unwrap().record = None;
    let mut empty = CollectionsReport::default();
    empty.partitions = true;
    running.until(|it| it.report() == empty).await;
}

#[tokio::test]
async fn held_back_assignment_is_installed_once_the_record_can_be_written() {
    let dir = tempfile::tempdir().unwrap();
    let running = Running::spawn(dir, Script::default()).await;
    running.until(|it| it.coordinator.node(&NodeId::new("d1").unwrap()).is_some()).await;
    fs::write(running.path("collections"), "").unwrap();
    running.script.lock().unwrap().record = Some(record(1, &[]));
    running.coordinator.found();
    running.until(|it| it.serves(ShardId(0)) && !it.report().errors.is_empty()).await;
    assert!(!running.serves(SHARD));
    fs::remove_file(running.path("collections")).unwrap();
    running.until(|it| it.serves(SHARD) && it.report().errors.is_empty()).await;
}

#[tokio::test]
async fn only_a_purge_deletes_copies() {
    let running = Running::start(tempfile::tempdir().unwrap(), record(1, &[])).await;
    running
        .until(|it| it.serves(SHARD) && it.report().stored == [StoredCollection::new(ID, Some(Revision(1)))])
        .await;
    assert_eq!(running.script.lock().unwrap().reported_records.first(), Some(&record(1, &[])));
    running.until(|it| it.report().records.is_empty()).await;
    let store = running.node.inner.copies.store(SHARD).unwrap().inner();
    let host = Collections::host(&running.node.inner.copies, &running.node.inner.lease).unwrap();
    host.release(&BTreeSet::new(), &[ID]).await;
    assert!(running.serves(SHARD), "the removal of its assignment comes first");

    running.script.lock().unwrap().record = None;
    running
        .until(|it| it.node.held().iter().any(|copy| copy.shard == SHARD && copy.status.role.is_none()))
        .await;
    host.release(&BTreeSet::new(), &[]).await;
    assert!(running.node.inner.copies.size(SHARD).is_some(), "an orphan stays");

    running.script.lock().unwrap().purged = vec![ID];
    running.until(|it| it.report().stored.is_empty()).await;
    assert!(Kept::create(&store).is_err(), "a late action of a fill must not create the directory again");
    assert_eq!(fs::read_dir(running.path("collections")).unwrap().count(), 0);
    assert!(running.node.inner.copies.store(SHARD).is_none() && running.serves(ShardId(0)));
}

#[tokio::test]
async fn files_are_reported_with_their_own_creation_beside_another_collection_with_the_same_id() {
    let running = Running::start(tempfile::tempdir().unwrap(), record(1, &[])).await;
    running.until(|it| it.serves(SHARD)).await;
    let mut namesake = record(9, &[]);
    namesake.created = Revision(8);
    running.script.lock().unwrap().record = Some(namesake);
    running.until(|it| !it.report().errors.is_empty()).await;
    assert_eq!(running.report().stored, [StoredCollection::new(ID, Some(Revision(1)))]);
}

#[tokio::test]
async fn shard_that_was_opened_before_its_record_moves_to_its_collection() {
    use crate::agent::ShardHost as _;
    let running = Running::start(tempfile::tempdir().unwrap(), record(1, &[])).await;
    let (copies, mut other) = (&running.node.inner.copies, record(1, &[]));
    let checkpoints =
        json!({"stored_incarnation": 0, "shards": [{"shard": 7, "position": {"epoch": 1, "n": 1}}]});
    copies.check_copies(&serde_json::from_value(checkpoints).unwrap()).await;
    assert!(copies.store(ShardId(7)).is_some());
    other.id = CollectionId(7);
    let host = Collections::host(copies, &running.node.inner.lease).unwrap();
    let assigned = CollectionShards { record: Arc::new(other), shards: [ShardId(7)].into() };
    assert!(host.admit(vec![assigned]).await.is_empty() && copies.store(ShardId(7)).is_none());
}

#[tokio::test]
async fn primary_refuses_a_name_that_its_newer_record_lacks() {
    let running = Running::start(tempfile::tempdir().unwrap(), record(5, &[])).await;
    running.set_map(&record(6, &["live"])).await;
    let live = running.node.collection("live").await.unwrap();
    write(&live).await.expect("the primary's record is older");
    assert_eq!((live.collection_id(), running.node.try_search(()).await.unwrap()), (ID, vec![0]));
    running.assign(record(7, &["live"])).await;
    assert_eq!(live.try_search(()).await.unwrap(), [1]);

    running.assign(record(8, &[])).await;
    let changed = Some(RequestError::CollectionChanged("live".to_owned()));
    assert_eq!(write(&live).await.err(), changed);
    assert_eq!(live.try_read(&"a".into(), None).await.err(), changed);
    assert_eq!(live.try_read_stale(&"a".into()).await.err(), changed);
    assert_eq!(live.try_search(()).await.err(), changed);
    write(&running.node.collection("@1").await.unwrap()).await.unwrap();
    for (path, mut call) in [
        ("shards/1/writes", json!({"writes": []})),
        ("shards/1/reads", json!({"key": "a"})),
        ("search", json!({"query": null, "shards": [[1, null]]})),
    ] {
        call["fence"] = json!({"collection": 1, "name": "live", "revision": 6});
        let response = running.node.inner.answer(None, path, call.to_string().as_bytes()).await;
        assert_eq!(response.status(), NameFence::REFUSED, "{path}");
    }

    running.set_map(&record(8, &[])).await;
    assert!(matches!(live.follow_name().await, Err(RequestError::NoCollection(_))));
}

#[tokio::test]
async fn write_from_a_node_of_another_kind_is_refused() {
    let running = Running::start(tempfile::tempdir().unwrap(), record(1, &[])).await;
    for (kind, status) in [(Some("vectors"), 421_u16), (Some("rows"), 200), (None, 200)] {
        let call = json!({"writes": [], "kind": kind}).to_string();
        let response = running.node.inner.answer(None, "shards/1/writes", call.as_bytes()).await;
        assert_eq!(response.status().as_u16(), status, "{kind:?}");
    }
}

#[tokio::test]
async fn name_is_checked_again_after_the_call() {
    let dir = tempfile::tempdir().unwrap();
    let collections = Collections::<Rows>::open(open_dir(dir.path()), String::new()).unwrap();
    let fence = NameFence {
        collection: ID,
        name: "live".to_owned(),
        revision: Revision(5),
        partition_separator: None,
    };
    let accept = |record| collections.accept(&Arc::new(record), &BTreeSet::new()).unwrap();
    assert!(collections.fenced(Some(&fence), async || accept(record(5, &["live"]))).await.is_ok());
    assert!(collections.fenced(Some(&fence), async || accept(record(6, &[]))).await.is_err());
}

#[tokio::test]
async fn call_that_outlasts_the_last_copy_is_refused_only_after_a_rename() {
    let dir = tempfile::tempdir().unwrap();
    let collections = Collections::<Rows>::open(open_dir(dir.path()), String::new()).unwrap();
    let scope = Scope::of(&record(5, &["live"]), "live");
    let accept = |record| collections.accept(&Arc::new(record), &BTreeSet::new()).unwrap();
    let changed = RequestError::CollectionChanged("live".to_owned());
    for (last, expected) in [
        (record(5, &["live"]), Ok("result")),
        (record(6, &["live"]), Ok("result")),
        (record(6, &[]), Err(changed)),
    ] {
        accept(record(5, &["live"]));
        let call = async || {
            accept(last);
            collections.delete(ID).unwrap();
            "result"
        };
        assert_eq!(collections.fenced(scope.fence(), call).await, expected);
        assert_eq!(collections.record(ID), None);
    }
}

#[tokio::test]
async fn min_in_sync_of_a_collection_applies_only_to_its_shards() {
    let mut strict = record(2, &[]);
    strict.min_in_sync = 2;
    let running = Running::start(tempfile::tempdir().unwrap(), record(1, &[])).await;
    running.assign(strict.clone()).await;
    running.set_map(&strict).await;
    let refused = write(&running.node.collection("docs").await.unwrap()).await.unwrap_err().to_string();
    assert!(refused.contains("min_in_sync is 2"), "{refused}");
    write(&running.node).await.unwrap();
}

#[tokio::test]
async fn memory_is_reported_by_collection() {
    let running = Running::start(tempfile::tempdir().unwrap(), record(1, &[])).await;
    running.until(|it| it.serves(SHARD)).await;
    let held = |(id, vectors): (u32, u64)| {
        let copy =
            json!({"id": id, "epoch": 1, "position": 0, "size_bytes": 100 * vectors, "vectors": vectors});
        serde_json::from_value(copy).unwrap()
    };
    let report = |copies: [(u32, u64); 2]| {
        let mut report = ruvector_cluster_protocol::wire::MemoryReport::new(1, 1);
        running.node.inner.copies.node_store().collections.report_memory(&copies.map(held), &mut report);
        assert!(report.holds_copies);
        json!(report.collections)
    };
    assert_eq!(report([(0, 3), (1, 7)]), json!([{"id": 0, "ratio": 0.05}, {"id": 1, "ratio": 0.06}]));
    assert_eq!(report([(0, 3), (1, 0)]), json!([{"id": 0, "ratio": 0.05}]));
}
