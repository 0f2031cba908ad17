//! Extracts a handler's arguments from a request. Validates JSON bodies, and the headers of write requests.
//!
//! Unlike axum's extractors, the extractors here borrow the request. So the middleware still has the request after the handler
//! has run. If this node lost leadership in the meantime, the middleware can retry or forward the request without having cloned
//! it.
//!
//! Each error names the offending field or header. This module doesn't read the replicated state.

use std::borrow::Cow;
use std::sync::Arc;

use axum::extract::{Path, State};
use axum::response::{IntoResponse, Response};
use bytes::Bytes;
use futures::FutureExt;
use futures::future::BoxFuture;
use http::request::Parts;
use http::{HeaderMap, HeaderName, Uri, header};
use percent_encoding::percent_decode_str;
use ruvector_cluster_protocol::hashing;
use ruvector_cluster_protocol::ids::Revision;
use ruvector_cluster_protocol::json::{Fault, Limits, parse_body};
use ruvector_cluster_security::{Peer, Proof};
use serde::de::DeserializeOwned;

use crate::api::app::App;
use crate::api::caller::Caller;
use crate::api::error::{ErrorCode, HttpError};
use crate::api::limits::PARSED_LIMIT_BYTES;
use crate::api::local::read_queue::RowView;
use crate::api::parameters::Params;
use crate::engine::admission::nodes::Existence;
use crate::engine::metadata::view::collections::RESERVED_KEY;
use crate::engine::metadata::{RejectionCode, RequestKey};

/// The maximum length of an Idempotency-Key.
pub(crate) const KEY_LIMIT_BYTES: usize = 256;

/// `Idempotency-Key`.
pub(crate) const IDEMPOTENCY_KEY: HeaderName = HeaderName::from_static("idempotency-key");

/// Marks a request that another control node forwarded, so that it is not forwarded again.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Forwarded;

/// A request that matches a route. The middleware completes it step by step.
pub(crate) struct Incoming<'a> {
    pub(crate) app: &'a Arc<App>,
    /// The route's path, with `{id}` as the placeholder for a name.
    pub(crate) pattern: &'static str,
    pub(crate) parts: &'a Parts,
    pub(crate) caller: Caller,
    /// The decoded body. Empty until it has been read.
    pub(crate) body: Bytes,
    /// The soft fields of the requested row, if this follower has fetched them from the leader.
    pub(crate) row_view: Option<RowView>,
}

impl Incoming<'_> {
    /// Returns whether another control node sent the request.
    pub(crate) fn is_forwarded(&self) -> bool {
        self.parts.extensions.get::<Forwarded>().is_some()
    }

    /// Returns the path segment that the route calls `{id}`, if it has one.
    ///
    /// # Errors
    /// 400 if the segment is not UTF-8.
    pub(crate) fn path_id(&self) -> Result<Option<String>, HttpError> {
        path_id(self.pattern, &self.parts.uri)
    }
}

/// Like [`Incoming::path_id`], for a request to the route with this `pattern`.
pub(crate) fn path_id(pattern: &str, uri: &Uri) -> Result<Option<String>, HttpError> {
    let mut segments = pattern.split('/').zip(uri.path().split('/'));
    let id = segments.find(|(pattern, _)| *pattern == "{id}");
    let id = id.map(|(_, id)| percent_decode_str(id).decode_utf8().map(Cow::into_owned));
    id.transpose().map_err(|_| HttpError::malformed("the path is not UTF-8"))
}

/// A running handler.
pub(crate) type HandlerFuture = BoxFuture<'static, Response>;

/// An async function whose arguments all implement [`Extract`].
pub(crate) trait Handler<Arguments> {
    /// Extracts the arguments from left to right, and calls the function.
    fn start(self, request: &Incoming<'_>) -> Result<HandlerFuture, HttpError>;
}

macro_rules! impl_handler {
    ($($argument:ident),*) => {
        impl<F, Fut, $($argument: Extract),*> Handler<($($argument,)*)> for F
        where
            F: FnOnce($($argument),*) -> Fut,
            Fut: Future<Output: IntoResponse> + Send + 'static,
        {
            fn start(self, _request: &Incoming<'_>) -> Result<HandlerFuture, HttpError> {
                Ok(Box::pin(self($($argument::extract(_request)?),*).map(IntoResponse::into_response)))
            }
        }
    };
}

impl_handler!();
impl_handler!(A);
impl_handler!(A, B);
impl_handler!(A, B, C);
impl_handler!(A, B, C, D);

/// An argument of a handler.
pub(crate) trait Extract: Sized {
    /// Builds the argument from the request.
    fn extract(request: &Incoming<'_>) -> Result<Self, HttpError>;
}

impl Extract for State<Arc<App>> {
    fn extract(request: &Incoming<'_>) -> Result<Self, HttpError> {
        Ok(Self(Arc::clone(request.app)))
    }
}

impl Extract for Option<Path<String>> {
    fn extract(request: &Incoming<'_>) -> Result<Self, HttpError> {
        Ok(request.path_id()?.map(Path))
    }
}

impl Extract for Path<String> {
    fn extract(request: &Incoming<'_>) -> Result<Self, HttpError> {
        let missing =
            || HttpError::new(ErrorCode::Internal, "the route has no path parameter; this is a bug");
        request.path_id()?.map(Self).ok_or_else(missing)
    }
}

impl Extract for Params {
    fn extract(request: &Incoming<'_>) -> Result<Self, HttpError> {
        Self::of(&request.parts.uri)
    }
}

impl Extract for HeaderMap {
    fn extract(request: &Incoming<'_>) -> Result<Self, HttpError> {
        Ok(request.parts.headers.clone())
    }
}

impl Extract for Proof {
    fn extract(request: &Incoming<'_>) -> Result<Self, HttpError> {
        Ok(Peer::proof(&request.parts.headers, &request.parts.extensions))
    }
}

impl Extract for Option<RowView> {
    fn extract(request: &Incoming<'_>) -> Result<Self, HttpError> {
        Ok(request.row_view.clone())
    }
}

/// Parses a JSON body and collects the ignored fields in `ignored`. Most body types reject unknown fields instead. An
/// empty body counts as `{}`. Its lists and maps may take `limit_bytes` of memory.
fn parse_json<T: DeserializeOwned>(
    bytes: &[u8],
    limit_bytes: usize,
    ignored: &mut Vec<String>,
) -> Result<T, HttpError> {
    let bytes = if bytes.is_empty() { b"{}" } else { bytes };
    // Responses repeat the keys of labels and configs, and a Rust client can't parse this one.
    let limits = Limits { parsed_bytes: limit_bytes, reserved_key: Some(RESERVED_KEY) };
    let mut has_dry_run = false;
    let parsed = parse_body(bytes, limits, &mut |path| {
        let name = path.to_string();
        has_dry_run |= name.replace(['_', '-'], "").eq_ignore_ascii_case("dryrun");
        if ignored.len() < MAX_IGNORED {
            ignored.push(name.chars().take(128).collect());
        }
    });
    let value = parsed.map_err(|error| match error.fault {
        Fault::Limit => HttpError::invalid(error.to_string()),
        Fault::NotObject | Fault::Syntax | Fault::Structure => HttpError::malformed(error.to_string()),
    })?;
    // Ignoring this field would carry out a request that the client only wanted to try.
    if has_dry_run {
        return Err(HttpError::malformed("this endpoint has no `dry_run`; nothing was done"));
    }
    Ok(value)
}

/// The JSON body of a read-only request.
pub(crate) struct JsonBody<T>(pub T);

impl<T: DeserializeOwned> Extract for JsonBody<T> {
    fn extract(request: &Incoming<'_>) -> Result<Self, HttpError> {
        parse_json(&request.body, PARSED_LIMIT_BYTES, &mut Vec::new()).map(Self)
    }
}

/// The empty body of a write that takes no input.
#[derive(Debug, serde::Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct NoBody {}

/// A write request: its caller, body, idempotency key and preconditions.
pub(crate) struct Write<T> {
    /// The sender, whom the events of this write name as their actor.
    pub(crate) caller: Caller,
    /// Its Idempotency-Key with the request's fingerprint.
    pub(crate) key: Option<RequestKey>,
    /// `If-Match` with an ETag.
    pub(crate) if_match: Option<Revision>,
    /// `If-Match: *`, or `If-None-Match: *`.
    pub(crate) existence: Option<Existence>,
    /// The parsed body.
    pub(crate) body: T,
    /// Body fields that this build doesn't know: misspelled, or from a newer client.
    pub(crate) ignored: Vec<String>,
}

/// The maximum number of ignored fields that are reported.
const MAX_IGNORED: usize = 16;

impl<T: DeserializeOwned> Write<T> {
    /// Parses the headers and the decoded body of a write. The body's lists and maps may take `limit_bytes` of memory.
    ///
    /// # Errors
    /// 400 naming the field or header, 412 for a weak ETag, or 422 beyond the limit.
    pub(crate) fn parse(
        parts: &Parts,
        caller: &Caller,
        body: &[u8],
        limit_bytes: usize,
    ) -> Result<Self, HttpError> {
        let with_query =
            parts.uri.path_and_query().filter(|_| parts.uri.query().is_some_and(|query| !query.is_empty()));
        let target = with_query.map_or(parts.uri.path(), |target| target.as_str());
        let key = idempotency_key(&parts.headers)?
            .map(|key| RequestKey { key, fingerprint: fingerprint(parts.method.as_str(), target, body) });
        let (if_match, existence) = conditions(&parts.headers)?;
        let mut ignored = Vec::new();
        let body = parse_json(body, limit_bytes, &mut ignored)?;
        Ok(Self { caller: caller.clone(), key, if_match, existence, body, ignored })
    }
}

impl<T: DeserializeOwned> Extract for Write<T> {
    fn extract(request: &Incoming<'_>) -> Result<Self, HttpError> {
        Self::parse(request.parts, &request.caller, &request.body, PARSED_LIMIT_BYTES)
    }
}

fn single<'h>(headers: &'h HeaderMap, name: &HeaderName) -> Result<Option<&'h str>, HttpError> {
    let mut values = headers.get_all(name).iter();
    let Some(value) = values.next() else { return Ok(None) };
    if values.next().is_some() {
        return Err(HttpError::malformed(format!("header `{name}` is given twice")));
    }
    let refuse = |_| HttpError::malformed(format!("header `{name}` is not visible ASCII"));
    value.to_str().map(Some).map_err(refuse)
}

fn idempotency_key(headers: &HeaderMap) -> Result<Option<String>, HttpError> {
    match single(headers, &IDEMPOTENCY_KEY)? {
        Some(key) if key.is_empty() || key.len() > KEY_LIMIT_BYTES => Err(HttpError::malformed(format!(
            "header `Idempotency-Key` must have 1 to {KEY_LIMIT_BYTES} bytes, not {}",
            key.len()
        ))),
        key => Ok(key.map(str::to_owned)),
    }
}

/// Parses `If-Match` and `If-None-Match` (RFC 9110, section 13.1).
fn conditions(headers: &HeaderMap) -> Result<(Option<Revision>, Option<Existence>), HttpError> {
    let value_of = |name| Ok::<_, HttpError>(single(headers, name)?.map(str::trim));
    let malformed = |detail: String| Err(HttpError::malformed(detail));
    let existence = match value_of(&header::IF_NONE_MATCH)? {
        None => None,
        Some("*") => Some(Existence::Forbidden),
        Some(tag) => return malformed(format!("header `If-None-Match` must be * on a write, not {tag}")),
    };
    match value_of(&header::IF_MATCH)? {
        None => Ok((None, existence)),
        Some(_) if existence.is_some() => {
            malformed("`If-Match` and `If-None-Match` cannot be combined".to_owned())
        }
        Some("*") => Ok((None, Some(Existence::Required))),
        Some(tag) if tag.strip_prefix("W/").is_some_and(|strong| parse_etag(strong).is_some()) => {
            let detail = format!(
                "header `If-Match` has the weak ETag {tag}, but only a strong one can match: send {}",
                &tag[2..]
            );
            Err(HttpError::new(ErrorCode::Rejected(RejectionCode::PreconditionFailed), detail))
        }
        Some(tag) => match parse_etag(tag) {
            Some(revision) => Ok((Some(revision), None)),
            None => malformed(format!(
                "header `If-Match` must be * or one ETag from this API, such as \"17\", not {tag}"
            )),
        },
    }
}

/// Parses an ETag such as `"17"` as a revision.
pub(crate) fn parse_etag(tag: &str) -> Option<Revision> {
    tag.strip_prefix('"')?.strip_suffix('"')?.parse().ok().map(Revision)
}

fn fingerprint(method: &str, path: &str, body: &[u8]) -> String {
    // The lossy conversion can't cause a false match: a body that is not UTF-8 is rejected as invalid JSON.
    let text = format!("{method}\n{path}\n{}", String::from_utf8_lossy(body));
    format!("{:016x}", hashing::hash_of_key(&text))
}

#[cfg(test)]
mod tests {
    use ruvector_cluster_protocol::wire::{FullRegistration, HeartbeatRequest};
    use serde_json::{Value, json};

    use super::*;
    use crate::api::limits::{LARGE_BODY_LIMIT_BYTES, LARGE_PARSED_LIMIT_BYTES, PARSED_PER_CONFIG_BYTE};

    fn is_accepted<T: DeserializeOwned>(json: &str, limit_bytes: usize) -> bool {
        parse_json::<T>(json.as_bytes(), limit_bytes, &mut Vec::new()).is_ok()
    }

    #[test]
    fn reserved_key_is_refused_but_not_the_same_value() {
        let has_valid_labels = |labels: &str| {
            let node = format!(r#"{{"addr": "a:1", "store_id": "s", "labels": {labels}}}"#);
            is_accepted::<FullRegistration>(&node, PARSED_LIMIT_BYTES)
        };
        assert!(!has_valid_labels(r#"{"a": "", "\u0024serde_json::private::RawValue": ""}"#));
        assert!(has_valid_labels(r#"{"a": "$serde_json::private::RawValue"}"#));
    }

    /// A refused heartbeat would cost the node its lease.
    #[test]
    fn densest_valid_heartbeats_are_within_their_budget() {
        let copies = vec![json!({"id": 0, "epoch": 1, "position": 2}); 1_000];
        let beat = json!({"incarnation": 1, "installed_revision": 1, "shards": copies}).to_string();
        assert!(is_accepted::<HeartbeatRequest>(
            &beat,
            LARGE_PARSED_LIMIT_BYTES * beat.len() / LARGE_BODY_LIMIT_BYTES
        ));
        let config = format!("{}0{}", r#"{"":"#.repeat(100), "}".repeat(100));
        assert!(is_accepted::<Value>(&config, config.len() * PARSED_PER_CONFIG_BYTE));
    }
}
