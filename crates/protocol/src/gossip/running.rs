//! Runs one instance of the gossip protocol, which the crate chitchat implements. This module opens the instance's socket, and
//! manages the instance until it ends.

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::sync::{Arc, PoisonError};
use std::time::Duration;

use anyhow::{Context, bail};
use chitchat::{
    Chitchat, ChitchatConfig, ChitchatHandle, ChitchatId, FailureDetectorConfig, NodeState, ProtocolVersion,
    spawn_chitchat,
};
use tokio::sync::watch;
use tokio::time::{Instant, MissedTickBehavior};

use super::datagram::{MAX_VERSION, MemberId, PROTOCOL};
use super::sighting::{CLUSTER_ID, Sighting};
use super::socket::{Filter, FilteredTransport};
use super::{GossipConfig, Shared};
use crate::chance;
use crate::clock::{Clock, SystemClock};
use crate::resolve::Resolver;

/// The interval at which a node gossips with three others. A change reaches all nodes after about log(members) intervals.
const INTERVAL: Duration = Duration::from_millis(500);

/// A member counts as dead when its heartbeat counter has not increased for [`PHI`] times the mean interval between increases.
/// The mean covers the last [`SAMPLES`] intervals and five assumed ones of [`PRIOR`]. Increases arrive every 50 to 500 ms, less
/// often with more members, so a silent member counts as dead after (10 x 0.05 + 5 x 1.5) / 15 x 8 = 4.3 s to 6.7 s. That is
/// about when a dead node's lease expires (failure_timeout, 5 s), and long before its copies are rebuilt (down_grace_ms, 30 s).
/// With a shorter time, a process that is starved of CPU would count as dead.
const PHI: f64 = 8.0;
const SAMPLES: usize = 10;
const PRIOR: Duration = Duration::from_millis(1_500);
/// Longer intervals are not used as samples.
const MAX_SAMPLE: Duration = Duration::from_secs(5);

/// A dead member is forgotten after this time, and no longer gossiped after half of it. This is long enough for a partition to
/// heal without seeds, and short enough for forged members to disappear.
const FORGET_AFTER: Duration = Duration::from_secs(600);

/// The interval at which a suggested address is contacted, and the datagram filter's member list is updated.
const MAINTENANCE_INTERVAL: Duration = Duration::from_secs(2);
/// The interval at which the advertised address is resolved again.
const RESOLVE_EVERY: Duration = Duration::from_secs(60);
/// Minimum lifetime of a generation that is being impersonated, so that an attacker can't force constant restarts.
const MIN_GENERATION: Duration = Duration::from_secs(10);

/// Why gossip must restart with a new generation.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum RestartReason {
    /// The advertised host name resolves to a different address.
    AddressChanged,
    /// Another sender has published values for this member.
    Impersonated,
    /// The generation has reached the maximum number of value changes.
    VersionLimit,
}

/// Aborts chitchat when dropped.
struct Running(ChitchatHandle);

impl Drop for Running {
    fn drop(&mut self) {
        self.0.abort();
    }
}

/// Runs chitchat until it needs a restart or fails.
pub(super) async fn run(
    config: &GossipConfig,
    shared: &Shared,
    publish: &watch::Sender<Arc<Sighting>>,
) -> anyhow::Result<RestartReason> {
    let names = Names { resolver: Resolver::of_this_process(), listen: config.listen };
    let addr = names.first_of(&config.advertise).await?;
    let own = ChitchatId::new(config.me.member_name(), SystemClock.wall_ms(), addr);
    let filter = Arc::new(Filter::new(member_of(&own)));
    let transport = FilteredTransport {
        filter: filter.clone(),
        reach: config.reach.clone(),
        gate: config.gate.clone(),
        credentials: shared.credentials.clone(),
    };
    let mut cluster_id = shared.cluster_id.subscribe();
    let mut values = config.me.values();
    values.extend(cluster_id.borrow_and_update().clone().map(|id| (CLUSTER_ID.to_owned(), id)));
    let handle = spawn_chitchat(chitchat_config(config, own), values, &transport).await?;
    let running = Running(handle);
    let mut seen = running.0.with_chitchat(|chitchat| chitchat.live_nodes_watcher()).await;
    let (began, mut resolved) = (Instant::now(), Instant::now());
    let (mut maintenance_tick, mut seed_tick) =
        (tokio::time::interval(MAINTENANCE_INTERVAL), tokio::time::interval(INTERVAL));
    maintenance_tick.set_missed_tick_behavior(MissedTickBehavior::Delay);
    seed_tick.set_missed_tick_behavior(MissedTickBehavior::Delay);
    loop {
        let is_alone = seen.borrow().len() < 2;
        tokio::select! {
            ended = running.0.termination_watcher() => {
                ended?;
                bail!("the gossip task ended unexpectedly");
            }
            changed = seen.changed() => {
                changed?;
                publish_sighting(&seen.borrow_and_update(), publish);
            }
            changed = cluster_id.changed() => {
                changed?;
                let id = cluster_id.borrow_and_update().clone().unwrap_or_default();
                if publish_cluster_id(&running.0, &id).await >= MAX_VERSION {
                    return Ok(RestartReason::VersionLimit);
                }
            }
            _ = seed_tick.tick(), if is_alone => {
                for seed in named_seeds(config) {
                    names.contact(seed, &running.0).await?;
                }
            }
            _ = maintenance_tick.tick() => {
                contact_suggested(&running.0, config, shared, &names).await?;
                remember(&running.0, &filter).await;
                if filter.is_impersonated() && began.elapsed() >= MIN_GENERATION {
                    return Ok(RestartReason::Impersonated);
                }
                if resolved.elapsed() >= RESOLVE_EVERY {
                    resolved = Instant::now();
                    // A failed lookup doesn't mean that the address has changed.
                    if names.all_of(&config.advertise).await.is_ok_and(|now| !now.contains(&addr)) {
                        return Ok(RestartReason::AddressChanged);
                    }
                }
            }
        }
    }
}

/// Publishes the node's cluster id. Returns the number of value changes in this generation.
async fn publish_cluster_id(handle: &ChitchatHandle, cluster_id: &str) -> u64 {
    let publish = |chitchat: &mut Chitchat| {
        let own = chitchat.self_node_state();
        own.set(CLUSTER_ID, cluster_id);
        own.max_version()
    };
    handle.with_chitchat(publish).await
}

fn chitchat_config(config: &GossipConfig, own: ChitchatId) -> ChitchatConfig {
    ChitchatConfig {
        chitchat_id: own,
        cluster_id: PROTOCOL.to_owned(),
        gossip_interval: INTERVAL,
        listen_addr: config.listen,
        // Only IP addresses, since chitchat drops a host name that does not resolve.
        seed_nodes: config.seeds.iter().filter(|seed| is_address(seed)).cloned().collect(),
        failure_detector_config: FailureDetectorConfig::new(PHI, SAMPLES, MAX_SAMPLE, PRIOR, FORGET_AFTER),
        // Nothing is ever deleted.
        marked_for_deletion_grace_period: FORGET_AFTER,
        catchup_callback: None,
        extra_liveness_predicate: None,
        protocol_version: ProtocolVersion::V1,
    }
}

fn member_of(id: &ChitchatId) -> MemberId {
    let name = id.node_id.to_string();
    MemberId { name, generation: id.generation_id, addr: id.gossip_advertise_addr }
}

fn publish_sighting(live: &BTreeMap<ChitchatId, NodeState>, publish: &watch::Sender<Arc<Sighting>>) {
    let seen = Sighting::of(live.values().map(|state| state.key_values().collect()));
    publish.send_if_modified(|held| {
        let is_new = **held != seen;
        if is_new {
            *held = Arc::new(seen);
        }
        is_new
    });
}

async fn remember(handle: &ChitchatHandle, filter: &Filter) {
    let (members, heartbeat) = handle
        .with_chitchat(|chitchat| {
            let members: BTreeSet<MemberId> = chitchat.node_states().keys().map(member_of).collect();
            (members, u64::from(chitchat.self_node_state().heartbeat()))
        })
        .await;
    filter.remember(members, heartbeat);
}

fn is_address(seed: &str) -> bool {
    seed.parse::<SocketAddr>().is_ok()
}

fn named_seeds(config: &GossipConfig) -> impl Iterator<Item = &String> {
    config.seeds.iter().filter(|seed| !is_address(seed))
}

/// Contacts one random address among the suggested ones and the seeds that are host names.
async fn contact_suggested(
    handle: &ChitchatHandle,
    config: &GossipConfig,
    shared: &Shared,
    names: &Names,
) -> anyhow::Result<()> {
    let mut suggested = shared.suggested.lock().unwrap_or_else(PoisonError::into_inner).clone();
    suggested.extend(named_seeds(config).cloned());
    let Some(last) = suggested.len().checked_sub(1) else { return Ok(()) };
    let chosen = usize::try_from(chance::in_range(0..=last as u64)).unwrap_or(0);
    names.contact(&suggested[chosen], handle).await
}

/// Resolves names to addresses that the socket can send to.
struct Names {
    resolver: Resolver,
    listen: SocketAddr,
}

impl Names {
    /// Resolves `addr` to the addresses in a family that the socket supports.
    async fn all_of(&self, addr: &str) -> anyhow::Result<Vec<SocketAddr>> {
        let found = self.resolver.socket_addrs(addr).await;
        let found = found.with_context(|| format!("cannot resolve {addr}"))?;
        Ok(found.into_iter().filter(|found| is_reached_from(self.listen, *found)).collect())
    }

    async fn first_of(&self, addr: &str) -> anyhow::Result<SocketAddr> {
        let found = self.all_of(addr).await?;
        let none = || format!("{addr} has no address in the same IP family as {}", self.listen);
        found.first().copied().with_context(none)
    }

    /// Sends a message to `addr`. A name that can't be resolved in time is skipped.
    async fn contact(&self, addr: &str, handle: &ChitchatHandle) -> anyhow::Result<()> {
        if let Ok(Ok(addr)) = tokio::time::timeout(INTERVAL, self.first_of(addr)).await {
            handle.gossip(addr)?;
        }
        Ok(())
    }
}

/// Whether a socket bound to `listen` can send to `to`. A socket bound to the IPv6 wildcard address can also send to IPv4.
pub(super) fn is_reached_from(listen: SocketAddr, to: SocketAddr) -> bool {
    match listen {
        SocketAddr::V4(_) => to.is_ipv4(),
        SocketAddr::V6(listen) => to.is_ipv6() || listen.ip().is_unspecified(),
    }
}
