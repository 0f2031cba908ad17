//! Defines the kinds of index, which a flag or a collection's config chooses from.

/// How a node searches its shards.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, clap::ValueEnum)]
pub(crate) enum Index {
    /// Scans all vectors, and is exact.
    #[default]
    Flat,
    /// Searches a graph, which is approximate and much faster for large shards.
    Hnsw,
}
