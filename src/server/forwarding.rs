//! Receives the API requests that other control nodes forward to this one, and passes them to the HTTP router.

use std::sync::{Mutex, PoisonError};
use std::time::Duration;

use async_trait::async_trait;
use axum::Router;
use axum::response::IntoResponse;
use bytes::Bytes;
use ruvector_cluster_raft::AppHandler;
use tokio::runtime::Handle;
use tokio::sync::watch;

use super::FINISH_WAIT;
use crate::api::{self, HttpError, RateLimit};

/// The time that is set aside for a heartbeat on the consensus runtime. It takes about 100 us, so 500 per second get a twentieth of
/// a thread. Further ones wait on the clients' runtime, like those that arrive directly.
const COST_PER_HEARTBEAT: Duration = Duration::from_millis(2);
/// A burst of 100 heartbeats delays consensus by about 10 ms.
const HEARTBEAT_ALLOWANCE: Duration = Duration::from_millis(200);

/// Dispatches forwarded requests to the API while it is running.
pub(super) struct Forwarding {
    clients: Option<Handle>,
    router: Mutex<Option<Router>>,
    in_flight: watch::Sender<usize>,
    heartbeats: RateLimit,
}

impl Forwarding {
    pub(super) fn new(clients: Option<Handle>) -> Self {
        let heartbeats = RateLimit::new(HEARTBEAT_ALLOWANCE, Duration::ZERO);
        Self { clients, router: Mutex::default(), in_flight: watch::Sender::default(), heartbeats }
    }

    /// Returns whether the message runs on the consensus runtime, where a saturated client runtime can't delay it.
    fn is_served_here(&self, message: &Bytes) -> bool {
        api::is_urgent(message)
            && (!api::is_heartbeat(message) || self.heartbeats.try_charge(COST_PER_HEARTBEAT))
    }

    pub(super) fn set(&self, router: Option<Router>) {
        *self.router.lock().unwrap_or_else(PoisonError::into_inner) = router;
    }

    /// Waits for in-flight requests, then stops accepting new ones.
    pub(super) async fn finish(&self) {
        let mut in_flight = self.in_flight.subscribe();
        if tokio::time::timeout(FINISH_WAIT, in_flight.wait_for(|count| *count == 0)).await.is_err() {
            tracing::warn!("some forwarded requests did not finish in {} s", FINISH_WAIT.as_secs());
        }
        self.set(None);
    }
}

/// Counts a request as in flight until it completes or is dropped.
struct InFlight<'a>(&'a watch::Sender<usize>);

impl<'a> InFlight<'a> {
    fn begin(count: &'a watch::Sender<usize>) -> Self {
        count.send_modify(|count| *count += 1);
        Self(count)
    }
}

impl Drop for InFlight<'_> {
    fn drop(&mut self) {
        self.0.send_modify(|count| *count -= 1);
    }
}

#[async_trait]
impl AppHandler for Forwarding {
    async fn handle(&self, _from_raft_id: u64, body: Bytes) -> Bytes {
        let _counted = InFlight::begin(&self.in_flight);
        let router = self.router.lock().unwrap_or_else(PoisonError::into_inner).clone();
        // Without a router, return 421. The sender can safely retry with the next leader.
        let router = router.unwrap_or_else(|| {
            Router::new().fallback(async || HttpError::not_leading_any_more().into_response())
        });
        let runtime = if self.is_served_here(&body) { None } else { self.clients.as_ref() };
        let responding = api::answer_forwarded(router, body);
        match runtime {
            // An empty response tells the sender that the outcome is unknown.
            Some(clients) => clients.spawn(responding).await.unwrap_or_default(),
            None => responding.await,
        }
    }
}
