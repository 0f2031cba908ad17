//! Records that a data node supports collections or partitions, if it registered before the cluster did.

use ruvector_cluster_protocol::ids::{Incarnation, NodeId};

use crate::engine::metadata::Rejection;
use crate::engine::metadata::apply::tx::{About, Tx};
use crate::engine::metadata::messages::{CollectionMessage, Message};

impl Tx<'_> {
    pub(super) fn enable_collections(
        &mut self,
        node: &NodeId,
        incarnation: Incarnation,
    ) -> Result<(), Rejection> {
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

    pub(super) fn enable_partitions(
        &mut self,
        node: &NodeId,
        incarnation: Incarnation,
    ) -> Result<(), Rejection> {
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
