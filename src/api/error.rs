//! Renders API errors as RFC 9457 problem details. This is the only module that maps errors to HTTP statuses.
//!
//! A handler returns an [`HttpError`], which travels in the `http::Extensions` of an empty response. The middleware then writes
//! the error and the request id into the body, so handlers don't need to know the request id.

use axum::response::{IntoResponse, Response};
use http::{HeaderValue, StatusCode, header};
use ruvector_cluster_protocol::wire::Problem;
use ruvector_cluster_protocol::wire::security::CHALLENGE;
use ruvector_cluster_raft::{MembershipError, ProposeError, ReadError};
use ruvector_cluster_security::Denied;

use crate::driver::HeartbeatError;
use crate::engine::admission::Refusal;
use crate::engine::metadata::{Founded, Metadata, Rejection, RejectionCode};
use crate::engine::text::reword_stored;

/// The `Content-Type` of a problem.
pub(crate) const PROBLEM_JSON: &str = "application/problem+json";

/// The machine-readable error code. docs/reference/errors.md lists them all.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ErrorCode {
    /// Invalid JSON, a wrong type, an unknown field or parameter, or an id with illegal characters.
    Malformed,
    /// The caller has no valid token or certificate.
    Unauthenticated,
    /// The caller lacks the permission that the route requires.
    Forbidden,
    /// A web page of another origin sent a write.
    CrossOrigin,
    /// The resource doesn't exist.
    NotFound,
    /// The path exists but doesn't support this method.
    MethodNotAllowed,
    /// The state machine rejected the command.
    Rejected(RejectionCode),
    /// The name or an address is taken.
    Conflict,
    /// Like `Conflict`, but the cause is transient, such as another membership change.
    InProgress,
    /// The control cluster would lose its quorum.
    QuorumLost,
    /// The requested history has been compacted.
    Compacted,
    /// The body is over the limit.
    TooLarge,
    /// The body did not arrive in time.
    TooSlow,
    /// The request is well formed but can't be carried out.
    Invalid,
    /// Like `Invalid`, but the cause is transient.
    NotYet,
    /// The request is addressed to another cluster.
    OtherCluster,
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

/// HTTP status, code, title, and whether the error is retryable.
type Row = (StatusCode, &'static str, &'static str, bool);

impl ErrorCode {
    fn row(self) -> Row {
        match self {
            Self::Malformed => (StatusCode::BAD_REQUEST, "malformed", "Malformed request", false),
            Self::Unauthenticated => {
                (StatusCode::UNAUTHORIZED, "unauthenticated", "Not authenticated", false)
            }
            Self::Forbidden => (StatusCode::FORBIDDEN, "forbidden", "Permission denied", false),
            Self::CrossOrigin => {
                (StatusCode::FORBIDDEN, "foreign_page", "Cross-origin request denied", false)
            }
            Self::NotFound => (StatusCode::NOT_FOUND, "not_found", "Not found", false),
            Self::MethodNotAllowed => {
                (StatusCode::METHOD_NOT_ALLOWED, "method_not_allowed", "Method not allowed", false)
            }
            Self::Rejected(code) => rejection_row(code),
            Self::Conflict => (StatusCode::CONFLICT, "conflict", "Conflict", false),
            Self::InProgress => (StatusCode::CONFLICT, "conflict", "Not possible yet", true),
            Self::QuorumLost => (StatusCode::CONFLICT, "quorum_lost", "Quorum would be lost", false),
            Self::Compacted => (StatusCode::GONE, "compacted", "History compacted", false),
            Self::TooLarge => (StatusCode::PAYLOAD_TOO_LARGE, "too_large", "Body too large", false),
            Self::TooSlow => (StatusCode::REQUEST_TIMEOUT, "too_slow", "Body too slow", true),
            Self::Invalid => rejection_row(RejectionCode::Invalid),
            Self::NotYet => (StatusCode::UNPROCESSABLE_ENTITY, "invalid", "Not possible yet", true),
            Self::OtherCluster => (StatusCode::MISDIRECTED_REQUEST, "other_cluster", "Wrong cluster", false),
            Self::NotLeader => (StatusCode::MISDIRECTED_REQUEST, "not_leader", "Not the leader", true),
            Self::Overloaded => (StatusCode::TOO_MANY_REQUESTS, "overloaded", "Overloaded", true),
            Self::NoLeader => (StatusCode::SERVICE_UNAVAILABLE, "no_leader", "No leader", true),
            Self::DiskFull => (StatusCode::SERVICE_UNAVAILABLE, "disk_full", "Disk full", true),
            Self::Unready => (StatusCode::SERVICE_UNAVAILABLE, "unready", "Not ready", true),
            Self::OutcomeUnknown => (StatusCode::GATEWAY_TIMEOUT, "outcome_unknown", "Outcome unknown", true),
            Self::Internal => (StatusCode::INTERNAL_SERVER_ERROR, "internal", "Internal error", false),
        }
    }
}

fn rejection_row(code: RejectionCode) -> Row {
    let (status, title, retryable) = match code {
        RejectionCode::Founding => (StatusCode::SERVICE_UNAVAILABLE, "Not bootstrapped", true),
        RejectionCode::NotFound => (StatusCode::NOT_FOUND, "Not found", false),
        RejectionCode::PreconditionFailed => (StatusCode::PRECONDITION_FAILED, "Precondition failed", false),
        RejectionCode::Invalid => (StatusCode::UNPROCESSABLE_ENTITY, "Invalid request", false),
        RejectionCode::KeyReused => {
            (StatusCode::UNPROCESSABLE_ENTITY, "Idempotency-Key used for another request", false)
        }
        RejectionCode::NodeAlive => {
            (StatusCode::CONFLICT, "The previous store's lease may still be valid", true)
        }
        RejectionCode::LastCopy => (StatusCode::CONFLICT, "The last in-sync copy would be lost", false),
        RejectionCode::HoldsShards => (StatusCode::CONFLICT, "The node holds shards", false),
        RejectionCode::AlreadyMigrating => (StatusCode::CONFLICT, "Already migrating", true),
        RejectionCode::StaleEpoch => (StatusCode::CONFLICT, "Stale epoch", false),
        RejectionCode::StalePhase => (StatusCode::CONFLICT, "Stale phase", false),
        RejectionCode::StaleIncarnation => (StatusCode::CONFLICT, "Stale incarnation", false),
        RejectionCode::StaleVersion => (StatusCode::CONFLICT, "Stale in-sync set version", false),
        RejectionCode::TooLate => (StatusCode::CONFLICT, "Too late to cancel", false),
        RejectionCode::Conflict => (StatusCode::CONFLICT, "Conflict", false),
        RejectionCode::Suspended => (StatusCode::CONFLICT, "Restored and not resumed", false),
        RejectionCode::NodesMissing => (StatusCode::CONFLICT, "Data nodes are missing", true),
    };
    (status, code.as_str(), title, retryable)
}

/// An error response without its request id.
#[derive(Clone, Debug, thiserror::Error)]
#[error("{detail}")]
pub(crate) struct HttpError {
    /// The machine-readable code.
    pub(crate) code: ErrorCode,
    /// What was wrong with this request, and what to do.
    pub(crate) detail: String,
    /// The leader's URL, if the client needs it.
    pub(crate) leader_url: Option<String>,
    /// Whether the rejection is recorded under the idempotency key, so that a retry gets the same error.
    pub(crate) is_remembered: bool,
}

impl HttpError {
    /// Creates an error from a code and a message.
    pub(crate) fn new(code: ErrorCode, detail: impl Into<String>) -> Self {
        Self { code, detail: detail.into(), leader_url: None, is_remembered: false }
    }

    /// Creates a 400 error.
    pub(crate) fn malformed(detail: impl Into<String>) -> Self {
        Self::new(ErrorCode::Malformed, detail)
    }

    /// Creates a 404 error. `what` is the kind and name of the resource.
    pub(crate) fn not_found(what: impl std::fmt::Display) -> Self {
        Self::new(ErrorCode::NotFound, format!("there is no {what}"))
    }

    /// Creates the 404 error for an unknown path. The command line matches on its message.
    pub(crate) fn unknown_path() -> Self {
        Self::new(ErrorCode::NotFound, "there is no such path")
    }

    /// Like [`HttpError::unknown_path`], with a hint. A path that a newer control node might serve gets none.
    pub(crate) fn unknown(path: &str) -> Self {
        let operation = match path.strip_prefix("/v1/collections/") {
            Some(rest) => rest.split('/').nth(1),
            None => path.strip_prefix("/v1/").and_then(|rest| rest.split('/').next()),
        };
        match operation {
            Some(
                "search" | "query" | "vectors" | "rows" | "scroll" | "count" | "get" | "update" | "delete",
            ) => Self::new(
                ErrorCode::NotFound,
                "there is no such path on a control node: send the request to a data node; `GET /v1/nodes` lists their addresses",
            ),
            None | Some("healthz" | "livez" | "readyz" | "ready" | "ping" | "metrics" | "version")
                if !path.starts_with("/v1/collections/") =>
            {
                Self::new(
                    ErrorCode::NotFound,
                    "there is no such path on a control node: /openapi.json lists its routes; the cluster's health is at \
                     /v1/health; this node's probes are /livez and /readyz; the dashboard is at /ui/",
                )
            }
            _ => Self::unknown_path(),
        }
    }

    /// Creates a 422 error.
    pub(crate) fn invalid(detail: impl Into<String>) -> Self {
        Self::new(ErrorCode::Invalid, detail)
    }

    /// Converts a rejection by the state machine. `has_key` says whether the request had an Idempotency-Key.
    pub(crate) fn refused(rejection: Rejection, has_key: bool) -> Self {
        let is_transient = matches!(rejection.code, RejectionCode::Founding | RejectionCode::NodesMissing);
        Self { is_remembered: has_key && !is_transient, ..rejection.into() }
    }

    /// Creates a 500 error for a command that returned the wrong kind of outcome.
    pub(crate) fn unexpected(command: &str) -> Self {
        Self::new(
            ErrorCode::Internal,
            format!("the state machine returned an unexpected outcome for {command}; this is a bug"),
        )
    }

    pub(crate) const NO_LEADER: &str = "the cluster has no leader with a quorum at the moment";

    /// Creates a 503 error for a cluster without a leader.
    pub(crate) fn no_leader() -> Self {
        Self::new(ErrorCode::NoLeader, format!("{}; nothing was done", Self::NO_LEADER))
    }

    /// Creates a 503 error for a node that is shutting down.
    pub(crate) fn stopping() -> Self {
        Self::new(ErrorCode::Unready, "this control node is stopping; nothing was done")
    }

    /// Creates a 421 error for a node that no longer leads, or doesn't yet. The request should be retried on the leader.
    pub(crate) fn not_leading_any_more() -> Self {
        Self::new(ErrorCode::NotLeader, "this control node is stopping or starting; nothing was done")
    }

    /// Creates a 503 error for a node that was removed from its cluster.
    pub(crate) fn removed() -> Self {
        Self::new(ErrorCode::Unready, ruvector_cluster_raft::REMOVED)
    }

    /// Creates the 409 error that makes a running data node stop serving, and register again.
    pub(crate) fn rolled_back() -> Self {
        let detail = "the control nodes were rolled back: stop serving, and register again";
        Self::new(ErrorCode::Rejected(RejectionCode::StaleIncarnation), detail)
    }

    /// Creates a 504 error for a forwarded request that got no response.
    pub(crate) fn outcome_unknown() -> Self {
        Self::new(ErrorCode::OutcomeUnknown, UNKNOWN)
    }

    /// Returns the HTTP status.
    pub(crate) fn status(&self) -> StatusCode {
        self.code.row().0
    }

    /// Builds the response body.
    pub(crate) fn problem(&self, request_id: &str) -> Problem {
        let (status, code, title, retryable) = self.code.row();
        Problem {
            r#type: format!("urn:ruvector-cluster:problem:{code}"),
            title: title.to_owned(),
            status: status.as_u16(),
            detail: self.detail.clone(),
            code: code.to_owned(),
            retryable: retryable && !self.is_remembered,
            leader_url: self.leader_url.clone(),
            request_id: request_id.to_owned(),
        }
    }

    fn retry_after_s(&self) -> Option<u16> {
        let (status, ..) = self.code.row();
        matches!(status, StatusCode::SERVICE_UNAVAILABLE | StatusCode::TOO_MANY_REQUESTS).then_some(1)
    }
}

/// Returns the cluster's bootstrap record.
///
/// # Errors
/// 503 before the cluster is bootstrapped.
pub(crate) fn bootstrapped(state: &Metadata) -> Result<&Founded, HttpError> {
    state.founded().ok_or_else(not_bootstrapped)
}

/// Returns the 503 of a control node that knows no cluster yet.
pub(crate) fn not_bootstrapped() -> HttpError {
    HttpError::new(
        ErrorCode::Rejected(RejectionCode::Founding),
        "this control node has not bootstrapped or joined a cluster yet: its health says what it waits for",
    )
}

impl IntoResponse for HttpError {
    fn into_response(self) -> Response {
        let mut response = self.status().into_response();
        if let Some(seconds) = self.retry_after_s() {
            response.headers_mut().insert(header::RETRY_AFTER, HeaderValue::from(seconds));
        }
        if self.code == ErrorCode::Unauthenticated {
            response.headers_mut().insert(header::WWW_AUTHENTICATE, HeaderValue::from_static(CHALLENGE));
        }
        response.extensions_mut().insert(self);
        response
    }
}

impl From<&Denied> for HttpError {
    fn from(denied: &Denied) -> Self {
        let code = match denied.status() {
            StatusCode::FORBIDDEN => ErrorCode::Forbidden,
            _ => ErrorCode::Unauthenticated,
        };
        Self::new(code, denied.to_string())
    }
}

impl From<Refusal> for HttpError {
    fn from(refusal: Refusal) -> Self {
        match refusal {
            Refusal::Invalid(detail) => Self::invalid(detail),
            Refusal::Conflict(detail) => Self::new(ErrorCode::Conflict, detail),
            Refusal::NotYet(detail) => Self::new(ErrorCode::NotYet, detail),
            Refusal::Busy(detail) => Self::new(ErrorCode::InProgress, detail),
            Refusal::Rejected(rejection) => rejection.into(),
        }
    }
}

impl From<Rejection> for HttpError {
    fn from(rejection: Rejection) -> Self {
        Self::new(ErrorCode::Rejected(rejection.code), reword_stored(&rejection.detail))
    }
}

impl From<ReadError> for HttpError {
    fn from(error: ReadError) -> Self {
        match error {
            ReadError::NoLeader | ReadError::Timeout => Self::new(
                ErrorCode::NoLeader,
                format!("{error}; `?consistency=stale` reads this control node's local state"),
            ),
            ReadError::Overloaded => {
                Self::new(ErrorCode::Overloaded, "too many linearizable reads are waiting; nothing was done")
            }
            ReadError::Stopped => Self::stopping(),
            ReadError::Removed => Self::removed(),
        }
    }
}

const UNKNOWN: &str = "the outcome is unknown: the request may have taken effect, or still may; retry it with the same Idempotency-Key";

impl From<ProposeError> for HttpError {
    fn from(error: ProposeError) -> Self {
        match error {
            ProposeError::NotLeader { leader } => Self {
                leader_url: leader.map(|l| l.client_url),
                ..Self::new(ErrorCode::NotLeader, "this control node is not the leader; nothing was done")
            },
            ProposeError::Unknown => Self::new(ErrorCode::OutcomeUnknown, UNKNOWN),
            ProposeError::DiskFull => Self::new(
                ErrorCode::DiskFull,
                "the leader's disk is full; nothing was done. Reads still work. Free disk space on the leader",
            ),
            ProposeError::Overloaded => {
                Self::new(ErrorCode::Overloaded, "too many writes are in flight; nothing was done")
            }
            ProposeError::TooLarge { .. } => Self::new(ErrorCode::TooLarge, error.to_string()),
            ProposeError::Stopped => Self::stopping(),
        }
    }
}

impl From<MembershipError> for HttpError {
    fn from(error: MembershipError) -> Self {
        let detail = error.to_string();
        match error {
            MembershipError::NotLeader { leader } => {
                Self { leader_url: leader.map(|l| l.client_url), ..Self::new(ErrorCode::NotLeader, detail) }
            }
            MembershipError::InProgress => Self::new(ErrorCode::InProgress, detail),
            MembershipError::NameTaken { .. } | MembershipError::AddressTaken { .. } => {
                Self::new(ErrorCode::Conflict, detail)
            }
            MembershipError::UnknownMember { .. } => Self::new(ErrorCode::NotFound, detail),
            MembershipError::QuorumLost { .. } | MembershipError::LastVoter { .. } => {
                Self::new(ErrorCode::QuorumLost, detail)
            }
            MembershipError::Unknown => Self::outcome_unknown(),
            MembershipError::NotTransferred { .. } | MembershipError::Outdated { .. } => {
                Self::new(ErrorCode::Invalid, detail)
            }
        }
    }
}

impl From<HeartbeatError> for HttpError {
    fn from(error: HeartbeatError) -> Self {
        let detail = error.to_string();
        match error {
            HeartbeatError::NotLeader { leader } => {
                Self { leader_url: leader.map(|l| l.client_url), ..Self::new(ErrorCode::NotLeader, detail) }
            }
            HeartbeatError::NotFound => Self::new(ErrorCode::NotFound, format!("{detail}: register it")),
            HeartbeatError::StaleIncarnation { .. } => {
                Self::new(ErrorCode::Rejected(RejectionCode::StaleIncarnation), detail)
            }
            HeartbeatError::Unconfirmed(ReadError::Overloaded) => {
                Self::new(ErrorCode::Overloaded, format!("{detail}: no lease was extended"))
            }
            HeartbeatError::Unconfirmed(_) => {
                Self::new(ErrorCode::NoLeader, format!("{detail}: no lease was extended"))
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    /// Lists all variants of an enum. Fails to compile if one is missing.
    macro_rules! every {
        ($of:ty: $($value:path),* $(,)?; $($rest:pat)?) => {{
            let _exhaustive = |value: $of| match value { $($value => {})* $($rest => {})? };
            [$($value),*]
        }};
    }

    fn all() -> Vec<ErrorCode> {
        use ErrorCode as C;
        use RejectionCode as R;
        let rejections = every!(
            RejectionCode:
            R::Founding, R::NotFound, R::PreconditionFailed, R::Invalid, R::KeyReused, R::NodeAlive, R::LastCopy,
            R::HoldsShards, R::AlreadyMigrating, R::StaleEpoch, R::StalePhase, R::StaleIncarnation, R::StaleVersion,
            R::TooLate, R::Conflict, R::Suspended, R::NodesMissing;
        );
        let own = every!(
            ErrorCode:
            C::Malformed, C::NotFound, C::MethodNotAllowed, C::Conflict, C::InProgress, C::QuorumLost, C::Compacted,
            C::TooLarge, C::TooSlow, C::Invalid, C::NotLeader, C::Overloaded, C::NoLeader, C::DiskFull,
            C::Unready, C::OutcomeUnknown, C::Internal, C::Unauthenticated, C::Forbidden, C::CrossOrigin, C::NotYet,
            C::OtherCluster;
            C::Rejected(_)
        );
        own.into_iter().chain(rejections.map(ErrorCode::Rejected)).collect()
    }

    #[test]
    fn refusals_get_their_status() {
        assert_eq!(HttpError::from(Refusal::Invalid(String::new())).status().as_u16(), 422);
        assert_eq!(HttpError::from(Refusal::Conflict(String::new())).status().as_u16(), 409);
        for (refusal, status) in [(Refusal::NotYet(String::new()), 422), (Refusal::Busy(String::new()), 409)]
        {
            let problem = HttpError::from(refusal).problem("");
            assert_eq!((problem.status, problem.retryable), (status, true));
        }
    }

    #[test]
    fn errors_page_lists_exactly_the_codes_sent() {
        let sent = |(status, name, _, retryable): Row| {
            (
                status.as_u16().to_string(),
                format!("`{name}`"),
                if retryable { "yes" } else { "no" }.to_owned(),
            )
        };
        let sent: BTreeSet<_> = all().into_iter().map(|code| sent(code.row())).collect();
        let rows =
            include_str!("../../docs/reference/errors.md").lines().filter(|line| line.starts_with("| "));
        let rows = rows.map(|row| row.split('|').map(|cell| cell.trim().to_owned()).collect::<Vec<_>>());
        let listed = rows.skip(1).map(|row| (row[1].clone(), row[2].clone(), row[3].clone()));
        let listed: BTreeSet<_> = listed.collect();
        assert_eq!(listed, sent);
    }
}
