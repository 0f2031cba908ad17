//! Records which data nodes support collections, and refuses a node that could no longer serve the copies that it has.
//!
//! Support belongs to an incarnation. The refusal also stops a node that is downgraded after it was assigned a copy, and before
//! it has installed that assignment.

use ruvector_cluster_protocol::ids::{Incarnation, NodeId};

use crate::metadata::apply::tx::{About, Tx};
use crate::metadata::messages::{CollectionMessage, CollectionReason};
use crate::metadata::{Answer, Register, Rejection};

impl Tx<'_> {
    pub(in crate::metadata::apply) fn register_without_support(
        &mut self,
        request: &Register,
    ) -> Result<Answer, Rejection> {
        self.check_holds_no_partitions(&request.node)?;
        let state = &*self.state;
        let roles = state.roles_of(&request.node).take_while(|_| state.has_collections());
        let needy = roles.map(|(shard, _)| state.collection_of(shard)).find(|id| state.needs_support(*id));
        if let Some(row) = needy.and_then(|id| state.collection(id)) {
            return Err(CollectionReason::NodeNeedsSupport {
                node: request.node.clone(),
                name: row.name.clone(),
            }
            .into());
        }
        let answer = self.register(request)?;
        self.forget_support(&request.node);
        Ok(answer)
    }

    pub(super) fn register_with_support(
        &mut self,
        request: &Register,
        named_only: bool,
    ) -> Result<Answer, Rejection> {
        let (state, node) = (&*self.state, &request.node);
        let mut shards = state.roles_of(node).take_while(|_| named_only).map(|(shard, _)| shard);
        if let Some(shard) = shards.find(|shard| state.collection_of(*shard).is_default()) {
            return Err(CollectionReason::NodeHoldsDefault { node: node.clone(), shard }.into());
        }
        drop(shards);
        let answer = self.register(request)?;
        self.forget_support(node);
        if let Answer::Registered { node: row } = &answer {
            self.rows.insert(self.state.tables.capable.put(node.clone(), row.incarnation));
        }
        if named_only {
            self.rows.insert(self.state.tables.named_only.put(node.clone(), ()));
        }
        Ok(answer)
    }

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

    pub(in crate::metadata::apply) fn forget_support(&mut self, node: &NodeId) {
        self.rows.extend(self.state.tables.capable.delete(node));
        self.rows.extend(self.state.tables.partition_support.delete(node));
        self.rows.extend(self.state.tables.kinds.delete(node));
        self.rows.extend(self.state.tables.named_only.delete(node));
    }
}
