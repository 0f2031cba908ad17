//! Maps errors to HTTP statuses. No other module does.

use axum::Json;
use axum::extract::rejection::PathRejection;
use axum::http::{HeaderValue, StatusCode, header};
use axum::response::{IntoResponse, Response};
use mutants::{Mutant, is_on};
use ruvector_cluster_data_node::node::{GatewayError, RequestError};
use ruvector_cluster_protocol::ids::{CollectionId, Epoch};
use ruvector_cluster_protocol::wire::Problem;
use serde::Serialize;

use super::SHARD_EPOCH;
use super::batch::Progress;

/// The proxy can't know whether such a request is safe to repeat.
const NO_RESPONSE: &str = "no_response";

/// An error response.
#[derive(Debug)]
pub struct ApiError {
    status: StatusCode,
    code: &'static str,
    detail: String,
    epoch: Option<Epoch>,
    progress: Option<Progress>,
    repeat: Option<Repeat>,
}

/// Marks the response to a request that may succeed in the collection that its name has moved to.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Repeat {
    /// The name has moved.
    Always,
    /// This node rejected the request by its own map, which may be outdated.
    IfMoved,
}

/// A problem with the extension members of a failed batch.
#[derive(Serialize)]
struct BatchProblem {
    #[serde(flatten)]
    problem: Problem,
    #[serde(flatten)]
    progress: Option<Progress>,
}

impl ApiError {
    fn new(status: StatusCode, code: &'static str, detail: String) -> Self {
        Self { status, code, detail, epoch: None, progress: None, repeat: None }
    }

    /// The request conflicts with the current state.
    pub fn conflict(detail: String) -> Self {
        Self::new(StatusCode::CONFLICT, "conflict", detail)
    }

    /// A web page may have sent the request.
    pub fn foreign_page(detail: String) -> Self {
        Self::new(StatusCode::FORBIDDEN, "foreign_page", detail)
    }

    /// The request's body did not arrive in time.
    pub fn too_slow(detail: String) -> Self {
        Self::new(StatusCode::REQUEST_TIMEOUT, "too_slow", detail)
    }

    /// The request can't be parsed.
    pub fn malformed(detail: String) -> Self {
        Self::new(StatusCode::BAD_REQUEST, "malformed", detail)
    }

    /// The request is well-formed but invalid.
    pub fn invalid(detail: String) -> Self {
        Self {
            repeat: Some(Repeat::IfMoved),
            ..Self::new(StatusCode::UNPROCESSABLE_ENTITY, "invalid", detail)
        }
    }

    /// A scroll's cursor is from the collection `owner`, but the request goes to `collection`.
    pub(super) fn foreign_cursor(owner: CollectionId, collection: CollectionId) -> Self {
        let detail = format!(
            "the cursor belongs to collection @{owner}, but this path now refers to @{collection}: start the scroll again, \
             or continue it under /v1/collections/@{owner}/"
        );
        Self::collection_changed(detail)
    }

    /// The request belongs to another collection than its path refers to.
    pub(super) fn collection_changed(detail: String) -> Self {
        Self {
            repeat: Some(Repeat::IfMoved),
            ..Self::new(StatusCode::CONFLICT, "collection_changed", detail)
        }
    }

    /// Keeps the request from being repeated in another collection.
    pub fn without_repeat(self) -> Self {
        Self { repeat: self.repeat.filter(|_| is_on(Mutant::DeleteFollowsAlias)), ..self }
    }

    /// A value is over the limit.
    pub fn too_large(detail: String) -> Self {
        Self::new(StatusCode::PAYLOAD_TOO_LARGE, "too_large", detail)
    }

    /// There is no such row, or path.
    pub fn not_found(what: &str) -> Self {
        Self::new(StatusCode::NOT_FOUND, "not_found", format!("there is no {what}"))
    }

    /// The path exists, but does not support this method.
    pub fn method_not_allowed() -> Self {
        let detail = "this path does not support the method; see the `Allow` header".to_owned();
        Self::new(StatusCode::METHOD_NOT_ALLOWED, "method_not_allowed", detail)
    }

    /// A stored value can't be read.
    pub fn damaged(detail: String) -> Self {
        Self::new(StatusCode::INTERNAL_SERVER_ERROR, "damaged", detail)
    }

    /// The node is at a limit, and has done nothing.
    pub fn overloaded(detail: String) -> Self {
        Self::new(StatusCode::TOO_MANY_REQUESTS, "overloaded", detail)
    }

    /// The node's store doesn't support the request.
    pub fn unsupported(detail: String) -> Self {
        Self::new(StatusCode::NOT_IMPLEMENTED, "unsupported", detail)
    }

    /// The request may succeed later.
    pub fn unavailable(detail: String) -> Self {
        RequestError::from(GatewayError::Unavailable(detail)).into()
    }

    /// A sidecar's program failed while it handled the request. A retry could make the next program fail too.
    pub fn program_failed(detail: String) -> Self {
        Self::new(StatusCode::BAD_GATEWAY, "program_failed", detail)
    }

    /// A proxy has sent the request and got no response, so it may have taken effect. `status` is 502 or 504.
    pub fn no_response(status: StatusCode, detail: String) -> Self {
        Self::new(status, NO_RESPONSE, detail)
    }

    /// Adds the progress of a request that works in pages. Once it has changed points, it can't fail with 429, which promises
    /// no effect. `verb` is "deleted" or "updated".
    pub fn after_changing(self, points: usize, verb: &str) -> Self {
        if points == 0 {
            return self;
        }
        let why = self.detail.trim_end_matches("; nothing was done");
        let advice = match self.status {
            StatusCode::PAYLOAD_TOO_LARGE => "the rest need a request that excludes that point",
            _ if self.is_retryable() => "repeat the request for the rest",
            _ => "the rest need a new request once the cause is fixed",
        };
        let detail = format!("{why}; matching points {verb} so far: about {points}; {advice}");
        match self.status {
            StatusCode::TOO_MANY_REQUESTS => {
                Self::new(StatusCode::SERVICE_UNAVAILABLE, "unavailable", detail)
            }
            _ => Self { detail, ..self },
        }
    }

    fn is_retryable(&self) -> bool {
        matches!(self.status.as_u16(), 408 | 429 | 503 | 504) && self.code != NO_RESPONSE
    }

    /// Rewrites the error's text with `reword`.
    pub fn reworded(mut self, reword: impl FnOnce(&str) -> String) -> Self {
        self.detail = reword(&self.detail);
        self
    }

    /// Attaches the progress of a failed batch.
    pub(super) fn with_progress(mut self, progress: Progress) -> Self {
        self.progress = Some(progress);
        self
    }

    /// Attaches the shard's epoch.
    pub(super) fn with_epoch(mut self, epoch: Epoch) -> Self {
        self.epoch = Some(epoch);
        self
    }
}

impl From<RequestError> for ApiError {
    fn from(error: RequestError) -> Self {
        let (status, detail) = (error.status(), error.to_string());
        let code = match status {
            StatusCode::PAYLOAD_TOO_LARGE => "too_large",
            StatusCode::TOO_MANY_REQUESTS => "overloaded",
            StatusCode::REQUEST_TIMEOUT => "too_slow",
            StatusCode::MISDIRECTED_REQUEST => "misdirected",
            StatusCode::SERVICE_UNAVAILABLE => "unavailable",
            StatusCode::NOT_IMPLEMENTED => "unsupported",
            StatusCode::NOT_FOUND => "no_collection",
            StatusCode::UNPROCESSABLE_ENTITY => "invalid",
            StatusCode::CONFLICT if matches!(error, RequestError::CollectionChanged(_)) => {
                "collection_changed"
            }
            StatusCode::CONFLICT => "stale_epoch",
            StatusCode::GATEWAY_TIMEOUT => "outcome_unknown",
            StatusCode::UNAUTHORIZED => "unauthenticated",
            StatusCode::FORBIDDEN if matches!(error, RequestError::Denied(_)) => "forbidden",
            StatusCode::FORBIDDEN => "foreign_page",
            _ => "malformed",
        };
        let response = Self::new(status, code, detail);
        match error {
            RequestError::Failed(GatewayError::StaleEpoch(epoch)) => response.with_epoch(epoch),
            RequestError::CollectionChanged(_) => Self { repeat: Some(Repeat::Always), ..response },
            RequestError::InvalidPartition(_) => Self { repeat: Some(Repeat::IfMoved), ..response },
            _ => response,
        }
    }
}

impl From<PathRejection> for ApiError {
    fn from(rejection: PathRejection) -> Self {
        Self::malformed(rejection.body_text())
    }
}

impl IntoResponse for ApiError {
    fn into_response(self) -> Response {
        let retryable = self.is_retryable();
        let problem = Problem {
            r#type: format!("urn:ruvector-cluster:problem:{}", self.code),
            title: self.code.replace('_', " "),
            status: self.status.as_u16(),
            detail: self.detail,
            code: self.code.to_owned(),
            retryable,
            leader_url: None,
            request_id: format!("{:016x}", random_id()),
        };
        let mut response =
            (self.status, Json(BatchProblem { problem, progress: self.progress })).into_response();
        if let Some(repeat) = self.repeat {
            response.extensions_mut().insert(repeat);
        }
        let headers = response.headers_mut();
        headers.insert(header::CONTENT_TYPE, HeaderValue::from_static("application/problem+json"));
        if retryable {
            headers.insert(header::RETRY_AFTER, HeaderValue::from_static("1"));
        }
        if self.status == StatusCode::UNAUTHORIZED {
            headers.insert(
                header::WWW_AUTHENTICATE,
                HeaderValue::from_static(ruvector_cluster_protocol::wire::security::CHALLENGE),
            );
        }
        if let Some(epoch) = self.epoch {
            headers.insert(SHARD_EPOCH, epoch.0.into());
        }
        response
    }
}

/// Returns a random request id, or 0 if the system has no randomness. The id only serves to find a log line.
fn random_id() -> u64 {
    getrandom::u64().unwrap_or(0)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_retryable_error_advises_repeating_the_request() {
        for status in [403, 409, 413, 429, 502, 503] {
            let error = ApiError::new(StatusCode::from_u16(status).unwrap(), "code", String::new());
            let error = error.after_changing(1, "deleted");
            assert_eq!(error.is_retryable(), error.detail.contains("repeat"), "{status}");
        }
    }
}
