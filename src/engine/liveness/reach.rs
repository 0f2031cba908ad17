//! Finds the data nodes that other data nodes can't reach. Such a node may still send heartbeats to the leader.
//!
//! Each data node reports the nodes that it can't reach. A report is ambiguous: either the reported node is unreachable, or the
//! reporter can't reach anybody. A fault in one node would explain all reports about that node, and all reports from it. So the
//! leader looks for the smallest set of faulty nodes that explains every report:
//!
//! 1. A report counts only if both nodes are alive, the reporter's heartbeats are on time, the report is from the reporter's
//!    current incarnation, and the reporter tried the other node's registered address.
//! 2. Each node gets the score `2 * (reports about it) + (reports from it)`. A node's own reports weigh less, because its
//!    heartbeats show that the node can reach at least the control plane. The node with the highest score is taken as faulty. The
//!    leader removes all reports that involve that node, and repeats this step on the remaining reports.
//! 3. A faulty node counts as unreachable if at least one of its reporters has a lower score than the faulty node. Otherwise it
//!    is unclear which end of the link is faulty. In that case the reports have no effect, and are only shown to operators
//!    ([`Reach::disputed`]).
//!
//! So if a partitioned node claims that it can reach nobody, the leader doesn't blame the other nodes. Nor does the leader blame
//! node B if only node A reports B, while other nodes report A. In a cluster of two data nodes, the leader believes a report
//! unless the two nodes report each other.
//!
//! Two delays, counted in heartbeat intervals, keep the result from flapping:
//!
//! - The leader waits for [`CONFIRMED_INTERVALS`] after the first report about a node. After that wait, the leader confirms the
//!   node as unreachable, but only if heartbeats still arrive from both that node and a reporter. A crashed node sends no
//!   heartbeats, so it is never confirmed. Instead it is declared down when its lease expires.
//! - A reported node is *doubtful* from the first report until [`FORGOTTEN_INTERVALS`] after the last report. A doubtful node
//!   gets no new copies or primaries. While a node is doubtful, the leader remembers whether the node was confirmed as
//!   unreachable. If it was, a new report takes effect at once.
//!
//! Nothing is stored while there are no reports.

use std::collections::{BTreeMap, BTreeSet};

use ruvector_cluster_protocol::ids::{Incarnation, NodeId};
use serde::{Deserialize, Serialize};

/// Heartbeat intervals between the first report and the heartbeat that confirms it.
const CONFIRMED_INTERVALS: u64 = 2;

/// Heartbeat intervals without a report after which a node is trusted again.
pub(super) const FORGOTTEN_INTERVALS: u64 = 10;

/// The maximum number of reports retained per node. They are only for display.
const MAX_REPORTS: usize = 16;

/// One data node's report that it can't reach another.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub(crate) struct Complaint {
    /// The reported node.
    pub(crate) of: NodeId,
    /// The reporter.
    pub(crate) by: NodeId,
    /// The error of the attempt.
    pub(crate) detail: String,
}

/// A node that others can't reach, or recently couldn't.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub(crate) struct Unreached {
    incarnation: Incarnation,
    since_ms: u64,
    last_ms: u64,
    /// Whether the node's heartbeats have kept arriving despite the reports.
    is_confirmed: bool,
    /// The last reports.
    pub(crate) complaints: Vec<Complaint>,
    /// The age of the first report at the last evaluation.
    pub(crate) age_ms: u64,
    /// Whether it is reported now.
    is_reported: bool,
}

impl Unreached {
    /// Returns whether the node is confirmed unreachable, and not only doubtful.
    pub(crate) fn is_certain(&self) -> bool {
        self.is_confirmed && self.is_reported
    }
}

/// A data node's incarnation and last contact.
#[derive(Clone, Copy, Debug)]
pub(super) struct LastContact {
    pub(super) incarnation: Incarnation,
    pub(super) heard_ms: u64,
}

/// The nodes that are or may be unreachable, and the disputed reports.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub(crate) struct Reach {
    nodes: BTreeMap<NodeId, Unreached>,
    /// Ascending by the reported node, and then by the reporter.
    disputed: Vec<Disputed>,
    /// The other ends of each node's persistent disputed links, in either direction.
    #[serde(default)]
    ends: BTreeMap<NodeId, BTreeSet<NodeId>>,
}

/// An inconclusive report.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
struct Disputed {
    complaint: Complaint,
    since_ms: u64,
    /// Whether the report has persisted long enough to be shown.
    goes_on: bool,
}

impl Reach {
    /// Returns the nodes that are unreachable or doubtful.
    pub(crate) fn nodes(&self) -> impl Iterator<Item = &NodeId> {
        self.nodes.keys()
    }

    pub(crate) fn get(&self, node: &NodeId) -> Option<&Unreached> {
        self.nodes.get(node)
    }

    /// Returns the persistent inconclusive reports. Either others can reach the node, or it is unclear which end of the link is
    /// faulty.
    pub(crate) fn disputed(&self) -> impl Iterator<Item = &Complaint> {
        self.disputed.iter().filter(|disputed| disputed.goes_on).map(|disputed| &disputed.complaint)
    }

    /// Returns whether [`Reach::disputed`] has the report of `by` about `of`.
    pub(super) fn is_disputed(&self, by: &NodeId, of: &NodeId) -> bool {
        find(&self.disputed, by, of).is_some_and(|disputed| disputed.goes_on)
    }

    /// Returns the nodes at the ends of those links, each with the nodes at the other ends.
    pub(crate) fn disputed_ends(&self) -> &BTreeMap<NodeId, BTreeSet<NodeId>> {
        &self.ends
    }

    pub(super) fn is_empty(&self) -> bool {
        self.nodes.is_empty() && self.disputed.is_empty()
    }

    /// Evaluates the reports that currently count. `last_contact` returns a registered node's last contact.
    pub(super) fn observe(
        &mut self,
        complaints: Vec<Complaint>,
        last_contact: impl Fn(&NodeId) -> Option<LastContact>,
        (boot_ms, interval_ms): (u64, u64),
    ) {
        let unreachable = unreachable(complaints.iter().map(|complaint| (&complaint.by, &complaint.of)));
        let unreachable: BTreeSet<NodeId> = unreachable.into_iter().cloned().collect();
        let is_known = |node: &NodeId, known: &Unreached| {
            last_contact(node).is_some_and(|last_contact| last_contact.incarnation == known.incarnation)
        };
        let forgotten_ms = interval_ms.saturating_mul(FORGOTTEN_INTERVALS);
        let confirmed_ms = interval_ms.saturating_mul(CONFIRMED_INTERVALS);
        self.nodes.retain(|node, known| {
            known.is_reported = false;
            is_known(node, known) && boot_ms < known.last_ms.saturating_add(forgotten_ms)
        });
        let (mut of, mut disputed) = (BTreeMap::<NodeId, Vec<Complaint>>::new(), Vec::new());
        for complaint in complaints {
            if unreachable.contains(&complaint.of) {
                of.entry(complaint.of.clone()).or_default().push(complaint);
            } else if !unreachable.contains(&complaint.by) {
                disputed.push(complaint);
            }
        }
        for (node, mut complaints) in of {
            let Some(LastContact { incarnation, heard_ms }) = last_contact(&node) else { continue };
            let known = self.nodes.entry(node).or_insert_with(|| Unreached {
                incarnation,
                since_ms: boot_ms,
                last_ms: boot_ms,
                is_confirmed: false,
                complaints: Vec::new(),
                age_ms: 0,
                is_reported: true,
            });
            let confirms = |heard_ms: u64| heard_ms >= known.since_ms.saturating_add(confirmed_ms);
            let goes_on =
                |report: &Complaint| last_contact(&report.by).is_some_and(|by| confirms(by.heard_ms));
            let is_confirmed = confirms(heard_ms) && complaints.iter().any(goes_on);
            known.is_confirmed |= is_confirmed;
            (known.is_reported, known.last_ms) = (true, boot_ms);
            complaints.truncate(MAX_REPORTS);
            known.complaints = complaints;
        }
        self.nodes.values_mut().for_each(|known| known.age_ms = boot_ms.saturating_sub(known.since_ms));
        self.set_disputed(disputed, last_contact, boot_ms, confirmed_ms);
    }

    /// Replaces the inconclusive reports. Those that have lasted for `confirmed_ms` count as persistent, if the reported node has
    /// sent a heartbeat meanwhile. Otherwise the only survivor's reports about two crashed nodes would pass for broken links.
    fn set_disputed(
        &mut self,
        mut complaints: Vec<Complaint>,
        last_contact: impl Fn(&NodeId) -> Option<LastContact>,
        boot_ms: u64,
        confirmed_ms: u64,
    ) {
        complaints.sort();
        let known = std::mem::take(&mut self.disputed);
        self.ends.clear();
        for complaint in complaints {
            let Complaint { by, of, .. } = &complaint;
            let since_ms = find(&known, by, of).map_or(boot_ms, |known| known.since_ms);
            let has_run_since = last_contact(of).is_some_and(|last| last.heard_ms > since_ms);
            let goes_on = has_run_since && boot_ms >= since_ms.saturating_add(confirmed_ms);
            if goes_on {
                self.ends.entry(by.clone()).or_default().insert(of.clone());
                self.ends.entry(of.clone()).or_default().insert(by.clone());
            }
            self.disputed.push(Disputed { complaint, since_ms, goes_on });
        }
    }
}

fn find<'a>(sorted: &'a [Disputed], by: &NodeId, of: &NodeId) -> Option<&'a Disputed> {
    let at = sorted.binary_search_by(|one| (&one.complaint.of, &one.complaint.by).cmp(&(of, by)));
    sorted.get(at.ok()?)
}

/// The reports that involve one node: who reports it (`by`), and whom it reports (`of`).
#[derive(Clone, Debug, Default)]
struct Links<'a> {
    by: BTreeSet<&'a NodeId>,
    of: BTreeSet<&'a NodeId>,
}

impl Links<'_> {
    fn weight(&self) -> usize {
        2 * self.by.len() + self.of.len()
    }
}

/// Returns the unreachable nodes for the given (reporter, reported) pairs, by rules 2 and 3 of the module.
fn unreachable<'a>(reports: impl Iterator<Item = (&'a NodeId, &'a NodeId)>) -> BTreeSet<&'a NodeId> {
    let mut links: BTreeMap<&NodeId, Links<'_>> = BTreeMap::new();
    for (by, of) in reports.filter(|(by, of)| by != of) {
        links.entry(of).or_default().by.insert(by);
        links.entry(by).or_default().of.insert(of);
    }
    let mut found = BTreeSet::new();
    while let Some(most) = links.values().map(Links::weight).max().filter(|most| *most > 0) {
        let faulty: Vec<&NodeId> =
            links.iter().filter(|(_, of_it)| of_it.weight() == most).map(|(node, _)| *node).collect();
        let is_less_faulty = |by: &&NodeId| links.get(by).is_some_and(|links| links.weight() < most);
        found.extend(faulty.iter().filter(|node| links[*node].by.iter().any(is_less_faulty)));
        for node in faulty {
            let Some(explained) = links.remove(node) else { continue };
            for other in explained.by.iter().chain(&explained.of) {
                if let Some(other) = links.get_mut(other) {
                    other.by.remove(node);
                    other.of.remove(node);
                }
            }
        }
    }
    found
}

#[cfg(test)]
mod tests;
