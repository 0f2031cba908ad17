//! The errors of clients' requests, and the HTTP response for each.

use bytes::Bytes;
use http::{HeaderMap, HeaderValue, Response, StatusCode, header};
use ruvector_cluster_security::Denied;

use crate::ids::{Epoch, NodeId};
use crate::origin::ForeignPage;

/// Why a request failed although it was tried.
#[derive(Clone, PartialEq, Eq, thiserror::Error)]
pub enum GatewayError {
    /// The request names an older epoch of the shard than this one.
    #[error("the shard's epoch is {0}")]
    StaleEpoch(Epoch),
    /// No primary answered in time. Nothing was done, or (a batch) not all.
    #[error("{0}")]
    Unavailable(String),
    /// Some writes may or may not take effect.
    #[error("the outcome of some writes is unknown; they may be repeated")]
    Unknown,
}

/// The HTTP status for the error, and its text. Many HTTP frameworks take such a pair as a response.
impl From<GatewayError> for (StatusCode, String) {
    fn from(error: GatewayError) -> Self {
        let status = match error {
            GatewayError::StaleEpoch(_) => StatusCode::CONFLICT,
            GatewayError::Unavailable(_) => StatusCode::SERVICE_UNAVAILABLE,
            GatewayError::Unknown => StatusCode::GATEWAY_TIMEOUT,
        };
        (status, error.to_string())
    }
}

/// The error for a request that was meant for another node.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("this is data node {node} of {}, and the request names another: read the map again", .cluster.as_deref().map_or("no cluster yet".to_owned(), |id| format!("cluster {id}")))]
pub struct Misdirected {
    /// The node that got the request.
    pub node: NodeId,
    /// Its cluster, once that is known.
    pub cluster: Option<String>,
}

/// Why a request was refused, or failed. Nothing was done, except where it is [`RequestError::Failed`].
#[derive(Clone, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum RequestError {
    /// This node, or another that the request needs, is at a limit: 429. The same request may succeed a second later.
    #[error("too many {0} at once; nothing was done")]
    Overloaded(&'static str),
    /// Something is larger than this node ever takes: 413.
    #[error("{what} has at most {limit_bytes} bytes, not {bytes}; nothing was done")]
    #[non_exhaustive]
    TooLarge {
        /// The part of the request, for the text of the error.
        what: String,
        /// Its size, as far as it was read.
        bytes: u64,
        /// The largest size that is taken.
        limit_bytes: usize,
    },
    /// The body did not arrive in time: 408.
    #[error("the body did not arrive within {0} s; nothing was done")]
    TooSlow(u64),
    /// The connection ended before the body did: 400.
    #[error("the body broke off; nothing was done")]
    BrokenOff,
    /// The request is meant for another node or cluster: 421.
    #[error(transparent)]
    Misdirected(#[from] Misdirected),
    /// A web page of another origin asked for a change: 403.
    #[error(transparent)]
    ForeignPage(#[from] ForeignPage),
    /// The caller has not proved who it is (401), has too few rights (403), or can't be looked up now (503).
    #[error(transparent)]
    Denied(#[from] Denied),
    /// The request was tried, and failed.
    #[error(transparent)]
    Failed(#[from] GatewayError),
}

impl RequestError {
    /// The HTTP status for the error.
    #[must_use]
    pub fn status(&self) -> StatusCode {
        match self {
            Self::Overloaded(_) => StatusCode::TOO_MANY_REQUESTS,
            Self::TooLarge { .. } => StatusCode::PAYLOAD_TOO_LARGE,
            Self::TooSlow(_) => StatusCode::REQUEST_TIMEOUT,
            Self::BrokenOff => StatusCode::BAD_REQUEST,
            Self::Misdirected(_) => StatusCode::MISDIRECTED_REQUEST,
            Self::ForeignPage(_) => StatusCode::FORBIDDEN,
            Self::Denied(denied) => denied.status(),
            Self::Failed(error) => <(StatusCode, String)>::from(error.clone()).0,
        }
    }

    /// Whether the same request may succeed later: the answer then has a `Retry-After`.
    #[must_use]
    pub fn is_retryable(&self) -> bool {
        match self {
            Self::Overloaded(_) | Self::TooSlow(_) => true,
            Self::TooLarge { .. } | Self::BrokenOff | Self::Misdirected(_) | Self::ForeignPage(_) => false,
            Self::Denied(denied) => denied.status().is_server_error(),
            Self::Failed(error) => !matches!(error, GatewayError::StaleEpoch(_)),
        }
    }

    /// The whole HTTP response, with a body of plain text.
    #[must_use]
    pub fn response(self) -> Response<Bytes> {
        let (status, headers, text) = self.into();
        let mut response = Response::new(Bytes::from(text));
        *response.status_mut() = status;
        *response.headers_mut() = headers;
        let text_type = HeaderValue::from_static("text/plain; charset=utf-8");
        response.headers_mut().insert(header::CONTENT_TYPE, text_type);
        response
    }
}

/// Status, headers and text. Many HTTP frameworks take such a tuple as a response.
impl From<RequestError> for (StatusCode, HeaderMap, String) {
    fn from(error: RequestError) -> Self {
        let mut headers = HeaderMap::new();
        if error.is_retryable() {
            headers.insert(header::RETRY_AFTER, HeaderValue::from_static("1"));
        }
        if error.status() == StatusCode::UNAUTHORIZED {
            headers.insert(header::WWW_AUTHENTICATE, HeaderValue::from_static("Bearer"));
        }
        (error.status(), headers, error.to_string())
    }
}

/// For callers that know only [`GatewayError`]. A limit is then named in the text of [`GatewayError::Unavailable`].
impl From<RequestError> for GatewayError {
    fn from(error: RequestError) -> Self {
        match error {
            RequestError::Failed(error) => error,
            refused => Self::Unavailable(refused.to_string()),
        }
    }
}
