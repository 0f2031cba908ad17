//! The released error type. It converts to and from [`HttpError`], which has all the logic.

use std::fmt::Display;

use axum::response::{IntoResponse, Response};
use http::StatusCode;
use ruvector_cluster_protocol::wire::Problem;
use ruvector_cluster_raft::{MembershipError, ProposeError, ReadError};

use crate::api::error::{ErrorCode, HttpError};
use crate::driver::HeartbeatError;
use crate::engine::metadata::{Rejection, RejectionCode};

/// The machine-readable error code.
#[deprecated(note = "read the `code` of the response's `Problem`")]
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Code {
    /// Invalid JSON, a wrong type, an unknown field or parameter, or an id with illegal characters.
    Malformed,
    /// The resource doesn't exist.
    NotFound,
    /// The path exists but doesn't support this method.
    MethodNotAllowed,
    /// The state machine rejected the command.
    Rejected(RejectionCode),
    /// The name or an address is taken.
    Conflict,
    /// Another membership change is in progress.
    InProgress,
    /// The control cluster would lose its quorum.
    QuorumLost,
    /// The requested history has been compacted.
    Compacted,
    /// The resource is at a different revision.
    PreconditionFailed,
    /// The body is over the limit.
    TooLarge,
    /// The body did not arrive in time.
    TooSlow,
    /// The request is well formed but can't be carried out.
    Invalid,
    /// This control node is not the leader, and the request must not be forwarded.
    NotLeader,
    /// A concurrency limit was reached.
    Overloaded,
    /// There is no leader, or the leader has no quorum.
    NoLeader,
    /// The log's disk is full.
    DiskFull,
    /// This control node is stopping, or not ready yet.
    Unready,
    /// The request may have taken effect, or still may.
    OutcomeUnknown,
    /// A bug, which is reported to the client.
    Internal,
}

/// Defines both conversions for the codes that have the same name in both types.
macro_rules! convert_codes {
    ($($name:ident)+) => {
        impl Code {
            fn of(error: &HttpError) -> Self {
                match error.code {
                    $(ErrorCode::$name => Self::$name,)+
                    ErrorCode::Rejected(code) => Self::Rejected(code),
                    // This enum is frozen, so a later code becomes the general one of its class.
                    _ if error.status().is_client_error() => Self::Invalid,
                    _ => Self::Internal,
                }
            }

            fn current(self) -> ErrorCode {
                match self {
                    $(Self::$name => ErrorCode::$name,)+
                    Self::Rejected(code) => ErrorCode::Rejected(code),
                }
            }
        }
    };
}

convert_codes! {
    Malformed NotFound MethodNotAllowed Conflict InProgress QuorumLost Compacted PreconditionFailed TooLarge
    TooSlow Invalid NotLeader Overloaded NoLeader DiskFull Unready OutcomeUnknown Internal
}

/// An error response without its request id.
#[deprecated(note = "call the HTTP API, whose errors are a `Problem`")]
#[derive(Clone, Debug, thiserror::Error)]
#[error("{detail}")]
pub struct ApiError {
    /// The machine-readable code.
    pub code: Code,
    /// What was wrong with this request, and what to do.
    pub detail: String,
    /// The leader's URL, if the client needs it.
    pub leader_url: Option<String>,
    /// Whether the rejection is recorded under the idempotency key, so that a retry gets the same error.
    pub is_remembered: bool,
}

impl ApiError {
    pub(super) fn of(error: HttpError) -> Self {
        let code = Code::of(&error);
        Self { code, detail: error.detail, leader_url: error.leader_url, is_remembered: error.is_remembered }
    }

    fn current(&self) -> HttpError {
        let mut error = HttpError::new(self.code.current(), &self.detail);
        (error.leader_url, error.is_remembered) = (self.leader_url.clone(), self.is_remembered);
        error
    }

    /// Creates an error from a code and a message.
    pub fn new(code: Code, detail: impl Into<String>) -> Self {
        Self::of(HttpError::new(code.current(), detail))
    }

    /// Creates a 400 error.
    pub fn malformed(detail: impl Into<String>) -> Self {
        Self::of(HttpError::malformed(detail))
    }

    /// Creates a 404 error. `what` is the kind and name of the resource.
    pub fn not_found(what: impl Display) -> Self {
        Self::of(HttpError::not_found(what))
    }

    /// Creates a 422 error.
    pub fn invalid(detail: impl Into<String>) -> Self {
        Self::of(HttpError::invalid(detail))
    }

    /// Converts a rejection by the state machine. `has_key` says whether the request had an Idempotency-Key.
    pub fn refused(rejection: Rejection, has_key: bool) -> Self {
        Self::of(HttpError::refused(rejection, has_key))
    }

    /// Creates a 500 error for a command that returned the wrong kind of outcome.
    pub fn unexpected(command: &str) -> Self {
        Self::of(HttpError::unexpected(command))
    }

    /// Creates a 503 error for a cluster without a leader.
    pub fn no_leader() -> Self {
        Self::of(HttpError::no_leader())
    }

    /// Creates a 503 error for a node that is shutting down.
    pub fn stopping() -> Self {
        Self::of(HttpError::stopping())
    }

    /// Creates a 421 error for a node that no longer leads, or doesn't yet.
    pub fn not_leading_any_more() -> Self {
        Self::of(HttpError::not_leading_any_more())
    }

    /// Creates a 503 error for a node that was removed from its cluster.
    pub fn removed() -> Self {
        Self::of(HttpError::removed())
    }

    /// Creates a 504 error for a forwarded request that got no response.
    pub fn outcome_unknown() -> Self {
        Self::of(HttpError::outcome_unknown())
    }

    /// Returns the HTTP status.
    pub fn status(&self) -> StatusCode {
        self.current().status()
    }

    /// Builds the response body.
    pub fn problem(&self, request_id: &str) -> Problem {
        self.current().problem(request_id)
    }
}

impl IntoResponse for ApiError {
    fn into_response(self) -> Response {
        let mut response = self.current().into_response();
        // The response has no body, so a program's own middleware looks for the error here.
        response.extensions_mut().insert(self);
        response
    }
}

macro_rules! convert_causes {
    ($($cause:ty),+) => {$(
        impl From<$cause> for ApiError {
            fn from(cause: $cause) -> Self {
                Self::of(cause.into())
            }
        }
    )+};
}

convert_causes!(Rejection, ReadError, ProposeError, MembershipError, HeartbeatError);

#[cfg(test)]
mod tests {
    use http::header::RETRY_AFTER;

    use super::*;

    #[test]
    fn released_error_keeps_its_status_body_and_headers() {
        let rejection = Rejection { code: RejectionCode::NodeAlive, detail: "why".to_owned() };
        let recorded = ApiError::refused(rejection, true);
        assert_eq!(recorded.code, Code::Rejected(RejectionCode::NodeAlive));
        let problem = recorded.problem("id");
        assert_eq!((problem.status, problem.code.as_str(), problem.retryable), (409, "node_alive", false));

        let response = ApiError::from(ProposeError::Overloaded).into_response();
        assert_eq!(response.status(), StatusCode::TOO_MANY_REQUESTS);
        assert_eq!(response.headers()[RETRY_AFTER], "1");
        assert_eq!(response.extensions().get::<ApiError>().unwrap().code, Code::Overloaded);
    }
}
