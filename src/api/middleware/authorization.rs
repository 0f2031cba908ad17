//! Checks that the caller has the permission that the route requires. The check runs before the body is read, and before the
//! request is forwarded.
//!
//! Invariants:
//! - A follower forwards the caller's credentials as a [`Proof`], and the leader authorizes the request again against its own
//!   state.
//! - Before this node rejects a token or a data node's TLS key as unknown, it catches up with the leader, because the token or
//!   key may have just been created.
//! - A permission may be revoked while a request waits. So a read is authorized again when its response is ready. A long poll or
//!   a stream is also authorized again while it is open.
//! - A certificate of an external CA may live for minutes, and its connection may outlast a renewal. So it is verified only when a
//!   request arrives, and a request in flight fails only if the certificate is barred. A stream also ends at the expiry.
//! - A write is authorized again once its body has arrived and a leader is known. After that check, the write completes even if
//!   the caller loses the permission.
//! - The routes for tokens, keys and security settings are protected even while access control is not yet enforced for the other
//!   routes. Otherwise anybody could create a token, and use it after an operator has turned enforcement on.
//! - A caller outside the node's audience is treated as if security were enforced. A node without security serves it nothing.

use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use axum::body::Body;
use axum::response::Response;
use futures::StreamExt;
use http::request::Parts;
use http::{StatusCode, header};
use ruvector_cluster_protocol::ids::NodeId;
use ruvector_cluster_security::unstable::RequestTrace;
use ruvector_cluster_security::{CallerAddress, Denied, Gate, Identity, Need, Peer, Proof};

use super::limited_token::LimitedToken;
use crate::api::app::App;
use crate::api::error::{ErrorCode, HttpError};
use crate::api::extract::Incoming;
use crate::api::route::Route;
use crate::security::{Security, enforcement, placeholder_flags};

/// How often an open stream is checked for token expiry.
const RECHECK_EVERY: Duration = Duration::from_secs(1);

/// Rejects all requests except liveness probes if this node's security files are missing or outdated.
pub(super) fn check_security_dir(app: &App, route: &Route) -> Result<(), HttpError> {
    let checked = enforcement::check(app.security.as_ref().map(Arc::as_ref), &app.state.borrow());
    match checked {
        Err(why) if route.path != "/livez" => {
            Err(HttpError::new(ErrorCode::Unready, format!("this control node rejects all requests: {why}")))
        }
        Ok(()) | Err(_) => Ok(()),
    }
}

/// Returns the gate and the caller's address, if the gate doesn't admit it. Only a request from the listener has that address: a
/// follower has already judged the requests that it forwards.
pub(super) fn outsider<'a>(app: &'a App, parts: &Parts) -> Option<(&'a Gate, IpAddr)> {
    let gate = &app.setup.gate;
    let caller = parts.extensions.get::<CallerAddress>()?.0;
    if gate.admits(caller) { None } else { Some((gate, caller)) }
}

/// Rejects a caller outside the audience of a node without security.
pub(super) fn check_audience(app: &App, parts: &Parts) -> Result<(), HttpError> {
    match outsider(app, parts) {
        Some((gate, caller)) if app.security.as_ref().is_none() => {
            gate.check(caller).map_err(|denied| HttpError::from(&denied))
        }
        Some(_) | None => Ok(()),
    }
}

/// Returns whether the caller must authenticate, and has neither a valid token nor a certificate of the cluster's CA.
pub(super) fn is_anonymous(app: &App, parts: &Parts) -> bool {
    app.security.as_ref().is_some_and(|security| {
        let (roster, proof) =
            (security.roster(&app.published()), Peer::proof(&parts.headers, &parts.extensions));
        (roster.enforced || outsider(app, parts).is_some())
            && !matches!(proof.certificate, Some(Ok(_)))
            && roster.identify(&proof, security.now_ms()).is_err()
    })
}

/// A request's credentials and what they must permit.
pub(super) struct Authorization {
    app: Arc<App>,
    security: Arc<Security>,
    route: &'static Route,
    proof: Proof,
    /// The connection, whose certificate may become invalid during the request.
    peer: Option<Peer>,
    /// The data node named in the path, if the route's requirement depends on it.
    node: Option<String>,
    is_forwarded: bool,
    /// Whether the caller must authenticate even while security is not enforced.
    is_outsider: bool,
    /// Whether the response has begun as a stream, which nothing else bounds.
    is_streaming: bool,
}

impl Authorization {
    /// Returns `None` if the request needs no authorization.
    pub(super) fn of(route: &'static Route, request: &Incoming<'_>) -> Option<Self> {
        let security = request.app.security.as_ref()?;
        let parts = request.parts;
        if route.need == Need::Anyone || (route.path == "/metrics" && security.has_open_metrics()) {
            return None;
        }
        let node = match route.need {
            Need::OwnNode | Need::Joiner => request.path_id().ok().flatten(),
            _ => None,
        };
        Some(Self {
            app: Arc::clone(request.app),
            security: Arc::clone(security),
            route,
            proof: Peer::proof(&parts.headers, &parts.extensions),
            peer: parts.extensions.get().cloned(),
            node,
            is_forwarded: request.is_forwarded(),
            is_outsider: outsider(request.app, parts).is_some(),
            is_streaming: false,
        })
    }

    /// Authorizes the request when it arrives. Returns `None` for a caller who is admitted only because security is not enforced.
    pub(super) async fn admit(&self, path: &str) -> Result<Option<Identity>, HttpError> {
        let mut verdict = self.check();
        if verdict.as_ref().is_err_and(Denied::may_be_outdated) && self.is_enforced() {
            Box::pin(self.catch_up()).await?;
            verdict = self.check();
        }
        let caller = self.enforce(verdict).map_err(|denied| self.error(&denied))?;
        if let (Some(who), Need::Manager | Need::Admin | Need::Joiner, false) =
            (&caller, self.route.need, self.is_forwarded)
        {
            let address = self.proof.address.map(tracing::field::display);
            let request_id = RequestTrace::current().map(tracing::field::display);
            tracing::info!(target: "audit", request_id, %who, address, method = self.route.method, path, "allowed");
        }
        Ok(caller)
    }

    /// Fails if the caller of a write has lost its permission since it was admitted.
    pub(super) fn recheck_write(&self) -> Result<(), HttpError> {
        self.recheck().map_err(|denied| HttpError::from(&denied))
    }

    /// Runs a read, and aborts it or ends its stream when the caller loses its permission.
    pub(super) async fn guard_read(
        mut self,
        read: impl Future<Output = Result<Response, HttpError>>,
    ) -> Result<Response, HttpError> {
        let limited = LimitedToken::of(&self.app, &self.security, &self.proof, self.route.path);
        let result = tokio::select! {
            biased;
            result = read => result,
            denied = self.until_denied() => return Err(self.error(&denied)),
        };
        // A linearizable read may have caught up with a revocation.
        self.recheck().map_err(|denied| self.error(&denied))?;
        let response = match limited {
            Some(token) => token.filter(result?).await?,
            None => result?,
        };
        if response.headers().get(header::CONTENT_TYPE).is_none_or(|kind| kind != "text/event-stream") {
            return Ok(response);
        }
        self.is_streaming = true;
        let denied = async move { self.until_denied().await };
        Ok(response.map(|body| Body::from_stream(body.into_data_stream().take_until(denied))))
    }

    /// Returns the error for a denied request. In a restored cluster, adds the remedy for a token, or records a data node for the
    /// resume.
    fn error(&self, denied: &Denied) -> HttpError {
        let (state, mut error) = (self.app.published(), HttpError::from(denied));
        if self.is_outsider && !self.proof.is_tls && !self.security.credentials().roster().enforced {
            error.detail += ". Security is not enforced, but only a control node with --insecure-listen serves callers beyond \
                loopback without it";
        }
        // A node that the backup bars may have been readmitted since.
        let is_barred = self.proof.is_external
            && self.proof.token.is_none()
            && denied.status() == StatusCode::UNAUTHORIZED;
        if state.restored().is_none() || !(denied.may_be_outdated() || is_barred) {
            return error;
        }
        if self.proof.token.is_some() {
            error.detail += &format!(
                ". The cluster was restored from a backup, which invalidates admin, manager and operator tokens, and all \
                 tokens created after the backup. Create a new one with `ruvector-cluster tokens create NAME --role ROLE {}`, \
                 using the paths of a control node",
                placeholder_flags(state.security().trust())
            );
        } else if let Some(Ok(Identity::Node(name))) = &self.proof.certificate
            && let Ok(node) = NodeId::new(name)
        {
            self.app.arrivals.observe_rejection(node, state.revision());
        }
        error
    }

    fn check(&self) -> Result<Identity, Denied> {
        let roster = self.security.roster(&self.app.published());
        let verifies_again =
            self.proof.certificate.is_some() && (self.is_streaming || !self.proof.is_external);
        let renewed = match &self.peer {
            Some(peer) if verifies_again => Some(peer.proof_with(self.proof.token)),
            Some(_) | None => None,
        };
        // A control node has no collection's data, so a scope denies nothing. `LimitedToken` hides the ids in diagnoses.
        roster.judge_in(
            None,
            renewed.as_ref().unwrap_or(&self.proof),
            self.route.need,
            self.node.as_deref(),
            self.security.now_ms(),
        )
    }

    fn recheck(&self) -> Result<(), Denied> {
        match self.check() {
            Err(denied) if self.is_enforced() => self.enforce(Err(denied)).map(drop),
            Ok(_) | Err(_) => Ok(()),
        }
    }

    async fn catch_up(&self) -> Result<(), HttpError> {
        // No token can be checked yet. The seeds are named only to a caller with a certificate, who needs no catching up.
        if self.app.published().founded().is_none() && self.app.node.cluster_id().is_none() {
            let detail = format!(
                "the cluster awaits its bootstrap, and can't check tokens until then. Check that all control nodes in --seeds \
                 run and reach each other. `status {}` names the missing ones",
                placeholder_flags(Some(&self.security.first_tokens().trust))
            );
            return Err(HttpError::new(ErrorCode::Unready, detail));
        }
        let _permit = self.app.limits.unknown_caller()?;
        self.app.read_secure().await.map(drop)
    }

    fn is_enforced(&self) -> bool {
        self.security.credentials().roster().enforced || self.is_outsider || self.route.is_security_route()
    }

    /// Audits a denial. Returns it as an error only if it is enforced.
    fn enforce(&self, verdict: Result<Identity, Denied>) -> Result<Option<Identity>, Denied> {
        let Err(denied) = verdict else { return verdict.map(Some) };
        let (audit, request) =
            (self.security.credentials().audit(), format!("{} {}", self.route.method, self.route.path));
        if self.is_enforced() {
            audit.refused(&self.proof, &request, &denied);
            return Err(denied);
        }
        // For a forwarded request, the follower has audited it already, or is itself listed as having no security.
        if !self.is_forwarded {
            audit.tolerated(&self.proof, &request, &denied);
        }
        Ok(None)
    }

    async fn until_denied(&self) -> Denied {
        loop {
            tokio::time::timeout(RECHECK_EVERY, self.security.credentials().changed())
                .await
                .unwrap_or_default();
            match self.check() {
                // Not audited: a rotation also ends the streams of legitimate callers. Others are audited when they reconnect.
                Err(denied) if self.is_enforced() => return denied,
                verdict => drop(self.enforce(verdict)),
            }
        }
    }
}
