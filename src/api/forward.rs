//! Forwards requests to the leader over the peer listener, and returns its responses.
//!
//! A request that may have been delivered is never resent. The client gets 504 `outcome_unknown` instead.

use std::net::SocketAddr;
use std::time::Duration;

use axum::Router;
use axum::body::Body;
use axum::extract::ConnectInfo;
use axum::response::{IntoResponse, Response};
use bytes::{BufMut, Bytes, BytesMut};
use http::{HeaderMap, HeaderName, HeaderValue, Request, StatusCode, header};
use ruvector_cluster_protocol::wire::Problem;
use ruvector_cluster_raft::{CallError, LeadershipState, MemberInfo};
use ruvector_cluster_security::Proof;
use serde::{Deserialize, Serialize};
use tower::ServiceExt;

use super::app::App;
use super::error::{ApiError, Code};
use super::extract::IDEMPOTENCY_KEY;
use super::limits::Place;
use super::observe::REQUEST_ID;

/// The timeout of a forwarded request. It is longer than the proposal timeout.
pub(super) const CALL_TIMEOUT: Duration = Duration::from_secs(12);

/// The path on which a follower fetches the soft fields of rows from the leader ([`super::leader_reads`]).
pub(super) const LEADER_READS_PATH: &str = "/v1/told";

/// The maximum size of an urgent message, which parses in under a millisecond. A data node's full list of copies can be far
/// larger, and parsing it would delay consensus.
const URGENT_BYTES: usize = 64 << 10;

/// Marks a request that another control node forwarded, so that it is not forwarded again.
#[derive(Clone, Copy, Debug)]
pub(super) struct Forwarded;

/// Forwards a request to the leader. Returns `None` if the request certainly had no effect: the target was unreachable or not the
/// leader, or it lost leadership during a read.
pub(super) async fn pass_on(
    app: &App,
    place: Place,
    leader: &MemberInfo,
    parts: &http::request::Parts,
    body: &Bytes,
) -> Result<Option<Response<Bytes>>, ApiError> {
    let message = encode_request(parts, body)?;
    let call = app.node.call(leader.raft_id, message, CALL_TIMEOUT);
    let answered = match place {
        Place::Write | Place::NodeWrite | Place::Registration => call.await,
        // Stop waiting for a hung leader once it is deposed.
        Place::LeaderRead => tokio::select! {
            biased;
            answered = call => answered,
            () = deposed(app, leader.raft_id) => return Ok(None),
        },
    };
    match answered {
        Ok(answer) => {
            // An undecodable response leaves the outcome unknown.
            let response = decode_response(answer).map_err(|_| no_answer(place))?;
            Ok((!did_nothing(&response)).then_some(response))
        }
        Err(CallError::UnknownMember { .. } | CallError::Unreachable(_)) => Ok(None),
        Err(CallError::NoAnswer(_)) => Err(no_answer(place)),
    }
}

/// Sends a `POST` without a body to another control node, under this node's identity. Returns `None` if there is no response.
pub(super) async fn ask_member(
    app: &App,
    raft_id: u64,
    path: &str,
    timeout: Duration,
) -> Option<Response<Bytes>> {
    let (parts, body) = app.own_request().method("POST").uri(path).body(Bytes::new()).ok()?.into_parts();
    let answer = app.node.call(raft_id, encode_request(&parts, &body).ok()?, timeout).await;
    decode_response(answer.ok()?).ok()
}

/// Returns the error for a forwarded request that got no response.
fn no_answer(place: Place) -> ApiError {
    match place {
        Place::Write | Place::NodeWrite | Place::Registration => ApiError::outcome_unknown(),
        Place::LeaderRead => ApiError::new(Code::NoLeader, "the leader did not answer"),
    }
}

/// Waits until `leader` is no longer the known leader.
async fn deposed(app: &App, leader: u64) {
    let mut leadership = app.node.leadership();
    let leads = |state: &LeadershipState| state.leader.as_ref().is_some_and(|info| info.raft_id == leader);
    // The wait fails only when this control node shuts down.
    drop(leadership.wait_for(|state| !leads(state)).await);
}

/// Returns whether the response says that the target is not the leader or, from an older build, that it is stopping.
fn did_nothing(response: &Response<Bytes>) -> bool {
    let is_unready = || {
        let problem = serde_json::from_slice::<Problem>(response.body());
        problem.is_ok_and(|problem| problem.code == "unready")
    };
    match response.status() {
        StatusCode::MISDIRECTED_REQUEST => true,
        StatusCode::SERVICE_UNAVAILABLE => is_unready(),
        _ => false,
    }
}

/// Returns whether a forwarded message is a small heartbeat or a batch of follower reads. These don't queue behind client
/// requests.
pub fn is_urgent(message: &Bytes) -> bool {
    if message.len() > URGENT_BYTES {
        return false;
    }
    let Ok((head, _)) = unframe::<RequestHead>(message.clone()) else { return false };
    let path = head.uri.split('?').next().unwrap_or_default();
    let of_node = path.strip_prefix("/v1/nodes/");
    path == LEADER_READS_PATH || of_node.is_some_and(|path| path.ends_with("/heartbeat"))
}

/// Handles a request that another control node forwarded.
pub async fn answer_forwarded(router: Router, message: Bytes) -> Bytes {
    let response = match decode_request(message) {
        Ok(request) => match router.oneshot(request).await {
            Ok(response) => response,
            Err(never) => match never {},
        },
        Err(error) => error.into_response(),
    };
    encode_response(response).await
}

#[derive(Serialize, Deserialize)]
struct RequestHead {
    method: String,
    uri: String,
    /// The caller's credentials. Older builds neither send nor read this field.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    proof: Option<Proof>,
    /// The client's address. Older builds neither send nor read this field.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    from: Option<SocketAddr>,
    headers: Vec<(String, String)>,
}

#[derive(Serialize, Deserialize)]
struct ResponseHead {
    status: u16,
    headers: Vec<(String, String)>,
}

/// The headers that are forwarded to the leader.
const PASSED_ON: [HeaderName; 4] = [header::IF_MATCH, header::IF_NONE_MATCH, IDEMPOTENCY_KEY, REQUEST_ID];

fn encode_request(parts: &http::request::Parts, body: &Bytes) -> Result<Bytes, ApiError> {
    let mut headers = Vec::new();
    for name in PASSED_ON {
        for value in parts.headers.get_all(&name) {
            let value = value
                .to_str()
                .map_err(|_| ApiError::malformed(format!("header `{name}` is not visible ASCII")))?;
            headers.push((name.as_str().to_owned(), value.to_owned()));
        }
    }
    let uri = parts.uri.path_and_query().map_or("/", |p| p.as_str()).to_owned();
    let head = RequestHead {
        method: parts.method.as_str().to_owned(),
        uri,
        proof: parts.extensions.get().cloned(),
        from: parts.extensions.get().map(|ConnectInfo(from)| *from),
        headers,
    };
    frame(&head, body)
}

/// Encodes a message as one line of JSON followed by the raw body.
fn frame(head: &impl Serialize, body: &[u8]) -> Result<Bytes, ApiError> {
    let head = serde_json::to_vec(head).map_err(|e| ApiError::new(Code::Internal, e.to_string()))?;
    let mut message = BytesMut::with_capacity(head.len() + 1 + body.len());
    message.extend_from_slice(&head);
    message.put_u8(b'\n');
    message.extend_from_slice(body);
    Ok(message.freeze())
}

fn unframe<T: serde::de::DeserializeOwned>(mut message: Bytes) -> Result<(T, Bytes), ApiError> {
    let refuse =
        |why: String| ApiError::new(Code::Internal, format!("a forwarded message is not understood: {why}"));
    let end = message.iter().position(|b| *b == b'\n').ok_or_else(|| refuse("no head".into()))?;
    let head = message.split_to(end);
    let head = serde_json::from_slice(&head).map_err(|e| refuse(e.to_string()))?;
    Ok((head, message.slice(1..)))
}

fn decode_request(message: Bytes) -> Result<Request<Body>, ApiError> {
    let refuse =
        |e: http::Error| ApiError::new(Code::Internal, format!("a forwarded request is not understood: {e}"));
    let (head, body): (RequestHead, Bytes) = unframe(message)?;
    let mut builder = Request::builder().method(head.method.as_str()).uri(head.uri).extension(Forwarded);
    if let Some(proof) = head.proof {
        builder = builder.extension(proof);
    }
    if let Some(from) = head.from {
        builder = builder.extension(ConnectInfo(from));
    }
    for (name, value) in head.headers {
        builder = builder.header(name, value);
    }
    builder.body(Body::from(body)).map_err(refuse)
}

async fn encode_response(response: Response) -> Bytes {
    let (parts, body) = response.into_parts();
    let headers = parts.headers.iter().filter(|(name, _)| *name != header::CONTENT_LENGTH);
    let headers =
        headers.filter_map(|(n, v)| Some((n.as_str().to_owned(), v.to_str().ok()?.to_owned()))).collect();
    let head = ResponseHead { status: parts.status.as_u16(), headers };
    // Reading an in-memory body can't fail. If it did, the sender would get an undecodable message.
    let bytes = axum::body::to_bytes(body, usize::MAX).await.unwrap_or_default();
    frame(&head, &bytes).unwrap_or_default()
}

fn decode_response(message: Bytes) -> Result<Response<Bytes>, ApiError> {
    let (head, body): (ResponseHead, Bytes) = unframe(message)?;
    let mut response = Response::new(body);
    *response.status_mut() = StatusCode::from_u16(head.status)
        .map_err(|e| ApiError::new(Code::Internal, format!("a forwarded answer is not understood: {e}")))?;
    let mut headers = HeaderMap::new();
    for (name, value) in head.headers {
        if let (Ok(name), Ok(value)) = (HeaderName::try_from(name), HeaderValue::try_from(value)) {
            headers.append(name, value);
        }
    }
    *response.headers_mut() = headers;
    Ok(response)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn message(uri: &str, body_bytes: usize) -> Bytes {
        let (parts, ()) = Request::post(uri).body(()).unwrap().into_parts();
        encode_request(&parts, &Bytes::from(vec![b' '; body_bytes])).unwrap()
    }

    /// Parsing a heartbeat of 16 MiB on the consensus runtime would delay Raft's heartbeats.
    #[test]
    fn only_small_heartbeats_and_leader_reads_are_urgent() {
        assert!(is_urgent(&message("/v1/nodes/d1/heartbeat", 1_000)));
        assert!(is_urgent(&message("/v1/nodes/d1/heartbeat?x=1", 1_000)));
        assert!(is_urgent(&message(LEADER_READS_PATH, 1_000)));
        assert!(!is_urgent(&message("/v1/nodes/d1/heartbeat", URGENT_BYTES)));
        for uri in ["/v1/nodes/heartbeat", "/v1/nodes/d1/reports", "/v1/shards?cursor=/heartbeat"] {
            assert!(!is_urgent(&message(uri, 0)), "{uri}");
        }
    }
}
