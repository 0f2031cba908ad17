//! Checks that the *seeds* of an embedded `Cluster` don't belong to different clusters. The seeds are the control nodes whose
//! addresses are listed in the configuration. The `Cluster` asks each seed for its cluster id before starting anything.

use std::collections::BTreeMap;
use std::time::Duration;

use futures::future::join_all;
use ruvector_cluster_raft::transport::TransportError;
use ruvector_cluster_raft::{GreetError, greet};

use super::config::Checked;
use super::{ClusterError, Result};
use crate::server;

/// A seed that takes longer counts as unresponsive.
const GREET_TIMEOUT: Duration = Duration::from_secs(1);

/// Returns the id of the seeds' cluster, if any seed has one. Unresponsive seeds are ignored, since they may start later. Until
/// then [`wait_for_stable`](super::Cluster::wait_for_stable) names them.
///
/// # Errors
/// [`ClusterError::Config`] if the seeds belong to several clusters, or if a seed is not a control node.
pub(super) async fn greet_all(checked: &Checked) -> Result<Option<String>> {
    let transport = server::transport(checked.open_security()?.as_deref()).map_err(ClusterError::Start)?;
    let others = checked.server.seeds.iter().filter(|seed| *seed != checked.advertised());
    let transport = &transport;
    let greetings = others.map(|seed| async move { (seed, greet(transport, seed, GREET_TIMEOUT).await) });
    let mut clusters: BTreeMap<String, &str> = BTreeMap::new();
    for (seed, response) in join_all(greetings).await {
        match response {
            Ok(greeting) => {
                if let Some(cluster) = greeting.cluster_id {
                    clusters.insert(cluster, seed);
                }
            }
            Err(GreetError::Foreign(_) | GreetError::NoAnswer(TransportError::Refused { .. })) => {
                return refuse(format!(
                    "the server at {seed} is not a control node: use each seed's listen_addr"
                ));
            }
            Err(GreetError::NoAnswer(error)) => tracing::debug!(seed, %error, "a seed did not respond"),
        }
    }
    if clusters.len() > 1 {
        let named: Vec<String> = clusters.iter().map(|(id, seed)| format!("{seed} to {id}")).collect();
        return refuse(format!(
            "the seeds belong to different clusters ({}): list the seeds of only one",
            named.join(", ")
        ));
    }
    Ok(clusters.into_keys().next())
}

fn refuse<T>(why: String) -> Result<T> {
    Err(ClusterError::Config { field: "seeds", why })
}
