//! Parses the bodies of requests.
//!
//! An unknown field is usually not an error, because newer clients may send more fields. The response lists the unknown fields,
//! so that the client can notice typos. There are two exceptions, where ignoring a field could return or
//! change the wrong points: a field that narrows the request in other databases ([`narrowing`]), and any
//! unknown field of a count, a scroll, a delete by filter, or a read across all partitions of a collection.

use axum::body::Bytes;
use axum::http::HeaderMap;
use ruvector_cluster_server::http::{ApiError, check_content_type, parse_with};
use serde::Serialize;
use serde::de::DeserializeOwned;

use super::narrowing::{self, Effect, Narrowing};

/// A response, with the fields of the request that were ignored.
#[derive(Serialize)]
pub(super) struct Answer<T> {
    #[serde(flatten)]
    pub(super) answer: T,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub(super) ignored: Vec<String>,
}

/// The response to a request that changes data.
#[derive(Serialize)]
pub(super) struct Changed<T> {
    #[serde(flatten)]
    answer: Answer<T>,
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    dry_run: bool,
}

impl<T> Changed<T> {
    pub(super) fn new(answer: T, ignored: Vec<String>, effect: Effect) -> Self {
        Self { answer: Answer { answer, ignored }, dry_run: effect == Effect::DryRun }
    }
}

/// Parses the JSON body of a read, and passes it to `take`. Returns the result and the ignored fields.
///
/// # Errors
/// 400 naming the field that is wrong, and those of `take`.
pub(super) async fn parse_request<T, U>(
    headers: &HeaderMap,
    body: Bytes,
    take: impl FnOnce(T) -> Result<U, ApiError> + Send + 'static,
) -> Result<(U, Vec<String>), ApiError>
where
    T: DeserializeOwned,
    U: Send + 'static,
{
    check_content_type(headers)?;
    parse_with(Narrowing::by(narrowing::of_read), body, take).await
}

/// Like [`parse_request`], for a request that changes data.
pub(super) async fn parse_change<T: DeserializeOwned, U: Send + 'static>(
    headers: &HeaderMap,
    body: Bytes,
    take: impl FnOnce(T) -> Result<U, ApiError> + Send + 'static,
) -> Result<(U, Vec<String>), ApiError> {
    check_content_type(headers)?;
    parse_with(Narrowing::by(narrowing::of_change), body, take).await
}
