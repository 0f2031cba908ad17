//! Records evidence that a cluster is already running. With that evidence, a control node with an empty data directory joins the
//! running cluster instead of bootstrapping a second one.
//!
//! A node looks for peers at its *seeds*, the configured addresses of control nodes. Suppose that all initial members, including
//! member A, have A's address as their only seed. If A loses its disk, it finds no peers, and could bootstrap a second cluster.
//! But the other members know A's address, so two kinds of evidence reach A:
//! - A restarts with a new Raft id. Once its old id is removed from the membership, the members announce the cluster to A,
//!   because A is a seed but not a member (see [`super::announce`]).
//! - Until that removal, the members keep sending Raft messages for the old id to A's address. Those messages carry the cluster
//!   id.
//!
//! So a node with an empty directory and a single seed waits [`LISTEN_PERIOD`] for such evidence, before it proposes a new
//! cluster or agrees to another node's proposal. A node with several seeds doesn't wait, for two reasons. First, the node can
//! learn of a running cluster from its seeds. Second, the messages that reach the node may come from an unrelated cluster that
//! used the same address before.
//!
//! Caveat: announcements go only to seeds. If a node loses its disk and is not a seed of any member, the node receives no
//! evidence after its old Raft id is removed.

use std::collections::BTreeMap;
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use tokio::time::Instant;

use super::promise::PromiseError;
use crate::codec;
use crate::member::MemberInfo;

/// Covers two announcements from each member ([`super::announce::ANNOUNCE_INTERVAL`]) and their latency.
const LISTEN_PERIOD: Duration = Duration::from_millis(1_200);
/// Announcements expire after this time, since their sender may be gone.
const EXPIRY: Duration = Duration::from_secs(10);
/// The maximum number of recorded members. No cluster has this many voters.
const MAX_MEMBERS: usize = 16;

/// The evidence of a running cluster that this node has received.
pub(crate) struct Announcements {
    /// When this node started listening.
    since: Instant,
    received: Mutex<Received>,
}

#[derive(Default)]
struct Received {
    /// The members that announced themselves, by Raft id, with the time of the last announcement.
    members: BTreeMap<u64, (MemberInfo, Instant)>,
    /// The cluster that last sent a message for another Raft id to this address.
    cluster: Option<(String, Instant)>,
}

impl Default for Announcements {
    fn default() -> Self {
        Self { since: Instant::now(), received: Mutex::default() }
    }
}

impl Announcements {
    fn received(&self) -> MutexGuard<'_, Received> {
        self.received.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Records that a cluster sent a message for the Raft id of an earlier data directory at this address.
    pub(crate) fn record_cluster(&self, cluster_id: &str) {
        self.received().cluster = Some((cluster_id.to_owned(), Instant::now()));
    }

    /// Records a member's announcement. Ignores a plain hello, which has an empty body.
    pub(crate) fn record_member(&self, body: &[u8]) {
        if body.is_empty() {
            return;
        }
        let Ok(member) = codec::decode::<MemberInfo>("announcement", body) else { return };
        let mut received = self.received();
        received.members.retain(|_, (_, at)| at.elapsed() < EXPIRY);
        if received.members.len() < MAX_MEMBERS || received.members.contains_key(&member.raft_id) {
            received.members.insert(member.raft_id, (member, Instant::now()));
        }
    }

    /// Returns the client addresses (`host:port`) of the members that announced themselves recently.
    pub(super) fn member_addrs(&self) -> Vec<String> {
        let received = self.received();
        let recent = received.members.values().filter(|(_, at)| at.elapsed() < EXPIRY);
        let urls = recent.map(|(member, _)| member.client_url.trim_end_matches('/'));
        urls.filter_map(|url| url.split_once("://")).map(|(_, addr)| addr.to_owned()).collect()
    }

    /// Fails while a cluster may be running that this node should join instead of bootstrapping a new one.
    pub(crate) fn check_no_cluster(&self, seeds: &[String]) -> Result<(), PromiseError> {
        if seeds.len() != 1 {
            return Ok(());
        }
        let received = self.received();
        match &received.cluster {
            Some((cluster_id, at)) if at.elapsed() < EXPIRY => {
                Err(PromiseError::AddressOfMember(cluster_id.clone()))
            }
            _ if self.since.elapsed() < LISTEN_PERIOD => Err(PromiseError::Listening),
            _ => Ok(()),
        }
    }
}
