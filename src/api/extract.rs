//! Extracts and validates request bodies and the headers of writes.
//!
//! Each error names the offending field or header. This module doesn't read the replicated state.

use std::sync::Arc;
use std::time::Duration;

use axum::body::Body;
use axum::extract::FromRequest;
use bytes::{Bytes, BytesMut};
use http::{HeaderMap, HeaderName, Request, header};
use http_body_util::BodyExt;
use ruvector_cluster_protocol::ids::Revision;
use ruvector_cluster_protocol::{BodyError, decode_json_body, hashing};
use serde::de::DeserializeOwned;
use serde_json::Value;

use super::app::App;
use super::error::{ApiError, Code};
use super::limits::{BODY_LIMIT_BYTES, LARGE_BODY_LIMIT_BYTES, Room};
use crate::metadata::{RejectionCode, RequestKey};

/// The timeout for receiving a body: about the largest body at 0.5 MiB/s.
pub(super) const BODY_WITHIN: Duration = Duration::from_secs(30);

/// The maximum length of an Idempotency-Key.
pub(super) const KEY_LIMIT_BYTES: usize = 256;

/// `Idempotency-Key`.
pub(super) const IDEMPOTENCY_KEY: HeaderName = HeaderName::from_static("idempotency-key");

/// Reads a whole body and decodes it to plain UTF-8. `limit` applies both before and after decoding. The bytes are charged to
/// `room`, which the caller must hold as long as the body.
///
/// # Errors
/// 413 over the limit, 429 if the memory budget is exhausted, 408 on timeout, 400 if the body is truncated or can't be decoded.
pub(super) async fn read_body(
    headers: &HeaderMap,
    body: Body,
    limit: usize,
    room: &mut Room,
) -> Result<Bytes, ApiError> {
    let announced = headers.get(header::CONTENT_LENGTH).and_then(|v| v.to_str().ok()?.parse::<usize>().ok());
    if announced.is_some_and(|len| len > limit) {
        return Err(too_large(limit));
    }
    let too_slow = |_| {
        let within_s = BODY_WITHIN.as_secs();
        ApiError::new(Code::TooSlow, format!("the body did not arrive within {within_s} s; nothing was done"))
    };
    let received =
        tokio::time::timeout(BODY_WITHIN, receive(body, limit, room)).await.map_err(too_slow)??;
    decode_json_body(headers, received, limit, |bytes| room.grow(bytes).is_ok()).map_err(|error| {
        let code = match error {
            BodyError::TooLarge(_) => Code::TooLarge,
            BodyError::Overloaded => Code::Overloaded,
            _ => Code::Malformed,
        };
        ApiError::new(code, format!("{error}; nothing was done"))
    })
}

fn too_large(limit: usize) -> ApiError {
    ApiError::new(Code::TooLarge, format!("a body has at most {limit} bytes here"))
}

async fn receive(mut body: Body, limit: usize, room: &mut Room) -> Result<Bytes, ApiError> {
    let mut kept = BytesMut::new();
    while let Some(frame) = body.frame().await {
        let frame = frame.map_err(|_| ApiError::malformed("the body broke off"))?;
        let Ok(data) = frame.into_data() else { continue };
        if kept.len() + data.len() > limit {
            return Err(too_large(limit));
        }
        room.grow(data.len())?;
        kept.extend_from_slice(&data);
    }
    Ok(kept.freeze())
}

/// Parses a JSON body. An empty body counts as `{}`.
///
/// # Errors
/// 400 naming the field.
pub(super) fn parse_json<T: DeserializeOwned>(bytes: &[u8]) -> Result<T, ApiError> {
    parse_naming(bytes, &mut Vec::new())
}

/// Parses a JSON body and collects the ignored fields in `ignored`. Most body types reject unknown fields instead.
fn parse_naming<T: DeserializeOwned>(bytes: &[u8], ignored: &mut Vec<String>) -> Result<T, ApiError> {
    parse_exactly(bytes, ignored).or_else(|refusal| {
        // JSON Schema and many clients treat 60000.0 as an integer, but serde doesn't.
        let may_fit =
            refusal.detail.contains("invalid type: floating point") && bytes.len() <= MAX_REREAD_BYTES;
        let Some(mut json) = may_fit.then(|| serde_json::from_slice(bytes).ok()).flatten() else {
            return Err(refusal);
        };
        make_integers(&mut json);
        ignored.clear();
        parse_exactly(json.to_string().as_bytes(), ignored)
    })
}

/// The largest body that is parsed a second time as a JSON tree, which takes about 30 times its size.
const MAX_REREAD_BYTES: usize = 64 << 10;

/// Converts whole floats to integers, within the range that an `f64` represents exactly.
fn make_integers(json: &mut Value) {
    let whole =
        json.as_f64().filter(|number| number.fract() == 0.0 && (0.0..=2_f64.powi(53)).contains(number));
    match (json, whole) {
        (Value::Array(items), _) => items.iter_mut().for_each(make_integers),
        (Value::Object(fields), _) => fields.values_mut().for_each(make_integers),
        (json, Some(whole)) if json.is_f64() => *json = (whole as u64).into(),
        _ => {}
    }
}

fn parse_exactly<T: DeserializeOwned>(bytes: &[u8], ignored: &mut Vec<String>) -> Result<T, ApiError> {
    let mut ignore = |name: String| {
        if ignored.len() < MAX_IGNORED {
            ignored.push(name.chars().take(128).collect());
        }
    };
    let bytes = if bytes.is_empty() { b"{}" } else { bytes };
    // Serde would accept an array as a struct, matching fields by position.
    if bytes.iter().find(|b| !b.is_ascii_whitespace()) != Some(&b'{') {
        return Err(ApiError::malformed("the body is not a JSON object"));
    }
    let mut deserializer = serde_json::Deserializer::from_slice(bytes);
    let mut track = serde_path_to_error::Track::new();
    let tracked = serde_path_to_error::Deserializer::new(&mut deserializer, &mut track);
    let value = serde_ignored::deserialize(tracked, |path| ignore(path.to_string())).map_err(
        |cause: serde_json::Error| {
            let path = track.path().to_string();
            if cause.is_syntax() || cause.is_eof() {
                let place = if path == "." { String::new() } else { format!(", in field `{path}`") };
                ApiError::malformed(format!("the body is not JSON{place}: {cause}"))
            } else if path == "." {
                ApiError::malformed(format!("the body does not fit: {cause}"))
            } else {
                ApiError::malformed(format!("field `{path}`: {cause}"))
            }
        },
    )?;
    deserializer.end().map_err(|e| ApiError::malformed(format!("the body is not JSON: {e}")))?;
    Ok(value)
}

/// The JSON body of a read-only request.
pub(super) struct JsonBody<T>(pub T);

impl<T: DeserializeOwned> FromRequest<Arc<App>> for JsonBody<T> {
    type Rejection = ApiError;

    async fn from_request(request: Request<Body>, app: &Arc<App>) -> Result<Self, ApiError> {
        let (parts, body) = request.into_parts();
        let mut room = app.limits.body();
        let bytes = read_body(&parts.headers, body, BODY_LIMIT_BYTES, &mut room).await?;
        Ok(Self(parse_json(&bytes)?))
    }
}

/// The empty body of a write that takes no input.
#[derive(Debug, serde::Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct NoBody {}

/// A write request: its body, idempotency key and preconditions.
pub(super) struct Write<T> {
    /// Its Idempotency-Key with the request's fingerprint.
    pub(super) key: Option<RequestKey>,
    /// `If-Match` with an ETag.
    pub(super) if_match: Option<Revision>,
    /// `If-Match: *`, or `If-None-Match: *`.
    pub(super) only: Option<Only>,
    /// The parsed body.
    pub(super) body: T,
    /// Body fields that this build doesn't know: misspelled, or from a newer client.
    pub(super) ignored: Vec<String>,
}

/// The maximum number of ignored fields that are reported.
const MAX_IGNORED: usize = 16;

/// A precondition on the row's existence.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Only {
    /// The row must exist.
    Known,
    /// The row must not exist.
    New,
}

impl<S: Send + Sync, T: DeserializeOwned> FromRequest<S> for Write<T> {
    type Rejection = ApiError;

    async fn from_request(request: Request<Body>, _: &S) -> Result<Self, ApiError> {
        let (parts, body) = request.into_parts();
        // The forwarding layer has already read the body under the route's limit, and holds its memory budget.
        let broken = |e: axum::Error| ApiError::new(Code::Internal, e.to_string());
        let bytes = axum::body::to_bytes(body, LARGE_BODY_LIMIT_BYTES).await.map_err(broken)?;
        let key = idempotency_key(&parts.headers)?.map(|key| RequestKey {
            key,
            fingerprint: fingerprint(parts.method.as_str(), parts.uri.path(), &bytes),
        });
        let (if_match, only) = conditions(&parts.headers)?;
        let mut ignored = Vec::new();
        let body = parse_naming(&bytes, &mut ignored)?;
        Ok(Self { key, if_match, only, body, ignored })
    }
}

fn single<'h>(headers: &'h HeaderMap, name: &HeaderName) -> Result<Option<&'h str>, ApiError> {
    let mut values = headers.get_all(name).iter();
    let Some(value) = values.next() else { return Ok(None) };
    if values.next().is_some() {
        return Err(ApiError::malformed(format!("header `{name}` is given twice")));
    }
    let refuse = |_| ApiError::malformed(format!("header `{name}` is not visible ASCII"));
    value.to_str().map(Some).map_err(refuse)
}

fn idempotency_key(headers: &HeaderMap) -> Result<Option<String>, ApiError> {
    match single(headers, &IDEMPOTENCY_KEY)? {
        Some(key) if key.is_empty() || key.len() > KEY_LIMIT_BYTES => Err(ApiError::malformed(format!(
            "header `Idempotency-Key` has 1 to {KEY_LIMIT_BYTES} bytes, not {}",
            key.len()
        ))),
        key => Ok(key.map(str::to_owned)),
    }
}

/// Parses `If-Match` and `If-None-Match` (RFC 9110, section 13.1).
fn conditions(headers: &HeaderMap) -> Result<(Option<Revision>, Option<Only>), ApiError> {
    let asked = |name| Ok::<_, ApiError>(single(headers, name)?.map(str::trim));
    let malformed = |detail: String| Err(ApiError::malformed(detail));
    let only = match asked(&header::IF_NONE_MATCH)? {
        None => None,
        Some("*") => Some(Only::New),
        Some(tag) => return malformed(format!("header `If-None-Match` of a change is *, not {tag}")),
    };
    match asked(&header::IF_MATCH)? {
        None => Ok((None, only)),
        Some(_) if only.is_some() => {
            malformed("`If-Match` and `If-None-Match` exclude each other".to_owned())
        }
        Some("*") => Ok((None, Some(Only::Known))),
        Some(tag) if tag.strip_prefix("W/").is_some_and(|strong| parse_etag(strong).is_some()) => {
            let detail = format!(
                "header `If-Match` has the weak ETag {tag}, and only a strong one matches: {}",
                &tag[2..]
            );
            Err(ApiError::new(Code::Rejected(RejectionCode::PreconditionFailed), detail))
        }
        Some(tag) => match parse_etag(tag) {
            Some(revision) => Ok((Some(revision), None)),
            None => malformed(format!(
                "header `If-Match` is one ETag as this API gives them, such as \"17\", or *, not {tag}"
            )),
        },
    }
}

/// Parses an ETag such as `"17"` as a revision.
pub(super) fn parse_etag(tag: &str) -> Option<Revision> {
    tag.strip_prefix('"')?.strip_suffix('"')?.parse().ok().map(Revision)
}

fn fingerprint(method: &str, path: &str, body: &[u8]) -> String {
    // The lossy conversion can't cause a false match: a body that is not UTF-8 is rejected as invalid JSON.
    let text = format!("{method}\n{path}\n{}", String::from_utf8_lossy(body));
    format!("{:016x}", hashing::hash_of_key(&text))
}

#[cfg(test)]
mod tests {
    use futures::stream::{self, StreamExt};
    use http::StatusCode;

    use super::*;
    use crate::api::Limits;

    /// Builds a body of `count` chunks of 1 MiB. Unless `ends` is set, it then stalls forever.
    fn pieces(count: usize, ends: bool) -> Body {
        let pieces = stream::iter(std::iter::repeat_n(Bytes::from(vec![0; 1 << 20]), count));
        let pieces = pieces.map(Ok::<_, std::io::Error>);
        if ends { Body::from_stream(pieces) } else { Body::from_stream(pieces.chain(stream::pending())) }
    }

    async fn read(body: Body, room: &mut Room) -> Result<Bytes, StatusCode> {
        let read = read_body(&HeaderMap::new(), body, LARGE_BODY_LIMIT_BYTES, room).await;
        read.map_err(|error| error.status())
    }

    #[tokio::test(start_paused = true)]
    async fn stalled_body_times_out() {
        let limits = Limits::new(100);
        let begun = tokio::time::Instant::now();
        let refused = read(pieces(1, false), &mut limits.node_body()).await.unwrap_err();
        assert_eq!(refused, StatusCode::REQUEST_TIMEOUT);
        assert!(begun.elapsed() >= BODY_WITHIN && begun.elapsed() < BODY_WITHIN * 2);
    }

    #[tokio::test]
    async fn large_bodies_share_a_budget_and_small_ones_are_exempt() {
        let limits = Limits::new(100);
        let mut held = Vec::new();
        for _ in 0..8 {
            let mut room = limits.body();
            read(pieces(16, true), &mut room).await.unwrap();
            held.push(room);
        }
        // 8 x 16 MiB, minus each body's free allowance, leaves less than 1 MiB.
        assert_eq!(
            read(pieces(1, true), &mut limits.body()).await.unwrap_err(),
            StatusCode::TOO_MANY_REQUESTS
        );
        assert!(read(Body::from(vec![0; 60_000]), &mut limits.body()).await.is_ok());
        assert!(
            read(pieces(16, true), &mut limits.node_body()).await.is_ok(),
            "clients take heartbeats' room"
        );
        held.pop();
        assert!(read(pieces(1, true), &mut limits.body()).await.is_ok());
    }
}
