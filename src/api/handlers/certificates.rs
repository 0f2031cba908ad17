//! The endpoints from which the data nodes of a secure cluster get their certificates and the roster.

use std::sync::Arc;

use axum::extract::{Path, State};
use axum::response::Response;
use http::HeaderValue;
use ruvector_cluster_protocol::ids::{NodeId, Revision};
use ruvector_cluster_protocol::wire::security::{
    CertificateRequest, RosterResponse, SECURITY_VERSION, SecurityReport,
};
use ruvector_cluster_security::{CaPhase, Identity, MAX_ROOTS, NodeKind, Proof};
use serde_json::json;

use crate::api::app::App;
use crate::api::error::{ErrorCode, HttpError};
use crate::api::extract::{NoBody, Write};
use crate::api::handlers::resume::recovery;
use crate::api::parameters::node_id;
use crate::api::response::{self, HandlerResult};
use crate::engine::admission::security::{Credential, must_renew, needs_roster, plan_key};
use crate::engine::metadata::{Command, Metadata, SecurityChange};
use crate::security::{NO_KEY_PEM, no_key, roster_for_data_nodes};

/// Bounds the report that the leader retains for each data node. The largest legitimate report is about half this size.
const MAX_REPORT_BYTES: usize = 64 << 10;

/// `POST /v1/nodes/{id}/certificate`. Returns the certificate only after its key is committed.
pub(crate) async fn sign(
    State(app): State<Arc<App>>,
    Path(id): Path<String>,
    proof: Proof,
    write: Write<CertificateRequest>,
) -> HandlerResult {
    let node = node_id(&id)?;
    let (state, security) = app.read_secure().await?;
    // Update the roster, by which a finished move retires the directory.
    security.roster(&state);
    let Some(dir) = security.dir() else { return mark_embedded(&app, &state, node, &write).await };
    let credential = match write.caller.identity {
        Some(Identity::Node(_)) => Credential::NodeCertificate,
        _ => Credential::Other,
    };
    // Otherwise a leaked key could be traded for a certificate that no denial covers.
    if credential == Credential::NodeCertificate && proof.is_external {
        let detail = "a data node with a certificate of an external CA gets none of the built-in CA";
        return Err(HttpError::new(ErrorCode::Conflict, detail));
    }
    let issued = dir.authority.issue(NodeKind::Data, &id, &write.body.public_key_pem, security.now_ms());
    let issued = issued.map_err(|why| HttpError::invalid(format!("field `public_key_pem` {why}")))?;
    // Once a move has begun, no other node could call a newcomer that has only the built-in CA.
    if state.security().has_domain() && state.security().key_of(&node) != Some(&issued.key_sha256) {
        return mark_embedded(&app, &state, node, &write).await;
    }
    if let Some(command) = plan_key(&state, node, issued.key_sha256, credential)? {
        // No idempotency key: a retry is harmless, and a recorded outcome doesn't show which key is recorded now.
        app.propose_for(&write.caller, None, command).await?;
    }
    response::ok(app.published().revision(), &issued)
}

/// Serves [`sign`] with an external CA. No new key is signed, but an embedded data node still records [`NO_KEY_PEM`].
async fn mark_embedded(
    app: &App,
    state: &Metadata,
    node: NodeId,
    write: &Write<CertificateRequest>,
) -> HandlerResult {
    let is_control = matches!(write.caller.identity, Some(Identity::Control(_)));
    let key = match no_key() {
        Some(key) if is_control && write.body.public_key_pem == NO_KEY_PEM => key,
        Some(_) | None => {
            let detail = "the cluster has an external CA and signs no certificates: start the node with --trust, --ca-file, \
                          --cert-file and --key-file (see `ruvector-cluster security request --help`)";
            return Err(HttpError::new(ErrorCode::Conflict, detail));
        }
    };
    if let Some(command) = plan_key(state, node, key, Credential::Other)? {
        app.propose_for(&write.caller, None, command).await?;
    }
    let revision = app.published().revision();
    response::ok(revision, &json!({ "revision": revision }))
}

/// `POST /v1/nodes/{id}/roster`.
pub(crate) async fn roster(
    State(app): State<Arc<App>>,
    Path(id): Path<String>,
    proof: Proof,
    write: Write<SecurityReport>,
) -> HandlerResult {
    let (node, report) = (node_id(&id)?, write.body);
    if serde_json::to_vec(&report).is_ok_and(|json| json.len() > MAX_REPORT_BYTES) {
        return Err(HttpError::new(
            ErrorCode::TooLarge,
            format!("the security report is larger than {MAX_REPORT_BYTES} bytes"),
        ));
    }
    if report.external.as_ref().is_some_and(|external| external.roots.len() > MAX_ROOTS) {
        return Err(HttpError::invalid(format!("field `external.roots` has more than {MAX_ROOTS} roots")));
    }
    let (state, security) = app.read_secure().await?;
    if !state.security().is_secured(&node) {
        if proof.is_external {
            let detail = "the cluster still uses its built-in CA: run `ruvector-cluster security move`, or let this node join \
                          without --trust first";
            return Err(HttpError::new(ErrorCode::Conflict, detail));
        }
        return Err(HttpError::not_found(format_args!("key of {node}")));
    }
    let caller = write.caller.or_node(&node);
    recovery::observe_roster(&app, &caller, &state, Revision(report.roster_revision)).await?;
    // `sign` would refuse a node that calls with a certificate of an external CA.
    let renew = !proof.is_external
        && security
            .dir()
            .is_some_and(|dir| must_renew(&report, dir.authority.stage(), dir.authority.sha256()));
    let roster = needs_roster(&state, &report).then(|| roster_for_data_nodes(&state));
    let gossip_key = security.gossip_key_for(&state, &proof);
    security.observe_report(node, report);
    response::ok(state.revision(), &RosterResponse { roster, renew, gossip_key })
}

/// `POST /v1/nodes/{id}/rekey`.
pub(crate) async fn rekey(
    State(app): State<Arc<App>>,
    Path(id): Path<String>,
    write: Write<NoBody>,
) -> HandlerResult {
    let change = SecurityChange::ClearKey(node_id(&id)?);
    let (state, _) = app.read_secure().await?;
    if state.security().phase() == CaPhase::External {
        let detail = "the cluster has an external CA, so a node may change its key at any time: to refuse a leaked key, run \
                      `ruvector-cluster security deny CERT`";
        return Err(HttpError::new(ErrorCode::Conflict, detail));
    }
    let (revision, _) = app.propose_for(&write.caller, write.key, Command::Secure { change }).await?;
    response::ok(revision, &json!({ "revision": revision }))
}

/// Adds the roster and CA version to a heartbeat response. The version includes the term, since a new leader has no reports.
pub(crate) fn with_version(app: &App, mut response: Response) -> Response {
    if let Some(security) = app.security.as_ref() {
        let (revision, term) = (app.published().security().revision(), app.node.leadership().borrow().term);
        let stage = security.dir().map(|dir| dir.authority.stage()).unwrap_or_default();
        let version = HeaderValue::try_from(format!("{revision}/{stage}/{term}"));
        response.headers_mut().extend(version.ok().map(|version| (SECURITY_VERSION, version)));
    }
    response
}
