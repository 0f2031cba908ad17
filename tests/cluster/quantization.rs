//! Health's notice about a quantization that is too coarse, and its remedy.

use ruvector_cluster_protocol::hashing::hash_of_key;
use serde_json::{Value, json};

use super::collections::{change, count, post, settled};
use crate::support::process::{Process, program};
use crate::support::{ControlCluster, DEADLINE, DataNode, Options, wait_for};

const POINTS: u64 = 600;

fn point_with_outlier(n: u64) -> Value {
    let component = |at| if at == 0 { 100_000 } else { hash_of_key(&format!("{n} {at}")) % 1_000 };
    json!({"id": format!("v{n}"), "vector": (0..32).map(component).collect::<Vec<_>>()})
}

async fn notice(cluster: &ControlCluster) -> Result<Option<Value>, String> {
    let health: Value = cluster.any().get_as("/v1/health").await?;
    if health["status"] != "healthy" {
        return Err(health.to_string());
    }
    Ok(health["reasons"].as_array().unwrap().iter().find(|one| one["code"] == "config_unsuitable").cloned())
}

#[tokio::test(flavor = "multi_thread")]
async fn health_names_a_collection_with_outliers_until_it_is_replaced() {
    let cluster = ControlCluster::start_with(Options { count: 1, ..Options::default() }).await;
    let node = DataNode::start_for(0, &cluster, "d1");
    cluster.wait_for_healthy(1).await;
    for (name, quantization) in [("coarse", "i8"), ("fine", "f16")] {
        let config = json!({"dimensions": 32, "quantization": quantization});
        let body = json!({"name": name, "num_shards": 1, "replication_factor": 1, "config": config});
        change(&cluster, "POST", "/v1/collections", body).await;
        settled(&cluster, name).await;
    }
    let points: Vec<_> = (0..POINTS).map(point_with_outlier).collect();
    post(&node, "coarse", "vectors", json!({"points": points})).await.ok::<Value>().unwrap();
    let found =
        wait_for("the notice", DEADLINE, async || notice(&cluster).await?.ok_or("none".to_owned())).await;
    assert!(found["detail"].as_str().unwrap().contains("--quantization f16"), "{found}");
    assert_eq!(found["remedy"], "ruvector-cluster collections show coarse");

    let dir = tempfile::tempdir().unwrap();
    let file = dir.path().join("points.jsonl");
    for (verb, collection) in [("export", "coarse"), ("import", "fine")] {
        let args = [verb, file.to_str().unwrap(), "--collection", collection, "--url", &node.addr()]
            .map(str::to_owned);
        let mut command = Process::spawn(verb, &program("vector-node"), &args, &dir.path().join(verb));
        assert!(command.exit_status(DEADLINE).await.success(), "{}", command.log());
    }
    assert_eq!(count(&node, "fine").await, Ok(POINTS));
    cluster.any().send("DELETE", "/v1/collections/coarse", &[], None).await.unwrap().ok::<Value>().unwrap();
    wait_for("the notice's end", DEADLINE, async || {
        notice(&cluster).await?.map_or(Ok(()), |one| Err(one.to_string()))
    })
    .await;
}
