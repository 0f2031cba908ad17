//! Builds the error for a request that no copy has served before its deadline. If this node has no lease, the control plane is
//! probably unreachable, so no failover can be expected. The error then states two things: what probably stopped the
//! shard, and that the control plane is unreachable.

use ruvector_cluster_protocol::ids::ShardId;
use ruvector_cluster_protocol::wire::WithoutQuorum;

use super::fence::Scope;
use super::{Gateway, HOLD_MS};
use crate::gateway::request_error::GatewayError;
use crate::peers::Consistency;
use crate::storage::search_fault;
use crate::store::ShardStore;
use crate::store::content::Content;

/// Why nothing is served after a restore of the control nodes.
pub(super) const SUSPENDED: &str = "the control cluster was restored from a backup, and is suspended until an operator runs `ruvector-cluster cluster resume`";

impl<S: ShardStore> Gateway<S> {
    /// Returns the error for a request that `shard` has not served in time.
    pub(super) fn unavailable(
        &self,
        scope: &Scope,
        shard: ShardId,
        consistency: Consistency,
    ) -> GatewayError {
        let copy = match consistency {
            Consistency::Linearizable => "primary",
            Consistency::Stale => "in-sync copy",
        };
        let mut text = format!("no {copy} of shard {shard} responded within {HOLD_MS} ms");
        if self.lease.is_suspended() {
            return GatewayError::Unavailable(format!("{text}; {SUSPENDED}"));
        }
        if self
            .copies
            .store(shard)
            .is_some_and(|store| store.inner().inspect(Content::has_damage) == Some(true))
        {
            text += "; the shard has damaged rows, which the cluster's health lists";
        }
        if let Some(fault) = search_fault::of(&self.copies, shard) {
            text += "; this node's index of the shard can't answer: ";
            text += &match scope.separator() {
                // The fault may name another partition's row.
                Some(_) => "see the cluster's health".to_owned(),
                None => fault.to_string(),
            };
        }
        if self.lease.runs() {
            let copies = self.router.in_sync_copies(shard);
            let mut unreachable = self.reachability.unreachable().into_iter();
            return GatewayError::Unavailable(
                match unreachable.find(|other| copies.iter().any(|copy| copy.id == other.node)) {
                    Some(other) => {
                        format!("{text}; this node cannot reach {} ({})", other.node, other.detail)
                    }
                    None => text,
                },
            );
        }
        let suspects = self.copies.suspects().subscribe().borrow().clone();
        let in_sync = self.router.in_sync_copies(shard).into_iter();
        let mut suspected: Vec<String> =
            in_sync.filter(|node| suspects.contains(&node.id)).map(|node| node.id.to_string()).collect();
        suspected.sort();
        let (until_ms, without_quorum) = self.lease.terms();
        // The node learns the setting together with its first lease.
        let cause = cause((until_ms > 0).then_some(without_quorum), &suspected);
        GatewayError::Unavailable(format!("{text}; {cause}"))
    }
}

/// Describes the state of a node without a lease. `suspected` names the nodes of the shard's suspected in-sync copies.
fn cause(without_quorum: Option<WithoutQuorum>, suspected: &[String]) -> String {
    let no_lease = "this node has no lease (the control cluster is unreachable)";
    if without_quorum == Some(WithoutQuorum::Stop) {
        return format!(
            "{no_lease}, and `without_quorum` is `stop`, so data nodes stop serving without a lease"
        );
    }
    let (copies, pronoun) = match suspected {
        [] => return no_lease.to_owned(),
        [node] => (format!("copy on {node} does"), "it"),
        nodes => (format!("copies on {} do", nodes.join(", ")), "they"),
    };
    format!(
        "{no_lease}; the in-sync {copies} not respond, and {pronoun} can't be dropped without the control cluster"
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn cause_names_the_setting_or_the_suspected_copies() {
        let (nodes, serve) = (["d2".to_owned(), "d3".to_owned()], Some(WithoutQuorum::Serve));
        assert!(cause(Some(WithoutQuorum::Stop), &nodes).contains("`without_quorum` is `stop`"));
        assert!(cause(serve, &nodes).contains("copies on d2, d3 do not respond, and they can't be dropped"));
        assert!(cause(serve, &nodes[..1]).contains("copy on d2 does not respond, and it can't be dropped"));
        assert_eq!(cause(None, &[]), "this node has no lease (the control cluster is unreachable)");
    }
}
