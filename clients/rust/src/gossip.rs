//! Gossip: control nodes and data nodes find each other from any one address, and notice which nodes are alive.
//!
//! Twice a second each node sends its own data and what it knows of others to some other nodes, over UDP. All nodes learn a
//! change within seconds (scuttlebutt reconciliation and phi accrual failure detection, by chitchat). [`Gossip`] runs that, and
//! publishes a [`Sighting`] of the nodes that seem to be alive. docs/gossip.md describes its uses and its trust model.
//!
//! Invariants: nothing here decides about ownership, since a sighting is only a hint. It is empty while gossip does not run. The
//! memory for members is bounded, and no datagram can end the process (`datagram.rs`).
//! Caveats: datagrams are authenticated only in a secure cluster. A node that restarts begins a new generation by the time of day. The old one counts as
//! alive until its silence is noticed, which takes some seconds.

mod datagram;
mod finding;
mod reach;
mod running;
mod sighting;
mod socket;
#[cfg(test)]
mod tests;

use std::net::SocketAddr;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use ruvector_cluster_security::Credentials;
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;

use crate::control::Backoff;

pub use finding::find_control_nodes;
pub use reach::Reach;
pub use sighting::{ControlSeen, DataSeen, Me, Sighting, host_port_of};

/// The default distance between the ports of a control node's client listener and its peer listener, where it gossips.
const PEER_PORT_OFFSET: u16 = 1_000;
/// Most addresses in a suggestion.
const MAX_SUGGESTED: usize = 64;

/// The configuration of a node's gossip.
#[derive(Clone, Debug)]
pub struct GossipConfig {
    /// The node itself.
    pub me: Me,
    /// The UDP address to listen at.
    pub listen: SocketAddr,
    /// The `host:port` at which others reach it. A name is resolved again each minute.
    pub advertise: String,
    /// `host:port` of other nodes to begin with. Names are resolved again each minute.
    pub seeds: Vec<String>,
    /// The addresses that it may send to.
    pub reach: Reach,
}

impl GossipConfig {
    /// The seeds for nodes at `addrs` (`host:port`, or base URLs). Each address gives two: itself, since data nodes gossip at the
    /// port of their server, and the one 1,000 ports above, since control nodes gossip at their peer listener. A datagram to a
    /// closed port does no harm.
    pub fn seeds_of<'a>(addrs: impl IntoIterator<Item = &'a str>) -> Vec<String> {
        let mut seeds = Vec::new();
        for addr in addrs.into_iter().filter_map(host_port_of) {
            let peers = addr.rsplit_once(':').and_then(|(host, port)| {
                let port = port.parse::<u16>().ok()?.checked_add(PEER_PORT_OFFSET)?;
                Some(format!("{host}:{port}"))
            });
            for seed in [Some(addr.to_owned()), peers].into_iter().flatten() {
                if !seeds.contains(&seed) {
                    seeds.push(seed);
                }
            }
        }
        seeds
    }
}

/// Running gossip. It ends when the last clone is dropped, or by [`Gossip::stop`].
#[derive(Clone, Debug)]
pub struct Gossip {
    inner: Arc<Inner>,
}

#[derive(Debug)]
struct Inner {
    shared: Arc<Shared>,
    seen: watch::Receiver<Arc<Sighting>>,
    stop: CancellationToken,
}

/// State that the task and the handles share.
#[derive(Debug)]
struct Shared {
    cluster_id: watch::Sender<Option<String>>,
    suggested: Mutex<Vec<String>>,
    credentials: Option<Credentials>,
}

impl Drop for Inner {
    fn drop(&mut self) {
        self.stop.cancel();
    }
}

impl Gossip {
    /// Starts gossip in the background. Must be called within a tokio runtime. If the port can't be opened, that is logged and
    /// retried, since no node depends on gossip.
    pub fn start(config: GossipConfig) -> Self {
        Self::start_sealed(config, None)
    }

    /// As [`Gossip::start`], with datagrams that are sealed by the keys of `credentials`, if there are any.
    pub fn start_sealed(config: GossipConfig, credentials: Option<Credentials>) -> Self {
        let (publish, seen) = watch::channel(Arc::new(Sighting::default()));
        let shared = Arc::new(Shared {
            cluster_id: watch::Sender::new(None),
            suggested: Mutex::default(),
            credentials,
        });
        let stop = CancellationToken::new();
        tokio::spawn(run(config, shared.clone(), publish, stop.clone()));
        Self { inner: Arc::new(Inner { shared, seen, stop }) }
    }

    /// The nodes that seem to be alive.
    pub fn sightings(&self) -> watch::Receiver<Arc<Sighting>> {
        self.inner.seen.clone()
    }

    /// Publishes the cluster that the node belongs to.
    pub fn set_cluster_id(&self, cluster_id: &str) {
        self.inner.shared.cluster_id.send_if_modified(|held| {
            let is_new = held.as_deref() != Some(cluster_id);
            *held = Some(cluster_id.to_owned());
            is_new
        });
    }

    /// The cluster that it publishes.
    pub fn cluster_id(&self) -> Option<String> {
        self.inner.shared.cluster_id.borrow().clone()
    }

    /// Sets further addresses (`host:port`) where members may be, in place of the last suggestion. A message goes to one of them
    /// now and then, so that parts of the cluster that lost contact find each other again.
    pub fn suggest(&self, mut addrs: Vec<String>) {
        addrs.truncate(MAX_SUGGESTED);
        *self.inner.shared.suggested.lock().unwrap_or_else(PoisonError::into_inner) = addrs;
    }

    /// Stops gossip. Has no effect after the first call.
    pub fn stop(&self) {
        self.inner.stop.cancel();
    }
}

/// Runs gossip, and starts it again after each end, until `stop`.
async fn run(
    config: GossipConfig,
    shared: Arc<Shared>,
    publish: watch::Sender<Arc<Sighting>>,
    stop: CancellationToken,
) {
    let mut backoff = Backoff::new(500, 10_000);
    loop {
        let ended = tokio::select! {
            () = stop.cancelled() => break,
            ended = running::run(&config, &shared, &publish) => ended,
        };
        // The last sighting is outdated.
        publish.send_replace(Arc::default());
        let wait = match ended {
            Ok(why) => {
                tracing::info!(?why, "gossip begins anew");
                Duration::ZERO
            }
            Err(error) => {
                tracing::warn!(error = format!("{error:#}"), "gossip does not run; it is tried again");
                Duration::from_millis(backoff.next_ms())
            }
        };
        tokio::select! {
            () = stop.cancelled() => break,
            () = tokio::time::sleep(wait) => {}
        }
    }
    publish.send_replace(Arc::default());
}
