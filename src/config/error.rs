//! The error for an invalid option.

/// An invalid option. The process exits with 2.
#[derive(Clone, PartialEq, Eq, thiserror::Error)]
#[error("{key}: {why}")]
pub struct ConfigError {
    /// The key as the operator typed it: `--num-shards`, `RUVECTOR_CLUSTER_NUM_SHARDS` or `num_shards in FILE`.
    pub key: String,
    /// What is wrong, and which values are valid.
    pub why: String,
}

ruvector_cluster_protocol::debug_with_causes!(ConfigError);
