//! `tokens revoke`: revokes a token, and waits until every data node knows.

use std::collections::BTreeSet;

use ruvector_cluster_protocol::control::Call;
use ruvector_cluster_protocol::ids::NodeId;
use ruvector_cluster_protocol::wire::Node;
use ruvector_cluster_protocol::wire::security::SecurityStatus;

use super::connected::Connected;
use super::failure::{Exit, Failure};
use super::output::View;
use super::repeated::Removal;
use super::target::Target;
use super::waiting;
use crate::engine::text::some;

pub(super) async fn revoke(
    target: &Target,
    cluster: &Connected,
    name: &str,
    timeout_ms: u64,
) -> Result<(), Failure> {
    let json = Removal::Token(name).send(cluster).await?;
    let mut unaware = BTreeSet::new();
    let mut revision = None;
    let waited = waiting::until(Some(timeout_ms), "no data node was checked", async |progress| {
        let (_, status) = cluster.get::<SecurityStatus>("/v1/security").await?;
        // A node that has a key, but has never registered, holds no data.
        let (_, registered) = cluster.list::<Node>("nodes", &Call::get("/v1/nodes")).await?;
        let registered: BTreeSet<NodeId> = registered.into_iter().map(|node| node.id).collect();
        // Later changes of the roster must not prolong the wait.
        let revision = *revision.get_or_insert_with(|| latest_revision(&status));
        unaware = &nodes_below(&status, revision) & &registered;
        if unaware.is_empty() {
            return Ok(Some(()));
        }
        progress.show(&format!("Waiting for {}", some(&unaware)), "");
        Ok(None)
    })
    .await;
    let Err(failure) = waited else {
        return target.output.print(&json, &View::text(&format!("Token {name} is revoked.")));
    };
    let text = if failure.exit == Exit::Denied {
        format!(
            "token {name} is revoked, but this command's own token is no longer valid, so it cannot check that all data \
             nodes know: repeat it with another admin token, or with --security-dir or --cert-file"
        )
    } else if unaware.is_empty() {
        format!("token {name} is revoked, but data nodes may not know yet ({failure}): repeat the command")
    } else {
        let nodes: Vec<&str> = unaware.iter().map(NodeId::as_str).collect();
        format!(
            "token {name} is revoked, but these data nodes may still accept it for their own copies: {}.\n\
             They have not confirmed that they have saved the revocation. While any data node runs 0.1.17, the token may \
             also reach other copies through them.\n\
             Stop those that are cut off, or reconnect them and repeat the command. `ruvector-cluster security status` \
             shows their state",
            nodes.join(", ")
        )
    };
    Err(Failure::new(Exit::Unhealthy, text))
}

/// Returns the revision of the leader's roster, which has the revocation.
fn latest_revision(status: &SecurityStatus) -> u64 {
    let control_nodes = status.nodes.iter().filter(|node| node.kind == "control");
    control_nodes.filter_map(|node| Some(node.report.as_ref()?.roster_revision)).max().unwrap_or(u64::MAX)
}

/// Returns the data nodes that have not reported a saved roster of at least `revision`.
fn nodes_below(status: &SecurityStatus, revision: u64) -> BTreeSet<NodeId> {
    // Until then, all nodes serve any caller. A node that learns of the enforcement also learns of the revocation.
    if !status.enforced {
        return BTreeSet::new();
    }
    let mut below = BTreeSet::new();
    for node in status.nodes.iter().filter(|node| node.kind == "data") {
        let report = node.report.as_ref();
        if report.is_none_or(|report| report.roster_revision < revision || report.is_unsaved) {
            below.insert(node.id.clone());
        }
    }
    below
}
