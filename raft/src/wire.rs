//! The Raft messages whose JSON differs from that of openraft's types.
//!
//! Released control nodes exchange these forms, so they never change. A field may be added, since receivers ignore unknown ones.

use openraft::raft::{AppendEntriesRequest, AppendError, AppendResult, VoteRequest};
use serde::{Deserialize, Serialize};

use crate::types::{LogId, TypeConfig, Vote};

/// The response to an append request that is sent alone, such as a heartbeat.
#[derive(Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum AppendResponse {
    Success,
    Conflict,
    HigherVote(Vote),
}

impl From<AppendResult<TypeConfig>> for AppendResponse {
    fn from(result: AppendResult<TypeConfig>) -> Self {
        match result {
            Ok(_) => Self::Success,
            Err(AppendError::Conflict { .. }) => Self::Conflict,
            Err(AppendError::HigherVote(vote)) => Self::HigherVote(vote),
        }
    }
}

impl AppendResponse {
    /// Restores the log ids that the response omits. Returns `None` for a conflict with no entry, which is impossible.
    pub(crate) fn into_result(
        self,
        request: &AppendEntriesRequest<TypeConfig>,
    ) -> Option<AppendResult<TypeConfig>> {
        Some(match self {
            Self::Success => Ok(request.entries.last().map(|entry| entry.log_id).or(request.prev_log_id)),
            Self::Conflict => Err(AppendError::Conflict { log_id: request.prev_log_id?, hint: None }),
            Self::HigherVote(vote) => Err(AppendError::HigherVote(vote)),
        })
    }
}

/// A request for a vote.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct RequestVote {
    vote: Vote,
    last_log_id: Option<LogId>,
    /// Whether a leader has asked for this election, which overrides its lease. Releases up to 0.1.9 know only this field.
    #[serde(default)]
    leadership_transfer: bool,
    /// That leader's vote.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    leadership_transfer_from: Option<Vote>,
}

impl From<VoteRequest<TypeConfig>> for RequestVote {
    fn from(VoteRequest { vote, last_log_id, leadership_transfer_from }: VoteRequest<TypeConfig>) -> Self {
        let leadership_transfer = leadership_transfer_from.is_some();
        Self { vote, last_log_id, leadership_transfer, leadership_transfer_from }
    }
}

impl RequestVote {
    /// Converts the request for a receiver whose vote is `own`.
    pub(crate) fn into_request(self, own: Vote) -> VoteRequest<TypeConfig> {
        // A transfer's target campaigns in the next term, and a term has one leader. That identifies the leader that an older
        // candidate doesn't name.
        let is_next_term = self.vote.leader_id.term.checked_sub(1) == Some(own.leader_id.term);
        let implied = (self.leadership_transfer && is_next_term).then_some(own);
        let leadership_transfer_from = self.leadership_transfer_from.or(implied);
        VoteRequest { vote: self.vote, last_log_id: self.last_log_id, leadership_transfer_from }
    }
}

#[cfg(test)]
mod tests {
    use openraft::raft::{StreamAppendError, StreamAppendResult};
    use serde_json::{Value, from_value, json, to_value};

    use super::*;

    fn vote(term: u64, committed: bool) -> Value {
        json!({"leader_id": {"term": term, "voted_for": 9}, "committed": committed})
    }

    #[test]
    fn append_responses_keep_their_released_json() {
        let (higher, log_id) = (Vote::new_committed(3, 9), LogId::new(3.into(), 7));
        let alone = [AppendResponse::Success, AppendResponse::Conflict, AppendResponse::HigherVote(higher)];
        assert_eq!(to_value(alone).unwrap(), json!(["Success", "Conflict", {"HigherVote": vote(3, true)}]));

        let streamed: [StreamAppendResult<TypeConfig>; 3] = [
            Ok(Some(log_id)),
            Err(StreamAppendError::Conflict(log_id)),
            Err(StreamAppendError::HigherVote(higher)),
        ];
        let log_id = json!({"leader_id": 3, "index": 7});
        let expected =
            json!([{"Ok": log_id}, {"Err": {"Conflict": log_id}}, {"Err": {"HigherVote": vote(3, true)}}]);
        assert_eq!(to_value(streamed).unwrap(), expected);
    }

    #[test]
    fn leadership_transfer_overrides_the_lease_across_versions() {
        let leader = Vote::new_committed(3, 1);
        let from_released = |term, is_transfer| {
            let sent =
                json!({"vote": vote(term, false), "last_log_id": null, "leadership_transfer": is_transfer});
            from_value::<RequestVote>(sent).unwrap().into_request(leader)
        };
        assert_eq!(from_released(4, true).leadership_transfer_from, Some(leader));
        assert_eq!(from_released(4, false).leadership_transfer_from, None);
        assert_eq!(from_released(3, true).leadership_transfer_from, None, "an earlier leader's transfer");
        assert_eq!(to_value(RequestVote::from(from_released(4, true))).unwrap()["leadership_transfer"], true);
    }
}
