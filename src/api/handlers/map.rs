//! `GET /v1/map`: serves the shard map. `GET /v1/map/changes`: serves the difference to an earlier one.
//!
//! The ETag is the map's revision, with the suffix `-gzip` if the response is gzipped. The two encodings need different ETags
//! because their bytes differ.

use std::sync::Arc;

use axum::extract::State;
use axum::response::{IntoResponse, Response};
use http::{HeaderMap, HeaderValue, StatusCode, header};
use ruvector_cluster_protocol::ids::Revision;

use crate::api::app::App;
use crate::api::error::{HttpError, bootstrapped};
use crate::api::local::history::check_not_of_predecessor;
use crate::api::local::map_cache::Coding;
use crate::api::parameters::{Consistency, Params};
use crate::api::response::{self, HandlerResult};

/// `GET /v1/map`.
pub(crate) async fn get(State(app): State<Arc<App>>, headers: HeaderMap, params: Params) -> HandlerResult {
    let revision = app.read(&params).await?.revision();
    let coding = accepted(&headers);
    if is_not_modified(&headers, revision) {
        let mut response = StatusCode::NOT_MODIFIED.into_response();
        response.headers_mut().insert(response::CLUSTER_REVISION, revision.0.into());
        return Ok(with_cache_headers(response, revision, coding));
    }
    let map = app.maps.at_least(revision, coding, &app.state).await?;
    let body = map.bytes(coding).ok_or_else(|| HttpError::unexpected("a map"))?;
    let mut response = response::json_bytes(StatusCode::OK, map.revision, body);
    if coding == Coding::Gzip {
        response = gzipped(response);
    }
    Ok(with_cache_headers(response, map.revision, coding))
}

/// `GET /v1/map/changes`.
pub(crate) async fn changes(
    State(app): State<Arc<App>>,
    headers: HeaderMap,
    params: Params,
) -> HandlerResult {
    let from = params.cached_revision()?;
    let wait = params.wait()?;
    bootstrapped(&app.published())?;
    check_not_of_predecessor(&app.published(), from)?;
    if app.published().map_revision() > from {
        app.earlier_history.recover(&app.node, &app.changes, from).await;
    }
    let mut round = None;
    if !wait.is_zero() {
        let mut rounds = app.map_feed.rounds(&app.coordinator, &app.shutdown);
        // The rounds also end when this control node stops.
        let next = async {
            let waited = tokio::time::timeout(wait, rounds.wait_for(|state| state.revision() > from)).await;
            waited.ok().and_then(Result::ok).map(|state| state.clone())
        };
        round = app.long_poll(Consistency::Linearizable, next).await?;
    }
    let mut encoded = app.map_feed.difference(from, round.unwrap_or_else(|| app.published())).await?;
    if accepted(&headers) == Coding::Identity {
        encoded = encoded.plain().await?;
    }
    let mut response = response::json_bytes(StatusCode::OK, encoded.revision, encoded.body);
    if encoded.is_gzipped {
        response = gzipped(response);
    }
    response.headers_mut().insert(header::VARY, VARIES);
    // The same request gets another response after each change.
    response.headers_mut().insert(header::CACHE_CONTROL, HeaderValue::from_static("no-store"));
    Ok(response)
}

fn gzipped(mut response: Response) -> Response {
    response.headers_mut().insert(header::CONTENT_ENCODING, HeaderValue::from_static("gzip"));
    response
}

/// Sets the `ETag` and `Vary` headers.
fn with_cache_headers(mut response: Response, revision: Revision, coding: Coding) -> Response {
    response.headers_mut().insert(header::VARY, VARIES);
    if let Ok(tag) = HeaderValue::from_str(&coding.tag(revision)) {
        response.headers_mut().insert(header::ETAG, tag);
    }
    response
}

/// The value of the `Vary` header.
const VARIES: HeaderValue = HeaderValue::from_static("accept-encoding");

/// Returns whether `If-None-Match` matches the map at `revision`, in either encoding. Only the map is fully determined by its
/// revision. Responses about other rows include soft fields, such as a node's last contact.
fn is_not_modified(headers: &HeaderMap, revision: Revision) -> bool {
    let tags = [Coding::Identity, Coding::Gzip].map(|coding| coding.tag(revision));
    let names = |candidate: &str| {
        let candidate = candidate.trim();
        let tag = candidate.strip_prefix("W/").unwrap_or(candidate);
        candidate == "*" || tags.iter().any(|known| known == tag)
    };
    let value = headers.get_all(header::IF_NONE_MATCH).iter().filter_map(|value| value.to_str().ok());
    value.flat_map(|value| value.split(',')).any(names)
}

/// Returns the encoding that the client prefers. The default is identity.
fn accepted(headers: &HeaderMap) -> Coding {
    let (mut gzip, mut any, mut identity) = (None, None, None);
    let values = headers.get_all(header::ACCEPT_ENCODING).iter().filter_map(|value| value.to_str().ok());
    for element in values.flat_map(|value| value.split(',')) {
        let mut parts = element.split(';').map(str::trim);
        let name = parts.next().unwrap_or_default().to_ascii_lowercase();
        let weight = parts.find_map(|part| part.strip_prefix("q=").or(part.strip_prefix("Q=")));
        let weight: f32 = weight.map_or(1.0, |weight| weight.parse().unwrap_or(0.0));
        match name.as_str() {
            "gzip" | "x-gzip" => gzip = Some(weight),
            "identity" => identity = Some(weight),
            "*" => any = Some(weight),
            _ => {}
        }
    }
    let gzip = gzip.or(any).unwrap_or(0.0);
    if gzip > 0.0 && gzip >= identity.unwrap_or(0.0) { Coding::Gzip } else { Coding::Identity }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn gzip_is_used_unless_identity_is_preferred() {
        let cases: [(&[&str], Coding); 13] = [
            (&[], Coding::Identity),
            (&[""], Coding::Identity),
            (&["gzip"], Coding::Gzip),
            (&["deflate, GZIP;q=1.0, br"], Coding::Gzip),
            (&["deflate", "x-gzip"], Coding::Gzip),
            (&["br, *;q=0.1"], Coding::Gzip),
            (&["gzip;q=0"], Coding::Identity),
            (&["gzip; q=0.000, *"], Coding::Identity),
            (&["identity"], Coding::Identity),
            (&["identity, *;q=0"], Coding::Identity),
            (&["gzip;q=0.5, identity;q=0.8"], Coding::Identity),
            (&["gzip;q=0.5, identity;q=0"], Coding::Gzip),
            (&["gzip;q=many"], Coding::Identity),
        ];
        for (values, expected) in cases {
            let mut headers = HeaderMap::new();
            for value in values {
                headers.append(header::ACCEPT_ENCODING, HeaderValue::from_static(value));
            }
            assert_eq!(accepted(&headers), expected, "{values:?}");
        }
    }
}
