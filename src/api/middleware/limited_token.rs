//! Filters the responses to a token that is limited to some collections. [`Redaction`] decides what is hidden.

use std::sync::Arc;

use axum::body::Body;
use axum::response::Response;
use bytes::Bytes;
use futures::TryStreamExt;
use http::header;
use ruvector_cluster_security::{Need, Proof};
use serde_json::Value;

use crate::api::app::App;
use crate::api::error::{ErrorCode, HttpError};
use crate::engine::health::redaction::{Redaction, Rendered, may_have_data};
use crate::security::Security;

/// These responses have no diagnoses, and are frequent, large or gzipped.
const UNFILTERED: [&str; 3] = ["/v1/map", "/v1/map/changes", "/v1/route"];

pub(super) struct LimitedToken {
    app: Arc<App>,
    security: Arc<Security>,
    proof: Proof,
}

impl LimitedToken {
    /// Returns `None` if this caller's responses from `path` need no filter.
    pub(super) fn of(app: &Arc<App>, security: &Arc<Security>, proof: &Proof, path: &str) -> Option<Self> {
        let token = proof.token.filter(|_| !UNFILTERED.contains(&path))?;
        let is_limited =
            security.roster(&app.published()).scoped_tokens.iter().any(|one| one.token.sha256 == token);
        is_limited.then(|| Self {
            app: Arc::clone(app),
            security: Arc::clone(security),
            proof: proof.clone(),
        })
    }

    pub(super) async fn filter(self, response: Response) -> Result<Response, HttpError> {
        let (mut head, body) = response.into_parts();
        let has_type = |kind: &str| head.headers.get(header::CONTENT_TYPE).is_some_and(|own| own == kind);
        let body = if has_type("text/event-stream") {
            Body::from_stream(
                body.into_data_stream().map_ok(move |chunk| self.filter_event(&chunk).unwrap_or(chunk)),
            )
        } else if has_type("application/json") {
            // The body is in memory already.
            let read = axum::body::to_bytes(body, usize::MAX).await;
            let bytes = read.map_err(|error| HttpError::new(ErrorCode::Internal, error.to_string()))?;
            let filtered =
                str::from_utf8(&bytes).ok().and_then(|json| self.filter_json(json, head.extensions.get()));
            Body::from(filtered.map_or(bytes, Bytes::from))
        } else {
            body
        };
        head.headers.remove(header::CONTENT_LENGTH);
        Ok(Response::from_parts(head, body))
    }

    /// A watch sends each change as one chunk. Returns `None` if the chunk needs no change.
    fn filter_event(&self, chunk: &[u8]) -> Option<Bytes> {
        let (id, json) =
            str::from_utf8(chunk.strip_prefix(b"event: change\n")?).ok()?.split_once("data: ")?;
        Some(format!("event: change\n{id}data: {}\n\n", self.filter_json(json, None)?).into())
    }

    /// Returns `None` if the JSON needs no change. JSON that can't be parsed becomes `null`.
    fn filter_json(&self, json: &str, rendered: Option<&Rendered>) -> Option<String> {
        if rendered.is_none() && !may_have_data(json) {
            return None;
        }
        let (state, now_ms) = (self.app.published(), self.security.now_ms());
        let roster = self.security.roster(&state);
        let may_read =
            |name: &str| roster.judge_in(Some(name), &self.proof, Need::Reader, None, now_ms).is_ok();
        let mut value: Value = serde_json::from_str(json).unwrap_or_default();
        let redaction = Redaction::new(&state, may_read);
        redaction.apply(&mut value);
        if let Some(rendered) = rendered {
            redaction.render(&mut value, rendered);
        }
        Some(value.to_string())
    }
}
