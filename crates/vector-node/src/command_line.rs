//! Defines the command line of `vector-node`.

use clap::Parser;
use ruvector_cluster_server::flags::NodeFlags;

use crate::index::Index;
use crate::store::{MAX_DIMENSIONS, Metric, Quantization};

const AFTER_HELP: &str = "\
`vector-node import FILE` and `vector-node export FILE` copy points to and from a running cluster. `vector-node backup TARGET`
and `vector-node restore TARGET` save and restore whole collections, and `vector-node backups` lists and verifies backups.
Each has its own --help.

The RUST_LOG environment variable sets the filter for the log on stderr, such as `info` or `vector_node=debug,warn`.

Exit codes: 0 stopped by SIGTERM or SIGINT (a second signal stops the process immediately), 1 failed while starting or
running, 2 a bad flag or environment value. SIGHUP is ignored, so the process keeps running when its terminal closes.";

/// A data node that stores and searches vectors.
#[derive(Clone, Debug, Parser)]
#[command(name = "vector-node", version, after_help = AFTER_HELP)]
pub struct CommandLine {
    #[command(flatten)]
    pub(crate) node: NodeFlags,
    /// The number of components of each vector in the collection `default`. Must be the same on all data nodes that hold it.
    /// Without this flag, a new node holds only named collections, and any other keeps the settings of its data directory.
    #[arg(long, value_parser = dimensions)]
    pub(crate) dimensions: Option<u32>,
    /// How the distance between vectors is measured in the collection `default`. Must be the same on all data nodes that hold it,
    /// and can't change once they have data.
    #[arg(long, value_enum, ignore_case = true, default_value_t)]
    pub(crate) metric: Metric,
    /// How searches find the nearest vectors in the collection `default`. May differ between nodes, and change at a restart.
    #[arg(long, value_enum, ignore_case = true, default_value_t)]
    pub(crate) index: Index,
    /// With --index hnsw, a shard gets an index once it has this many vectors. Defaults to the size at which an index is faster
    /// than a scan: about 2,400 vectors of 384 dimensions.
    #[arg(long, value_name = "VECTORS")]
    pub(crate) index_threshold: Option<usize>,
    /// The size in memory of each component of the collection `default`. Scores stay exact, since the originals are on disk. May
    /// differ between nodes, and change at a restart, which rebuilds the indexes.
    #[arg(long, value_enum, ignore_case = true, default_value_t)]
    pub(crate) quantization: Quantization,
}

fn dimensions(text: &str) -> Result<u32, String> {
    match text.parse() {
        Ok(count @ 1..=MAX_DIMENSIONS) => Ok(count),
        _ => Err(format!("expected an integer from 1 to {MAX_DIMENSIONS}")),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn dimensions_are_optional_and_bounded() {
        let parse = |flags: &str| {
            let line = format!("vector-node --node-id d1 --coordinators a:1 --data-dir D {flags}");
            CommandLine::try_parse_from(line.split_whitespace())
        };
        assert_eq!(parse("").unwrap().dimensions, None);
        assert_eq!(parse("--dimensions 64").unwrap().dimensions, Some(64));
        for flags in ["--dimensions 0", "--dimensions 65537"] {
            assert!(parse(flags).is_err(), "{flags}");
        }
    }
}
