//! Prepares requests and responses for the next hop.

use std::time::Duration;

use axum::body::{Body, Bytes, HttpBody as _};
use axum::http::header::{self, HeaderMap, HeaderName, HeaderValue};
use axum::http::request::Parts;
use axum::http::uri::{Scheme, Uri};
use axum::http::{Method, Request, Response, Version};
use http_body_util::{BodyExt as _, Full};
use hyper::body::Incoming;
use ruvector_cluster_server::http::ApiError;

use super::budget::Reservation;

/// How long the body of a refused request is read. Most clients see no response before they have sent everything.
const DISCARD_FOR: Duration = Duration::from_secs(2);

/// Removes the headers that describe one connection (RFC 9110, section 7.6.1).
fn remove_hop_by_hop(headers: &mut HeaderMap) {
    let is_hop_by_hop = |name: &&HeaderName| {
        let is_named = |value: &HeaderValue| {
            let mut named = value.as_bytes().split(|byte| *byte == b',');
            named.any(|named| named.trim_ascii().eq_ignore_ascii_case(name.as_ref()))
        };
        matches!(
            name.as_str(),
            "connection" | "keep-alive" | "te" | "trailer" | "transfer-encoding" | "upgrade"
        ) || matches!(name.as_str(), "proxy-connection" | "proxy-authenticate" | "proxy-authorization")
            || headers.get_all(header::CONNECTION).iter().any(is_named)
    };
    let names: Vec<HeaderName> = headers.keys().filter(is_hop_by_hop).cloned().collect();
    for name in names {
        headers.remove(name);
    }
}

/// Whether the body arrives decoded. hyper decodes only `chunked`, and the next hop would not learn of another encoding.
pub(super) fn has_plain_encoding(headers: &HeaderMap) -> bool {
    let mut encodings = headers.get_all(header::TRANSFER_ENCODING).iter();
    encodings.all(|encoding| encoding.as_bytes().eq_ignore_ascii_case(b"chunked"))
}

/// Refuses what is no plain request, and removes what was meant for the proxy.
pub(super) fn accept(request: &mut Parts) -> Result<(), ApiError> {
    if request.method == Method::CONNECT || !request.uri.path().starts_with('/') {
        return Err(ApiError::malformed(
            "the proxy forwards only requests for a path, and opens no tunnels".to_owned(),
        ));
    }
    if !has_plain_encoding(&request.headers) {
        return Err(ApiError::malformed("`Transfer-Encoding` must be `chunked`, or absent".to_owned()));
    }
    remove_hop_by_hop(&mut request.headers);
    // HTTP/2 has the host in the URI.
    if let Some(host) = request.uri.authority().and_then(|authority| authority.as_str().parse().ok()) {
        request.headers.entry(header::HOST).or_insert(host);
    }
    Ok(())
}

pub(super) fn overloaded() -> ApiError {
    ApiError::overloaded("too many requests or bytes wait for this shard; nothing was done".to_owned())
}

/// Reads a whole body, so that it can be sent again.
pub(super) async fn buffer(
    request: &mut Parts,
    body: &mut Body,
    reservation: &mut Reservation,
    limit_bytes: usize,
) -> Result<Vec<u8>, ApiError> {
    let too_large =
        || ApiError::too_large(format!("the body has more than {limit_bytes} bytes, the proxy's --max-body"));
    if body.size_hint().lower() > limit_bytes as u64 {
        return Err(too_large());
    }
    // The first read tells the client to continue.
    request.headers.remove(header::EXPECT);
    let mut bytes = Vec::new();
    while let Some(frame) = body.frame().await {
        let frame = frame.map_err(|error| ApiError::malformed(format!("cannot read the body: {error}")))?;
        let Some(data) = frame.data_ref() else { continue };
        if bytes.len() + data.len() > limit_bytes {
            return Err(too_large());
        }
        reservation.grow(data.len()).ok_or_else(overloaded)?;
        bytes.extend_from_slice(data);
    }
    request.headers.insert(header::CONTENT_LENGTH, bytes.len().into());
    bytes.shrink_to_fit();
    Ok(bytes)
}

/// Reads what is left of a refused request's body, unless its client waits for the permission to send it.
pub(super) async fn discard(request: &Parts, mut body: Body) {
    if !body.is_end_stream() && !request.headers.contains_key(header::EXPECT) {
        let reading = async { while let Some(Ok(_)) = body.frame().await {} };
        tokio::time::timeout(DISCARD_FOR, reading).await.ok();
    }
}

/// Returns one attempt's request to the server at `addr`, unless that is no valid address.
pub(super) fn request_to(addr: &str, request: &Parts, body: &Bytes) -> Option<Request<Full<Bytes>>> {
    let uri = Uri::builder()
        .scheme(Scheme::HTTP)
        .authority(addr)
        .path_and_query(request.uri.path_and_query()?.clone());
    let mut attempt = Request::new(Full::new(body.clone()));
    *attempt.uri_mut() = uri.build().ok()?;
    *attempt.method_mut() = request.method.clone();
    *attempt.headers_mut() = request.headers.clone();
    Some(attempt)
}

/// Returns a response that streams the server's.
pub(super) fn pass_on(mut response: Response<Incoming>) -> Response<Body> {
    // Both would describe the body's length, and the encoding has taken precedence.
    if response.headers().contains_key(header::TRANSFER_ENCODING) {
        response.headers_mut().remove(header::CONTENT_LENGTH);
    }
    remove_hop_by_hop(response.headers_mut());
    *response.version_mut() = Version::HTTP_11;
    // axum would give an empty body a length of 0, which is wrong in a response to HEAD.
    if response.body().is_end_stream() && !response.headers().contains_key(header::CONTENT_LENGTH) {
        return response.map(|_| Body::from_stream(futures::stream::empty::<std::io::Result<Bytes>>()));
    }
    response.map(Body::new)
}
