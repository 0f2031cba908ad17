//! Reads the copies and sizes of all shards in one pass over the nodes.

use ruvector_cluster_protocol::ids::{NodeId, ShardId};
use ruvector_cluster_protocol::wire::{HeldShard, Role};

use super::{Source, place_of};
use crate::engine::placement::problem::{Copies, Copy};

/// The nodes' assignments and reported sizes, regrouped by shard.
///
/// A node's shards are scattered in memory, so each shard gets one compact row with the data that every shard needs. Heartbeat
/// data about a copy is read only where needed.
pub(super) struct Gathered {
    /// The highest replication factor.
    wanted: usize,
    /// For each shard: the number of copies combined with [`HAS_PRIMARY`], then `wanted` nodes with the primary first. The number
    /// is `wanted + 1` if the shard has too many copies or a learner copy.
    rows: Vec<u32>,
    /// Bytes of the primary's copy.
    pub(super) bytes: Vec<u64>,
    /// Whether all of these sizes were reported.
    pub(super) are_known: bool,
}

/// A flag in the number of copies, set if one of them is the primary.
const HAS_PRIMARY: u32 = 1 << 31;

impl Gathered {
    pub(super) fn of(source: &Source<'_>, nodes: &[NodeId], ids: &[ShardId], wanted: usize) -> Self {
        let (rows, bytes) = (vec![0; ids.len() * (wanted + 1)], vec![0; ids.len()]);
        let mut gathered = Self { wanted, rows, bytes, are_known: true };
        for (node, number) in nodes.iter().zip(0_u32..) {
            let reported = source.leader_view.nodes.get(node);
            let has_listed_copies = reported.is_some_and(|reported| source.has_listed_copies(node, reported));
            // Both lists are sorted by shard, so one pass finds the report for each copy.
            let mut reported = reported.into_iter().flat_map(|leader_view| &leader_view.held).peekable();
            for (shard, role) in source.metadata.roles_of(node) {
                while reported.next_if(|(held, _)| **held < shard).is_some() {}
                let reported = reported.next_if(|(held, _)| **held == shard).map(|(_, held)| held);
                // A collection with an invalid config never gets its copies, which must not stop the balancing of the others.
                let is_creating =
                    || source.metadata.named_collection_of(shard).is_some_and(|row| !row.is_initialized);
                gathered.are_known &=
                    role != Role::Primary || (has_listed_copies && reported.is_some()) || is_creating();
                if let Some(place) = place_of(ids, shard) {
                    gathered.hold(place, number, role, reported);
                }
            }
        }
        gathered
    }

    fn hold(&mut self, place: usize, node: u32, role: Role, reported: Option<&HeldShard>) {
        let wanted = self.wanted;
        let Some((count, slots)) = self.rows[place * (wanted + 1)..][..=wanted].split_first_mut() else {
            return;
        };
        match role {
            Role::Retiring => return,
            Role::Primary => {
                self.bytes[place] = reported.map_or(0, |held| held.size_bytes);
                *count |= HAS_PRIMARY;
            }
            Role::Replica | Role::Learner => {}
        }
        let held = (*count & !HAS_PRIMARY) as usize;
        if held >= wanted || role == Role::Learner {
            *count = (*count & HAS_PRIMARY) | u32::try_from(wanted + 1).unwrap_or(!HAS_PRIMARY);
            return;
        }
        slots[held] = node;
        if role == Role::Primary {
            slots[..=held].rotate_right(1);
        }
        *count += 1;
    }

    /// Returns the shard's copies if it has a primary and exactly `factor` copies. The caller knows from the status that they
    /// are in sync.
    pub(super) fn whole(&self, place: usize, factor: usize) -> Option<Copies> {
        let (count, slots) = self.rows[place * (self.wanted + 1)..][..=self.wanted].split_first()?;
        let is_whole = (count ^ HAS_PRIMARY) as usize == factor;
        let copy = |node: &u32| Copy { node: *node as usize, in_sync: true };
        is_whole.then(|| slots[..factor].iter().map(copy).collect())
    }
}
