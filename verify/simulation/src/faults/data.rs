//! Faults of data nodes.

use std::collections::BTreeSet;

use ruvector_cluster_protocol::ids::{NodeId, ShardId};
use ruvector_cluster_protocol::wire::MigrationKind;

use super::{BEYOND_LEASES_MS, Faults};
use crate::data::node::{DataMachine, DataNode};

impl Faults {
    pub(super) async fn data_kill(&self) -> bool {
        let at = self.any_data();
        let was_up = self.cluster.with_data(at, |node| {
            let was_up = node.is_running();
            node.kill();
            was_up
        });
        self.wait(10, 6_000).await;
        self.revive_data(at);
        was_up == Some(true)
    }

    pub(super) async fn data_pause(&self) -> bool {
        let at = self.any_data();
        let is_up = self.cluster.with_data(at, |node| {
            node.set_paused(true);
            node.is_running()
        });
        self.wait(50, 4_000).await;
        self.cluster.with_data(at, |node| node.set_paused(false));
        is_up == Some(true)
    }

    /// Swaps the addresses of two data nodes. Until both have registered again, maps and assignments point to the wrong node.
    pub(super) async fn swap_addresses(&self) -> bool {
        let pair = [self.any_data(), self.any_data()];
        let addrs = pair.map(|at| self.cluster.with_data(at, |node| node.machine().addr.clone()));
        let [Some(first), Some(second)] = addrs else { return false };
        if first == second {
            return false;
        }
        for (at, addr) in pair.into_iter().zip([second, first]) {
            self.cluster.with_data(at, |node| node.move_to(addr));
        }
        for at in pair {
            self.wait(10, 2_000).await;
            self.revive_data(at);
        }
        true
    }

    /// Whether the node's data can be destroyed safely: each shard where it is in sync has another live in-sync copy. Checks the
    /// disks too, since the control cluster may not know of an earlier wipe yet. A copy whose removal is queued does not count: the
    /// leader may have proposed its last step already.
    pub(super) fn can_be_spared(&self, at: usize) -> bool {
        let name = self.cluster.with_data(at, |node| node.machine().node.clone());
        let (Some(name), Some(state)) = (name, self.cluster.newest_state()) else { return false };
        let mut held: BTreeSet<(ShardId, NodeId)> = BTreeSet::new();
        for other in 0..self.cluster.data_nodes() {
            self.cluster.with_data(other, |node| {
                let disk = &node.machine().disk;
                if disk.is_failing() {
                    return;
                }
                let (age, remembered) = (disk.age(), state.stored_incarnation(&node.machine().node));
                let copies = disk.copies().into_iter().filter(|(shard, copy)| {
                    let checkpoint = state.checkpoint(*shard);
                    copy.state.full
                        && !age.is_set_back(*shard, remembered)
                        && (checkpoint.n == 0 || copy.state.tail.last() >= checkpoint)
                });
                held.extend(copies.map(|(shard, _)| (shard, node.machine().node.clone())));
            });
        }
        state.shards().all(|row| {
            let migration = row.migration.and_then(|id| state.migration(id));
            let leaving =
                migration.filter(|row| row.kind == MigrationKind::Remove).and_then(|row| row.from.as_ref());
            let other = |member: &NodeId| {
                Some(member) != leaving
                    && *member != name
                    && state.is_alive(member)
                    && held.contains(&(row.id, member.clone()))
            };
            !row.in_sync.contains(&name) || row.in_sync.iter().any(other)
        })
    }

    pub(super) fn data_wipe(&self) -> bool {
        let at = self.any_data();
        let spared = self.can_be_spared(at);
        if spared {
            self.cluster.with_data(at, |node| *node = node.restart_wiped());
        }
        spared
    }

    /// Rolls back a data node's disk, but only in ways that the cluster can detect. No checkpoint covers the last moments before
    /// a crash.
    pub(super) async fn data_set_back(&self) -> bool {
        let at = self.any_data();
        let Some(snapshot) = self.cluster.with_data(at, |node| node.machine().disk.snapshot()) else {
            return false;
        };
        if self.between(0, 1) == 0 {
            self.cluster.with_data(at, |node| *node = node.restart());
        }
        self.wait(500, 4_000).await;
        let Some(state) = self.cluster.newest_state().filter(|_| self.can_be_spared(at)) else {
            return false;
        };
        let is_set_back = self.cluster.with_data(at, |node| {
            node.kill();
            let DataMachine { node, disk, .. } = node.machine();
            disk.set_back(&snapshot, state.stored_incarnation(node), |shard| state.checkpoint(shard))
        });
        let stopped = if self.between(0, 1) == 0 { 0..self.cluster.data_nodes() } else { 0..0 };
        for other in stopped.clone() {
            self.cluster.with_data(other, |node| node.kill());
        }
        self.wait(10, 3_000).await;
        self.revive_data(at);
        self.wait(10, BEYOND_LEASES_MS.1).await;
        stopped.for_each(|other| self.revive_data(other));
        is_set_back == Some(true)
    }

    pub(super) async fn store_fails(&self) -> bool {
        let at = self.any_data();
        if !self.can_be_spared(at) {
            return false;
        }
        let failed = |node: &mut DataNode| node.machine().disk.counts().failed;
        let before = self.cluster.with_data(at, failed);
        self.cluster.with_data(at, |node| node.machine().disk.fail_next(1));
        self.wait(100, 2_000).await;
        self.cluster.with_data(at, |node| node.machine().disk.fail_next(0));
        self.cluster.with_data(at, failed) > before
    }

    pub(super) async fn store_broken(&self) -> bool {
        let at = self.any_data();
        if !self.can_be_spared(at) {
            return false;
        }
        self.cluster.with_data(at, |node| node.machine().disk.fail_next(u32::MAX));
        self.wait(BEYOND_LEASES_MS.0, BEYOND_LEASES_MS.1).await;
        self.cluster.with_data(at, |node| node.machine().disk.fail_next(0));
        true
    }

    pub(super) async fn slow_store(&self) -> bool {
        let at = self.any_data();
        let slowest = self.between(2_000, 400_000);
        self.cluster.with_data(at, |node| node.machine().disk.set_sync_us((500, slowest)));
        self.wait(100, 5_000).await;
        self.cluster.with_data(at, |node| node.machine().disk.set_sync_us((50, 500)));
        true
    }

    pub(super) async fn slow_node(&self) -> bool {
        let at = self.any_data();
        self.cluster.with_data(at, |node| node.machine().disk.set_sync_us((400_000, 400_000)));
        self.wait(20_000, 35_000).await;
        self.cluster.with_data(at, |node| node.machine().disk.set_sync_us((50, 500)));
        true
    }

    pub(super) async fn full_store(&self) -> bool {
        let at = self.any_data();
        self.cluster.with_data(at, |node| node.machine().disk.set_full(true));
        self.wait(100, 4_000).await;
        self.cluster.with_data(at, |node| node.machine().disk.set_full(false));
        true
    }
}
