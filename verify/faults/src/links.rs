//! A proxy in front of each node's peer listener. Each directed link between two nodes of one plane can fail independently.
//!
//! Nodes advertise the proxy's address instead of their own. The proxy identifies the sender of a connection by looking
//! up the socket's owner in /proc, so the nodes need not know about the proxy. On a connection from `a` to `b`, data from `a`
//! uses the link `a -> b`, and replies use `b -> a`. A gossip datagram comes from its sender's peer port. The proxy forwards it
//! from that sender's proxy port, so that the reply also passes through the proxy.
//!
//! A failed link that drops traffic buffers TCP data, and delivers that data once the link is healed, as retransmission would.
//! Datagrams are lost.
//!
//! Caveats: the proxy accepts a connection before it knows whether the target does, so a dead node looks like one that hangs up.
//! Requests between the control nodes' client listeners (`/v1/hello`, during discovery) bypass the proxy.

mod owner;

use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::Duration;

use anyhow::{Context, Result};
use ruvector_cluster_witness::SharedRng;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::tcp::{OwnedReadHalf, OwnedWriteHalf};
use tokio::net::{TcpListener, TcpStream, UdpSocket};
use tokio::sync::{mpsc, watch};
use tokio::task::JoinSet;
use tokio::time::Instant;

use ruvector_cluster_witness::trace::Trace;

/// The state of a directed link.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Link {
    /// Forwards data.
    #[default]
    Open,
    /// Forwards data after a delay.
    Delay(Duration),
    /// Forwards each chunk after a random delay of up to this duration. As in TCP, none overtakes another.
    Jitter(Duration),
    /// Holds data back, but keeps connections open.
    Drop,
    /// Closes existing connections and any new ones.
    Cut,
    /// Like `Drop`, but only for the connections that the sender opened.
    NoRequests,
    /// Like `Drop`, but a connection works until it carries more than one packet at once, as on a path with a wrong MTU.
    DropLarge,
    /// Stalls some of the data, as TCP does while it retransmits lost packets.
    Lossy,
}

impl Link {
    /// Returns the delay of one chunk or datagram, if the link forwards it at all.
    fn draw_delay(self, rng: &SharedRng) -> Duration {
        match self {
            Self::Delay(delay) => delay,
            Self::Jitter(longest) => Duration::from_millis(rng.between(0, longest.as_millis() as u64)),
            Self::Lossy => {
                let losses = (0..MAX_RETRANSMISSIONS).take_while(|_| rng.per_mille(LOSS_PER_MILLE)).count();
                RETRANSMIT_AFTER * ((1 << losses) - 1)
            }
            Self::Open | Self::Drop | Self::Cut | Self::NoRequests | Self::DropLarge => Duration::ZERO,
        }
    }
}

const PACKET_BYTES: usize = 1_400;
const LOSS_PER_MILLE: u32 = 300;
/// Linux's shortest retransmission timeout. It doubles with each further loss.
const RETRANSMIT_AFTER: Duration = Duration::from_millis(200);
const MAX_RETRANSMISSIONS: usize = 8;

/// One direction of a connection.
struct Flow {
    link: watch::Receiver<Link>,
    /// Whether its sender opened the connection.
    is_outbound: bool,
    rng: SharedRng,
}

/// Maximum number of chunks in flight in one direction of a connection.
const MAX_CHUNKS: usize = 256;
const CHUNK_BYTES: usize = 64 << 10;

/// A node as the proxy sees it.
pub struct Endpoint {
    /// Its name in the trace.
    pub name: String,
    /// The port of its real peer listener.
    pub peer_port: u16,
    /// The peer port that it advertises, where the proxy listens.
    pub proxy_port: u16,
    /// Its process id, or 0 while it is not running.
    pub pid: AtomicU32,
}

/// All links between some nodes.
pub struct Links {
    shared: Arc<Shared>,
    // Dropping this aborts the proxy's tasks.
    _tasks: JoinSet<()>,
}

struct Shared {
    endpoints: Vec<Endpoint>,
    trace: Trace,
    /// By sender, then receiver.
    links: Vec<Vec<watch::Sender<Link>>>,
    gossip: Vec<UdpSocket>,
}

impl Links {
    /// Starts a proxy for each of `endpoints`. All links start open.
    ///
    /// # Errors
    /// If a proxy's port is taken.
    pub async fn listen(endpoints: Vec<Endpoint>, trace: Trace) -> Result<Self> {
        let row = || endpoints.iter().map(|_| watch::Sender::new(Link::Open)).collect();
        let links = endpoints.iter().map(|_| row()).collect();
        let (mut listeners, mut gossip) = (Vec::new(), Vec::new());
        for end in &endpoints {
            let addr = loopback(end.proxy_port);
            listeners.push(TcpListener::bind(addr).await.context("the proxy cannot listen")?);
            gossip.push(UdpSocket::bind(addr).await.context("the proxy cannot listen")?);
        }
        let shared = Arc::new(Shared { endpoints, trace, links, gossip });
        let mut tasks = JoinSet::new();
        for (to, listener) in listeners.into_iter().enumerate() {
            tasks.spawn(accept(listener, to, shared.clone()));
            tasks.spawn(forward_gossip(to, shared.clone()));
        }
        Ok(Self { shared, _tasks: tasks })
    }

    /// Records the process id of `node`.
    pub fn set_pid(&self, node: usize, pid: u32) {
        self.shared.endpoints[node].pid.store(pid, Ordering::Relaxed);
    }

    /// Sets the state of one link.
    pub fn set(&self, from: usize, to: usize, link: Link) {
        let Shared { endpoints, trace, .. } = &*self.shared;
        trace.log(&format!("link {} -> {}: {link:?}", endpoints[from].name, endpoints[to].name));
        self.shared.links[from][to].send_replace(link);
    }

    /// Sets the links between `node` and all others, in both directions.
    pub fn set_all_of(&self, node: usize, link: Link) {
        for other in (0..self.shared.endpoints.len()).filter(|other| *other != node) {
            self.set(node, other, link);
            self.set(other, node, link);
        }
    }

    /// Opens all links.
    pub fn heal(&self) {
        self.shared.links.iter().flatten().for_each(|link| {
            link.send_replace(Link::Open);
        });
    }
}

fn loopback(port: u16) -> SocketAddr {
    SocketAddr::from(([127, 0, 0, 1], port))
}

async fn accept(listener: TcpListener, to: usize, shared: Arc<Shared>) {
    let mut connections = JoinSet::new();
    loop {
        while connections.try_join_next().is_some() {}
        let Ok((stream, peer)) = listener.accept().await else { continue };
        connections.spawn(connect(stream, peer, to, shared.clone()));
    }
}

async fn connect(stream: TcpStream, peer: SocketAddr, to: usize, shared: Arc<Shared>) {
    // A node measures packet loss with many connections that send nothing. Looking each up in /proc would slow down
    // all links, which makes the nodes measure more. On real connections, the client sends first.
    let Ok(1..) = stream.peek(&mut [0]).await else { return };
    let pids: Vec<u32> = shared.endpoints.iter().map(|end| end.pid.load(Ordering::Relaxed)).collect();
    let proxy_port = shared.endpoints[to].proxy_port;
    // Reading /proc blocks.
    let found = tokio::task::spawn_blocking(move || owner::owner(peer.port(), proxy_port, &pids)).await;
    // Close the connection if its process has exited or is not one of the nodes.
    let Ok(Some(from)) = found else { return };
    let (outbound, mut inbound) = (shared.links[from][to].subscribe(), shared.links[to][from].subscribe());
    if *outbound.borrow() == Link::Cut || *inbound.borrow_and_update() == Link::Cut {
        return;
    }
    let Ok(target) = TcpStream::connect(loopback(shared.endpoints[to].peer_port)).await else { return };
    if stream.set_nodelay(true).is_err() || target.set_nodelay(true).is_err() {
        return;
    }
    let ((near_in, near_out), (far_in, far_out)) = (stream.into_split(), target.into_split());
    let rng = SharedRng::new(peer.port().into());
    // When one direction ends, end the other too. A half-closed connection would not look like a cut.
    tokio::select! {
        () = pump(near_in, far_out, Flow { link: outbound, is_outbound: true, rng: rng.fork() }) => {}
        () = pump(far_in, near_out, Flow { link: inbound, is_outbound: false, rng }) => {}
    }
}

/// Forwards one direction of a connection until it ends or is cut.
async fn pump(from: OwnedReadHalf, to: OwnedWriteHalf, flow: Flow) {
    let (chunks, arriving) = mpsc::channel(MAX_CHUNKS);
    tokio::join!(read(from, chunks), write(to, arriving, flow));
}

async fn read(mut from: OwnedReadHalf, chunks: mpsc::Sender<(Instant, Vec<u8>)>) {
    let mut chunk = vec![0; CHUNK_BYTES];
    loop {
        let read = tokio::select! {
            read = from.read(&mut chunk) => read,
            () = chunks.closed() => return,
        };
        let Ok(n @ 1..) = read else { return };
        if chunks.send((Instant::now(), chunk[..n].to_vec())).await.is_err() {
            return;
        }
    }
}

async fn write(mut to: OwnedWriteHalf, mut arriving: mpsc::Receiver<(Instant, Vec<u8>)>, mut flow: Flow) {
    loop {
        let next = tokio::select! {
            next = arriving.recv() => next,
            () = is_cut(&mut flow.link) => return,
        };
        let Some((at, chunk)) = next else { return };
        if !wait_until_forwardable(at, chunk.len(), &mut flow).await || to.write_all(&chunk).await.is_err() {
            return;
        }
    }
}

async fn is_cut(link: &mut watch::Receiver<Link>) {
    if link.wait_for(|link| *link == Link::Cut).await.is_err() {
        std::future::pending().await
    }
}

/// Waits until data that arrived at `at` may be forwarded. Returns false if it never will.
async fn wait_until_forwardable(at: Instant, bytes: usize, flow: &mut Flow) -> bool {
    let Flow { link, is_outbound, rng } = flow;
    loop {
        let now = *link.borrow_and_update();
        let delay = now.draw_delay(rng);
        let wait = match now {
            Link::Open => return true,
            Link::Cut => return false,
            Link::Delay(_) | Link::Jitter(_) | Link::Lossy if at.elapsed() >= delay => return true,
            Link::Delay(_) | Link::Jitter(_) | Link::Lossy => {
                match tokio::time::timeout_at(at + delay, link.changed()).await {
                    Ok(Ok(())) => continue,
                    ended => return ended.is_err(),
                }
            }
            Link::NoRequests if !*is_outbound => return true,
            Link::DropLarge if bytes <= PACKET_BYTES => return true,
            Link::Drop | Link::NoRequests | Link::DropLarge => Duration::from_secs(3_600),
        };
        tokio::select! {
            () = tokio::time::sleep(wait) => {}
            changed = link.changed() => if changed.is_err() { return false },
        }
    }
}

async fn forward_gossip(to: usize, shared: Arc<Shared>) {
    let (mut datagram, rng) = (vec![0; CHUNK_BYTES], SharedRng::new(to as u64));
    loop {
        let Ok((n, sender)) = shared.gossip[to].recv_from(&mut datagram).await else {
            // The error comes from an earlier datagram to a dead node. There is nothing to forward.
            continue;
        };
        let Some(from) = shared.endpoints.iter().position(|end| end.peer_port == sender.port()) else {
            continue;
        };
        let target = loopback(shared.endpoints[to].peer_port);
        let link = *shared.links[from][to].borrow();
        match link {
            // Datagrams may be lost anyway, so ignore send errors.
            Link::Open => drop(shared.gossip[from].send_to(&datagram[..n], target).await),
            Link::Delay(_) | Link::Jitter(_) => {
                let (shared, datagram, delay) =
                    (shared.clone(), datagram[..n].to_vec(), link.draw_delay(&rng));
                tokio::spawn(async move {
                    tokio::time::sleep(delay).await;
                    drop(shared.gossip[from].send_to(&datagram, target).await);
                });
            }
            Link::Drop | Link::Cut | Link::NoRequests | Link::DropLarge | Link::Lossy => {}
        }
    }
}

#[cfg(test)]
mod tests;
