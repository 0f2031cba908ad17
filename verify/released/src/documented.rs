//! The names that the library's documentation and clients/rust/README.md show.

use std::path::{Path, PathBuf};

use ruvector_cluster::client::{
    agent, control, handler, hashing, ids, map, node, replica, router, testing, watch, wire,
};
use ruvector_cluster::{
    Cluster, ClusterConfig, ClusterError, ClusterHealth, ClusterWatch, HealthStatus, NodeStatus,
    ShardHandler, ShardId, ShardStatus,
};

use node::{DataNode, Kept, NodeConfig, NodeTask, Row, ShardStore, Stamp, StoreFault, View};
use replica::{Key, Value};

/// A database that does what the page advises to one with an index.
struct Indexed;

impl ShardStore for Indexed {
    type Options = usize;
    type Query = usize;
    type Found = Vec<String>;

    fn layout(dimensions: &usize) -> String {
        format!("{dimensions} dimensions")
    }

    fn open(_: &Path, _: &usize) -> Result<Self, StoreFault> {
        Ok(Self)
    }

    fn stamps(&self) -> Result<Vec<Stamp>, StoreFault> {
        Ok(Vec::new())
    }

    fn get(&self, _: &str) -> Result<Option<Value>, StoreFault> {
        Ok(None)
    }

    fn write(&self, _: &[Row], _: &[Key]) -> Result<(), StoreFault> {
        Ok(())
    }

    fn search(view: &View<'_, Self>, k: &usize) -> Result<Vec<String>, StoreFault> {
        let Self = view.store();
        let hits = vec![String::new(); k + view.outdated()];
        let current = hits.into_iter().filter(|id| view.is_current(id));
        Ok(current.chain(view.fresh().iter().map(|row| row.key.to_string())).collect())
    }
}

async fn data_node(dir: PathBuf) -> Result<(), Box<dyn std::error::Error>> {
    let coordinator = testing::Coordinator::new(testing::CoordinatorOptions::default());
    let mut config = NodeConfig::new("d1".parse()?, "127.0.0.1:7101", ["127.0.0.1:7001"], &dir);
    config.gossip = None;
    let (node, _task) = DataNode::<Indexed>::open_under(coordinator.client()?, config, 3).await?;
    let _: (ids::Epoch, Option<Value>) = node.try_read(&"key".into(), None).await?;
    let _: (Kept<Indexed>, replica::memory::MemoryStore) = (Kept::open(dir, 3), Default::default());
    Ok(())
}

async fn embedded(config: ClusterConfig) -> Result<(), ClusterError> {
    let config = ClusterConfig { shard_handler: std::sync::Arc::new(Handler), ..config };
    let cluster = Cluster::new(config).await?;
    let control: control::ControlClient = cluster.client()?;
    let router = router::Router::start(control, Default::default());
    let _: (map::Freshness, Option<map::Routed>) = (router.freshness(), router.route("vector-123"));
    let mut changes: ClusterWatch = cluster.watch()?;
    let _: (ids::Revision, wire::WatchEvent) = (changes.revision(), changes.next().await?);
    let migration =
        cluster.begin_migration(cluster.get_shard_for_key("vector-123")?, &"node-2".to_owned()).await?;
    cluster.wait_for_migration(migration).await?;
    let _: wire::Plan = cluster.plan(wire::RebalanceRequest::default()).await?;
    cluster.stop().await
}

struct Handler;

#[async_trait::async_trait]
impl ShardHandler for Handler {
    fn attach(&self, lease: agent::LeaseWatch) {
        let _: bool = lease.runs();
    }

    async fn assigned(&self, assignment: &wire::Assignment) -> Result<(), agent::HostError> {
        let _: (ShardId, wire::Role) = (assignment.shard, assignment.role);
        Ok(())
    }

    async fn copy(
        &self,
        duty: &handler::Duty,
        progress: &handler::Progress,
    ) -> Result<(), handler::DutyError> {
        let _: (Option<&wire::NodeAddr>, ids::Epoch) = (duty.source(), duty.epoch());
        progress.set(10, 10);
        Ok(())
    }
}

/// Programs share these between threads.
const fn is_shared<T: Send + Sync>() {}
const _: () = {
    is_shared::<Cluster>();
    is_shared::<DataNode<Indexed>>();
    is_shared::<NodeTask<Indexed>>();
    is_shared::<control::ControlClient>();
};
