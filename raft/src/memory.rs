//! An in-memory [`Transport`] for tests and simulations that run several control nodes in one process.
//!
//! The network identifies listeners by `host:port`. The link between two addresses can be cut in both directions, which also
//! closes the streams on that link. The network itself neither delays nor reorders messages. Their order depends only on tokio's
//! clock and on the callers' tasks.

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use async_trait::async_trait;
use bytes::Bytes;
use futures::StreamExt;
use futures::stream::BoxStream;
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;

use crate::transport::{Envelope, Listening, Messages, PeerHandler, RpcKind, Transport, TransportError};

/// An in-memory network: its listeners and its cut links.
#[derive(Clone, Default)]
pub struct MemoryNetwork {
    inner: Arc<Mutex<Inner>>,
}

#[derive(Default)]
struct Inner {
    listeners: BTreeMap<String, Listener>,
    next_port: u16,
    cut: Cut,
    blocked: BTreeMap<String, Blocked>,
}

/// The inbound traffic that a firewall rejects. Responses to the node's own requests still pass.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[cfg_attr(not(test), expect(dead_code, reason = "only this crate's tests set a firewall"))]
pub(crate) enum Blocked {
    /// None.
    Nothing,
    /// Only test connections. Messages count as sent on an established connection.
    NewConnections,
    /// All requests.
    Everything,
}

#[derive(Clone)]
struct Listener {
    handler: Arc<dyn PeerHandler>,
    closed: CancellationToken,
}

struct Cut {
    pairs: BTreeSet<(String, String)>,
    changed: watch::Sender<u64>,
}

impl Default for Cut {
    fn default() -> Self {
        Self { pairs: BTreeSet::new(), changed: watch::Sender::new(0) }
    }
}

impl MemoryNetwork {
    /// Creates an empty network.
    #[must_use]
    pub fn new() -> Self {
        Self::default()
    }

    /// Returns a transport for the node that listens on `addr` (`host:port`).
    #[must_use]
    pub fn transport(&self, addr: &str) -> Arc<dyn Transport> {
        Arc::new(MemoryTransport { network: self.clone(), own: addr.to_owned() })
    }

    /// Cuts or restores all links of `addr`.
    pub fn set_isolated(&self, addr: &str, isolated: bool) {
        let others: Vec<String> =
            self.lock().listeners.keys().filter(|other| *other != addr).cloned().collect();
        others.iter().for_each(|other| self.set_cut(addr, other, isolated));
    }

    /// Cuts or restores the link between two addresses.
    pub fn set_cut(&self, one: &str, other: &str, cut: bool) {
        let mut inner = self.lock();
        for (from, to) in [(one, other), (other, one)] {
            let pair = (from.to_owned(), to.to_owned());
            if cut {
                inner.cut.pairs.insert(pair);
            } else {
                inner.cut.pairs.remove(&pair);
            }
        }
        inner.cut.changed.send_modify(|count| *count += 1);
    }

    /// Sets the firewall in front of `addr`.
    #[cfg(test)]
    pub(crate) fn set_blocked(&self, addr: &str, blocked: Blocked) {
        let mut inner = self.lock();
        inner.blocked.insert(addr.to_owned(), blocked);
        inner.cut.changed.send_modify(|count| *count += 1);
    }

    fn blocked(&self, addr: &str) -> Blocked {
        self.lock().blocked.get(addr).copied().unwrap_or(Blocked::Nothing)
    }

    fn lock(&self) -> MutexGuard<'_, Inner> {
        self.inner.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn is_cut(&self, from: &str, to: &str) -> bool {
        self.blocked(to) == Blocked::Everything
            || self.lock().cut.pairs.contains(&(from.to_owned(), to.to_owned()))
    }
}

struct MemoryTransport {
    network: MemoryNetwork,
    own: String,
}

impl MemoryTransport {
    fn reach(&self, peer_url: &str) -> Result<(String, Listener), TransportError> {
        let addr = peer_url.trim_start_matches("http://").trim_end_matches('/').to_owned();
        let unreachable = |why: &str| TransportError::Unreachable { peer: addr.clone(), why: why.to_owned() };
        if self.network.is_cut(&self.own, &addr) {
            return Err(unreachable("the in-memory network simulates a partition between the two nodes"));
        }
        let listener = self.network.lock().listeners.get(&addr).cloned();
        let listener = listener.filter(|listener| !listener.closed.is_cancelled());
        let listener = listener.ok_or_else(|| unreachable("connection refused"))?;
        Ok((addr, listener))
    }

    /// Resolves when the link to `addr` is cut or its listener closes.
    fn broken(&self, addr: &str, listener: &Listener) -> impl Future<Output = ()> + Send + use<> {
        let (network, own, addr, closed) =
            (self.network.clone(), self.own.clone(), addr.to_owned(), listener.closed.clone());
        let mut changes = network.lock().cut.changed.subscribe();
        async move {
            let cut = async {
                while !network.is_cut(&own, &addr) {
                    if changes.changed().await.is_err() {
                        return;
                    }
                }
            };
            tokio::select! {
                () = cut => {}
                () = closed.cancelled() => {}
            }
        }
    }
}

#[async_trait]
impl Transport for MemoryTransport {
    async fn rpc(
        &self,
        peer_url: &str,
        kind: RpcKind,
        envelope: Envelope,
        body: Bytes,
        timeout: Duration,
    ) -> Result<Bytes, TransportError> {
        let (addr, listener) = self.reach(peer_url)?;
        let no_response = |why: &str| TransportError::NoAnswer { peer: addr.clone(), why: why.to_owned() };
        let broken = self.broken(&addr, &listener);
        tokio::select! {
            response = listener.handler.rpc(kind, envelope, body) => {
                response.map_err(|refusal| TransportError::Refused { peer: addr, refusal })
            }
            () = broken => Err(no_response("the connection broke")),
            () = tokio::time::sleep(timeout) => Err(no_response("the request timed out")),
        }
    }

    async fn duplex(
        &self,
        peer_url: &str,
        kind: RpcKind,
        envelope: Envelope,
        messages: BoxStream<'static, Bytes>,
        timeout: Duration,
    ) -> Result<Messages, TransportError> {
        let (addr, listener) = self.reach(peer_url)?;
        let no_response = |why: &str| TransportError::NoAnswer { peer: addr.clone(), why: why.to_owned() };
        let messages: Messages = messages.map(Ok).take_until(Box::pin(self.broken(&addr, &listener))).boxed();
        let broken = Box::pin(self.broken(&addr, &listener));
        let opened = tokio::time::timeout(timeout, listener.handler.duplex(kind, envelope, messages)).await;
        let responses = opened
            .map_err(|_| no_response("the request timed out"))?
            .map_err(|refusal| TransportError::Refused { peer: addr.clone(), refusal })?;
        let ending = futures::stream::once(async move {
            broken.await;
            Err(no_response_from(addr, "the connection broke"))
        });
        let responses = responses.map(Some).chain(futures::stream::iter([None]));
        let merged = futures::stream::select(responses, ending.map(Some));
        Ok(merged
            .take_while(|item| std::future::ready(item.is_some()))
            .filter_map(std::future::ready)
            .boxed())
    }

    async fn hello(&self, seed: &str, _timeout: Duration) -> Result<Bytes, TransportError> {
        Err(TransportError::Unreachable {
            peer: seed.to_owned(),
            why: "there are no client listeners in memory".to_owned(),
        })
    }

    async fn test_connection(&self, url: &str, _timeout: Duration) -> Result<(), TransportError> {
        let addr = url.trim_start_matches("http://");
        // Client addresses have no listener here, and count as open.
        let is_closed =
            self.network.lock().listeners.get(addr).is_some_and(|listener| listener.closed.is_cancelled());
        match self.network.blocked(addr) {
            Blocked::Nothing if is_closed => Err(TransportError::Unreachable {
                peer: addr.to_owned(),
                why: "connection refused".to_owned(),
            }),
            Blocked::Nothing => Ok(()),
            Blocked::NewConnections | Blocked::Everything => Err(no_response_from(url.to_owned(), "blocked")),
        }
    }

    async fn listen(&self, addr: SocketAddr, handler: Arc<dyn PeerHandler>) -> std::io::Result<Listening> {
        let mut inner = self.network.lock();
        let mut addr = addr;
        if addr.port() == 0 {
            inner.next_port += 1;
            addr.set_port(inner.next_port);
        }
        let taken =
            inner.listeners.get(&addr.to_string()).is_some_and(|listener| !listener.closed.is_cancelled());
        if taken {
            return Err(std::io::ErrorKind::AddrInUse.into());
        }
        let closed = CancellationToken::new();
        inner.listeners.insert(addr.to_string(), Listener { handler, closed: closed.clone() });
        Ok(Listening::new(addr, closed.drop_guard()))
    }
}

fn no_response_from(peer: String, why: &str) -> TransportError {
    TransportError::NoAnswer { peer, why: why.to_owned() }
}
