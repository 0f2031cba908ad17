//! A process's assignments reach its handler.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};

use async_trait::async_trait;
use ruvector_cluster::client::agent::{HostError, LeaseWatch};
use ruvector_cluster::client::handler::{Duty, DutyError, Progress};
use ruvector_cluster::client::wire::{Assignment, HeldShard, Role};
use ruvector_cluster::{Cluster, ClusterConfig, ClusterError, ShardHandler, ShardId};

use crate::embedded::{Layout, settled};
use crate::support::{DEADLINE, wait_for};

/// A handler that records its calls.
#[derive(Default)]
struct Remembering {
    roles: Mutex<BTreeMap<ShardId, Role>>,
    copied: Mutex<Vec<ShardId>>,
    cluster_id: Mutex<Option<String>>,
}

#[async_trait]
impl ShardHandler for Remembering {
    async fn assigned(&self, assignment: &Assignment) -> Result<(), HostError> {
        self.roles.lock().unwrap().insert(assignment.shard, assignment.role);
        Ok(())
    }

    fn cluster_id(&self) -> Option<String> {
        self.cluster_id.lock().unwrap().clone()
    }

    async fn save_cluster_id(&self, cluster_id: &str) -> Result<(), HostError> {
        *self.cluster_id.lock().unwrap() = Some(cluster_id.to_owned());
        Ok(())
    }

    async fn copy(&self, duty: &Duty, progress: &Progress) -> Result<(), DutyError> {
        progress.set(10, 10);
        self.copied.lock().unwrap().push(duty.shard());
        Ok(())
    }
}

/// A handler that retains its leases, and panics on demand.
#[derive(Default)]
struct Leased {
    leases: Mutex<Vec<LeaseWatch>>,
    panics: AtomicBool,
}

#[async_trait]
impl ShardHandler for Leased {
    fn attach(&self, lease: LeaseWatch) {
        self.leases.lock().unwrap().push(lease);
    }

    fn held(&self) -> Vec<HeldShard> {
        assert!(!self.panics.load(Ordering::SeqCst), "as the test wants it");
        Vec::new()
    }
}

/// The process outlives the stop, so its old handler could otherwise keep serving beside the new one.
#[tokio::test(flavor = "multi_thread")]
async fn no_lease_is_valid_after_a_stop() {
    let layout = Layout::new(1);
    let handler: Arc<Leased> = Arc::default();
    let config = ClusterConfig { seeds: Vec::new(), shard_handler: handler.clone(), ..layout.config(0) };
    let cluster = settled([config]).await.remove(0);
    wait_for("a lease", DEADLINE, async || match handler.leases.lock().unwrap()[0].runs() {
        true => Ok(()),
        false => Err("none"),
    })
    .await;
    cluster.stop().await.unwrap();
    assert!(!handler.leases.lock().unwrap()[0].runs());
    cluster.start().await.unwrap();
    cluster.wait_for_stable().await.unwrap();
    assert!(!handler.leases.lock().unwrap()[0].runs());
    cluster.stop().await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn handler_panic_is_reported() {
    let layout = Layout::new(1);
    let handler: Arc<Leased> = Arc::default();
    let config = ClusterConfig { seeds: Vec::new(), shard_handler: handler.clone(), ..layout.config(0) };
    let cluster = settled([config]).await.remove(0);
    handler.panics.store(true, Ordering::SeqCst);
    wait_for("the panic to be reported", DEADLINE, async || match cluster.wait_for_stable().await {
        Err(ClusterError::Registration(why)) if why.contains("as the test wants it") => Ok(()),
        other => Err(format!("{other:?}")),
    })
    .await;
    cluster.stop().await.unwrap();
}

/// Returns the index and the id of the one of three nodes that has no copy of `shard`. The first assignment may have
/// preceded the start of any node, so no particular node is sure to lack a shard.
async fn node_without(cluster: &Cluster, shard: ShardId) -> (usize, String) {
    let row = cluster.shard(shard).await.unwrap();
    let mut nodes = (0..3).map(|index| (index, format!("node-{}", index + 1)));
    nodes.find(|(_, id)| row.primary != *id && !row.replicas.contains(id)).unwrap()
}

/// Regression: the old copy was retained for the failure timeout, since nothing reported that the new primary has one.
#[tokio::test(flavor = "multi_thread")]
async fn a_move_to_a_node_whose_handler_lists_no_copies_does_not_wait_for_the_failure_timeout() {
    let layout = Layout::new(3);
    let failure_timeout = DEADLINE * 10;
    let config = |node| ClusterConfig { replication_factor: 2, failure_timeout, ..layout.config(node) };
    let clusters = settled((0..3).map(config)).await;
    let (_, target) = node_without(&clusters[0], ShardId(0)).await;
    let moved = tokio::time::timeout(DEADLINE, clusters[0].migrate_shard(ShardId(0), &target)).await;
    moved.expect("the move waits for the failure timeout").unwrap();
    for cluster in &clusters {
        cluster.stop().await.unwrap();
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn handler_receives_its_shards_and_copies_those_that_move_to_it() {
    let layout = Layout::new(3);
    let handlers: Vec<Arc<Remembering>> = (0..3).map(|_| Arc::default()).collect();
    let config = |node: usize| ClusterConfig {
        shard_handler: handlers[node].clone(),
        replication_factor: 2,
        heartbeat_interval: std::time::Duration::from_secs(1),
        failure_timeout: std::time::Duration::from_secs(5),
        ..layout.config(node)
    };
    let clusters = settled((0..3).map(config)).await;
    let shard = ShardId(0);
    let (index, target) = node_without(&clusters[0], shard).await;
    // A node that missed the first assignment may have copied other shards.
    handlers[index].copied.lock().unwrap().clear();
    clusters[0].migrate_shard(shard, &target).await.unwrap();
    assert_eq!(*handlers[index].copied.lock().unwrap(), [shard]);
    let moved = clusters[1].shard(shard).await.unwrap();
    assert_eq!(moved.primary, target);
    let led: Vec<ShardId> = {
        let roles = handlers[index].roles.lock().unwrap();
        roles.iter().filter(|(_, role)| **role == Role::Primary).map(|(shard, _)| *shard).collect()
    };
    for shard in led {
        assert_eq!(clusters[index].shard(shard).await.unwrap().primary, target);
    }
    for cluster in &clusters {
        cluster.stop().await.unwrap();
    }
}

/// Regression: a process that had lost its control node's files bootstrapped a new cluster, which could delete the handler's copies.
#[tokio::test(flavor = "multi_thread")]
async fn new_cluster_in_place_of_a_lost_one_assigns_nothing_to_the_handler() {
    for (lost, handler_keeps_id) in [("control-node", false), ("", true)] {
        let layout = Layout::new(1);
        let handler: Arc<Remembering> = Arc::default();
        let config =
            || ClusterConfig { seeds: Vec::new(), shard_handler: handler.clone(), ..layout.config(0) };
        settled([config()]).await.remove(0).stop().await.unwrap();
        let old = handler.cluster_id().unwrap();
        handler.cluster_id.lock().unwrap().take_if(|_| !handler_keeps_id);
        handler.roles.lock().unwrap().clear();
        std::fs::remove_dir_all(config().data_dir.unwrap().join(lost)).unwrap();

        let stable_timeout = std::time::Duration::from_millis(500);
        let cluster = Cluster::new(ClusterConfig { stable_timeout, ..config() }).await.unwrap();
        cluster.start().await.unwrap();
        wait_for("the old cluster and the remedy to be named", DEADLINE, async || {
            let why = cluster.wait_for_stable().await.unwrap_err().to_string();
            if why.contains(&old) && why.contains("snapshot restore") { Ok(()) } else { Err(why) }
        })
        .await;
        assert_eq!(*handler.roles.lock().unwrap(), BTreeMap::new());
        cluster.stop().await.unwrap();
    }
}
