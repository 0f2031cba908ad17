//! The authorization layer. Checks each request against its route's requirement before the body is read or the request is
//! forwarded.
//!
//! Invariants:
//! - A follower forwards the caller's [`Proof`], and the leader authorizes it again against its own state.
//! - An unknown token or key is rejected only after this node has caught up with the leader.
//! - A read is authorized again when its response is ready, and while it waits or streams.
//! - A write is authorized again once its body has arrived and a leader is known. After that it is never aborted.
//! - The security routes are protected even before enforcement begins. Otherwise anybody could create a token for later use.

use std::sync::Arc;
use std::time::Duration;

use axum::RequestExt;
use axum::body::Body;
use axum::extract::{Path, State};
use axum::middleware::Next;
use axum::response::{IntoResponse, Response};
use futures::StreamExt;
use http::request::Parts;
use http::{Request, header};
use ruvector_cluster_security::{Denied, Identity, Need, Peer, Proof};

use super::app::{App, CALLER};
use super::error::{ApiError, Code, LaterError};
use super::forward::Forwarded;
use super::observe::request_id;
use super::resume::recovery::Shown;
use super::route::{AnsweredBy, Route};
use crate::security::{Security, enforcement};

/// How often an open stream is checked for token expiry.
const RECHECK_EVERY: Duration = Duration::from_secs(1);

/// One request and its caller.
struct Case {
    app: Arc<App>,
    security: Arc<Security>,
    route: &'static Route,
    proof: Proof,
    /// The connection, whose certificate may become invalid during the request.
    peer: Option<Peer>,
    /// The data node named in the path, if the route's requirement depends on it.
    node: Option<String>,
    is_forwarded: bool,
}

/// Authorizes a request and runs the inner layers.
pub(super) async fn guard(
    State((app, route)): State<(Arc<App>, &'static Route)>,
    mut request: Request<Body>,
    next: Next,
) -> Response {
    let security = app.security.get().cloned();
    if let Err(why) = enforcement::check(security.as_deref(), &app.published())
        && route.path != "/livez"
    {
        return ApiError::new(Code::Unready, format!("this control node answers nobody, since {why}"))
            .into_response();
    }
    let Some(security) = security else { return next.run(request).await };
    if route.need == Need::Anyone || (route.path == "/metrics" && security.has_open_metrics()) {
        return next.run(request).await;
    }
    let node = match route.need {
        Need::OwnNode | Need::Joiner => request.extract_parts().await.ok().map(|Path(id)| id),
        _ => None,
    };
    let extensions = request.extensions();
    let (peer, is_forwarded) = (extensions.get().cloned(), extensions.get::<Forwarded>().is_some());
    let proof = Peer::proof(request.headers(), extensions);
    let id = request_id(request.headers());
    let (refusing, shown) = (app.clone(), Shown::of(&proof));
    let served = Case { app, security, route, proof, peer, node, is_forwarded }.serve(request, next).await;
    served.unwrap_or_else(|denied| shown.refuse(&refusing, &denied).response(&id))
}

/// Returns an error response if the caller of a write has lost its permission since the first check.
pub(super) fn refusal_by_now(request: &Parts) -> Option<Response> {
    let denied = request.extensions.get::<Arc<Case>>()?.judge_again().err()?;
    Some(LaterError::denied(&denied).response(&request_id(&request.headers)))
}

impl Case {
    async fn serve(self, mut request: Request<Body>, next: Next) -> Result<Response, Denied> {
        let mut verdict = self.judge();
        if verdict.as_ref().is_err_and(Denied::may_be_outdated) && self.is_applied() {
            if let Err(error) = self.catch_up().await {
                return Ok(error.into_response());
            }
            verdict = self.judge();
        }
        let caller = self.apply(verdict)?;
        if let (Some(who), Need::Admin | Need::Joiner, false) = (&caller, self.route.need, self.is_forwarded)
        {
            let address = self.proof.address.map(tracing::field::display);
            tracing::info!(target: "audit", %who, address, method = self.route.method, path = request.uri().path(), "allowed");
        }
        let is_read = self.route.answered_by == AnsweredBy::Any || self.route.method == "GET";
        request.extensions_mut().insert(self.proof.clone());
        if !is_read {
            request.extensions_mut().insert(Arc::new(self));
            return Ok(CALLER.scope(caller, next.run(request)).await);
        }
        let response = tokio::select! {
            biased;
            response = CALLER.scope(caller, next.run(request)) => response,
            denied = self.until_refused() => return Err(denied),
        };
        // A linearizable read may have caught up with a revocation.
        self.judge_again()?;
        if response.headers().get(header::CONTENT_TYPE).is_none_or(|kind| kind != "text/event-stream") {
            return Ok(response);
        }
        let refused = async move { self.until_refused().await };
        Ok(response.map(|body| Body::from_stream(body.into_data_stream().take_until(refused))))
    }

    fn judge(&self) -> Result<Identity, Denied> {
        let roster = self.security.roster(&self.app.published());
        let renewed = self.peer.as_ref().filter(|_| self.proof.certificate.is_some());
        let renewed = renewed.map(|peer| peer.proof_with(self.proof.token));
        roster.judge(
            renewed.as_ref().unwrap_or(&self.proof),
            self.route.need,
            self.node.as_deref(),
            self.security.now_ms(),
        )
    }

    fn judge_again(&self) -> Result<(), Denied> {
        match self.judge() {
            Err(denied) if self.is_applied() => self.apply(Err(denied)).map(drop),
            Ok(_) | Err(_) => Ok(()),
        }
    }

    async fn catch_up(&self) -> Result<(), ApiError> {
        let _place = self.app.limits.unknown_caller()?;
        self.app.read_secure().await.map(drop)
    }

    fn is_applied(&self) -> bool {
        self.security.credentials().roster().enforced || self.route.is_of_security()
    }

    /// Audits a denial. Returns it as an error only if it is enforced.
    fn apply(&self, verdict: Result<Identity, Denied>) -> Result<Option<Identity>, Denied> {
        let Err(denied) = verdict else { return verdict.map(Some) };
        let (audit, request) =
            (self.security.credentials().audit(), format!("{} {}", self.route.method, self.route.path));
        if self.is_applied() {
            audit.refused(&self.proof, &request, &denied);
            return Err(denied);
        }
        // For a forwarded request, the follower has audited it already, or is itself listed as having no security.
        if !self.is_forwarded {
            audit.tolerated(&self.proof, &request, &denied);
        }
        Ok(None)
    }

    async fn until_refused(&self) -> Denied {
        loop {
            tokio::time::timeout(RECHECK_EVERY, self.security.credentials().changed())
                .await
                .unwrap_or_default();
            match self.judge() {
                // Not audited: a rotation also ends the streams of legitimate callers. Others are audited when they reconnect.
                Err(denied) if self.is_applied() => return denied,
                verdict => drop(self.apply(verdict)),
            }
        }
    }
}
