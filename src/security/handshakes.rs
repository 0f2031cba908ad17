//! Checks regularly that this control node could still open a new TLS connection to every other control node.
//!
//! A certificate is verified only when a connection opens, and connections between control nodes last for months. A wrong clock
//! or CA would therefore go unnoticed until the next election, which needs new connections. So each node opens test connections.
//!
//! A test connects to the other node's client port, not to its Raft peer port. Both ports present the same certificate, and
//! verify the caller by the same rules. But only the client port tells the caller why a certificate was rejected.

use std::sync::Arc;
use std::time::Duration;

use futures::future::join_all;
use http::{Method, StatusCode};
use ruvector_cluster_protocol::ids::NodeId;
use ruvector_cluster_protocol::resolve;
use ruvector_cluster_protocol::wire::Problem;
use ruvector_cluster_raft::{MemberInfo, Node};
use ruvector_cluster_security::{Credentials, Https, NodeKind, SendError};

use super::Security;

/// The pause between rounds. A handshake costs each side less than a millisecond.
const PAUSE: Duration = Duration::from_secs(2);
/// A node that takes longer counts as unresponsive. Health learns of that from the leader instead.
const TIMEOUT: Duration = Duration::from_secs(2);

/// Keeps [`Security::refusals`] current. Never returns.
pub(crate) async fn run(security: Arc<Security>, node: Node) {
    security.lock().is_on_network = true;
    loop {
        tokio::time::sleep(PAUSE).await;
        let others = node.members().into_iter().map(|member| member.info);
        let refusals = others
            .filter(|other| other.raft_id != node.raft_id())
            .map(async |other| Some((NodeId::new(&other.name).ok()?, check(&security, &other).await?)));
        let refusals = join_all(refusals).await.into_iter().flatten().collect();
        security.lock().refusals = refusals;
    }
}

/// Performs a handshake with `other` now, and returns why it fails. Decisions use this, since [`Security::refusals`] is a round
/// old.
pub(crate) async fn check(security: &Security, other: &MemberInfo) -> Option<String> {
    let credentials = security.credentials();
    // Until security is enforced, some members may have no TLS at all.
    if !security.lock().is_on_network || !credentials.roster().enforced {
        return None;
    }
    tokio::time::timeout(TIMEOUT, refusal(credentials, other)).await.ok()?
}

/// Returns why either side rejects the other's certificate. `None` if both accept, or if `other` does not respond.
async fn refusal(credentials: &Credentials, other: &MemberInfo) -> Option<String> {
    let client = Https::new(credentials, NodeKind::Control).connecting(resolve::shared(), TIMEOUT);
    let url = format!("{}/v1/hello", other.client_url).parse().ok()?;
    match client.execute(reqwest::Request::new(Method::GET, url)).await {
        Err(SendError::Untrusted(error)) => Some(error.to_string()),
        Ok(response) if response.status() == StatusCode::UNAUTHORIZED => {
            let problem: Problem = serde_json::from_slice(&response.bytes().await.ok()?).ok()?;
            Some(problem.detail)
        }
        Ok(_) | Err(_) => None,
    }
}
