//! Decides how many in-sync copies each shard needs for a write, and which other copies may replace its primary.
//!
//! The setting `min_in_sync` is a number, or `auto`. Each shard's row has the minimum that follows from it, and assignments carry
//! that to the primary. With `auto`, it rises to 2 once the shard can afford that, and doesn't fall when nodes fail.
//!
//! The in-sync set still shrinks below the minimum, so that reads go on. No write is acknowledged from then on, so the copies that
//! left have every acknowledged write. They are *complete*, like Kafka's eligible leader replicas (KIP-966), and one of them replaces
//! the last in-sync copy if that fails. crates/data-node/PROTOCOL.md, "Below the minimum", has the primary's part.
//!
//! Invariants:
//! - A rise of a shard's minimum raises the version of its in-sync set. So the primary whose proposal is accepted knows the minimum.
//! - A shard has complete copies only while it is below its minimum, and its primary obeys that.

use mutants::{Mutant, is_on};
use ruvector_cluster_protocol::ids::{CollectionId, NodeId, ShardId};
use ruvector_cluster_protocol::wire::MinInSync;

use super::node::NodeRow;
use super::shard::ShardRow;
use super::state::Metadata;
use super::versions::KNOWS_SHARD_MINIMUMS;

/// Returns the setting that a stored number stands for. Earlier versions didn't record who chose a 1, so theirs is `auto`.
pub(super) fn stored_setting(min_in_sync: u32, is_fixed_at_one: bool) -> MinInSync {
    if min_in_sync == 1 && !is_fixed_at_one { MinInSync::Auto } else { MinInSync::Fixed(min_in_sync) }
}

impl ShardRow {
    /// Returns the minimum that the shard's assignments carry.
    pub fn minimum(&self) -> usize {
        self.min_in_sync.unwrap_or(1) as usize
    }

    /// Returns the nodes with a complete copy.
    pub fn complete_copies(&self) -> &[NodeId] {
        self.complete.as_ref().map_or(&[], |complete| &complete.nodes)
    }

    /// Returns whether the copy on `node` is in sync or complete.
    pub fn has_every_write(&self, node: &NodeId) -> bool {
        self.in_sync.contains(node) || self.complete_copies().contains(node)
    }

    /// Returns whether no in-sync copy can serve, so that a complete copy may take over. `is_alive` reports which nodes are alive.
    pub(crate) fn needs_complete_copy(&self, is_alive: impl Fn(&NodeId) -> bool) -> bool {
        self.complete.is_some() && (self.lost || !self.in_sync.iter().any(is_alive))
    }

    /// Returns whether the primary has restarted, and neither serves nor lets another copy join until it has compared itself with a complete one.
    pub(crate) fn awaits_comparison(&self) -> bool {
        let Some(complete) = &self.complete else { return false };
        let may_lack_writes = |last| complete.acknowledged_upto.is_none_or(|upto| last < upto);
        !self.lost && complete.read_upto.is_some_and(may_lack_writes)
    }
}

impl Metadata {
    /// Returns the cluster's setting, which is that of `default`.
    pub(crate) fn min_in_sync_setting(&self) -> MinInSync {
        let limits = self.settings.limits;
        limits.map_or(MinInSync::Auto, |row| stored_setting(row.min_in_sync, row.is_fixed_at_one))
    }

    /// Returns the setting of the shard's collection.
    pub(crate) fn min_in_sync_setting_of(&self, shard: ShardId) -> MinInSync {
        let named = self.named_collection_of(shard);
        named.map_or_else(|| self.min_in_sync_setting(), |row| row.settings.min_in_sync_setting())
    }

    /// Returns how many in-sync copies a shard needs to accept writes.
    pub(crate) fn min_in_sync_of(&self, shard: ShardId) -> u32 {
        let own = self.shard(shard).and_then(|row| row.min_in_sync);
        self.min_in_sync_setting_of(shard).lowest().max(own.unwrap_or(1))
    }

    /// Returns whether the shard serves reads, but has too few live in-sync copies for writes.
    pub(crate) fn is_below_minimum(&self, shard: &ShardRow) -> bool {
        let live = shard.in_sync.iter().filter(|node| self.is_alive(node)).count();
        (1..self.min_in_sync_of(shard.id) as usize).contains(&live)
    }

    /// Returns whether the node's primaries obey the minimums and the complete copies in their assignments.
    pub fn obeys_shard_minimums(&self, node: &NodeId) -> bool {
        self.facts(node).is_some_and(|facts| facts.obeys_shard_minimums)
    }

    /// Returns whether the state can record this setting as it is. An earlier version would take it for `auto`.
    pub(super) fn fixes_at_one(&self, setting: MinInSync) -> bool {
        setting == MinInSync::Fixed(1) && self.command_version() >= KNOWS_SHARD_MINIMUMS
    }

    /// Returns whether `auto` counts the node for the collection. A down node counts, or a failure would keep the minimum at 1.
    pub(super) fn counts_for_auto(&self, collection: CollectionId, node: &NodeRow) -> bool {
        !node.is_leaving() && node.capacity.0 > 0 && self.exclusion(collection, node).is_none()
    }

    /// Counts those nodes, up to one more than `auto` needs.
    pub(super) fn nodes_for_auto(&self, collection: CollectionId) -> usize {
        let eligible = self.nodes().filter(|node| self.counts_for_auto(collection, node));
        eligible.take(MinInSync::AUTO_FROM as usize + 1).count()
    }

    /// Returns the minimum that the shard's row should have. `can_afford_two` says whether `auto` may raise it now.
    pub(super) fn due_minimum(&self, shard: &ShardRow, can_afford_two: impl FnOnce() -> bool) -> u32 {
        let current = shard.min_in_sync.unwrap_or(1);
        let is_obeyed = || shard.primary.as_ref().is_some_and(|node| self.obeys_shard_minimums(node));
        match self.min_in_sync_setting_of(shard.id) {
            MinInSync::Fixed(copies) if is_obeyed() => copies,
            MinInSync::Fixed(copies) => copies.min(current),
            MinInSync::Auto if self.replication_factor_of(shard.id) < MinInSync::AUTO_FROM as usize => 1,
            MinInSync::Auto if is_on(Mutant::AutoStaysOne) => 1,
            MinInSync::Auto if current > 1 || (is_obeyed() && can_afford_two()) => MinInSync::AUTO_COPIES,
            MinInSync::Auto => 1,
        }
    }
}
