//! The network between simulated processes. It can delay, duplicate, reorder and drop messages.
//!
//! A lost message never gets a response, so the sender must set its own timeout. A request to an address without a listener is
//! refused, as a running machine would refuse it. A message is handled in the receiver's process, so pausing or killing that
//! process has the expected effect. Links are directed, and connect process names.

mod exchange;
mod gate;
pub(crate) mod secure;
mod stream;
mod transport;

use std::collections::{BTreeMap, BTreeSet};
use std::future::Future;
use std::net::SocketAddr;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use async_trait::async_trait;
use axum::Router;
use ruvector_cluster_raft::transport::PeerHandler;
use tokio::sync::oneshot;
use tokio::time::{Instant, sleep_until};

use crate::host::Host;
use crate::trace::Trace;
use ruvector_cluster_witness::SharedRng;

use gate::{Gate, is_withheld};

pub use exchange::NetExchange;
pub use gate::{KeptReports, Withheld};
pub use transport::NetTransport;

/// The network's delay and fault rates.
#[derive(Clone, Copy, Debug)]
pub struct Quality {
    /// The minimum and maximum delay of a message, in microseconds.
    pub delay_us: (u64, u64),
    /// How many of 1,000 messages are delayed up to fifty times longer, and so are reordered.
    pub straggle_per_mille: u32,
    /// How many of 1,000 messages are lost.
    pub loss_per_mille: u32,
    /// How many of 1,000 messages are duplicated.
    pub repeat_per_mille: u32,
}

impl Quality {
    /// A local network without faults.
    pub const GOOD: Self =
        Self { delay_us: (100, 500), straggle_per_mille: 0, loss_per_mille: 0, repeat_per_mille: 0 };
}

/// Message counters.
#[derive(Clone, Copy, Debug, Default)]
pub struct NetCounts {
    /// Messages sent.
    pub sent: u64,
    /// Messages lost at random.
    pub lost: u64,
    /// Messages duplicated.
    pub repeated: u64,
    /// Messages dropped by a cut link.
    pub cut: u64,
    /// Messages delayed much longer than usual.
    pub straggled: u64,
    /// Snapshots that a control node received from another.
    pub snapshots: u64,
}

/// Handles the messages that a data node receives from nodes and clients.
#[async_trait]
pub trait DataService: Send + Sync + 'static {
    /// Handles one message and returns the reply. Both are JSON.
    async fn serve(&self, message: bytes::Bytes) -> bytes::Bytes;
}

/// A listener at an address.
#[derive(Clone)]
pub(crate) enum Service {
    Peer(Arc<dyn PeerHandler>),
    Http(Router),
    Data(Arc<dyn DataService>),
}

/// Why a call got no response.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum CallError {
    /// There is no listener, so nothing was delivered.
    Refused,
    /// The receiver ended before it responded.
    Broken,
}

/// The simulated network. Clones share it.
#[derive(Clone)]
pub struct Net {
    state: Arc<Mutex<State>>,
    trace: Trace,
}

struct State {
    rng: SharedRng,
    quality: Quality,
    services: BTreeMap<String, (Host, Service)>,
    cut: BTreeSet<(String, String)>,
    /// Links that drop requests but pass responses.
    unreached: BTreeSet<(String, String)>,
    /// Links that refuse new connections, as a firewall can.
    refused: BTreeSet<(String, String)>,
    /// How often each link's open streams were broken.
    resets: BTreeMap<(String, String), u64>,
    /// The extra delay of each link, in microseconds.
    slow: BTreeMap<(String, String), u64>,
    /// The permanent extra delay of the links between control nodes, in microseconds.
    control_delay_us: u64,
    gate: Gate,
    counts: NetCounts,
}

impl Net {
    /// Creates a fault-free network.
    #[must_use]
    pub fn new(rng: SharedRng, trace: Trace) -> Self {
        let state = State {
            rng,
            quality: Quality::GOOD,
            services: BTreeMap::new(),
            cut: BTreeSet::new(),
            unreached: BTreeSet::new(),
            refused: BTreeSet::new(),
            resets: BTreeMap::new(),
            slow: BTreeMap::new(),
            control_delay_us: 0,
            gate: Gate::open(),
            counts: NetCounts::default(),
        };
        Self { state: Arc::new(Mutex::new(state)), trace }
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Sets the delay and fault rates.
    pub fn set_quality(&self, quality: Quality) {
        self.state().quality = quality;
    }

    /// Cuts or restores the link from `from` to `to`.
    pub fn set_cut(&self, from: &str, to: &str, cut: bool) {
        let link = (from.to_owned(), to.to_owned());
        let mut state = self.state();
        if cut {
            state.cut.insert(link);
        } else {
            state.cut.remove(&link);
        }
    }

    /// Starts or stops dropping requests from `from` to `to`. Requests in the other direction still get responses, as with a
    /// firewall.
    pub fn set_unreached(&self, from: &str, to: &str, unreached: bool) {
        let link = (from.to_owned(), to.to_owned());
        let mut state = self.state();
        if unreached {
            state.unreached.insert(link);
        } else {
            state.unreached.remove(&link);
        }
    }

    /// Starts or stops refusing new connections from `from` to `to`. Established ones keep working.
    pub(crate) fn set_refused(&self, from: &str, to: &str, refused: bool) {
        let link = (from.to_owned(), to.to_owned());
        let mut state = self.state();
        if refused {
            state.refused.insert(link);
        } else {
            state.refused.remove(&link);
        }
    }

    /// Breaks each open stream from `from` to `to` at its next message.
    pub(crate) fn reset_streams(&self, from: &str, to: &str) {
        *self.state().resets.entry((from.to_owned(), to.to_owned())).or_default() += 1;
    }

    fn resets(&self, from: &str, to: &str) -> u64 {
        self.state().resets.get(&(from.to_owned(), to.to_owned())).copied().unwrap_or(0)
    }

    fn is_refused(&self, from: &str, to: &str) -> bool {
        self.state().refused.contains(&(from.to_owned(), to.to_owned()))
    }

    /// Adds `us` microseconds of delay to the link from `from` to `to`.
    pub fn set_slow(&self, from: &str, to: &str, us: u64) {
        self.state().slow.insert((from.to_owned(), to.to_owned()), us);
    }

    /// Adds `ms` to the round trip between all present and future control nodes. [`Net::heal`] doesn't remove it.
    pub fn set_control_round_trip(&self, ms: u64) {
        self.state().control_delay_us = ms * 1_000 / 2;
    }

    /// Restores all links and removes their extra delays.
    pub fn heal(&self) {
        let mut state = self.state();
        state.cut.clear();
        state.unreached.clear();
        state.refused.clear();
        state.slow.clear();
    }

    /// Holds back the data node reports that match `rule`. `None` releases them.
    pub fn withhold(&self, rule: Option<Withheld>) {
        self.state().gate.set(rule);
    }

    /// Returns the report requests that have been held back so far.
    #[must_use]
    pub fn kept_reports(&self) -> Vec<KeptReports> {
        self.state().gate.kept()
    }

    /// Waits while any report of this request is held back.
    async fn pass_gate(&self, path: &str, body: &bytes::Bytes) {
        let mut rules = self.state().gate.rules();
        loop {
            let waits = is_withheld(rules.borrow_and_update().as_ref(), body);
            if !waits {
                return;
            }
            self.state().gate.keep(path, body);
            if rules.changed().await.is_err() {
                return;
            }
        }
    }

    /// Returns the message counters.
    #[must_use]
    pub fn counts(&self) -> NetCounts {
        self.state().counts
    }

    /// Registers `service` at `addr`. It runs in the process `host`, for as long as that lives.
    pub(crate) fn listen(&self, addr: &str, host: &Host, service: Service) {
        self.state().services.insert(addr.to_owned(), (host.clone(), service));
    }

    /// Registers a data node at `addr`.
    pub fn listen_data(&self, addr: &str, host: &Host, service: Arc<dyn DataService>) {
        self.listen(addr, host, Service::Data(service));
    }

    /// Registers a control node's client API at `addr`.
    pub fn listen_http(&self, addr: &str, host: &Host, router: Router) {
        self.listen(addr, host, Service::Http(router));
    }

    /// Returns a control node's transport to its peers.
    #[must_use]
    pub fn transport(&self, host: &Host) -> Arc<NetTransport> {
        Arc::new(NetTransport::new(self.clone(), host.clone()))
    }

    /// Returns the transport from `host` to the client APIs.
    #[must_use]
    pub fn exchange(&self, host: &Host) -> Arc<NetExchange> {
        Arc::new(NetExchange::new(self.clone(), host.clone()))
    }

    pub(crate) fn count_snapshot(&self) {
        self.state().counts.snapshots += 1;
    }

    fn close(&self, addr: &str) {
        self.state().services.remove(addr);
    }

    /// Removes all listeners. They hold references to the network, so this breaks a reference cycle.
    pub fn end(&self) {
        self.state().services.clear();
    }

    fn service(&self, addr: &str) -> Option<(Host, Service)> {
        self.state().services.get(addr).filter(|(host, _)| !host.is_killed()).cloned()
    }

    /// Returns the name of the process at an address, even if it is dead.
    fn name_at(&self, addr: &str) -> Option<String> {
        self.state().services.get(addr).map(|(host, _)| host.name().to_owned())
    }

    /// Whether the link drops requests.
    fn is_unreached(&self, from: &str, to: &str) -> bool {
        let mut state = self.state();
        let is_unreached = state.unreached.contains(&(from.to_owned(), to.to_owned()));
        state.counts.cut += u64::from(is_unreached);
        is_unreached
    }

    /// Whether the link passes both a request and its response.
    fn can_connect(&self, from: &str, to: &str) -> bool {
        let (there, back) = ((from.to_owned(), to.to_owned()), (to.to_owned(), from.to_owned()));
        let state = self.state();
        !(state.unreached.contains(&there) || state.cut.contains(&there) || state.cut.contains(&back))
    }

    /// Returns when a message sent now arrives, or `None` if it is lost.
    fn arrival(&self, from: &str, to: &str) -> Option<Instant> {
        let mut state = self.state();
        state.counts.sent += 1;
        let link = (from.to_owned(), to.to_owned());
        if state.cut.contains(&link) {
            state.counts.cut += 1;
            return None;
        }
        let Quality { delay_us, straggle_per_mille, loss_per_mille, .. } = state.quality;
        if state.rng.per_mille(loss_per_mille) {
            state.counts.lost += 1;
            return None;
        }
        let mut us = state.rng.between(delay_us.0, delay_us.1);
        if state.rng.per_mille(straggle_per_mille) {
            state.counts.straggled += 1;
            us *= state.rng.between(2, 50);
        }
        us += state.slow.get(&link).copied().unwrap_or(0);
        // Only control nodes have names such as `n1`.
        if from != to && from.starts_with('n') && to.starts_with('n') {
            us += state.control_delay_us;
        }
        Some(Instant::now() + Duration::from_micros(us))
    }

    /// Decides whether a message is duplicated, and returns when the duplicate arrives.
    fn repetition(&self) -> Option<Instant> {
        let mut state = self.state();
        let (per_mille, delay_us) = (state.quality.repeat_per_mille, state.quality.delay_us);
        if !state.rng.per_mille(per_mille) {
            return None;
        }
        state.counts.repeated += 1;
        let us = state.rng.between(delay_us.0, delay_us.1 * 40);
        Some(Instant::now() + Duration::from_micros(us))
    }

    /// Sends a request to the process at `addr`, where `act` handles it. Never returns if the request or its response is lost.
    /// `repeatable` says whether the request may be duplicated.
    pub(crate) async fn call<T, A, F>(
        &self,
        from: &Host,
        addr: &str,
        repeatable: Repeatable,
        what: &str,
        act: A,
    ) -> Result<T, CallError>
    where
        T: Send + 'static,
        A: Fn(Service, Host) -> F + Send + 'static,
        F: Future<Output = T> + Send + 'static,
    {
        let to = self.name_at(addr).ok_or(CallError::Refused)?;
        if self.is_unreached(from.name(), &to) {
            return std::future::pending().await;
        }
        let arrival = self.arrival(from.name(), &to);
        if repeatable == Repeatable::Yes
            && let Some(at) = self.repetition()
            && let Some((host, service)) = self.service(addr)
        {
            let again = act(service, host.clone());
            let late = host;
            // The duplicate belongs to no process while in flight. It is handled by the original recipient or not at all.
            tokio::spawn(async move {
                sleep_until(at).await;
                drop(late.spawn(again));
            });
        }
        // Once sent, the request arrives even if its sender ends or times out.
        let (send, receive) = oneshot::channel();
        let (net, own, what_of) = (self.clone(), from.name().to_owned(), what.to_owned());
        let (target, addr_of) = (to.clone(), addr.to_owned());
        tokio::spawn(async move {
            wait_for(arrival).await;
            net.trace.note(&[&own, &target, &what_of]);
            let Some((host, service)) = net.service(&addr_of) else {
                drop(send.send(Err(CallError::Refused)));
                return;
            };
            let acting = act(service, host.clone());
            drop(host.spawn(async move {
                let answer = acting.await;
                // The sender may have timed out.
                drop(send.send(Ok(answer)));
            }));
        });
        let answer = match receive.await {
            Ok(answer) => answer,
            Err(_) => Err(CallError::Broken),
        };
        wait_for(self.arrival(&to, from.name())).await;
        self.trace.note(&[&to, from.name(), what, "answered"]);
        answer
    }

    /// Sends `message` to a data node's address and waits for the reply.
    ///
    /// # Errors
    /// [`CallError`]. The call never returns if a message is lost.
    pub async fn ask_data(
        &self,
        from: &Host,
        addr: &str,
        repeatable: Repeatable,
        message: bytes::Bytes,
    ) -> Result<bytes::Bytes, CallError> {
        let answer = self.call(from, addr, repeatable, "data", move |service, _| {
            let message = message.clone();
            async move {
                match service {
                    Service::Data(service) => Some(service.serve(message).await),
                    Service::Peer(_) | Service::Http(_) => None,
                }
            }
        });
        answer.await?.ok_or(CallError::Refused)
    }
}

/// Whether a request may be duplicated.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Repeatable {
    /// The protocol makes a duplicate harmless.
    Yes,
    /// The connection prevents duplicates.
    No,
}

async fn wait_for(arrival: Option<Instant>) {
    match arrival {
        Some(at) => sleep_until(at).await,
        None => std::future::pending().await,
    }
}

/// Returns the `host:port` of a URL or an address.
pub(crate) fn address_of(url: &str) -> String {
    let rest = url.strip_prefix("http://").unwrap_or(url);
    rest.split('/').next().unwrap_or_default().to_owned()
}

/// Formats a listener's address.
pub(crate) fn text_of(addr: SocketAddr) -> String {
    addr.to_string()
}
