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
            self.rows.insert(self.state.tables.capable.put(node.clone(), incarnation));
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
            self.rows.insert(self.state.tables.partition_support.put(node.clone(), ()));
            self.is_decisive = true;
            self.emit(
                About { node: Some(node), ..About::default() },
                Message::PartitionsEnabled { node: node.clone() },
            );
        }
        Ok(())
    }
}
