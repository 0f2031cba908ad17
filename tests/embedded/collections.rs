//! Collections through the embedded API. A scripted data node holds their copies.

use std::time::Duration;

use ruvector_cluster::client::wire::{
    AliasChange, CollectionState, CreateCollectionRequest, PatchCollectionRequest, WatchChange,
};
use ruvector_cluster::{Cluster, ClusterConfig, ClusterError, ShardId};
use serde_json::json;

use crate::embedded::{Layout, settled};
use crate::support::{Api, DEADLINE, ScriptedNode, wait_for};

/// Starts a cluster whose `default` has 16 shards, and a data node for named collections.
async fn start(layout: &Layout) -> (Cluster, ScriptedNode) {
    let config = ClusterConfig { seeds: Vec::new(), replication_factor: 1, ..layout.config(0) };
    let cluster = settled([config]).await.remove(0);
    let api = Api::new(cluster.advertised());
    let features = json!({"splits": true, "collections": true, "partitions": true, "named_only": true});
    (cluster, ScriptedNode::start_with(vec![api], "d1", features).await)
}

fn request(name: &str) -> CreateCollectionRequest {
    CreateCollectionRequest::new(name, Default::default())
}

#[tokio::test(flavor = "multi_thread")]
async fn collection_is_created_routed_to_dropped_and_undropped() {
    let layout = Layout::new(1);
    let (cluster, _node) = start(&layout).await;
    let (before, mut watch) = (cluster.get_shard_for_key("k").unwrap(), cluster.watch().unwrap());
    let docs = cluster.create_collection(&request("docs")).await.unwrap().record;
    assert_eq!(docs.state, CollectionState::Active);
    while watch.revision() < docs.revision {
        let changes = watch.next().await.unwrap().changes;
        assert!(
            !changes.iter().any(|change| matches!(change, WatchChange::Shard(shard) if shard.id.0 >= 16))
        );
    }

    cluster.change_aliases(&[AliasChange::new("latest", None, Some("docs"))]).await.unwrap();
    assert_eq!(cluster.collection("latest").await.unwrap().record.id, docs.id);
    assert_eq!(cluster.get_shard_for_key_in("latest", "k").unwrap(), ShardId(16));
    assert_eq!(cluster.get_shard_for_key_in("default", "k").unwrap(), before);
    assert_eq!(cluster.get_shard_for_key("k").unwrap(), before);
    let mut patch = PatchCollectionRequest::default();
    patch.split_bytes = Some(None);
    assert_eq!(cluster.update_collection("docs", &patch).await.unwrap().record.split_bytes, None);

    assert!(matches!(cluster.drop_collection("docs", None).await, Err(ClusterError::Refused(_))));
    cluster.change_aliases(&[AliasChange::new("latest", Some("docs"), None)]).await.unwrap();
    assert_eq!(cluster.drop_collection("docs", None).await.unwrap().waiting_for, Some(Vec::new()));
    assert!(matches!(cluster.get_shard_for_key_in("@16", "k"), Err(ClusterError::Config { .. })));
    cluster.undrop_collection(docs.id, Some("papers")).await.unwrap();
    let names: Vec<_> = cluster.collections().await.unwrap().into_iter().map(|one| one.record.name).collect();
    assert_eq!(names, ["default", "papers"]);
    let purged = cluster.drop_collection("papers", Some(Duration::ZERO)).await.unwrap();
    assert_eq!(purged.record.state, CollectionState::Dropped);
    cluster.stop().await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn refused_config_is_an_error_and_leaves_the_cluster_stable() {
    let layout = Layout::new(1);
    let (cluster, node) = start(&layout).await;
    node.tell_collections(json!({"errors": [{"id": 16, "detail": "no dimensions"}]}));
    let error = cluster.create_collection(&request("docs")).await.unwrap_err();
    assert_eq!(error.to_string(), "config: d1: no dimensions");
    // The name is free again. The node still installs nothing, so this collection stays `creating`.
    cluster.client().unwrap().create_collection(&request("docs")).await.unwrap();
    cluster.wait_for_stable().await.unwrap();
    cluster.stop().await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn partition_is_routed_and_a_key_without_one_is_refused() {
    let layout = Layout::new(1);
    let (cluster, node) = start(&layout).await;
    node.tell_collections(json!({"partitions": true}));
    let mut docs = request("docs");
    (docs.num_shards, docs.partition_separator) = (Some(4), "/".parse().ok());
    wait_for("the node's support", DEADLINE, async || cluster.create_collection(&docs).await).await;
    let shards = cluster.get_shards_for_partition("docs", "acme").unwrap();
    for number in 0..20 {
        assert_eq!(shards, [cluster.get_shard_for_key_in("docs", &format!("acme/{number}")).unwrap()]);
    }
    assert!(matches!(
        cluster.get_shard_for_key_in("docs", "acme"),
        Err(ClusterError::Config { field: "key", .. })
    ));
    let unpartitioned = cluster.get_shards_for_partition("default", "acme");
    assert!(matches!(unpartitioned, Err(ClusterError::Config { field: "partition", .. })));
    cluster.stop().await.unwrap();
}
