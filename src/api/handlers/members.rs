//! Endpoints that list, add and remove control nodes, and transfer the Raft leadership.
//!
//! A request with an `Idempotency-Key` takes effect once. The rest of the API gives the same guarantee by a different mechanism:
//! one command both makes the change and records the idempotency key in the replicated state. But Raft handles membership and
//! leadership outside that state, so these endpoints propose a separate command that only records the key:
//!
//! - When a member is added or removed, that command is proposed after the membership change.
//! - When leadership is transferred, that command is proposed first, because the leader can't propose once the transfer has
//!   begun.

use std::sync::Arc;
use std::time::Duration;

use axum::extract::{Path, State};
use http::Uri;
use ruvector_cluster_protocol::causes::with_causes;
use ruvector_cluster_protocol::ids::{NodeId, Revision, check_host_port};
use ruvector_cluster_protocol::wire::{AddMemberRequest, LeaderInfo, Member, MemberRole, TransferRequest};
use ruvector_cluster_raft as raft;
use ruvector_cluster_security::NodeKind;
use serde_json::json;
use tokio::time::Instant;

use crate::api::app::App;
use crate::api::caller::Caller;
use crate::api::error::{ErrorCode, HttpError};
use crate::api::extract::{NoBody, Write};
use crate::api::parameters::{Params, node_id};
use crate::api::peers::HELLO_TIMEOUT;
use crate::api::peers::Peers;
use crate::api::response::{self, HandlerResult, Page};
use crate::engine::admission::members::{self as admission, Newcomer};
use crate::engine::health::control_nodes::GONE_MS;
use crate::engine::metadata::members::MemberChange;
use crate::engine::metadata::{Command, Rejection, RejectionCode, RequestKey};
use crate::proposer;
use crate::security::handshakes;

/// Returns the leader's name and URL.
pub(crate) fn leader_info(app: &App, leader: &raft::MemberInfo) -> Option<LeaderInfo> {
    Some(LeaderInfo { id: NodeId::new(&leader.name).ok()?, url: app.url_for_clients(&leader.client_url) })
}

/// Returns all control nodes, sorted by name. A member that the leader has never had contact with has no `last_contact_ms`
/// until it counts as gone. From then on, that field counts from the start of the leadership.
pub(crate) fn members(app: &App) -> Vec<Member> {
    let mut members: Vec<Member> = app.node.members().into_iter().filter_map(member).collect();
    if let Some(led_for_ms) = app.coordinator.led_for_ms().filter(|ms| *ms > GONE_MS && app.leads()) {
        let others = members.iter_mut().filter(|member| member.raft_id != app.node.raft_id());
        others.for_each(|member| {
            member.last_contact_ms.get_or_insert(led_for_ms);
        });
    }
    members.sort_by(|a, b| (&a.id, a.raft_id).cmp(&(&b.id, b.raft_id)));
    members
}

/// Returns all control nodes, including the fields that only the leader knows.
///
/// # Errors
/// 503 if the leader doesn't respond.
pub(crate) async fn from_leader(app: &App) -> Result<Vec<Member>, HttpError> {
    Ok(Peers::new(app).members().await?.unwrap_or_else(|| members(app)))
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
        zone: member.info.zone,
        matched: member.matched,
        last_contact_ms: member.last_contact_ms,
    })
}

pub(crate) fn is_learner_only(app: &App, raft_id: u64) -> bool {
    app.node.members().iter().any(|member| member.info.raft_id == raft_id && member.learner_only)
}

/// A control node, as `GET /v1/members` lists it.
#[derive(serde::Serialize, schemars::JsonSchema)]
pub(crate) struct ListedMember {
    #[serde(flatten)]
    member: Member,
    /// Whether the node never votes. Any other learner is a spare.
    learner_only: bool,
}

/// `GET /v1/members`.
pub(crate) async fn list(State(app): State<Arc<App>>, params: Params) -> HandlerResult {
    let page = Page::of(&params)?;
    let after: Option<NodeId> = page.after_parsed()?;
    let state = app.read(&params).await?;
    let members = members(&app).into_iter().filter(|m| after.as_ref().is_none_or(|after| m.id > *after));
    let listed =
        members.map(|member| ListedMember { learner_only: is_learner_only(&app, member.raft_id), member });
    page.list(state.revision(), "members", listed, |listed| listed.member.id.to_string())
}

/// `POST /v1/leader/transfer`. Records the idempotency key first, since this node can't propose once the transfer has begun.
/// A retry with the same key returns the current leader.
pub(crate) async fn transfer(State(app): State<Arc<App>>, write: Write<TransferRequest>) -> HandlerResult {
    if let Some(revision) = recorded_revision(&app, write.key.as_ref()).await? {
        return leader_response(&app, revision);
    }
    let to = write.body.to.as_ref();
    let successor =
        record_if_rejected(&app, &write.caller, write.key.as_ref(), successor(&app, to).await).await?;
    let revision = record_key(&app, &write.caller, write.key).await?;
    if successor.is_some() {
        record(&app, &write.caller, vec![MemberChange::Election]).await;
        app.node.transfer(successor).await?;
    }
    let leader = app.node.leadership().borrow().leader.clone();
    if let Some((to, leader)) = to.zip(leader).filter(|(to, leader)| leader.name != to.as_str()) {
        let detail = format!("{} won the election instead of {to}; see the log of {to}", leader.name);
        return Err(HttpError::new(ErrorCode::Conflict, detail));
    }
    leader_response(&app, revision)
}

/// Returns the Raft id of the transfer target, or `None` if it is this node. A voter whose new TLS handshakes fail is ineligible:
/// it couldn't collect votes, even though its existing connection works.
async fn successor(app: &App, to: Option<&NodeId>) -> Result<Option<u64>, HttpError> {
    let chosen = app.node.successor(to.map(|name| raft_id(app, name)).transpose()?).await?;
    let members: Vec<raft::MemberInfo> = app.node.members().into_iter().map(|member| member.info).collect();
    let member = members.iter().find(|member| Some(member.raft_id) == chosen);
    let (Some(security), Some(member)) = (app.security.as_ref(), member) else { return Ok(chosen) };
    let Some(why) = handshakes::check(security, member).await else { return Ok(chosen) };
    for other in members.iter().filter(|other| to.is_none() && other.raft_id != member.raft_id) {
        if let Ok(Some(raft_id)) = app.node.successor(Some(other.raft_id)).await
            && handshakes::check(security, other).await.is_none()
        {
            return Ok(Some(raft_id));
        }
    }
    let name = &member.name;
    Err(HttpError::invalid(format!(
        "leadership was not transferred: an election needs new TLS connections, but a test connection from \
         the leader to {name} failed: {why}"
    )))
}

/// Records the current members and the changes that the caller is about to make, so that the events name the caller. A failure
/// doesn't stop the change: an operator must be able to repair a cluster that can't commit.
async fn record(app: &App, caller: &Caller, requested: Vec<MemberChange>) {
    // The raise of the version needs the lock on the members, and may be waiting for this very change.
    if !app.has_min_version() {
        return;
    }
    let recording = async {
        let _members = app.node.hold_members().await;
        let (fence, command) = proposer::members_to_record(&app.node, &app.published(), requested)?;
        app.propose_fenced(caller, None, Some(fence), command).await.err()
    };
    if let Ok(Some(error)) = tokio::time::timeout(RECORD_TIMEOUT, recording).await {
        tracing::debug!(%error, "failed to record a membership change in the event log");
    }
}

fn leader_response(app: &App, revision: Revision) -> HandlerResult {
    let leader = app.node.leadership().borrow().leader.as_ref().and_then(|leader| leader_info(app, leader));
    response::ok(revision, &json!({ "leader": leader }))
}

fn raft_id(app: &App, name: &NodeId) -> Result<u64, HttpError> {
    let found = app.node.members().into_iter().find(|m| m.info.name == name.as_str());
    found.map(|m| m.info.raft_id).ok_or_else(|| HttpError::not_found(format!("control node {name}")))
}

/// Returns the revision of the outcome that is recorded for `key`, if any.
///
/// # Errors
/// The recorded rejection, 422 if the key was used for a different request, or 503 without a leader.
async fn recorded_revision(app: &App, key: Option<&RequestKey>) -> Result<Option<Revision>, HttpError> {
    if key.is_none() {
        return Ok(None);
    }
    let state = app.linearizable_state().await?;
    Ok(App::recorded_outcome(&state, key)?.map(|(revision, _)| revision))
}

/// Records the idempotency key, so that a retry finds the request completed. Membership is not in the replicated state, so a
/// no-op command carries the key.
pub(super) async fn record_key(
    app: &App,
    caller: &Caller,
    key: Option<RequestKey>,
) -> Result<Revision, HttpError> {
    let state = app.published();
    // A cluster that is suspended or below the minimum version refuses this command, so its operator has to retry manually.
    if key.is_none() || state.is_suspended() || !state.has_min_version() {
        return Ok(state.revision());
    }
    Ok(app.propose_for(caller, key, Command::coordinate(Vec::new())).await?.0)
}

/// Like [`record_key`], after the change has been made. Any failure other than a rejection becomes `outcome_unknown`.
async fn record_key_after_change(
    app: &App,
    caller: &Caller,
    key: Option<RequestKey>,
) -> Result<Revision, HttpError> {
    record_key(app, caller, key).await.map_err(|error| match error.code {
        ErrorCode::Rejected(_) => error,
        _ => HttpError::outcome_unknown(),
    })
}

/// Records a permanent error under `key`, so that a retry gets the same one. `quorum_lost` and retryable errors may be transient,
/// and are not recorded.
async fn record_if_rejected<T>(
    app: &App,
    caller: &Caller,
    key: Option<&RequestKey>,
    result: Result<T, HttpError>,
) -> Result<T, HttpError> {
    let error = match result {
        Ok(done) => return Ok(done),
        Err(error) => error,
    };
    let code = match error.code {
        ErrorCode::Invalid => RejectionCode::Invalid,
        ErrorCode::NotFound => RejectionCode::NotFound,
        ErrorCode::Conflict => RejectionCode::Conflict,
        _ => return Err(error),
    };
    let rejection = Rejection { code, detail: error.detail };
    app.reject(caller, key.cloned(), rejection).await.and(Err(HttpError::unexpected("a rejection")))
}

/// `POST /v1/members`: fetches the identity of the control node at `client_url` and adds it, initially as a learner.
pub(crate) async fn add(State(app): State<Arc<App>>, write: Write<AddMemberRequest>) -> HandlerResult {
    let revision = match recorded_revision(&app, write.key.as_ref()).await? {
        Some(revision) => revision,
        None => {
            let added = admit(&app, &write.caller, &write.body).await;
            record_if_rejected(&app, &write.caller, write.key.as_ref(), added).await?;
            record_key_after_change(&app, &write.caller, write.key).await?
        }
    };
    let body = &write.body;
    match members(&app).into_iter().find(|m| m.id == body.id) {
        Some(member) => response::ok(revision, &member),
        // This is a retry, and the member has been removed since.
        None => response::ok(
            revision,
            &json!({ "id": body.id, "client_url": body.client_url, "peer_url": body.peer_url }),
        ),
    }
}

async fn admit(app: &App, caller: &Caller, body: &AddMemberRequest) -> Result<(), HttpError> {
    if has_replaced(app, body).await {
        return Ok(());
    }
    admission::check_role(body)?;
    check_not_removed(app, &body.id)?;
    let replaced = body.replaces.as_ref().map(|name| raft_id(app, name)).transpose()?;
    let role = match replaced {
        Some(raft_id) => raft::Seat::InsteadOf(raft_id),
        None if body.learner_only => raft::Seat::Learner,
        None => raft::Seat::Voter,
    };
    let hello = hello_from(app, &body.client_url).await?;
    let newcomer = Newcomer {
        name: &hello.member.name,
        raft_id: hello.member.raft_id,
        cluster_id: hello.cluster_id.as_deref(),
    };
    newcomer.check(body, replaced, app.node.cluster_id().as_deref())?;
    app.node.check_newcomer(&hello)?;
    check_peer_url(app, &body.peer_url, newcomer.raft_id).await?;
    if newcomer.must_discover(body, &members(app)) {
        wait_for_discovery(app, body).await?;
    }
    let info = raft::MemberInfo {
        name: hello.member.name.clone(),
        raft_id: hello.member.raft_id,
        client_url: body.client_url.clone(),
        peer_url: body.peer_url.clone(),
        zone: hello.member.zone.clone(),
    };
    if !body.learner_only && app.node.refuses_to_vote(&info).await {
        let detail =
            format!("{} runs with --learner-only; to let it vote, first restart it without that", info.name);
        return Err(HttpError::new(ErrorCode::Conflict, detail));
    }
    record(app, caller, newcomer.changes(body, &members(app))).await;
    Ok(app.node.add_member(info, hello.command_version, role).await?)
}

/// Refuses a name whose certificates of an external CA are barred. The handshake would fail too, but as if the URL were wrong.
fn check_not_removed(app: &App, id: &NodeId) -> Result<(), HttpError> {
    let name = NodeKind::Control.qualified(id.as_str());
    if app.published().removed_names().all(|removed| removed != name) {
        return Ok(());
    }
    let detail = format!(
        "control node {id} was removed from the cluster: to accept its name again, run `ruvector-cluster security readmit \
         control {id}`"
    );
    Err(HttpError::new(ErrorCode::Conflict, detail))
}

/// Returns whether this request retries a completed replacement.
async fn has_replaced(app: &App, body: &AddMemberRequest) -> bool {
    let with_predecessor = |one: raft::Member| {
        let replaces = one.replaces;
        Some((member(one)?, replaces))
    };
    let members: Vec<_> = app.node.members().into_iter().filter_map(with_predecessor).collect();
    let Some(raft_id) = admission::completed_replacement(body, &members) else { return false };
    // A node that lost its disk returns with the same name and address, but a different Raft id.
    hello_from(app, &body.client_url).await.is_ok_and(|hello| hello.member.raft_id == raft_id)
}

/// Waits until the new node has discovered this cluster. Until then it accepts no log entries, and would be a member in name
/// only.
async fn wait_for_discovery(app: &App, body: &AddMemberRequest) -> Result<(), HttpError> {
    let deadline = Instant::now() + DISCOVERY_TIMEOUT;
    while hello_from(app, &body.client_url).await?.cluster_id.is_none() {
        if Instant::now() > deadline {
            return Err(HttpError::invalid(format!(
                "the control node {} has not discovered this cluster: start it with --seeds set to a member of this cluster, \
                 and it will join automatically",
                body.id
            )));
        }
        tokio::time::sleep(POLL_EVERY).await;
    }
    Ok(())
}

/// Checks that the new node listens on `peer_url`. An unreachable member would count as a failed voter.
async fn check_peer_url(app: &App, peer_url: &str, raft_id: u64) -> Result<(), HttpError> {
    let invalid = |why: String| HttpError::invalid(format!("`peer_url` {peer_url}: {why}"));
    let addr = address_of(peer_url).ok_or_else(|| invalid("expected http://host:port".to_owned()))?;
    check_host_port(&addr).map_err(invalid)?;
    let found = app
        .node
        .identify(peer_url, HELLO_TIMEOUT)
        .await
        .map_err(|error| invalid(format!("no control node responds there: {}", with_causes(&error))))?;
    if found.raft_id == raft_id {
        return Ok(());
    }
    Err(invalid(format!("a different control node, {}, listens at that URL", found.name)))
}

/// How long a membership change waits for its record to commit. This is many times the usual commit latency.
const RECORD_TIMEOUT: Duration = Duration::from_secs(2);
/// How long a joining node may take to discover this cluster. It tries several times a second.
const DISCOVERY_TIMEOUT: Duration = Duration::from_secs(3);
/// The polling interval while waiting for that discovery.
const POLL_EVERY: Duration = Duration::from_millis(100);

async fn hello_from(app: &App, client_url: &str) -> Result<raft::Greeting, HttpError> {
    let addr = address_of(client_url).ok_or_else(|| {
        HttpError::invalid(format!("`client_url` must have the form http://host:port, not {client_url:?}"))
    })?;
    check_host_port(&addr).map_err(|why| HttpError::invalid(format!("`client_url`: {why}")))?;
    let greeting = Peers::new(app).hello(&addr).await;
    greeting.map_err(|why| {
        HttpError::invalid(format!("cannot identify the control node at `client_url` {client_url}: {why}"))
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
pub(crate) async fn remove(
    State(app): State<Arc<App>>,
    Path(id): Path<String>,
    write: Write<NoBody>,
) -> HandlerResult {
    // Members have no ETag. The quorum check is the only precondition of a removal.
    if write.if_match.is_some() {
        return Err(HttpError::malformed("members have no ETag: omit `If-Match`"));
    }
    let name = node_id(&id)?;
    let revision = match recorded_revision(&app, write.key.as_ref()).await? {
        Some(revision) => revision,
        None => {
            record(
                &app,
                &write.caller,
                admission::changes_by_removal(&name, &members(&app), app.node.name()),
            )
            .await;
            let removed = remove_once(&app, &write.caller, &name, write.key.as_ref()).await;
            // Record the removal now, because a retried command looks for its event.
            record(&app, &write.caller, Vec::new()).await;
            record_if_rejected(&app, &write.caller, write.key.as_ref(), removed).await?;
            record_key_after_change(&app, &write.caller, write.key).await?
        }
    };
    response::ok(revision, &json!({ "members": members(&app) }))
}

/// Removes a member. With an idempotency key, first commits the member's Raft id. A retry after a leader failure then counts as
/// done if the name is gone or belongs to a different node.
async fn remove_once(
    app: &App,
    caller: &Caller,
    name: &NodeId,
    key: Option<&RequestKey>,
) -> Result<(), HttpError> {
    let found = raft_id(app, name);
    let Some(key) = key.filter(|_| !app.published().is_suspended()) else {
        return Ok(app.node.remove_member(found?).await?);
    };
    let marker = |raft_id| admission::removal_marker(key, raft_id);
    let Ok(raft_id) = found else {
        let is_marked = app.published().earlier_outcome(&marker(0)).is_some();
        return if is_marked { Ok(()) } else { found.map(drop) };
    };
    match app.propose_for(caller, Some(marker(raft_id)), Command::coordinate(Vec::new())).await {
        Ok(_) => Ok(app.node.remove_member(raft_id).await?),
        Err(error) if error.code == ErrorCode::Rejected(RejectionCode::KeyReused) => Ok(()),
        Err(error) => Err(error),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn address_of_accepts_only_plain_http_urls() {
        let address = |url| address_of(url).unwrap_or_default();
        assert_eq!(address("http://127.0.0.1:7001"), "127.0.0.1:7001");
        assert_eq!(address("HTTP://n4.example:7001/"), "n4.example:7001");
        assert_eq!(address("http://[::1]:7001"), "[::1]:7001");
        assert_eq!(address("http://n4.example"), "n4.example:80");
        for wrong in ["", "n4:7001", "https://n4:7001", "http://n4:7001/api", "http://u:p@n4:7001"] {
            assert_eq!(address_of(wrong), None, "{wrong}");
        }
    }
}
