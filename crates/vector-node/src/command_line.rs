//! Defines the complete command line of `vector-node`. It combines the options of version 0.1.0 (the struct `Options`) with the
//! options of later versions.

use clap::Parser;

use crate::options::Options;
use crate::store::Metric;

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
    /// How the distance between vectors is measured. Must be the same on all data nodes, and can't change once they have data.
    #[arg(long, value_enum, ignore_case = true, default_value_t)]
    pub metric: Metric,
    /// How searches find the nearest vectors. May differ between nodes, and change at a restart.
    #[arg(long, value_enum, ignore_case = true, default_value_t)]
    pub index: Index,
    /// With --index hnsw, a shard gets an index once it has this many vectors. Defaults to the size at which an index is faster
    /// than a scan: about 2,400 vectors of 384 dimensions.
    #[arg(long, value_name = "VECTORS")]
    pub index_threshold: Option<usize>,
}

/// How a node searches its shards.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, clap::ValueEnum)]
#[non_exhaustive]
pub enum Index {
    /// Scans all vectors, and is exact.
    #[default]
    Flat,
    /// Searches a graph, which is approximate and much faster for large shards.
    Hnsw,
}

impl From<Options> for CommandLine {
    fn from(options: Options) -> Self {
        Self {
            options,
            accept_data_loss: false,
            metric: Metric::default(),
            index: Index::default(),
            index_threshold: None,
        }
    }
}
