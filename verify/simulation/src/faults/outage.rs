//! Long outages of all control nodes.

use std::sync::Arc;

use super::Faults;
use crate::cluster::Cluster;
use crate::control::{ControlNode, End};

/// The shortest and the longest outage, in leases.
const LEASES: (u64, u64) = (2, 5);

/// How the control nodes fail.
#[derive(Clone, Copy, Debug)]
enum Cause {
    Killed,
    Paused,
    /// Each control node is cut off from all other control nodes and from all data nodes.
    CutOff,
}

/// An outage in progress.
pub(crate) struct Outage {
    cluster: Arc<Cluster>,
    cause: Cause,
    nodes: Vec<Arc<ControlNode>>,
    /// The names of all machines when the outage began.
    machines: Vec<String>,
}

impl Outage {
    /// Makes all control nodes fail, for a random cause.
    pub(crate) fn begin(cluster: &Arc<Cluster>) -> Self {
        let causes = [Cause::Killed, Cause::Paused, Cause::CutOff];
        let cause = cluster.world.rng.pick(&causes).copied().unwrap_or(Cause::Killed);
        cluster.world.trace.note(&["outage", &format!("{cause:?}")]);
        let outage =
            Self { cluster: cluster.clone(), cause, nodes: cluster.control(), machines: cluster.names() };
        for node in &outage.nodes {
            match cause {
                Cause::Killed => _ = node.kill(End::Kill),
                Cause::Paused => _ = node.set_paused(true),
                Cause::CutOff => {
                    outage.links(node).for_each(|(from, to)| cluster.world.net.set_cut(from, to, true))
                }
            }
        }
        outage
    }

    /// Brings the control nodes back.
    pub(crate) fn end(self) {
        let world = &self.cluster.world;
        world.trace.note(&["the outage ends"]);
        for node in &self.nodes {
            match self.cause {
                Cause::Killed => node.start(),
                Cause::Paused => _ = node.set_paused(false),
                Cause::CutOff => self.links(node).for_each(|(from, to)| world.net.set_cut(from, to, false)),
            }
        }
    }

    /// Returns the links between `node` and all other machines, in both directions.
    fn links<'a>(&'a self, node: &'a ControlNode) -> impl Iterator<Item = (&'a String, &'a String)> {
        let others = self.machines.iter().filter(move |other| **other != node.name);
        others.flat_map(move |other| [(&node.name, other), (other, &node.name)])
    }
}

impl Faults {
    pub(super) async fn control_outage(&self) -> bool {
        let (outage, lease_ms) = (Outage::begin(&self.cluster), self.cluster.world.plan.settings.lease_ms);
        self.wait(LEASES.0 * lease_ms, LEASES.1 * lease_ms).await;
        outage.end();
        true
    }

    pub(super) async fn control_outage_with_data_fault(&self) -> bool {
        let draw = self.between(0, 2);
        if draw == 0 {
            // A small shard passes through all phases within this time, so the outage may cut off any of them.
            let is_migrating = self.migrate().await;
            self.wait(0, 100).await;
            return self.control_outage().await && is_migrating;
        }
        let data_fault = async {
            self.wait(0, 3_000).await;
            if draw == 1 { self.data_kill().await } else { self.data_pause().await }
        };
        futures::future::join(self.control_outage(), data_fault).await == (true, true)
    }
}
