//! Holds back an assignment that retires the copy, until the node has [approved](crate::copies::deletions) the deletion.
//!
//! The state machine can't take a deletion back, but the leader can: it keeps a retiring copy once the shard has lost its others.
//! So the state machine learns of the retirement only after the approval. Until then it has no assignment, and serves nothing.

use ruvector_cluster_protocol::wire::Role;
use tokio::sync::oneshot;

use super::CopyTask;
use crate::copies::Reason;
use crate::replica::cutting::Local;
use crate::replica::input::Input;

#[derive(Default)]
pub(super) enum Retirement {
    #[default]
    NotAssigned,
    /// Dropping the receiver withdraws the request.
    Requested(oneshot::Receiver<()>),
    Approved,
}

impl Retirement {
    /// Waits for the approval of a request. Cancelling this loses nothing.
    pub(super) async fn until_approved(&mut self) {
        if let Self::Requested(approval) = self {
            // Without its guard, the node is stopping.
            *self = if approval.await.is_ok() { Self::Approved } else { Self::NotAssigned };
            if matches!(self, Self::Approved) {
                return;
            }
        }
        std::future::pending().await
    }
}

impl CopyTask {
    /// Passes the last assignment to the state machine, unless that has to wait.
    pub(super) fn apply_assignment(&mut self) {
        let Some((assignment, cuts)) = self.assigned.clone() else { return };
        // A store that is not open yet may have rows. Its assignment is applied again once it is.
        if assignment.role != Role::Retiring || self.replica.local() == Local::Unread {
            self.retirement = Retirement::NotAssigned;
        } else if matches!(self.retirement, Retirement::NotAssigned)
            && let Some(approval) =
                self.links.deletions.request(self.shard, Reason::Retired(assignment.epoch))
        {
            self.retirement = Retirement::Requested(approval);
        }
        let is_held_back = matches!(self.retirement, Retirement::Requested(_));
        self.step(if is_held_back { Input::Unassigned } else { Input::Assigned { assignment, cuts } });
    }
}
