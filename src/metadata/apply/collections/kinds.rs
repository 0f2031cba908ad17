//! Keeps data nodes of another *kind* out of a cluster. Values are opaque to replication, so a sidecar could otherwise write JSON
//! into a collection of vectors.
//!
//! A cluster has no kind of its own: a node needs that of any registered node. A node that declares none is never refused.

use ruvector_cluster_protocol::ids::NodeId;

use super::validate::check_range;
use crate::metadata::apply::tx::Tx;
use crate::metadata::messages::Reason;
use crate::metadata::{Answer, Register, Rejection};

/// Twice the longest layout of a sidecar.
const MAX_KIND_BYTES: u64 = 256;

impl Tx<'_> {
    pub(super) fn register_kind(
        &mut self,
        request: &Register,
        named_only: bool,
        kind: &str,
    ) -> Result<Answer, Rejection> {
        check_range("kind.length", kind.len() as u64, 1, MAX_KIND_BYTES)?;
        if let Some((other, its_kind)) = self.conflicting_kind(request, kind) {
            return Err(Reason::OtherKind { kind: kind.to_owned(), other, its_kind }.into());
        }
        let answer = self.register_with_support(request, named_only)?;
        self.rows.insert(self.state.tables.kinds.put(request.node.clone(), kind.to_owned()));
        Ok(answer)
    }

    /// Returns a node whose kind keeps this one out, and that kind.
    fn conflicting_kind(&self, request: &Register, kind: &str) -> Option<(NodeId, String)> {
        let (kinds, node) = (&self.state.tables.kinds, &request.node);
        if self.state.node(node).is_some_and(|row| row.store_id == request.store_id) {
            // Older releases let any node join. If a stray one is upgraded first, it must not lock the others out.
            let former = kinds.get(node).filter(|former| former.as_str() != kind)?;
            if self.state.roles_of(node).next().is_some() {
                return Some((node.clone(), former.clone()));
            }
        }
        if kinds.iter().any(|(_, known)| known == kind) {
            return None;
        }
        kinds.iter().find(|(other, _)| *other != node).map(|(other, known)| (other.clone(), known.clone()))
    }
}
