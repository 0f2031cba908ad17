//! Asks the cluster whether a control node is a member.
//!
//! A node's own log doesn't answer that question, because a removed node often never receives the entry that removes it. Only the
//! leader can be sure, after a quorum has confirmed its leadership. Other nodes respond that they don't know.

use futures::future::join_all;
use openraft::ReadPolicy;

use super::core::Core;
use crate::bootstrap::messages::Hello;
use crate::codec;
use crate::member::MemberInfo;
use crate::transport::Envelope;

impl Core {
    /// Asks `others` whether this node is a member, and returns the first definite response.
    pub(crate) async fn query_own_membership(
        &self,
        others: impl Iterator<Item = MemberInfo>,
    ) -> Option<bool> {
        let responses = join_all(others.map(async |other| {
            let response = self.probe(&other).await.ok()?;
            codec::decode::<Hello>("hello", &response).ok()?.requester_is_member
        }));
        responses.await.into_iter().flatten().next()
    }

    /// Returns whether the sender of a message is a member of this cluster, or `None` if this node can't be sure.
    pub(crate) async fn is_sender_member(&self, sender: &Envelope) -> Option<bool> {
        if sender.cluster_id.is_none() || sender.cluster_id != self.links.cluster_id() {
            return None;
        }
        // No need to wait until the read index is applied: a removal in flight is not rolled back.
        if !self.has_quorum().await {
            return None;
        }
        Some(self.members().iter().any(|member| member.info.raft_id == sender.from))
    }

    /// Returns whether a quorum confirms now that this node leads.
    pub(crate) async fn has_quorum(&self) -> bool {
        self.raft.get_read_linearizer(ReadPolicy::ReadIndex).await.is_ok()
    }
}
