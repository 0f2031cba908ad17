//! Starts a `vector-node`. The node checks its data directory and security files against its options, and sends the readiness
//! notification to systemd. The node then joins the cluster and opens its copies.
//!
//! systemd is notified after the check, so that `systemctl start` fails if the check finds a wrong option. systemd is notified
//! before the node joins, so that `systemctl start` does not hang while the control nodes are unreachable.

use std::path::Path;
use std::time::Duration;

use ruvector_cluster_data_node::node::{
    self, DataDir, DataDirError, DataNode, NodeConfig, NodeTask, OpenError, SecurityConfig, ShardStore,
};
use ruvector_cluster_data_node::security::NodeSecurity;
use ruvector_cluster_process::supervisor;

use crate::node::NodeError;
use crate::store::{Metric, Points, StoreOptions};

/// How long a node tries to join with a systemd credential before it exits. systemd copies credentials only when a unit starts, so
/// the node would never see a new join token.
const JOIN_WITHIN: Duration = Duration::from_secs(60);

/// Checks the data directory against the `given` options of `default`. If those have no dimensions, but the directory has, returns
/// the directory's.
pub(crate) fn check_directory(
    config: &NodeConfig,
    given: StoreOptions,
) -> Result<StoreOptions, node::NodeError> {
    let Err(error) = DataDir::open(&config.data_dir, &config.node_id, &Points::layout(&given)) else {
        return Ok(given);
    };
    if let DataDirError::OtherLayout { held, .. } = &error
        && given.is_named_only()
        && let Some(stored) = StoreOptions::of_layout(held)
        && [stored.metric, Metric::default()].contains(&given.metric)
    {
        tracing::info!(
            settings = held,
            "--dimensions is absent, so the collection `default` keeps the data directory's settings"
        );
        return Ok(stored);
    }
    Err(error.into())
}

/// Opens the node. At its first start in a secure cluster, that waits for a certificate.
pub(crate) async fn open(
    config: NodeConfig,
    security: SecurityConfig,
    store: StoreOptions,
) -> Result<(DataNode<Points>, NodeTask<Points>), NodeError> {
    has_to_join(&config, &security)?;
    supervisor::notify_ready();

    let credentials = std::env::var_os("CREDENTIALS_DIRECTORY");
    let is_credential =
        |access: &&Path| credentials.as_ref().is_some_and(|folder| access.starts_with(folder));
    let credential = security.access.as_deref().filter(is_credential);
    if let Some(access) = credential {
        let access = access.display();
        tracing::info!(%access, "systemd copied the access file at this start: restart the unit after changing it");
    }
    let opening = DataNode::open_secure(config.clone(), security.clone(), store);
    let is_stuck = || credential.is_some() && has_to_join(&config, &security).unwrap_or(false);
    match unless_stuck(opening, is_stuck).await {
        Some(Ok(opened)) => Ok(opened),
        Some(Err(OpenError::Node(error))) => Err(error.into()),
        Some(Err(error)) => Err(NodeError::Options(error.to_string())),
        None => {
            let why = format!(
                "the node has not joined within {} s, and exits so that systemd restarts it with a new copy of its access file",
                JOIN_WITHIN.as_secs()
            );
            Err(node::NodeError::Serving(std::io::Error::other(why)).into())
        }
    }
}

/// Reads the security files, and returns whether the node is secure and has no certificate yet.
fn has_to_join(config: &NodeConfig, security: &SecurityConfig) -> Result<bool, NodeError> {
    let opened =
        NodeSecurity::open(security.clone(), &config.node_id, &config.data_dir, &config.coordinators);
    let opened = opened.map_err(|error| NodeError::Options(error.to_string()))?;
    Ok(opened.is_some_and(|security| security.credentials().validity().is_none()))
}

/// Runs `opening` to its end, unless `is_stuck` holds after [`JOIN_WITHIN`].
async fn unless_stuck<T>(opening: impl Future<Output = T>, is_stuck: impl FnOnce() -> bool) -> Option<T> {
    let mut opening = Box::pin(opening);
    match tokio::time::timeout(JOIN_WITHIN, &mut opening).await {
        Ok(opened) => Some(opened),
        Err(_) if is_stuck() => None,
        Err(_) => Some(opening.await),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn only_a_node_that_cannot_join_gives_up_a_long_start() {
        assert_eq!(unless_stuck(tokio::time::sleep(JOIN_WITHIN / 2), || true).await, Some(()));
        assert_eq!(unless_stuck(tokio::time::sleep(JOIN_WITHIN * 9), || false).await, Some(()));
        assert_eq!(unless_stuck(tokio::time::sleep(JOIN_WITHIN * 9), || true).await, None);
    }
}
