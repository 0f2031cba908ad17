//! Wire types for the response of `GET /v1/hotspots`.

use serde::{Deserialize, Serialize};

use crate::ids::{NodeId, ShardId, Thousandths};

/// The shards and nodes with more than their share of the load, hottest first. Not replicated.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema), schemars(rename = "HotspotDetails"))]
pub struct Hotspots {
    /// Shards whose factor is at least the policy's `hot_factor`.
    pub shards: Vec<HotShard>,
    /// Nodes whose factor is at least the policy's `start_imbalance`.
    pub nodes: Vec<HotNode>,
}

/// A hot shard.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema), schemars(rename = "HotShardDetails"))]
pub struct HotShard {
    /// The shard's id.
    pub id: ShardId,
    /// The shard's primary.
    pub primary: Option<NodeId>,
    /// Reads plus writes per second at the primary. Each rate is the lower of two averages.
    pub load: Thousandths,
    /// Ratio of the load to the mean of all shards.
    pub factor: Thousandths,
    /// What the cluster is doing about the load, or what an operator can do.
    pub advice: String,
    /// Microseconds of work per second. Null while load is counted in requests.
    #[serde(default)]
    pub time_us_per_s: Option<u64>,
}

/// A hot node.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema), schemars(rename = "HotNodeDetails"))]
pub struct HotNode {
    /// The node's id.
    pub id: NodeId,
    /// Reads per second of the node's primaries, plus writes per second of all its copies.
    pub load: Thousandths,
    /// Ratio of the load to the mean of all nodes, weighted by capacity.
    pub factor: Thousandths,
    /// What the cluster is doing about the load, or what an operator can do.
    pub advice: String,
    /// Microseconds of work per second. Null while load is counted in requests.
    #[serde(default)]
    pub time_us_per_s: Option<u64>,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn times_are_optional() {
        let text = r#"{"shards": [{"id": 3, "primary": "d1", "load": 150.25, "factor": 2.222, "advice": "split"}],
            "nodes": [{"id": "d1", "load": 300, "factor": 1.5, "advice": "wait"}]}"#;
        let mut details: Hotspots = serde_json::from_str(text).unwrap();
        assert_eq!(details.shards[0].load, Thousandths(150_250));
        assert_eq!((details.shards[0].time_us_per_s, details.nodes[0].time_us_per_s), (None, None));

        details.nodes[0].time_us_per_s = Some(7);
        let written = serde_json::to_string(&details).unwrap();
        assert_eq!(serde_json::from_str::<Hotspots>(&written).unwrap(), details);
    }
}
