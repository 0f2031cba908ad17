//! Defines the complete command line of `vector-node`. It combines the options of version 0.1.0 (the struct `Options`) with the
//! options of later versions.

use std::num::NonZeroU64;

use clap::Parser;
use ruvector_cluster_process::arguments::duration_ms;
use ruvector_cluster_server::flags::{MEMORY_LIMIT_VARIABLE, label, memory_limit};

use crate::index::Index;
use crate::options::Options;
use crate::store::{Metric, Quantization};

/// A data node that stores and searches vectors.
// `Options` is released and exhaustive, so newer options are fields of this type.
#[derive(Clone, Debug, Parser)]
#[command(name = "vector-node", version)]
#[non_exhaustive]
pub struct CommandLine {
    /// The options of version 0.1.0.
    #[command(flatten)]
    pub options: Options,
    /// Lets this data directory replace the node's previous one, even if that held the last copy of some shards. Their vectors
    /// are lost. Stop the previous process first, and pass this flag for one start only.
    #[arg(long)]
    pub accept_data_loss: bool,
    /// How the distance between vectors is measured in the collection `default`. Must be the same on all data nodes that hold it,
    /// and can't change once they have data.
    #[arg(long, value_enum, ignore_case = true, default_value_t)]
    pub metric: Metric,
    /// How searches find the nearest vectors in the collection `default`. May differ between nodes, and change at a restart.
    #[arg(long, value_enum, ignore_case = true, default_value_t)]
    pub index: Index,
    /// With --index hnsw, a shard gets an index once it has this many vectors. Defaults to the size at which an index is faster
    /// than a scan: about 2,400 vectors of 384 dimensions.
    #[arg(long, value_name = "VECTORS")]
    pub index_threshold: Option<usize>,
    /// The size in memory of each component of the collection `default`. Scores stay exact, since the originals are on disk. May
    /// differ between nodes, and change at a restart, which rebuilds the indexes.
    #[arg(long, value_enum, ignore_case = true, default_value_t)]
    pub quantization: Quantization,
    /// A label of this node, such as disk=ssd. A collection's placement rules select nodes by their labels. May be repeated.
    #[arg(long = "label", value_name = "KEY=VALUE", value_parser = label)]
    pub labels: Vec<(String, String)>,
    /// A memory limit that the node can't see, such as 4GiB on a parent of its container under cgroup v2. The node takes no
    /// new copies when its cgroup gets close to that limit, but does not enforce it.
    #[arg(long, value_name = "SIZE", env = MEMORY_LIMIT_VARIABLE, value_parser = memory_limit)]
    pub memory_limit: Option<NonZeroU64>,
    /// Log searches that take this long, with the slowest node, at most once a minute for each collection. 1s by default.
    #[arg(long = "slow-search", value_name = "DURATION", value_parser = duration_ms)]
    pub(crate) slow_search_ms: Option<u64>,
}

impl From<Options> for CommandLine {
    fn from(options: Options) -> Self {
        Self {
            options,
            accept_data_loss: false,
            metric: Metric::default(),
            index: Index::default(),
            index_threshold: None,
            quantization: Quantization::default(),
            labels: Vec::new(),
            memory_limit: None,
            slow_search_ms: None,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn dimensions_are_optional_and_labels_repeat() {
        let parse = |flags: &str| {
            let line = format!("vector-node --node-id d1 --coordinators a:1 --data-dir D {flags}");
            CommandLine::try_parse_from(line.split_whitespace())
        };
        let line = parse("--label disk=ssd --label query=a=b").unwrap();
        assert_eq!(line.options.dimensions, 0);
        assert_eq!(line.labels, [("disk".into(), "ssd".into()), ("query".into(), "a=b".into())]);
        for flags in ["--dimensions 0", "--dimensions 65537", "--label ssd", "--label =ssd"] {
            assert!(parse(flags).is_err(), "{flags}");
        }
    }
}
