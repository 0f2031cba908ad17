//! Backs up and restores the rows of a cluster, for `vector-node` and `ruvector-sidecar`.

mod store;
