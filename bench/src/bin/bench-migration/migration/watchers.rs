//! Measures the time from a commit until many watching clients have the new map. Each has its own connections and map.
//!
//! All watchers run in this process, so the measurement includes the time to read their streams on this machine. A watcher that
//! has the map before the write is acknowledged counts as 0 from the acknowledgement.

use std::time::Duration;

use anyhow::{Context, Result, bail};
use reqwest::Method;
use ruvector_cluster_bench::figures::Spread;
use ruvector_cluster_protocol::control::{Call, ControlClient, ControlOptions};
use ruvector_cluster_protocol::ids::{NodeId, Revision};
use ruvector_cluster_protocol::router::Router;
use ruvector_cluster_protocol::wire::{Node, PatchNodeRequest};
use tokio::sync::mpsc;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

pub(crate) const WATCHERS: usize = 1_000;
/// Number of watchers started at once.
const STARTING: usize = 50;
/// Number of sequential changes.
const CHANGES: usize = 15;
/// The delay between two changes. Control nodes would merge more frequent ones for so many routers.
const PAUSE: Duration = Duration::from_secs(1);
/// Timeout for a watcher's first map, and for a change to reach all watchers.
const TIMEOUT: Duration = Duration::from_secs(30);

/// Latencies in milliseconds, over all watchers and changes.
pub(crate) struct Watched {
    /// From the sending of the write.
    pub(crate) from_sending: Spread,
    /// From its acknowledgement.
    pub(crate) from_acknowledgement: Spread,
}

/// Starts the watchers on `coordinators`, and changes the labels of `node` repeatedly.
pub(crate) async fn measure(
    control: &ControlClient,
    coordinators: Vec<String>,
    node: &NodeId,
) -> Result<Watched> {
    let shutdown = CancellationToken::new();
    let _ended = shutdown.clone().drop_guard();
    let (sender, mut arrivals) = mpsc::unbounded_channel();
    for first in (0..WATCHERS).step_by(STARTING) {
        let mut routers = Vec::new();
        for _ in first..WATCHERS.min(first + STARTING) {
            let own = ControlClient::new(ControlOptions::new(coordinators.clone()))?;
            routers.push(Router::start(own, shutdown.clone()));
        }
        for router in routers {
            if !router.newer_than(None, TIMEOUT.as_millis() as u64).await {
                bail!("a watcher has no map: {:?}", router.freshness());
            }
            tokio::spawn(report(router, sender.clone()));
        }
    }
    let (mut from_sending, mut from_acknowledgement) = (Vec::new(), Vec::new());
    for change in 0..CHANGES {
        tokio::time::sleep(PAUSE).await;
        while arrivals.try_recv().is_ok() {}
        let labels = [("watchers-turn".to_owned(), change.to_string())].into();
        let body = PatchNodeRequest { labels: Some(labels), ..PatchNodeRequest::default() };
        let call = Call::write(Method::PATCH, format!("/v1/nodes/{node}"), &body)?;
        let sent = Instant::now();
        let revision = control.send::<Node>(&call).await?.body.revision;
        let acknowledged = Instant::now();
        let ms = |at: Instant, from: Instant| at.saturating_duration_since(from).as_secs_f64() * 1e3;
        let mut left = WATCHERS;
        while left > 0 {
            let seen = tokio::time::timeout(TIMEOUT, arrivals.recv()).await;
            let seen = seen.with_context(|| format!("{left} watchers did not see revision {revision}"))?;
            let (before, now, at) = seen.context("all watchers have stopped")?;
            // Each watcher crosses the revision exactly once.
            if before < revision && now >= revision {
                from_sending.push(ms(at, sent));
                from_acknowledgement.push(ms(at, acknowledged));
                left -= 1;
            }
        }
    }
    Ok(Watched {
        from_sending: Spread::of(from_sending),
        from_acknowledgement: Spread::of(from_acknowledgement),
    })
}

/// Reports the previous revision, the new revision and the arrival time of each new map.
async fn report(router: Router, sender: mpsc::UnboundedSender<(Revision, Revision, Instant)>) {
    let mut versions = router.cache().subscribe();
    let mut before = versions.borrow_and_update().map_or(Revision(0), |version| version.revision);
    while versions.changed().await.is_ok() {
        let at = Instant::now();
        let now = versions.borrow_and_update().map_or(Revision(0), |version| version.revision);
        if sender.send((before, now, at)).is_err() {
            return;
        }
        before = now;
    }
}
