//! Records which data nodes support partitions. Any other node would route keys wrongly, and return all tenants' points.
//!
//! Like the support for collections, this belongs to an incarnation. A node can't give it up while it has a role in a
//! partitioned collection.

use ruvector_cluster_protocol::ids::{Incarnation, NodeId};

use crate::metadata::apply::tx::{About, Tx};
use crate::metadata::messages::{Message, Reason};
use crate::metadata::{Answer, Register, Rejection};

impl Tx<'_> {
    pub(super) fn register_with_partitions(
        &mut self,
        request: &Register,
        named_only: bool,
        kind: Option<&str>,
    ) -> Result<Answer, Rejection> {
        let answer = match kind {
            Some(kind) => self.register_kind(request, named_only, kind)?,
            None => self.register_with_support(request, named_only)?,
        };
        self.rows.insert(self.state.tables.partition_support.put(request.node.clone(), ()));
        Ok(answer)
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

    /// Checks a registration that doesn't declare partitions.
    pub(super) fn check_holds_no_partitions(&self, node: &NodeId) -> Result<(), Rejection> {
        let state = &*self.state;
        let is_possible = state.named_collections().any(|row| row.is_partitioned());
        let roles = state.roles_of(node).take_while(|_| is_possible);
        let held =
            roles.filter_map(|(shard, _)| state.named_collection_of(shard)).find(|row| row.is_partitioned());
        held.map_or(Ok(()), |row| {
            Err(Reason::NodeNeedsPartitions { node: node.clone(), name: row.name.clone() }.into())
        })
    }
}
