//! Decides which requests the data nodes must serve during an outage of all control nodes, and which they must not serve.
//!
//! The outage begins with all copies in sync, and lasts longer than a lease. Without control nodes, no primary and no in-sync set
//! can change. So with `without_quorum=serve`, a shard serves exactly while all its in-sync copies respond. With `stop`, no shard
//! serves after the leases have expired.
//!
//! With `serve`, either result is allowed for:
//!
//! - a shard whose migration or split the outage interrupted, because its copies may have different assignments;
//! - a request that depends on a node of another build as its gateway, its primary or a restarted replica;
//! - a request to a restarted data node, which has no shard map until the control nodes return.

use std::collections::BTreeMap;

use ruvector_cluster_check::Violation;
use ruvector_cluster_protocol::ids::ShardId;
use ruvector_cluster_protocol::wire::MapShard;
use tokio::time::Instant;

use crate::config::WithoutQuorum;
use crate::probes::Probe;

const NO_FAILURE: &str = "an outage of the control nodes fails no request to an intact shard";
const PROGRESS: &str = "an intact shard serves reads and writes during an outage of the control nodes";
const FENCED: &str = "a shard does not serve without a required copy, or without a lease that it needs";

/// The state of the data nodes during a part of an outage. A variant names the affected node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum DataPlane {
    /// All data nodes run, and none has restarted.
    Intact,
    /// The node is dead or paused.
    Without(String),
    /// The node has restarted, and could not register.
    Restarted(String),
}

/// What must happen to a probe's requests.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Expected {
    Served,
    NotServed,
}

/// A part of an outage, with the times that its checks apply to. The checks ignore requests that complete after `end`.
#[derive(Clone, Debug)]
pub(crate) struct Phase {
    pub(crate) data_plane: DataPlane,
    /// A probe that must be served has no failure among the requests that it sends from this time on.
    pub(crate) start: Instant,
    /// A probe that must not be served has no success among the requests that it sends from this time on. `None` if the control
    /// nodes have returned.
    pub(crate) fenced_from: Option<Instant>,
    /// A probe that must be served has a success among the requests that it sends from this time on. This detects a request that
    /// hangs until the control nodes return.
    pub(crate) progress_from: Instant,
    pub(crate) end: Instant,
}

/// The state of the cluster at the start of an outage.
#[derive(Clone, Debug)]
pub(crate) struct Expectations {
    /// `None` if the control nodes disagree.
    pub(crate) setting: Option<WithoutQuorum>,
    /// The shard map, including the split-off shards.
    pub(crate) shards: BTreeMap<ShardId, MapShard>,
    /// The shards that may have been changing when the outage began.
    pub(crate) changing: Vec<ShardId>,
    /// The data nodes that run the build of `--beside`.
    pub(crate) other_build: Vec<String>,
}

impl Expectations {
    /// Returns what must happen to the probe's requests after the leases have expired, or `None` if either result is allowed.
    pub(crate) fn of(&self, probe: &Probe, data_plane: &DataPlane) -> Option<Expected> {
        if self.setting? == WithoutQuorum::Stop {
            return Some(Expected::NotServed);
        }
        let shard = self.shards.get(&probe.shard).filter(|_| !self.changing.contains(&probe.shard))?;
        let primary = shard.primary.as_ref()?.as_str();
        let is_in_sync = |node: &str| shard.in_sync.iter().any(|member| member.as_str() == node);
        let is_other_build = |node: &str| self.other_build.iter().any(|other| other == node);
        match data_plane {
            DataPlane::Without(node) if is_in_sync(node) => Some(Expected::NotServed),
            DataPlane::Restarted(node) if node == primary => Some(Expected::NotServed),
            DataPlane::Without(node) | DataPlane::Restarted(node) if *node == probe.gateway => None,
            DataPlane::Restarted(node) if is_in_sync(node) && is_other_build(node) => None,
            _ if is_other_build(primary) || is_other_build(&probe.gateway) => None,
            _ => Some(Expected::Served),
        }
    }

    /// Returns the violations in a phase, at most one for each probe.
    pub(crate) fn check(&self, phase: &Phase, probes: &[Probe]) -> Vec<Violation> {
        let check = |probe: &Probe| {
            let (rule, what) = match self.of(probe, &phase.data_plane)? {
                Expected::Served => check_served(phase, probe)?,
                Expected::NotServed => check_not_served(phase, probe)?,
            };
            let (shard, data_plane) = (self.shards.get(&probe.shard), &phase.data_plane);
            let detail =
                format!("{probe} {what}; data nodes: {data_plane:?}; setting: {:?}; {shard:?}", self.setting);
            Some(Violation { rule, detail })
        };
        probes.iter().filter_map(check).collect()
    }
}

fn check_served(phase: &Phase, probe: &Probe) -> Option<(&'static str, String)> {
    if let Some(why) = probe.first_failure(phase.start, phase.end) {
        return Some((NO_FAILURE, format!("failed: {why}")));
    }
    let waited = phase.end - phase.progress_from;
    let is_stalled = probe.served(phase.progress_from, phase.end) == 0;
    is_stalled.then(|| (PROGRESS, format!("did not complete within {waited:.1?}")))
}

fn check_not_served(phase: &Phase, probe: &Probe) -> Option<(&'static str, String)> {
    (probe.served(phase.fenced_from?, phase.end) > 0).then(|| (FENCED, "succeeded".to_owned()))
}

#[cfg(test)]
mod tests;
