//! Discovers nodes by gossip, and detects which nodes are alive. Control nodes and data nodes both take part. To join, a node
//! needs the address of only one other node.
//!
//! Twice a second, each node sends a UDP message to a few other nodes. The message has the sender's own state, and the states
//! that the sender has learned from others. A change reaches all nodes within seconds. The crate chitchat implements the
//! protocol: scuttlebutt reconciliation and phi accrual failure detection. [`Gossip`] runs chitchat, and publishes a
//! [`Sighting`]: the list of nodes that appear to be alive. docs/internals/gossip.md describes the uses and the trust model.
//!
//! If a host name has several addresses, a node picks one that its socket can send to.
//!
//! Invariants:
//! - A sighting is only a hint, and never decides which node owns a shard.
//! - The sighting is empty while gossip is not running.
//! - The states of other nodes take a bounded amount of memory, and no datagram can crash the process (see the module
//!   `datagram`).
//!
//! Caveats:
//! - Datagrams are authenticated only in a secure cluster.
//! - chitchat identifies each run of a node's process by a number from the wall clock. chitchat calls that number the
//!   *generation*. The number is unrelated to the cluster's generation, which rises with each restore from a backup.
//! - After a node restarts, its previous run counts as alive for a few seconds, until the failure detector notices that the run
//!   is silent.

mod datagram;
mod discovery;
mod reach;
mod running;
mod sighting;
mod socket;
#[cfg(test)]
mod tests;

use std::net::SocketAddr;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use ruvector_cluster_security::{Credentials, Gate};
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;

use crate::control::Backoff;

pub use discovery::find_control_nodes;
pub use reach::Reach;
pub use sighting::{ControlSeen, DataSeen, Me, Sighting, host_port_of};

/// The default offset from a control node's client port to its peer port, where it gossips.
const PEER_PORT_OFFSET: u16 = 1_000;
/// Maximum number of suggested addresses.
const MAX_SUGGESTED: usize = 64;

/// The configuration of a node's gossip.
#[derive(Clone, Debug)]
pub struct GossipConfig {
    /// The local node.
    pub me: Me,
    /// The UDP address to listen on.
    pub listen: SocketAddr,
    /// The `host:port` at which other nodes reach this one. A host name is resolved again every minute.
    pub advertise: String,
    /// `host:port` of the nodes to contact first. Host names are resolved again every minute.
    pub seeds: Vec<String>,
    /// The addresses that the node may send to.
    pub reach: Reach,
    /// The senders whose datagrams are accepted while security is not enforced: the gate's audience and its members.
    pub gate: Gate,
}

impl GossipConfig {
    /// Returns the gossip seeds for nodes at `addrs` (`host:port` or base URLs). Each address yields two seeds: the address
    /// itself, since data nodes gossip on their server's port, and the port 1,000 above it, since control nodes gossip on their
    /// peer port. A datagram to a closed port is harmless.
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

/// A handle to the gossip task. The task stops when the last clone is dropped, or on [`Gossip::stop`].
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
    /// Starts gossip in the background. Must be called within a tokio runtime. No node depends on gossip, so a failure to open
    /// the port is only logged and retried.
    pub fn start(config: GossipConfig) -> Self {
        Self::start_sealed(config, None)
    }

    /// Like [`Gossip::start`], but seals datagrams with the keys of `credentials`, if given.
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

    /// Subscribes to the set of nodes that appear to be alive.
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

    /// Returns the cluster id that the node publishes.
    pub fn cluster_id(&self) -> Option<String> {
        self.inner.shared.cluster_id.borrow().clone()
    }

    /// Sets additional addresses (`host:port`) where members may be, replacing the previous ones. Gossip periodically contacts
    /// one of them, so that partitioned parts of the cluster find each other again.
    pub fn suggest(&self, mut addrs: Vec<String>) {
        addrs.truncate(MAX_SUGGESTED);
        *self.inner.shared.suggested.lock().unwrap_or_else(PoisonError::into_inner) = addrs;
    }

    /// Stops gossip. Has no effect after the first call.
    pub fn stop(&self) {
        self.inner.stop.cancel();
    }
}

/// Runs gossip and restarts it whenever it ends, until `stop` is cancelled.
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
                tracing::info!(?why, "restarting gossip with a new generation");
                Duration::ZERO
            }
            Err(error) => {
                tracing::warn!(error = format!("{error:#}"), "gossip failed; retrying");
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
