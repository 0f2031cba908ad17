//! Passes the roster and the gossip key between the control nodes of a cluster with an external CA, apart from the Raft log.
//!
//! **The roster.** A node with an old state may bar the current leader, whose name was removed and readmitted since. That node
//! would never get the log entry that lifts the bar. So each node also asks all others for a newer roster.
//!
//! **The gossip key** is a secret, so it is in no log and no backup. The state has only the *gossip revision*, which rises whenever
//! the key must be replaced. The leader generates a key if it has none of that revision. Followers fetch the key and keep it in
//! memory, so it survives an election.
//!
//! Invariants:
//! - The calls never fall back to plaintext.
//! - Another node's roster never ends enforcement.
//! - A node never takes a key for newer than it is. Otherwise it could keep a replaced key when it becomes the leader.

use std::sync::Arc;
use std::time::Duration;

use futures::future::join_all;
use http::{HeaderValue, Method, StatusCode, header};
use ruvector_cluster_protocol::clock::{Clock, SystemClock};
use ruvector_cluster_protocol::control::CLUSTER_ID;
use ruvector_cluster_protocol::ids::Revision;
use ruvector_cluster_protocol::recurring::Recurring;
use ruvector_cluster_protocol::resolve;
use ruvector_cluster_protocol::wire::Problem;
use ruvector_cluster_protocol::wire::security::{RosterResponse, SyncRequest};
use ruvector_cluster_raft::{MemberInfo, Node};
use ruvector_cluster_security::{GossipKey, Https, NodeKind, Proof, Roster};
use tokio::sync::watch;

use super::Security;
use crate::engine::metadata::Metadata;

/// The pause between rounds. A follower's gossip pauses for about this long when the key changes.
const PAUSE: Duration = Duration::from_secs(2);
/// Bounds a round. A node that takes longer is asked again in the next one.
const TIMEOUT: Duration = Duration::from_secs(5);

impl Security {
    /// Replaces the roster by another control node's, if that is newer.
    pub(super) fn adopt_roster(&self, mut roster: Roster) {
        // Update under the lock, so that an older roster never replaces a newer one.
        let _guard = self.lock();
        let own = self.credentials.roster();
        if roster.revision > own.revision {
            roster.enforced |= own.enforced;
            self.credentials.set_roster(Arc::new(roster));
        }
    }

    /// Takes the leader's gossip key, which is from `revision` or a later one.
    pub(super) fn adopt_gossip_key(&self, key: GossipKey, revision: Revision) {
        let mut inner = self.lock();
        if inner.gossip_revision <= Some(revision) {
            inner.gossip_revision = Some(revision);
            self.credentials.set_gossip_key(key);
        }
    }

    /// Returns a gossip key of `revision` or later, and generates one if necessary. Only the leader calls this. Returns `None` if
    /// the system's random source fails.
    pub(super) fn lead_gossip(&self, revision: Revision) -> Option<GossipKey> {
        let mut inner = self.lock();
        if inner.gossip_revision < Some(revision) {
            self.credentials.set_gossip_key(GossipKey::generate().ok()?);
            inner.gossip_revision = Some(revision);
        }
        self.credentials.gossip_key()
    }

    /// Returns the leader's gossip key for a node that has presented a certificate of the external CA. The caller is checked again
    /// once the key is chosen, so that a request in flight can't fetch the key that its own denial has caused.
    pub(crate) fn gossip_key_for(&self, state: &Metadata, caller: &Proof) -> Option<GossipKey> {
        if !caller.is_external || caller.token.is_some() {
            return None;
        }
        // Whoever generates a key has updated the roster first, so the check below is at least as new as the key.
        self.roster(state);
        let key = self.lead_gossip(state.security().gossip_revision())?;
        self.credentials.roster().identify(caller, self.now_ms()).ok()?;
        Some(key)
    }
}

/// Keeps this node's roster and gossip key current. Never returns.
pub(crate) async fn run(security: Arc<Security>, node: Node, state: watch::Receiver<Arc<Metadata>>) {
    let client = Https::new(security.credentials(), NodeKind::Control).connecting(resolve::shared(), TIMEOUT);
    let task = Task { security, node, state, client, refused: Recurring::default() };
    loop {
        task.activate().await;
        tokio::time::sleep(PAUSE).await;
    }
}

struct Task {
    security: Arc<Security>,
    node: Node,
    state: watch::Receiver<Arc<Metadata>>,
    client: Https,
    refused: Recurring,
}

impl Task {
    async fn activate(&self) {
        let state = self.state.borrow().clone();
        let roster = self.security.roster(&state);
        let gossip_revision = state.security().gossip_revision();
        // A waiting call must not pin a state.
        drop(state);
        // With the built-in CA, nobody is barred, and the gossip key is derived from the CA's key.
        if !self.security.has_certificates() || roster.phase.is_built_in() {
            return;
        }
        if self.node.leads() {
            self.security.lead_gossip(gossip_revision);
        }
        // The leader sends its key only if its state has reached this revision, and so also `gossip_revision`.
        let request = SyncRequest { roster_revision: roster.revision };
        let members = self.node.members();
        let mut calls = Vec::new();
        for other in members.iter().filter(|member| member.info.raft_id != self.node.raft_id()) {
            calls.push(self.sync_with(&other.info, &request, gossip_revision));
        }
        join_all(calls).await;
    }

    async fn sync_with(&self, other: &MemberInfo, request: &SyncRequest, gossip_revision: Revision) {
        let Ok(Some(response)) = tokio::time::timeout(TIMEOUT, self.fetch(other, request)).await else {
            return;
        };
        if let Some(roster) = response.roster {
            self.security.adopt_roster(roster);
        }
        let leader = self.node.leadership().borrow().leader.as_ref().map(|leader| leader.raft_id);
        if let Some(key) = response.gossip_key
            && leader == Some(other.raft_id)
        {
            self.security.adopt_gossip_key(key, gossip_revision);
        }
    }

    /// Returns `None` unless a control node of this cluster responds.
    async fn fetch(&self, other: &MemberInfo, body: &SyncRequest) -> Option<RosterResponse> {
        let url = format!("{}/v1/security/sync", other.client_url).parse().ok()?;
        let mut request = reqwest::Request::new(Method::POST, url);
        request.headers_mut().insert(header::CONTENT_TYPE, HeaderValue::from_static("application/json"));
        *request.body_mut() = Some(serde_json::to_vec(body).ok()?.into());
        let response = self.client.execute(request).await.ok()?;
        // A restore keeps the certificates, but the revisions of two clusters can't be compared.
        let cluster_id = self.node.cluster_id()?;
        if response.headers().get(CLUSTER_ID)?.as_bytes() != cluster_id.as_bytes() {
            return None;
        }
        let status = response.status();
        let bytes = response.bytes().await.ok()?;
        if status == StatusCode::UNAUTHORIZED {
            // A removed node can't ask whether it is a member, since the peer ports refuse it. Only this line tells its operator.
            let problem: Problem = serde_json::from_slice(&bytes).ok()?;
            if self.refused.came(SystemClock.boot_ms()).is_some() {
                tracing::error!("control node {} refuses this node: {}", other.name, problem.detail);
            }
        }
        if status.is_success() { serde_json::from_slice(&bytes).ok() } else { None }
    }
}
