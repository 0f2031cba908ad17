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
    /// The vote of the leader that has asked for this election, which overrides its lease.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    leadership_transfer_from: Option<Vote>,
}

impl From<VoteRequest<TypeConfig>> for RequestVote {
    fn from(VoteRequest { vote, last_log_id, leadership_transfer_from }: VoteRequest<TypeConfig>) -> Self {
        Self { vote, last_log_id, leadership_transfer_from }
    }
}

impl From<RequestVote> for VoteRequest<TypeConfig> {
    fn from(RequestVote { vote, last_log_id, leadership_transfer_from }: RequestVote) -> Self {
        Self { vote, last_log_id, leadership_transfer_from }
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
    fn vote_request_of_a_transfer_names_the_leader_in_its_released_json() {
        let mut sent =
            json!({"vote": vote(4, false), "last_log_id": null, "leadership_transfer_from": vote(3, true)});
        let expected = sent.clone();
        // Release 0.1.17 also sends this field, but does not need it.
        sent["leadership_transfer"] = true.into();
        let request: VoteRequest<TypeConfig> = from_value::<RequestVote>(sent).unwrap().into();
        assert_eq!(request.leadership_transfer_from, Some(Vote::new_committed(3, 9)));
        assert_eq!(to_value(RequestVote::from(request)).unwrap(), expected);
    }
}
