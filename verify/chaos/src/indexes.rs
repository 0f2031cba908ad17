//! Compares the index of every copy with its shard's rows, after the clients have stopped.
//!
//! Linearizable queries reach only primaries. A stale query prefers the copy of the node that receives it, so it reaches the
//! replicas' indexes too. The program names its node in the result, which proves that the intended copy responded.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use ruvector_cluster_protocol::ids::ShardId;
use ruvector_cluster_protocol::map::CompactMap;
use ruvector_cluster_witness::HistoryRecorder;
use ruvector_cluster_witness::poll::until_ok;
use ruvector_cluster_witness::vectors::VectorClient;
use serde_json::{Value, json};

use crate::cluster::Cluster;
use crate::faults::healthy_map;
use crate::keys::keys_of;

/// The comparison is repeated for this long, since copies may still move, and a write without a response may still take effect.
const TIMEOUT: Duration = Duration::from_secs(60);
const RETRY: Duration = Duration::from_millis(500);
const ROWS_PER_PAGE: usize = 100;

type Rows = BTreeMap<String, Value>;

/// Records a violation unless each in-sync copy of the default collection has an index with exactly the shard's rows.
pub(crate) async fn compare_with_rows(cluster: &Cluster, client: &VectorClient) {
    match until_ok(TIMEOUT, RETRY, async || compare(cluster, client).await).await {
        Ok(copies) => println!("the indexes of {copies} copies equal their rows"),
        Err(why) => cluster.recorder.violation("each copy's index equals its rows", why),
    }
}

/// Returns the number of copies.
async fn compare(cluster: &Cluster, client: &VectorClient) -> Result<usize, String> {
    let nodes = cluster.data_nodes().map_err(|error| error.to_string())?;
    let full = healthy_map(cluster).await?;
    let split_off = full.split_off.iter().map(|off| (off.id, off.shard.clone()));
    let shards: Vec<_> = (0..).map(ShardId).zip(full.map.shards.clone()).chain(split_off).collect();
    let (map, keys) = (CompactMap::from_full(full), keys_of(0));
    let all_rows = scroll(client, &nodes.addrs()[0]).await?;
    let mut copies = 0;
    for (id, shard) in shards {
        let mut rows = all_rows.clone();
        rows.retain(|key, _| map.shard_of_key(key) == id);
        let (key, _) =
            keys.iter().find(|(key, _)| map.shard_of_key(key) == id).ok_or("a shard has no key")?;
        for (name, addr) in nodes.names().into_iter().zip(nodes.addrs()) {
            if shard.in_sync.iter().any(|node| node.as_str() == name) {
                let compared =
                    dump(client, &name, &addr, key).await.and_then(|index| check_equal(&index, &rows));
                compared.map_err(|why| format!("shard {id} at {name}: {why}"))?;
                copies += 1;
            }
        }
    }
    Ok(copies)
}

async fn scroll(client: &VectorClient, addr: &str) -> Result<Rows, String> {
    let (mut rows, mut request) = (Rows::new(), json!({ "limit": ROWS_PER_PAGE }));
    loop {
        let page = client.post(addr, "/v1/scroll", &request).await.map_err(|failure| failure.reason)?.body;
        for row in page["rows"].as_array().ok_or_else(|| format!("a scroll returned {page}"))? {
            rows.insert(row["key"].as_str().unwrap_or_default().to_owned(), row["value"].clone());
        }
        if page["next_cursor"].is_null() {
            return Ok(rows);
        }
        request["cursor"] = page["next_cursor"].clone();
    }
}

/// Returns the content of the index that the node `name` has for the shard of `key`.
async fn dump(client: &VectorClient, name: &str, addr: &str, key: &str) -> Result<Rows, String> {
    let request = json!({ "query": { "dump": true }, "keys": [key] });
    let response = client.post(addr, "/v1/query?consistency=stale", &request).await;
    let body = response.map_err(|failure| failure.reason)?.body;
    let result = &body["results"][0];
    if result["node"] != name {
        return Err(format!("a stale query was served by {}", result["node"]));
    }
    serde_json::from_value(result["rows"].clone()).map_err(|error| error.to_string())
}

fn check_equal(index: &Rows, rows: &Rows) -> Result<(), String> {
    let keys: BTreeSet<&String> = index.keys().chain(rows.keys()).collect();
    let Some(key) = keys.into_iter().find(|key| index.get(*key) != rows.get(*key)) else { return Ok(()) };
    let describe = |rows: &Rows| rows.get(key).map_or("nothing".to_owned(), Value::to_string);
    Err(format!("for {key}, the index has {}, but the rows have {}", describe(index), describe(rows)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn missing_extra_and_outdated_rows_are_detected() {
        let rows = |json| serde_json::from_value::<Rows>(json).unwrap();
        let stored = rows(json!({ "a": 1, "b": 2 }));
        assert_eq!(check_equal(&stored, &stored), Ok(()));
        for index in [json!({ "a": 1 }), json!({ "a": 1, "b": 2, "c": 3 }), json!({ "a": 1, "b": 1 })] {
            assert!(check_equal(&rows(index), &stored).is_err());
        }
    }
}
