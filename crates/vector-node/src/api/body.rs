//! Parses the bodies of requests, and marks the responses to dry runs.

use axum::body::Bytes;
use axum::http::HeaderMap;
use ruvector_cluster_server::http::{ApiError, check_content_type, parse_with};
use serde::Serialize;
use serde::de::DeserializeOwned;

use super::effect::Effect;
use super::vocabulary::Names;

/// The response to a request that changes data.
#[derive(Serialize)]
pub(super) struct Changed<T> {
    #[serde(flatten)]
    response: T,
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    dry_run: bool,
}

impl<T> Changed<T> {
    pub(super) fn new(response: T, effect: Effect) -> Self {
        Self { response, dry_run: effect == Effect::DryRun }
    }
}

/// Parses a JSON body, and passes it to `take`.
///
/// # Errors
/// 400 or 422 naming the field that is wrong or unknown, and those of `take`.
pub(super) async fn parse_request<T: DeserializeOwned, U: Send + 'static>(
    headers: &HeaderMap,
    body: Bytes,
    take: impl FnOnce(T) -> Result<U, ApiError> + Send + 'static,
) -> Result<U, ApiError> {
    check_content_type(headers)?;
    parse_with::<Names, T, U>(body, take).await
}
