//! What data nodes need for security: a certificate, and the roster.

use std::sync::Arc;

use axum::extract::{Path, State};
use axum::response::Response;
use http::HeaderValue;
use ruvector_cluster_client::security::{Identity, NodeKind};
use ruvector_cluster_client::wire::security::{
    CertificateRequest, RosterResponse, SECURITY_VERSION, SecurityReport,
};
use serde_json::json;

use super::answer::{self, Answer};
use super::app::{App, caller};
use super::error::{ApiError, Code};
use super::extract::{NoBody, Write};
use super::parameters::node_id;
use crate::metadata::{Command, SecurityChange};
use crate::security::roster_of;

/// The leader keeps a report of each data node. The longest honest one has about half of this.
const MAX_REPORT_BYTES: usize = 64 << 10;

/// `POST /v1/nodes/{id}/certificate`. The certificate leaves the node only once its key is recorded.
pub(super) async fn sign(
    State(app): State<Arc<App>>,
    Path(id): Path<String>,
    write: Write<CertificateRequest>,
) -> Answer {
    let node = node_id(&id)?;
    let (state, security) = app.read_secure().await?;
    let issued =
        security.dir().authority.issue(NodeKind::Data, &id, &write.body.public_key_pem, security.now_ms());
    let issued = issued.map_err(|why| ApiError::invalid(format!("field `public_key_pem` {why}")))?;
    if state.security().key_of(&node) != Some(&issued.key_sha256) {
        // Or a stolen key could record itself again at the moment of its rekeying.
        if matches!(caller(), Some(Identity::Node(_))) {
            return Err(ApiError::new(
                Code::Conflict,
                "only the recorded key is renewed: another one needs a join token",
            ));
        }
        // Without the request's key: a repeat is harmless, and a remembered outcome says nothing of the record now.
        app.propose(None, Command::Secure { change: SecurityChange::RecordKey(node, issued.key_sha256) })
            .await?;
    }
    answer::ok(app.published().revision(), &issued)
}

/// `POST /v1/nodes/{id}/roster`.
pub(super) async fn roster(
    State(app): State<Arc<App>>,
    Path(id): Path<String>,
    write: Write<SecurityReport>,
) -> Answer {
    let (node, report) = (node_id(&id)?, write.body);
    if serde_json::to_vec(&report).is_ok_and(|json| json.len() > MAX_REPORT_BYTES) {
        return Err(ApiError::new(Code::TooLarge, format!("a report has at most {MAX_REPORT_BYTES} bytes")));
    }
    let (state, security) = app.read_secure().await?;
    state.security().key_of(&node).ok_or_else(|| ApiError::not_found(format_args!("key of {node}")))?;
    let authority = &security.dir().authority;
    let is_other_ca = report.stage == authority.stage() && report.ca_sha256 != authority.sha256();
    let renew = report.stage < authority.stage() || is_other_ca;
    let roster = (report.roster_revision != state.security().revision().0).then(|| roster_of(&state));
    security.observe_report(node, report);
    answer::ok(state.revision(), &RosterResponse { roster, renew })
}

/// `POST /v1/nodes/{id}/rekey`.
pub(super) async fn rekey(
    State(app): State<Arc<App>>,
    Path(id): Path<String>,
    write: Write<NoBody>,
) -> Answer {
    let change = SecurityChange::ClearKey(node_id(&id)?);
    app.read_secure().await?;
    let (revision, _) = app.propose(write.key, Command::Secure { change }).await?;
    answer::ok(revision, &json!({ "revision": revision }))
}

/// Adds the version of roster and CA to the answer to a heartbeat. It has the term too, since a new leader has no reports.
pub(super) fn with_version(app: &App, mut response: Response) -> Response {
    if let Some(security) = app.security.get() {
        let (revision, term) = (app.published().security().revision(), app.node.leadership().borrow().term);
        let version =
            HeaderValue::try_from(format!("{revision}/{}/{term}", security.dir().authority.stage()));
        response.headers_mut().extend(version.ok().map(|version| (SECURITY_VERSION, version)));
    }
    response
}
