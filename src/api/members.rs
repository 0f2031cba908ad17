//! Endpoints for the control cluster's membership and leadership.
//!
//! A request with an Idempotency-Key takes effect once, like any other write. Membership is stored by Raft and not in the
//! replicated state, so a separate command records the key: after a member is added or removed, and before a transfer begins.

use std::error::Error;
use std::sync::Arc;
use std::time::Duration;

use axum::extract::{Path, State};
use http::Uri;
use ruvector_cluster_protocol::hashing;
use ruvector_cluster_protocol::ids::{NodeId, Revision, check_host_port};
use ruvector_cluster_protocol::wire::{AddMemberRequest, LeaderInfo, Member, MemberRole, TransferRequest};
use ruvector_cluster_raft as raft;
use serde_json::json;
use tokio::time::Instant;

use super::answer::{self, Answer, Page};
use super::app::App;
use super::error::{ApiError, Code};
use super::extract::{NoBody, Write};
use super::limits::LARGE_BODY_LIMIT_BYTES;
use super::parameters::{Params, node_id};
use super::to_leader;
use crate::metadata::members::MemberChange;
use crate::metadata::{Command, Rejection, RejectionCode, RequestKey};
use crate::proposer;
use crate::security::handshakes;

/// Returns the leader's name and URL.
pub(super) fn leader_info(leader: &raft::MemberInfo) -> Option<LeaderInfo> {
    Some(LeaderInfo { id: NodeId::new(&leader.name).ok()?, url: leader.client_url.clone() })
}

/// Returns all control nodes, sorted by name. For a member that the leader has never had contact with, `last_contact_ms` counts
/// from the start of the leadership. So a member that died earlier also shows as missing.
pub(super) fn members(app: &App) -> Vec<Member> {
    let mut members: Vec<Member> = app.node.members().into_iter().filter_map(member).collect();
    if let Some(led_for_ms) = app.coordinator.led_for_ms().filter(|_| app.leads()) {
        let unheard = members.iter_mut().filter(|member| member.raft_id != app.node.raft_id());
        unheard.for_each(|member| {
            member.last_contact_ms.get_or_insert(led_for_ms);
        });
    }
    members.sort_by(|a, b| (&a.id, a.raft_id).cmp(&(&b.id, b.raft_id)));
    members
}

#[derive(serde::Deserialize)]
struct MemberList {
    members: Vec<Member>,
}

/// Returns all control nodes, including the fields that only the leader knows.
///
/// # Errors
/// 503 if the leader doesn't respond.
pub(super) async fn as_leader_knows(app: &Arc<App>) -> Result<Vec<Member>, ApiError> {
    if app.leads() {
        return Ok(members(app));
    }
    let response = to_leader::ask_leader(app, "/v1/members").await?;
    let bytes = axum::body::to_bytes(response.into_body(), LARGE_BODY_LIMIT_BYTES).await.unwrap_or_default();
    let list: Result<MemberList, _> = serde_json::from_slice(&bytes);
    list.map(|list| list.members).map_err(|_| ApiError::no_leader())
}

fn member(member: raft::Member) -> Option<Member> {
    Some(Member {
        id: NodeId::new(&member.info.name).ok()?,
        raft_id: member.info.raft_id,
        role: match member.role {
            raft::MemberRole::Voter => MemberRole::Voter,
            raft::MemberRole::Learner => MemberRole::Learner,
        },
        client_url: member.info.client_url,
        peer_url: member.info.peer_url,
        matched: member.matched,
        last_contact_ms: member.last_contact_ms,
    })
}

/// `GET /v1/members`.
pub(super) async fn list(State(app): State<Arc<App>>, params: Params) -> Answer {
    let page = Page::of(&params)?;
    let after: Option<NodeId> = page.after_parsed()?;
    let state = app.read(&params).await?;
    let members = members(&app).into_iter().filter(|m| after.as_ref().is_none_or(|after| m.id > *after));
    page.list(state.revision(), "members", members, |member| member.id.to_string())
}

/// `POST /v1/leader/transfer`. Records the idempotency key first, since this node can't propose once the transfer has begun.
pub(super) async fn transfer(State(app): State<Arc<App>>, write: Write<TransferRequest>) -> Answer {
    if let Some(revision) = earlier(&app, write.key.as_ref()).await? {
        return answer_leader(&app, revision);
    }
    let to = write.body.to.as_ref();
    let successor = or_refused(&app, write.key.as_ref(), successor(&app, to).await).await?;
    let revision = remember(&app, write.key).await?;
    if successor.is_some() {
        record(&app, vec![MemberChange::Election]).await;
        app.node.transfer(successor).await?;
    }
    let leader = app.node.leadership().borrow().leader.clone();
    if let Some((to, leader)) = to.zip(leader).filter(|(to, leader)| leader.name != to.as_str()) {
        let detail =
            format!("{} has won the election instead of {to}; the log of {to} says why", leader.name);
        return Err(ApiError::new(Code::Conflict, detail));
    }
    answer_leader(&app, revision)
}

/// Returns the Raft id of the transfer target, or `None` if it is this node. A voter whose new TLS handshakes fail is ineligible:
/// it couldn't collect votes, even though its existing connection works.
async fn successor(app: &App, to: Option<&NodeId>) -> Result<Option<u64>, ApiError> {
    let chosen = app.node.successor(to.map(|name| raft_id(app, name)).transpose()?).await?;
    let members: Vec<raft::MemberInfo> = app.node.members().into_iter().map(|member| member.info).collect();
    let member = members.iter().find(|member| Some(member.raft_id) == chosen);
    let (Some(security), Some(member)) = (app.security.get(), member) else { return Ok(chosen) };
    let Some(why) = handshakes::check(security, member).await else { return Ok(chosen) };
    for other in members.iter().filter(|other| to.is_none() && other.raft_id != member.raft_id) {
        if let Ok(Some(raft_id)) = app.node.successor(Some(other.raft_id)).await
            && handshakes::check(security, other).await.is_none()
        {
            return Ok(Some(raft_id));
        }
    }
    let name = &member.name;
    Err(ApiError::invalid(format!(
        "leadership was not transferred: new connections with {name} are refused: {why}"
    )))
}

/// Records the current members and the changes that the caller is about to make, so that the events name the caller. A failure
/// doesn't stop the change: an operator must be able to repair a cluster that can't commit.
async fn record(app: &App, requested: Vec<MemberChange>) {
    let recording = async {
        let _members = app.node.hold_members().await;
        let (fence, command) = proposer::members_to_record(&app.node, &app.published(), requested)?;
        app.propose_operation("client".to_owned(), None, Some(fence), command.into()).await.err()
    };
    if let Ok(Some(error)) = tokio::time::timeout(RECORD_TIMEOUT, recording).await {
        tracing::debug!(%error, "a change of control nodes was not recorded");
    }
}

/// Returns the membership changes that this request would make.
fn changes_by(app: &App, body: &AddMemberRequest, raft_id: u64) -> Vec<MemberChange> {
    let role = members(app).into_iter().find(|member| member.raft_id == raft_id).map(|member| member.role);
    let vote = match (role == Some(MemberRole::Voter), body.learner_only) {
        (false, false) => Some(MemberChange::Promote(body.id.clone())),
        (true, true) => Some(MemberChange::Demote(body.id.clone())),
        (false, true) | (true, false) => None,
    };
    let added = role.is_none().then(|| MemberChange::Add(body.id.clone()));
    added.into_iter().chain(vote).chain(body.replaces.clone().map(MemberChange::Remove)).collect()
}

fn answer_leader(app: &App, revision: Revision) -> Answer {
    let leader = app.node.leadership().borrow().leader.as_ref().and_then(leader_info);
    answer::ok(revision, &json!({ "leader": leader }))
}

fn raft_id(app: &App, name: &NodeId) -> Result<u64, ApiError> {
    let found = app.node.members().into_iter().find(|m| m.info.name == name.as_str());
    found.map(|m| m.info.raft_id).ok_or_else(|| ApiError::not_found(format!("control node {name}")))
}

/// Returns the revision of the outcome that is recorded for `key`, if any.
///
/// # Errors
/// The recorded rejection, 422 if the key was used for a different request, or 503 without a leader.
async fn earlier(app: &App, key: Option<&RequestKey>) -> Result<Option<Revision>, ApiError> {
    if key.is_none() {
        return Ok(None);
    }
    let state = app.read_linearizable().await?;
    Ok(App::earlier(&state, key)?.map(|(revision, _)| revision))
}

/// Records the idempotency key, so that a retry finds the request completed. Membership is not in the replicated state, so a
/// no-op command carries the key.
async fn remember(app: &App, key: Option<RequestKey>) -> Result<Revision, ApiError> {
    let state = app.published();
    // A suspended cluster rejects this command, so its operator has to retry manually.
    if key.is_none() || state.is_suspended() {
        return Ok(state.revision());
    }
    Ok(app.propose(key, Command::Coordinate { changes: Vec::new() }).await?.0)
}

/// Like [`remember`], after the change has been made. Any failure other than a rejection becomes `outcome_unknown`.
async fn remember_done(app: &App, key: Option<RequestKey>) -> Result<Revision, ApiError> {
    remember(app, key).await.map_err(|error| match error.code {
        Code::Rejected(_) => error,
        _ => ApiError::outcome_unknown(),
    })
}

/// Records a permanent error under `key`, so that a retry gets the same one. `quorum_lost` and retryable errors may be transient,
/// and are not recorded.
async fn or_refused<T>(
    app: &App,
    key: Option<&RequestKey>,
    result: Result<T, ApiError>,
) -> Result<T, ApiError> {
    let error = match result {
        Ok(done) => return Ok(done),
        Err(error) => error,
    };
    let code = match error.code {
        Code::Invalid => RejectionCode::Invalid,
        Code::NotFound => RejectionCode::NotFound,
        Code::Conflict => RejectionCode::Conflict,
        _ => return Err(error),
    };
    let rejection = Rejection { code, detail: error.detail };
    app.refuse(key.cloned(), rejection).await.and(Err(ApiError::unexpected("a refusal")))
}

/// `POST /v1/members`: fetches the identity of the control node at `client_url` and adds it, initially as a learner.
pub(super) async fn add(State(app): State<Arc<App>>, write: Write<AddMemberRequest>) -> Answer {
    let revision = match earlier(&app, write.key.as_ref()).await? {
        Some(revision) => revision,
        None => {
            let added = take_in(&app, &write.body).await;
            or_refused(&app, write.key.as_ref(), added).await?;
            remember_done(&app, write.key).await?
        }
    };
    let body = &write.body;
    match members(&app).into_iter().find(|m| m.id == body.id) {
        Some(member) => answer::ok(revision, &member),
        // This is a retry, and the member has been removed since.
        None => answer::ok(
            revision,
            &json!({ "id": body.id, "client_url": body.client_url, "peer_url": body.peer_url }),
        ),
    }
}

async fn take_in(app: &App, body: &AddMemberRequest) -> Result<(), ApiError> {
    if has_replaced(app, body).await {
        return Ok(());
    }
    let seat = match (&body.replaces, body.learner_only) {
        (Some(_), true) => {
            return Err(ApiError::invalid(
                "`replaces` and `learner_only` exclude each other: a learner takes no voter's seat",
            ));
        }
        (Some(name), false) => raft::Seat::InsteadOf(raft_id(app, name)?),
        (None, true) => raft::Seat::Learner,
        (None, false) => raft::Seat::Voter,
    };
    let hello = ask_hello(app, &body.client_url).await?;
    if hello.member.name != body.id.as_str() {
        return Err(ApiError::invalid(format!(
            "`id` is {}, and the control node at {} is named {}",
            body.id, body.client_url, hello.member.name
        )));
    }
    if seat == raft::Seat::InsteadOf(hello.member.raft_id) {
        return Err(ApiError::invalid(format!(
            "`replaces` names {} itself: name the control node whose seat it shall get, or leave it out",
            body.id
        )));
    }
    if hello.cluster_id.is_some() && hello.cluster_id != app.node.cluster_id() {
        return Err(ApiError::invalid(format!(
            "the control node {} belongs to another cluster: it needs an empty data directory",
            body.id
        )));
    }
    app.node.check_newcomer(&hello)?;
    check_peer_url(app, &body.peer_url, hello.member.raft_id).await?;
    if hello.cluster_id.is_none() && !matches!(seat, raft::Seat::InsteadOf(_)) && !is_taken(app, body) {
        wait_until_found(app, body).await?;
    }
    record(app, changes_by(app, body, hello.member.raft_id)).await;
    let info = raft::MemberInfo {
        name: hello.member.name,
        raft_id: hello.member.raft_id,
        client_url: body.client_url.clone(),
        peer_url: body.peer_url.clone(),
    };
    Ok(app.node.add_member(info, hello.command_version, seat).await?)
}

/// Returns whether this request retries a completed replacement: the node is a voter that replaced a former member, and no other
/// member has the name in `replaces`.
async fn has_replaced(app: &App, body: &AddMemberRequest) -> bool {
    let Some(old) = body.replaces.as_ref().filter(|_| !body.learner_only) else { return false };
    let members = app.node.members();
    let has_replaced = |new: &&raft::Member| {
        let is_old = |other: &raft::Member| {
            Some(other.info.raft_id) == new.replaces || (other.info.name == old.as_str() && other != *new)
        };
        (new.info.name == body.id.as_str() && new.info.client_url == body.client_url)
            && (new.role == raft::MemberRole::Voter && new.replaces.is_some())
            && !members.iter().any(is_old)
    };
    let Some(new) = members.iter().find(has_replaced) else { return false };
    // A node that lost its disk returns with the same name and address, but a different Raft id.
    ask_hello(app, &body.client_url).await.is_ok_and(|hello| hello.member.raft_id == new.info.raft_id)
}

/// Returns whether a member already has this name or one of these URLs. Such a node can't join automatically, and `add_member`
/// reports why.
fn is_taken(app: &App, body: &AddMemberRequest) -> bool {
    let AddMemberRequest { id, client_url, peer_url, .. } = body;
    app.node.members().into_iter().any(|raft::Member { info, .. }| {
        info.name == id.as_str() || info.client_url == *client_url || info.peer_url == *peer_url
    })
}

/// Waits until the new node has discovered this cluster. Until then it accepts no log entries, and would be a member in name
/// only.
async fn wait_until_found(app: &App, body: &AddMemberRequest) -> Result<(), ApiError> {
    let deadline = Instant::now() + FINDS_WITHIN;
    while ask_hello(app, &body.client_url).await?.cluster_id.is_none() {
        if Instant::now() > deadline {
            return Err(ApiError::invalid(format!(
                "the control node {} has not found this cluster: start it with --seeds that name a control node of this one, \
                 and it joins by itself",
                body.id
            )));
        }
        tokio::time::sleep(ASK_AGAIN).await;
    }
    Ok(())
}

/// Checks that the new node listens on `peer_url`. An unreachable member would count as a failed voter.
async fn check_peer_url(app: &App, peer_url: &str, raft_id: u64) -> Result<(), ApiError> {
    let refuse = |why: String| ApiError::invalid(format!("`peer_url` {peer_url}: {why}"));
    let addr = address_of(peer_url).ok_or_else(|| refuse("it must read http://host:port".to_owned()))?;
    check_host_port(&addr).map_err(refuse)?;
    let found = app.node.identify(peer_url, HELLO_TIMEOUT).await.map_err(|error| {
        let why = error.source().map(|cause| format!(": {cause}")).unwrap_or_default();
        refuse(format!("no control node answers there: {error}{why}"))
    })?;
    if found.raft_id == raft_id {
        return Ok(());
    }
    Err(refuse(format!("another control node, {}, listens there", found.name)))
}

/// How long a membership change waits for its record to commit. This is many times the usual commit latency.
const RECORD_TIMEOUT: Duration = Duration::from_secs(2);
/// The timeout for fetching a joining node's identity.
const HELLO_TIMEOUT: Duration = Duration::from_secs(3);
/// How long a joining node may take to discover this cluster. It tries several times a second.
const FINDS_WITHIN: Duration = Duration::from_secs(3);
/// The polling interval while waiting for that discovery.
const ASK_AGAIN: Duration = Duration::from_millis(100);

async fn ask_hello(app: &App, client_url: &str) -> Result<raft::Greeting, ApiError> {
    let addr = address_of(client_url).ok_or_else(|| {
        ApiError::invalid(format!("`client_url` must read http://host:port, and is {client_url:?}"))
    })?;
    check_host_port(&addr).map_err(|why| ApiError::invalid(format!("`client_url`: {why}")))?;
    app.node.greet(&addr, HELLO_TIMEOUT).await.map_err(|error| {
        let why = error.source().map(|cause| format!(": {cause}")).unwrap_or_default();
        ApiError::invalid(format!("`client_url` {client_url} does not say who it is: {error}{why}"))
    })
}

/// Returns the `host:port` of an `http` URL without a path.
fn address_of(url: &str) -> Option<String> {
    let uri: Uri = url.parse().ok()?;
    let is_plain = uri.scheme_str() == Some("http") && uri.path() == "/" && uri.query().is_none();
    let authority = uri.authority().filter(|authority| is_plain && !authority.as_str().contains('@'))?;
    Some(format!("{}:{}", authority.host(), authority.port_u16().unwrap_or(80)))
}

/// `DELETE /v1/members/{id}`.
pub(super) async fn remove(
    State(app): State<Arc<App>>,
    Path(id): Path<String>,
    write: Write<NoBody>,
) -> Answer {
    // Members have no ETag. The quorum check is the only precondition of a removal.
    if write.if_match.is_some() {
        return Err(ApiError::malformed("members have no ETag: leave `If-Match` out"));
    }
    let name = node_id(&id)?;
    let revision = match earlier(&app, write.key.as_ref()).await? {
        Some(revision) => revision,
        None => {
            let removal = raft_id(&app, &name).is_ok().then(|| MemberChange::Remove(name.clone()));
            // A leader transfers leadership before it is removed.
            let election = (name.as_str() == app.node.name()).then_some(MemberChange::Election);
            record(&app, removal.into_iter().chain(election).collect()).await;
            let removed = remove_once(&app, &name, write.key.as_ref()).await;
            // Record the removal now, because a retried command looks for its event.
            record(&app, Vec::new()).await;
            or_refused(&app, write.key.as_ref(), removed).await?;
            remember_done(&app, write.key).await?
        }
    };
    answer::ok(revision, &json!({ "members": members(&app) }))
}

/// Removes a member. With an idempotency key, first commits the member's Raft id. A retry after a leader failure then counts as
/// done if the name is gone or belongs to a different node.
async fn remove_once(app: &App, name: &NodeId, key: Option<&RequestKey>) -> Result<(), ApiError> {
    let found = raft_id(app, name);
    let Some(key) = key.filter(|_| !app.published().is_suspended()) else {
        return Ok(app.node.remove_member(found?).await?);
    };
    let noted = |raft_id: u64| RequestKey {
        // The key is not ASCII, so it can't collide with a client's.
        key: format!(
            "\u{2192}removal {:016x}",
            hashing::hash_of_key(&format!("{}\n{}", key.fingerprint, key.key))
        ),
        fingerprint: raft_id.to_string(),
    };
    let Ok(raft_id) = found else {
        let is_noted = app.published().earlier_outcome(&noted(0)).is_some();
        return if is_noted { Ok(()) } else { found.map(drop) };
    };
    match app.propose(Some(noted(raft_id)), Command::Coordinate { changes: Vec::new() }).await {
        Ok(_) => Ok(app.node.remove_member(raft_id).await?),
        Err(error) if error.code == Code::Rejected(RejectionCode::KeyReused) => Ok(()),
        Err(error) => Err(error),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn address_of_accepts_only_plain_http_urls() {
        let told = |url| address_of(url).unwrap_or_default();
        assert_eq!(told("http://127.0.0.1:7001"), "127.0.0.1:7001");
        assert_eq!(told("HTTP://n4.example:7001/"), "n4.example:7001");
        assert_eq!(told("http://[::1]:7001"), "[::1]:7001");
        assert_eq!(told("http://n4.example"), "n4.example:80");
        for wrong in ["", "n4:7001", "https://n4:7001", "http://n4:7001/api", "http://u:p@n4:7001"] {
            assert_eq!(address_of(wrong), None, "{wrong}");
        }
    }
}
