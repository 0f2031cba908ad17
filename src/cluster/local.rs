//! Carries an embedded `Cluster`'s requests to the control nodes. A request for the control node in this process is a direct
//! call. A request for any other control node uses HTTP.

use std::sync::{Arc, Mutex, PoisonError};

use async_trait::async_trait;
use axum::Router;
use bytes::Bytes;
use futures::StreamExt;
use ruvector_cluster_protocol::control::{Body, Exchange, ExchangeError, Http};
use ruvector_cluster_security::Proof;
use tokio_util::sync::CancellationToken;
use tower::ServiceExt;

use crate::server::Running;

/// Passes requests for `own` directly to the router.
pub(super) struct LocalFirst {
    /// The local control node's `host:port`.
    pub(super) own: String,
    pub(super) router: LocalRouter,
    /// In a secure cluster, the proof that a request comes from within the process.
    pub(super) proof: Option<Proof>,
    pub(super) others: Http,
}

/// The local control node's router while it serves. It is cleared afterwards, so that a leftover client doesn't keep files open.
#[derive(Clone)]
pub(super) struct LocalRouter {
    router: Arc<Mutex<Option<Router>>>,
    /// Cancelled when the node stops serving.
    ending: CancellationToken,
}

impl LocalRouter {
    pub(super) fn of(running: &Running) -> Self {
        let router = Arc::new(Mutex::new(Some(running.router.clone())));
        Self { router, ending: running.ending() }
    }

    fn get(&self) -> Option<Router> {
        let router = self.router.lock().unwrap_or_else(PoisonError::into_inner).clone();
        router.filter(|_| !self.ending.is_cancelled())
    }

    /// Returns a guard that clears the router when dropped.
    pub(super) fn until_dropped(&self) -> RouterGuard {
        RouterGuard(self.clone())
    }
}

/// A guard that clears the router when dropped.
pub(super) struct RouterGuard(LocalRouter);

impl Drop for RouterGuard {
    fn drop(&mut self) {
        *self.0.router.lock().unwrap_or_else(PoisonError::into_inner) = None;
    }
}

#[async_trait]
impl Exchange for LocalFirst {
    fn is_tls(&self) -> bool {
        self.others.is_tls()
    }

    async fn exchange(
        &self,
        mut request: http::Request<Bytes>,
    ) -> Result<http::Response<Body>, ExchangeError> {
        if request.uri().authority().is_none_or(|authority| authority.as_str() != self.own) {
            return self.others.exchange(request).await;
        }
        let ended = || ExchangeError("this process's control node is no longer running".to_owned());
        let router = self.router.get().ok_or_else(ended)?;
        if let Some(proof) = &self.proof {
            request.extensions_mut().insert(proof.clone());
        }
        let result = router.oneshot(request.map(axum::body::Body::from)).await;
        let (parts, body) = match result {
            Ok(response) => response.into_parts(),
            Err(never) => match never {},
        };
        let chunks = body.into_data_stream();
        let body: Body = chunks.map(|chunk| chunk.map_err(|error| ExchangeError(error.to_string()))).boxed();
        Ok(http::Response::from_parts(parts, body))
    }
}
