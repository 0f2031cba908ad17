//! Asks the cluster whether a control node is a member.
//!
//! A node's own log can't tell, because a removed node often never receives the entry that removes it. Only a leader confirmed by
//! a quorum can be sure. Other nodes leave the question unanswered.

use futures::future::join_all;
use openraft::ReadPolicy;

use super::core::Core;
use crate::bootstrap::messages::Hello;
use crate::codec;
use crate::member::MemberInfo;
use crate::transport::Envelope;

impl Core {
    /// Asks `others` whether this node is a member, and returns the first definite answer.
    pub(crate) async fn ask_for_standing(&self, others: impl Iterator<Item = MemberInfo>) -> Option<bool> {
        let answers = join_all(others.map(async |other| {
            let answer = self.probe(&other).await.ok()?;
            codec::decode::<Hello>("hello", &answer).ok()?.asker_is_member
        }));
        answers.await.into_iter().flatten().next()
    }

    /// Returns whether the sender of a message is a member of this cluster, or `None` if this node can't be sure.
    pub(crate) async fn standing_of(&self, sender: &Envelope) -> Option<bool> {
        if sender.cluster_id.is_none() || sender.cluster_id != self.links.cluster_id() {
            return None;
        }
        // No need to wait until the read index is applied: a removal in flight is not rolled back.
        let _confirmed = self.raft.get_read_linearizer(ReadPolicy::ReadIndex).await.ok()?;
        Some(self.members().iter().any(|member| member.info.raft_id == sender.from))
    }
}
