//! The rule for which copies may be promoted to primary. All code that chooses or validates a primary uses this rule.
//!
//! A copy may become primary if the copy is in sync, is on a live node, and is not already primary. The state machine enforces
//! this rule for each command. The leader chooses by the same rule, and prefers copies that have no reported fault
//! (`liveness/conditions.rs`).
//!
//! The rule has five exceptions:
//!
//! - If no in-sync copy can serve, a complete copy takes over (`min_in_sync.rs`).
//! - If a primary's copy is lost and no other candidate is left, an in-sync copy on a down node is promoted.
//! - A restarted primary may give up its role to a replica that has later writes, even if that replica is not in sync
//!   (`apply/checkpoints.rs`).
//! - An operator may force a copy to become primary. The operator thereby accepts the loss of any writes that this copy lacks.
//! - In shared storage, any live node may take over a shard that has no such copy (`attached.rs`).

use ruvector_cluster_protocol::ids::NodeId;

use super::ShardRow;

impl ShardRow {
    /// Returns whether the copy on `node` may be promoted. `is_alive` reports which nodes are alive.
    pub fn may_promote(&self, node: &NodeId, is_alive: impl Fn(&NodeId) -> bool) -> bool {
        self.primary.as_ref() != Some(node) && self.in_sync.contains(node) && is_alive(node)
    }

    /// Returns the promotion candidates.
    pub fn heirs<'a>(
        &'a self,
        is_alive: impl Fn(&NodeId) -> bool + 'a,
    ) -> impl Iterator<Item = &'a NodeId> + 'a {
        self.in_sync.iter().filter(move |node| self.may_promote(node, &is_alive))
    }
}

#[cfg(test)]
mod tests {
    use ruvector_cluster_protocol::ids::ShardId;

    use super::*;

    #[test]
    fn only_live_in_sync_replicas_may_be_promoted() {
        let name = |text: &str| NodeId::new(text).unwrap();
        let names = |text: &str| text.split(' ').map(name).collect::<Vec<_>>();
        let shard = ShardRow {
            primary: Some(name("leads")),
            replicas: names("follows dead behind"),
            in_sync: names("dead follows leads"),
            ..ShardRow::unassigned(ShardId(7))
        };
        let is_alive = |node: &NodeId| node.as_str() != "dead";
        assert_eq!(shard.heirs(is_alive).collect::<Vec<_>>(), [&name("follows")]);
    }
}
