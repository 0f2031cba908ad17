//! Generates registrations with a profile, and the takeovers of attached servers.

use ruvector_cluster_protocol::unstable::AttachedStorage;

use super::commands::{incarnation_of, register};
use super::operations::Generator;
use crate::engine::metadata::attached::TakeOver;
use crate::engine::metadata::profile::{Feature, NodeProfile, RegisterNode};
use crate::engine::metadata::versions::KNOWS_SHARD_MINIMUMS;
use crate::engine::metadata::{Change, Command};

impl Generator<'_> {
    /// Some clusters get attached servers as their first nodes. Any cluster is sometimes offered a node that doesn't fit.
    pub(super) fn register_node(&mut self) -> Command {
        let storage = if self.state.num_nodes() == 0 || self.dice.one_in(10) {
            self.dice.maybe([AttachedStorage::Shared; 4].into_iter().chain(AttachedStorage::ALL))
        } else {
            self.state.attached_storage()
        };
        let profile = match storage {
            Some(storage) => NodeProfile::new(&[], Some(storage.kind()), false),
            None => {
                let features = &[Feature::Collections, Feature::Partitions][..self.dice.below(5).min(2)];
                let mut profile =
                    NodeProfile::new(features, None, !features.is_empty() && self.dice.one_in(6));
                if self.version >= KNOWS_SHARD_MINIMUMS && !self.dice.one_in(5) {
                    profile.features.insert(Feature::ShardMinimums);
                }
                profile
            }
        };
        Command::RegisterNode(RegisterNode { register: register(self.state, self.dice), profile })
    }

    /// Usually declares a shard's holders down first.
    pub(super) fn take_over(&mut self) -> Command {
        let state = self.state;
        let row = self
            .shard_where(|row| row.primary.is_some() && !row.in_sync.iter().any(|node| state.is_alive(node)));
        let holder = row.in_sync.iter().find(|node| state.is_alive(node));
        if let Some(node) = holder.filter(|_| state.attached_storage().is_some() && !self.dice.one_in(4)) {
            let down = Change::Down { node: node.clone(), incarnation: incarnation_of(state, node) };
            return Command::coordinate(vec![down]);
        }
        let to = self.node_where(|row| !row.is_down());
        Command::TakeOver(vec![TakeOver { shard: row.id, if_epoch: row.epoch, to }])
    }
}
