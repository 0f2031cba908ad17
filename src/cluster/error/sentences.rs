//! Rewords rejected registrations. Their released commands store them as sentences, which never change.

use super::ClusterError;

impl ClusterError {
    /// Wraps a rejected registration. Replaces the advice to set a field that `ClusterConfig` does not have.
    pub(in crate::cluster) fn registration(why: &str) -> Self {
        let remedy = "start with another node_id and data_dir, and accept the loss of those shards with \
                      `ruvector-cluster shards force-primary`";
        Self::Registration(why.replace("set accept_data_loss", remedy))
    }
}
