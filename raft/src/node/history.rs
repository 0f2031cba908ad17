//! Stops a node whose leader contradicts an entry that the node has applied.
//!
//! Raft rules that out, unless a voter's disk was rolled back, and that voter formed a quorum with one that had been away. openraft
//! takes all entries up to the commit index to match, so the node would continue with a state that differs from the leader's.

use std::sync::PoisonError;

use openraft::async_runtime::WatchReceiver;
use openraft::raft::AppendEntriesRequest;

use super::core::Core;
use crate::error::FatalError;
use crate::types::{LogId, TypeConfig};

/// Whether no log can have both entries. In a log, terms never fall as indexes rise.
fn contradict(one: &LogId, other: &LogId) -> bool {
    if one.index() == other.index() { one != other } else { (one.index() < other.index()) != (one < other) }
}

impl Core {
    /// Checks that `request` comes from a leader with the same history, and stops the node otherwise.
    pub(crate) fn check_history(&self, request: &AppendEntriesRequest<TypeConfig>) -> Result<(), FatalError> {
        let Some(applied) = self.raft.metrics().borrow_watched().last_applied else { return Ok(()) };
        let mut logged = request.prev_log_id.iter().chain(request.entries.iter().map(|entry| &entry.log_id));
        if !logged.any(|id| contradict(id, &applied)) {
            return Ok(());
        }
        // A deposed leader may have uncommitted entries, and openraft rejects its request.
        let vote = *self.saved_vote.lock().unwrap_or_else(PoisonError::into_inner);
        if vote.is_some_and(|vote| request.vote.leader_id.term < vote.leader_id.term) {
            return Ok(());
        }
        let error = FatalError::Diverged(applied.index());
        self.stop_with(error.clone());
        Err(error)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::types::CommittedLeaderId;

    #[test]
    fn entries_contradict_if_terms_fall_as_indexes_rise() {
        let id = |term, index| LogId::new(CommittedLeaderId::new(term), index);
        let applied = id(3, 10);
        for agreeing in [id(3, 10), id(3, 9), id(2, 9), id(3, 11), id(4, 11)] {
            assert!(!contradict(&agreeing, &applied), "{agreeing}");
        }
        for other in [id(4, 10), id(2, 10), id(4, 9), id(2, 11)] {
            assert!(contradict(&other, &applied), "{other}");
        }
    }
}
