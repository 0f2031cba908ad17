//! The UDP socket for gossip. It validates each incoming datagram ([`super::datagram`]) before passing it to chitchat, the crate
//! that implements the gossip protocol.
//!
//! Only chitchat's own socket can parse and create chitchat's messages, but datagrams must be validated before they reach that
//! socket. So there are two sockets: a public socket that other nodes send to, and chitchat's socket, which is bound to a private
//! loopback address. A relay forwards datagrams between the two. The relay costs two more system calls per datagram, on the order
//! of ten microseconds.

use std::collections::BTreeSet;
use std::io;
use std::net::{Ipv4Addr, SocketAddr};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use anyhow::Context;
use async_trait::async_trait;
use chitchat::ChitchatEnvelope;
use chitchat::transport::{RecvOutcome, SendOutcome, Socket, Transport, UdpSocket};
use ruvector_cluster_security::{Credentials, Gate};
use tokio::time::Instant;

use super::datagram::{MemberId, Own, Refusal, admit};
use super::reach::Reach;

/// The largest payload of a UDP datagram over IPv4, in bytes.
const MAX_DATAGRAM_BYTES: usize = 65_507;
/// Timeout for relaying a datagram within this process. It is many times the usual delay.
const RELAY_TIMEOUT: Duration = Duration::from_millis(500);

/// The datagram filter and its state.
#[derive(Debug)]
pub(super) struct Filter {
    remembered: Mutex<Remembered>,
    /// Another sender has published values for this member.
    is_impersonated: AtomicBool,
}

/// The members that chitchat remembers: its last member list, plus those named in datagrams since.
#[derive(Debug)]
struct Remembered {
    own: Own,
    known: BTreeSet<MemberId>,
}

impl Filter {
    pub(super) fn new(own: MemberId) -> Self {
        let remembered = Remembered { own: Own { id: own, heartbeat: 0 }, known: BTreeSet::new() };
        Self { remembered: Mutex::new(remembered), is_impersonated: AtomicBool::new(false) }
    }

    /// Sets the members that chitchat remembers now, and this member's heartbeat counter.
    pub(super) fn remember(&self, members: BTreeSet<MemberId>, heartbeat: u64) {
        let mut remembered = self.remembered.lock().unwrap_or_else(PoisonError::into_inner);
        remembered.known = members;
        remembered.own.heartbeat = heartbeat;
    }

    /// Whether another sender has published values for this member. Other nodes may use them, so a new generation must start.
    pub(super) fn is_impersonated(&self) -> bool {
        self.is_impersonated.load(Ordering::Relaxed)
    }

    fn accepts(&self, bytes: &[u8], from: SocketAddr) -> bool {
        let mut remembered = self.remembered.lock().unwrap_or_else(PoisonError::into_inner);
        match admit(bytes, &remembered.own, &remembered.known) {
            Ok(named) => {
                remembered.known.extend(named);
                true
            }
            Err(refusal) => {
                if refusal == Refusal::Impersonates {
                    self.is_impersonated.store(true, Ordering::Relaxed);
                }
                tracing::debug!(%from, ?refusal, bytes = bytes.len(), "dropped a gossip datagram");
                false
            }
        }
    }
}

/// The transport for chitchat, which opens filtered sockets.
pub(super) struct FilteredTransport {
    pub(super) filter: Arc<Filter>,
    pub(super) reach: Reach,
    pub(super) gate: Gate,
    pub(super) credentials: Option<Credentials>,
}

#[async_trait]
impl Transport for FilteredTransport {
    async fn open(&self, listen: SocketAddr) -> anyhow::Result<Box<dyn Socket>> {
        let loopback = SocketAddr::from((Ipv4Addr::LOCALHOST, 0));
        let outside = tokio::net::UdpSocket::bind(listen).await;
        let outside = outside.with_context(|| format!("cannot listen for gossip on {listen}/UDP"))?;
        let inner = UdpSocket::open(loopback).await?;
        let relay = tokio::net::UdpSocket::bind(loopback).await?;
        relay.connect(inner.local_addr()?).await?;
        let relay_addr = relay.local_addr()?;
        let (filter, reach, credentials) =
            (self.filter.clone(), self.reach.clone(), self.credentials.clone());
        let buffer = vec![0; MAX_DATAGRAM_BYTES];
        Ok(Box::new(FilteredSocket {
            outside,
            inner,
            relay,
            relay_addr,
            filter,
            reach,
            gate: self.gate.clone(),
            credentials,
            buffer,
            in_flight: None,
        }))
    }
}

struct FilteredSocket {
    outside: tokio::net::UdpSocket,
    inner: UdpSocket,
    /// Connected to `inner`.
    relay: tokio::net::UdpSocket,
    relay_addr: SocketAddr,
    filter: Arc<Filter>,
    reach: Reach,
    gate: Gate,
    credentials: Option<Credentials>,
    buffer: Vec<u8>,
    /// The sender of the datagram in flight to `inner`, and the deadline for its arrival.
    in_flight: Option<(SocketAddr, Instant)>,
}

impl FilteredSocket {
    /// Converts an IPv4 address to its IPv4-mapped form if the socket is IPv6.
    fn mapped(&self, to: SocketAddr) -> SocketAddr {
        match (self.outside.local_addr(), to) {
            (Ok(SocketAddr::V6(_)), SocketAddr::V4(v4)) => {
                SocketAddr::from((v4.ip().to_ipv6_mapped(), v4.port()))
            }
            _ => to,
        }
    }

    /// Whether a datagram from this sender is read. While security is enforced, its seal authenticates it.
    fn admits(&self, from: SocketAddr) -> bool {
        let is_enforced = self.credentials.as_ref().is_some_and(|credentials| credentials.roster().enforced);
        is_enforced || self.gate.admits(from.ip()) || self.gate.is_member(from.ip())
    }

    /// Forwards the next accepted datagram to `inner`.
    async fn relay_inbound(&mut self) -> anyhow::Result<(SocketAddr, Instant)> {
        loop {
            let (length, from) = match self.outside.recv_from(&mut self.buffer).await {
                Ok(received) => received,
                Err(error) if is_transient(&error) => continue,
                Err(error) => return Err(error).context("failed to receive a gossip datagram"),
            };
            if !self.admits(from) {
                continue;
            }
            let received = &self.buffer[..length];
            let opened =
                self.credentials.as_ref().map_or(Some(received.into()), |keys| keys.unseal(received));
            if let Some(datagram) = opened.filter(|datagram| self.filter.accepts(datagram, from)) {
                self.relay.send(&datagram).await?;
                return Ok((from, Instant::now() + RELAY_TIMEOUT));
            }
        }
    }
}

/// Whether an error is transient: caused by another process, or by a brief lack of memory.
fn is_transient(error: &io::Error) -> bool {
    matches!(
        error.kind(),
        io::ErrorKind::ConnectionReset
            | io::ErrorKind::ConnectionRefused
            | io::ErrorKind::OutOfMemory
            | io::ErrorKind::Interrupted
    )
}

#[async_trait]
impl Socket for FilteredSocket {
    fn local_addr(&self) -> anyhow::Result<SocketAddr> {
        Ok(self.outside.local_addr()?)
    }

    async fn send(&mut self, to: SocketAddr, envelope: ChitchatEnvelope) -> anyhow::Result<SendOutcome> {
        // Discard datagrams left over from abandoned sends, so that none is sent in place of this one.
        while self.relay.try_recv(&mut self.buffer).is_ok() {}
        self.inner.send(self.relay_addr, envelope).await?;
        let length = tokio::time::timeout(RELAY_TIMEOUT, self.relay.recv(&mut self.buffer)).await;
        let length = length.context("a datagram was lost in the loopback relay")??;
        let plain = &self.buffer[..length];
        if self.reach.reaches(to)
            && let Some(datagram) =
                self.credentials.as_ref().map_or(Some(plain.into()), |keys| keys.seal(plain))
            && let Err(error) = self.outside.send_to(&datagram, self.mapped(to)).await
        {
            // No route, a firewall, or another address family. The other node will count as dead if it stays unreachable.
            tracing::debug!(%to, %error, "failed to send a gossip datagram");
        }
        Ok(SendOutcome { num_bytes_sent: length })
    }

    /// Cancel safe: the next call picks up a datagram that is in flight.
    async fn recv(&mut self) -> anyhow::Result<RecvOutcome> {
        loop {
            let (from, until) = match self.in_flight {
                Some(in_flight) => in_flight,
                None => self.relay_inbound().await?,
            };
            self.in_flight = Some((from, until));
            match tokio::time::timeout_at(until, self.inner.recv()).await {
                Ok(Ok(outcome)) if outcome.from_addr == self.relay_addr => {
                    self.in_flight = None;
                    return Ok(RecvOutcome { from_addr: from, ..outcome });
                }
                // Another local process sent this directly to `inner`, bypassing the filter.
                Ok(Ok(_)) => {}
                Ok(Err(error)) => return Err(error),
                Err(_) => self.in_flight = None,
            }
        }
    }
}
