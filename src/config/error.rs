//! What is wrong with an option.

/// A bad option; the process exits 2.
#[derive(Clone, PartialEq, Eq, thiserror::Error)]
#[error("{key}: {why}")]
pub struct ConfigError {
    /// As the operator typed it: `--num-shards`, `RUVECTOR_CLUSTER_NUM_SHARDS`, `num_shards in FILE`.
    pub key: String,
    /// What is wrong, and what would be right.
    pub why: String,
}

ruvector_cluster_client::debug_with_causes!(ConfigError);
