//! Defines the response of `GET /v1/hotspots`, which adds times to the frozen [`Hotspots`](super::Hotspots).

use serde::{Deserialize, Serialize};

use super::{HotNode, HotShard};

/// The shards and nodes with more than their share of the load, hottest first. Not replicated.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[non_exhaustive]
pub struct HotspotDetails {
    /// Shards whose factor is at least the policy's `hot_factor`.
    pub shards: Vec<HotShardDetails>,
    /// Nodes whose factor is at least the policy's `start_imbalance`.
    pub nodes: Vec<HotNodeDetails>,
}

/// A hot shard with all fields of `GET /v1/hotspots`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[non_exhaustive]
pub struct HotShardDetails {
    /// The shard, its request rate and the advice.
    #[serde(flatten)]
    pub shard: HotShard,
    /// Microseconds of work per second. Null while load is counted in requests.
    #[serde(default)]
    pub time_us_per_s: Option<u64>,
}

impl HotShardDetails {
    /// Adds the time to a hot shard.
    #[must_use]
    pub fn new(shard: HotShard, time_us_per_s: Option<u64>) -> Self {
        Self { shard, time_us_per_s }
    }
}

/// A hot node with all fields of `GET /v1/hotspots`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[non_exhaustive]
pub struct HotNodeDetails {
    /// The node, its request rate and the advice.
    #[serde(flatten)]
    pub node: HotNode,
    /// Microseconds of work per second. Null while load is counted in requests.
    #[serde(default)]
    pub time_us_per_s: Option<u64>,
}

impl HotNodeDetails {
    /// Adds the time to a hot node.
    #[must_use]
    pub fn new(node: HotNode, time_us_per_s: Option<u64>) -> Self {
        Self { node, time_us_per_s }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::ids::Thousandths;
    use crate::wire::Hotspots;

    #[test]
    fn old_and_new_releases_read_each_other() {
        let text = r#"{"shards": [{"id": 3, "primary": "d1", "load": 150.25, "factor": 2.222, "advice": "split"}],
            "nodes": [{"id": "d1", "load": 300, "factor": 1.5, "advice": "wait"}]}"#;
        let mut details: HotspotDetails = serde_json::from_str(text).unwrap();
        assert_eq!(details.shards[0].shard.load, Thousandths(150_250));
        assert_eq!((details.shards[0].time_us_per_s, details.nodes[0].time_us_per_s), (None, None));

        details.nodes[0].time_us_per_s = Some(7);
        let written = serde_json::to_string(&details).unwrap();
        assert_eq!(serde_json::from_str::<HotspotDetails>(&written).unwrap(), details);
        let frozen = |text: &str| serde_json::from_str::<Hotspots>(text).unwrap();
        assert_eq!(frozen(&written), frozen(text));
    }
}
