//! Discovers other control nodes at startup. The node first queries its *seeds*, the configured addresses of control nodes. If
//! the seeds yield neither a running cluster nor enough initial members, the node also queries the addresses passed to
//! `Node::set_more_seeds`, and those of cluster members that have contacted it.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use bytes::Bytes;
use futures::StreamExt;
use futures::stream::FuturesUnordered;

use super::messages::Hello;
use super::phase::{BootstrapError, wait};
use crate::codec;
use crate::error::GreetError;
use crate::member::Greeting;
use crate::node::core::Core;
use crate::transport::{Envelope, RpcKind, Transport, TransportError};

pub(super) const REQUEST_TIMEOUT: Duration = Duration::from_secs(1);

/// The other control nodes that were discovered, by Raft id, and the seeds that did not respond.
#[derive(Default)]
pub(super) struct Seeds {
    pub(super) found: BTreeMap<u64, Hello>,
    pub(super) unresponsive: Vec<String>,
}

impl Seeds {
    /// Returns the id of the cluster that any discovered node belongs to.
    pub(super) fn running(&self) -> Result<Option<&str>, BootstrapError> {
        let clusters: BTreeMap<&str, &Hello> =
            self.found.values().filter_map(|hello| Some((hello.cluster_id.as_deref()?, hello))).collect();
        if clusters.len() > 1 {
            let names = clusters.iter().map(|(id, hello)| format!("{} is in {id}", hello.member.client_url));
            return wait(format!(
                "the seeds belong to different clusters ({}); correct the seeds, or empty the data directories of the \
                 unwanted cluster",
                names.collect::<Vec<_>>().join(", ")
            ));
        }
        Ok(clusters.into_keys().next())
    }
}

/// Queries the seeds. Also queries other addresses if the seeds yield neither enough initial members nor a running cluster.
pub(super) async fn find_nodes(core: &Core) -> Seeds {
    let mut seeds = query_all(core, &core.config.seeds).await;
    let found_all = core.config.bootstrap_expect.is_some_and(|expected| seeds.found.len() + 1 >= expected);
    let is_running = seeds.found.values().any(|hello| hello.cluster_id.is_some());
    if core.config.seeds.is_empty() || is_running || found_all {
        return seeds;
    }
    // This node's own response doesn't count: it may be the only seed of a running cluster, and have lost its disk.
    let seed_responded = !seeds.found.is_empty();
    if seed_responded && core.config.bootstrap_expect.is_none() {
        return seeds;
    }
    let others: BTreeSet<String> =
        core.more_seeds().into_iter().chain(core.announcements.member_addrs()).collect();
    let others: Vec<String> = others.into_iter().filter(|addr| !core.config.seeds.contains(addr)).collect();
    for (raft_id, hello) in query_all(core, &others).await.found {
        let counts = match hello.cluster_id {
            Some(_) => !seed_responded,
            None => core.config.bootstrap_expect.is_some(),
        };
        if counts {
            seeds.found.entry(raft_id).or_insert(hello);
        }
    }
    seeds
}

async fn query_all(core: &Core, addrs: &[String]) -> Seeds {
    let mut requests: FuturesUnordered<_> =
        addrs.iter().map(|seed| async move { (seed, request_hello(core, seed).await) }).collect();
    let mut seeds = Seeds::default();
    while let Some((seed, response)) = requests.next().await {
        match response {
            Ok(hello) if hello.member.raft_id == core.raft_id => {}
            Ok(hello) => {
                seeds.found.insert(hello.member.raft_id, hello);
            }
            Err(error) => {
                tracing::debug!(seed, %error, "a seed did not respond to the hello request");
                seeds.unresponsive.push(seed.clone());
            }
        }
    }
    seeds.unresponsive.sort();
    seeds
}

/// Requests the hello of the control node with this client address. Tries the default peer port (client port + 1,000) first, and
/// falls back to the client API.
pub(super) async fn request_hello(core: &Core, seed: &str) -> Result<Hello, TransportError> {
    let transport = core.links.transport();
    let unreadable = |why: String| TransportError::NoAnswer { peer: seed.to_owned(), why };
    let direct = match peer_url_of(seed) {
        Some(url) => {
            let envelope = Envelope { from: core.raft_id, to: None, cluster_id: None };
            transport.rpc(&url, RpcKind::Hello, envelope, Bytes::new(), REQUEST_TIMEOUT).await
        }
        None => Err(TransportError::Unreachable {
            peer: seed.to_owned(),
            why: "the address has no valid port".to_owned(),
        }),
    };
    match direct {
        Ok(response) => codec::decode("hello", &response).map_err(|error| unreadable(error.to_string())),
        Err(error) => match transport.hello(seed, REQUEST_TIMEOUT).await {
            Ok(response) => serde_json::from_slice(&response).map_err(|error| unreadable(error.to_string())),
            Err(_) => Err(error),
        },
    }
}

/// Requests the identity of the control node whose client API is at `addr` (`host:port`). Needs no running local node.
///
/// # Errors
/// [`GreetError`].
pub async fn greet(transport: &dyn Transport, addr: &str, timeout: Duration) -> Result<Greeting, GreetError> {
    let response = transport.hello(addr, timeout).await.map_err(GreetError::NoAnswer)?;
    let hello: Hello = serde_json::from_slice(&response).map_err(GreetError::Foreign)?;
    let Hello { member, cluster_id, command_version, .. } = hello;
    Ok(Greeting { member, cluster_id, command_version })
}

pub(super) fn peer_url_of(seed: &str) -> Option<String> {
    let (host, port) = seed.rsplit_once(':')?;
    let port = port.parse::<u16>().ok()?.checked_add(1_000)?;
    Some(format!("http://{host}:{port}"))
}
