//! Adds the target's identity to each call between data nodes. A different node at the same address can then reject the call.
//!
//! Network addresses outlive nodes. Containers and DHCP may give a node's address to another node. The new node may belong to
//! another cluster, and may even have the old node's name. So a *named call* has the target's cluster id and node name in its
//! path, `/peer/v1/at/{cluster}/{node}/...`. Any node other than the target rejects the call with 421. The names are in the path
//! because this crate gets only the path and the body from the HTTP server. The data node's author supplies that server.
//!
//! Builds that predate named calls respond to them with 404. The caller then uses a path without the names. But if the target has
//! accepted a named call before, a 404 has two possible causes:
//! - The target was downgraded to an older build. A downgrade restarts the node, and a node registers at every start.
//! - The target is dead, and another server has its address.
//!
//! To tell the two apart, the caller asks the control plane whether the target has registered again. The control plane's record
//! of a node has a field `revision`: the Raft log index of the record's last change, such as a registration. The map's revision
//! is an index in the same log. Whenever the target accepts a named call, the caller remembers the revision that its cached map
//! had before the call. Any later registration has a higher revision.
//!
//! Suppose that a caller gets the 404 from the node d2:
//!
//! - If d2 has never accepted a named call, the caller falls back to `/peer/v1/shards/{shard}/messages` for 60 s.
//! - Otherwise the caller falls back only if `GET /v1/nodes/d2` shows that d2 is not down, still has that address, and has
//!   registered again. That is, d2's `revision` must be above the remembered revision. If not, the 404 counts as no response.
//! - While no control node responds, the caller keeps the result of its last look-up, so that a downgraded d2 stays reachable.
//!
//! Caveat: if two nodes both run an older build, and one takes over the other's address, the caller doesn't notice.

use std::collections::BTreeMap;
use std::fmt;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use ruvector_cluster_protocol::ids::{NodeId, Revision};
use ruvector_cluster_protocol::wire::{Node, NodeStatus};
use tokio::time::Instant;

/// After this time, named calls to a node of an older build are tried again, since it may have been upgraded.
const OLDER_FOR: Duration = Duration::from_secs(60);

/// The minimum interval between look-ups of one node in the control cluster. Callers retry at about this interval.
const LOOK_UP_EVERY: Duration = Duration::from_millis(50);

/// The node's cluster, and which other nodes understand named calls.
#[derive(Debug, Default)]
pub(crate) struct Addressing(Mutex<State>);

#[derive(Debug, Default)]
struct State {
    cluster: Option<Arc<str>>,
    /// Nodes that have accepted a named call.
    named: BTreeMap<NodeId, Named>,
    /// Addresses that responded to a named call with 404, and when.
    older: BTreeMap<String, Instant>,
}

#[derive(Debug, Default)]
struct Named {
    /// The map revision before the last named call that the node accepted. A later process registers at a higher revision.
    revision: Revision,
    /// When the node was last looked up in the control cluster.
    looked_up: Option<Instant>,
    /// The node's address, if the last look-up showed that the node was downgraded.
    downgraded_at: Option<String>,
}

/// The part of a call's path that names its cluster and its node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Prefix {
    /// The path names both.
    Named(String),
    /// The path names neither: for older builds, and before this node knows its cluster.
    Plain,
}

impl fmt::Display for Prefix {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Named(prefix) => f.write_str(prefix),
            Self::Plain => Ok(()),
        }
    }
}

impl Addressing {
    fn state(&self) -> MutexGuard<'_, State> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(crate) fn set_cluster(&self, cluster_id: &str) {
        let mut state = self.state();
        if state.cluster.as_deref() != Some(cluster_id) {
            *state = State { cluster: Some(cluster_id.into()), ..State::default() };
        }
    }

    /// Returns the cluster that this node belongs to, once it is known.
    pub(crate) fn cluster(&self) -> Option<Arc<str>> {
        self.state().cluster.clone()
    }

    /// Returns the path prefix to use for `node`.
    pub(crate) fn prefix_for(&self, node: &NodeId, addr: &str) -> Prefix {
        let state = self.state();
        let is_older = state.older.get(addr).is_some_and(|since| since.elapsed() < OLDER_FOR);
        match &state.cluster {
            Some(cluster) if !is_older => Prefix::Named(format!("at/{cluster}/{node}/")),
            Some(_) | None => Prefix::Plain,
        }
    }

    /// Handles a 404 response to a named call to `node`. Returns whether the responder can be that node, running an older build.
    /// `look_up` reads the node from the control cluster. It is awaited only if the node has accepted a named call before.
    pub(crate) async fn is_older(
        &self,
        node: &NodeId,
        addr: &str,
        look_up: impl Future<Output = Option<Node>>,
    ) -> bool {
        if self.prefix_for(node, addr) == Prefix::Plain {
            // A concurrent call has already determined this.
            return true;
        }
        let answered_at = match self.state().named.get_mut(node) {
            Some(named) if named.looked_up.is_some_and(|at| at.elapsed() < LOOK_UP_EVERY) => return false,
            Some(named) => {
                named.looked_up = Some(Instant::now());
                Some(named.revision)
            }
            None => None,
        };
        if let Some(answered_at) = answered_at {
            let has_restarted =
                |row: Node| row.revision > answered_at && row.addr == addr && row.status != NodeStatus::Down;
            let Some(is_downgraded) = look_up.await.map(has_restarted) else { return false };
            if let Some(named) = self.state().named.get_mut(node) {
                named.downgraded_at = is_downgraded.then(|| addr.to_owned());
            }
            if !is_downgraded {
                return false;
            }
        }
        // Keep the entry in `named`. Other changes to the row also raise its revision, so the check is repeated later.
        let mut state = self.state();
        state.older.retain(|_, since| since.elapsed() < OLDER_FOR);
        state.older.insert(addr.to_owned(), Instant::now());
        true
    }

    /// Like [`Addressing::is_older`], for a caller that can't reach the control cluster. Repeats the result of the last look-up.
    pub(crate) fn stays_older(&self, node: &NodeId, addr: &str) -> bool {
        let mut state = self.state();
        let is_downgraded =
            state.named.get(node).is_some_and(|named| named.downgraded_at.as_deref() == Some(addr));
        if is_downgraded {
            state.older.insert(addr.to_owned(), Instant::now());
        }
        is_downgraded
    }

    /// Records that `node` accepted a named call. `revision` is the map's revision before the call was sent.
    pub(crate) fn answered_named(&self, node: &NodeId, revision: Revision) {
        let mut state = self.state();
        if let Some(named) = state.named.get_mut(node) {
            (named.revision, named.downgraded_at) = (named.revision.max(revision), None);
        } else {
            state.named.insert(node.clone(), Named { revision, ..Named::default() });
        }
    }
}

#[cfg(test)]
mod tests {
    use std::future::{pending, ready};

    use super::*;

    fn of_cluster() -> (Addressing, NodeId) {
        let own = Addressing::default();
        own.set_cluster("c1");
        (own, NodeId::new("d1").unwrap())
    }

    fn row(addr: &str, status: &str, revision: u64) -> Option<Node> {
        let row = serde_json::json!({
            "id": "d1", "addr": addr, "store_id": "s", "labels": {}, "capacity": 1, "status": status,
            "intent": "schedulable", "incarnation": 2, "shards": [], "primaries": 0, "revision": revision,
        });
        Some(serde_json::from_value(row).unwrap())
    }

    #[tokio::test(start_paused = true)]
    async fn an_older_node_gets_plain_calls_for_a_while() {
        let (own, d1) = of_cluster();
        assert_eq!(
            Addressing::default().prefix_for(&d1, "a:1"),
            Prefix::Plain,
            "the own cluster is not known"
        );
        assert_eq!(own.prefix_for(&d1, "a:1").to_string(), "at/c1/d1/");
        for _ in 0..2 {
            assert!(own.is_older(&d1, "a:1", pending()).await);
            assert_eq!(own.prefix_for(&d1, "a:1"), Prefix::Plain);
        }
        tokio::time::advance(OLDER_FOR).await;
        assert_eq!(own.prefix_for(&d1, "a:1").to_string(), "at/c1/d1/", "it may have been upgraded");
    }

    #[tokio::test(start_paused = true)]
    async fn downgraded_node_gets_plain_calls_after_registering() {
        let (own, d1) = of_cluster();
        own.answered_named(&d1, Revision(7));
        assert!(!own.is_older(&d1, "a:1", ready(row("a:1", "alive", 7))).await);
        assert!(!own.is_older(&d1, "a:1", pending()).await, "look-ups are rate-limited");
        tokio::time::advance(LOOK_UP_EVERY).await;
        assert!(own.is_older(&d1, "a:1", ready(row("a:1", "alive", 8))).await);
        assert_eq!(own.prefix_for(&d1, "a:1"), Prefix::Plain);
        tokio::time::advance(OLDER_FOR).await;
        assert!(!own.is_older(&d1, "a:1", ready(row("a:1", "down", 9))).await, "it has died since");
    }

    #[tokio::test(start_paused = true)]
    async fn downgraded_node_stays_reachable_without_control_nodes() {
        let (own, d1) = of_cluster();
        own.answered_named(&d1, Revision(7));
        assert!(!own.stays_older(&d1, "a:1"), "no look-up has shown a downgrade");
        assert!(own.is_older(&d1, "a:1", ready(row("a:1", "alive", 8))).await);
        tokio::time::advance(OLDER_FOR).await;
        assert!(own.stays_older(&d1, "a:1") && !own.stays_older(&d1, "b:1"));
        assert_eq!(own.prefix_for(&d1, "a:1"), Prefix::Plain);
        own.answered_named(&d1, Revision(9));
        assert!(!own.stays_older(&d1, "a:1"), "it was upgraded again");
    }

    #[tokio::test(start_paused = true)]
    async fn reused_address_never_gets_plain_calls() {
        let (own, d1) = of_cluster();
        own.answered_named(&d1, Revision(7));
        for row in [row("a:1", "alive", 3), row("a:1", "down", 9), row("b:1", "alive", 9), None] {
            tokio::time::advance(OLDER_FOR).await;
            assert!(!own.is_older(&d1, "a:1", ready(row)).await);
            assert_ne!(own.prefix_for(&d1, "a:1"), Prefix::Plain);
        }
    }
}
