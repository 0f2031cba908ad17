//! Applies the superseded commands (`stored/replayed.rs`), by the rules of the releases that proposed them.

use ruvector_cluster_protocol::ids::{Incarnation, NodeId};

use super::check_match;
use super::tx::{About, Tx};
use crate::engine::metadata::messages::{CollectionMessage, Message};
use crate::engine::metadata::outcome::{Answer, Rejection};
use crate::engine::metadata::profile::{Feature, NodeProfile};
use crate::engine::metadata::stored::replayed::Replayed;

impl Tx<'_> {
    pub(super) fn replay(&mut self, command: &Replayed) -> Result<Answer, Rejection> {
        match command {
            Replayed::Register(register) => self.register_node(register, &NodeProfile::default()),
            Replayed::RegisterCollections { register, named_only } => {
                let profile = NodeProfile::new(&[Feature::Collections], None, *named_only);
                self.register_node(register, &profile)
            }
            Replayed::RegisterKind { register, named_only, kind } => {
                let profile = NodeProfile::new(&[Feature::Collections], Some(kind), *named_only);
                self.register_node(register, &profile)
            }
            Replayed::RegisterPartitions { register, named_only, kind } => {
                let features = [Feature::Collections, Feature::Partitions];
                let profile = NodeProfile::new(&features, kind.as_deref(), *named_only);
                self.register_node(register, &profile)
            }
            Replayed::EnableCollections { node, incarnation } => {
                self.enable_collections(node, *incarnation).map(|()| Answer::Done)
            }
            Replayed::EnablePartitions { node, incarnation } => {
                self.enable_partitions(node, *incarnation).map(|()| Answer::Done)
            }
            Replayed::SetWithoutQuorum { value, if_match } => {
                check_match(*if_match, self.state.settings_revision())?;
                self.set_without_quorum(*value);
                Ok(Answer::Policy { revision: self.state.settings_revision() })
            }
        }
    }

    fn enable_collections(&mut self, node: &NodeId, incarnation: Incarnation) -> Result<(), Rejection> {
        self.node_at_incarnation(node, incarnation)?;
        if !self.state.supports_collections(node) {
            self.edit_facts(node, |facts| facts.capable_incarnation = Some(incarnation));
            self.is_decisive = true;
            self.emit(
                About { node: Some(node), ..About::default() },
                CollectionMessage::NodeEnabled { node: node.clone() },
            );
        }
        Ok(())
    }

    fn enable_partitions(&mut self, node: &NodeId, incarnation: Incarnation) -> Result<(), Rejection> {
        self.enable_collections(node, incarnation)?;
        if !self.state.supports_partitions(node) {
            self.edit_facts(node, |facts| facts.supports_partitions = true);
            self.is_decisive = true;
            self.emit(
                About { node: Some(node), ..About::default() },
                Message::PartitionsEnabled { node: node.clone() },
            );
        }
        Ok(())
    }
}
