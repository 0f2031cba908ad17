//! Decides which data nodes have probably failed, long before their leases expire. Such a node is *suspected*.
//!
//! The leader replaces a suspected node's primaries at once. The node may still be running, so that is safe only if each shard's
//! other copies stop a replaced primary from serving (crates/data-node/PROTOCOL.md, "Fencing"). The leader therefore suspects only
//! nodes that have declared that they use this fencing. A wrong suspicion then costs only a needless change of primary.
//!
//! A data node reports to the leader when another data node refuses connections or is *silent* (doesn't respond). Such a report
//! is a first sign of failure. To keep wrong suspicions rare, the leader suspects the reported node only if there is also a
//! *second sign*, which is one of these:
//!
//! - The reported node's heartbeat is late, although the leader has a quorum and is on time itself. This sign confirms a
//!   report of refused connections or of silence.
//! - Two nodes report that the node refuses connections.
//! - One node reports refused connections, and the reported node's long poll for its assignments was disconnected.
//!
//! A later heartbeat from the reported node refutes the two signs that rest on refused connections. `reach.rs` handles a node
//! that sends heartbeats although others can't reach it.
//!
//! Two reports of silence are not enough, because an overloaded node is slow for all its peers at once.
//!
//! A report may also mean that the reporter is at fault. A reporter is *cut off* if at least two of the nodes that it reports
//! keep sending heartbeats, and have fewer broken links than it has. It can't replicate, so it is suspected too. If both
//! ends have as many broken links, neither is suspected, and `coordinator/minority.rs` decides for each shard.
//!
//! If a node lost primary roles because it was suspected, a *cooldown* starts when the node has recovered. During the cooldown,
//! the node gets a primary role only if that repairs a shard. The cooldown doubles, up to a limit, each time the node loses roles
//! in this way again.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

use ruvector_cluster_protocol::ids::{Incarnation, NodeId};
use ruvector_cluster_protocol::wire::{SuspectedNode, Symptom};
use serde::{Deserialize, Serialize};

use super::reach::Reach;
use crate::engine::metadata::{Metadata, NodeRow};

/// A heartbeat that arrives this soon after a sign may have been sent before the failure, and so doesn't refute the sign.
pub(crate) const IN_FLIGHT_MS: u64 = 100;

/// Data nodes probe each other once a second, so the reports about one fault arrive within this time of each other.
const REPORT_SPREAD_MS: u64 = 1_000;
/// The first cooldown, in heartbeat intervals.
const COOLDOWN_INTERVALS: u64 = 10;

/// The cooldown doubles at most this often. A node's failures are forgotten after twice the longest cooldown.
const MAX_DOUBLINGS: u32 = 5;

/// What the leader itself has observed of a data node.
#[derive(Clone, Copy, Debug)]
pub(super) struct Contact {
    /// When its last heartbeat or its registration arrived.
    pub(super) heard_ms: u64,
    /// When its poll for assignments last broke.
    pub(super) poll_broke_ms: Option<u64>,
}

/// Returns when the heartbeat after one at `heard_ms` counts as late: a quarter of an interval after it was due.
fn late_at_ms(heard_ms: u64, interval_ms: u64) -> u64 {
    heard_ms.saturating_add(interval_ms).saturating_add(interval_ms / 4)
}

/// The latest period in which the leader is known to have had a quorum, and was on time. It records no heartbeat otherwise, so a
/// heartbeat can be late only within this period.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
struct Quorum {
    since_ms: u64,
    until_ms: u64,
}

/// One node's report about another.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
struct Report {
    /// The reporter's incarnation.
    incarnation: Incarnation,
    addr: String,
    symptom: Symptom,
    /// When the leader first received this report.
    since_ms: u64,
    /// The same with any symptom. A firewall may refuse some calls and drop others.
    #[serde(default)]
    broken_since_ms: u64,
}

impl Report {
    /// Returns whether the reported node has sent a heartbeat well after this report. It had not crashed then, and the
    /// other reports about the same fault have arrived.
    fn is_about_link(&self, reported: Contact) -> bool {
        reported.heard_ms >= self.broken_since_ms.saturating_add(REPORT_SPREAD_MS)
    }
}

/// A node that is suspected, or recently lost primary roles by suspicion.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub(crate) struct Suspicion {
    /// The nodes that report it. Empty unless it is suspected now.
    pub(crate) reporters: Vec<NodeId>,
    /// It is suspected only because it is cut off. `reporters` then has the nodes that it can't reach.
    #[serde(default)]
    pub(crate) is_cut_off: bool,
    /// Its number of primaries when it became suspected. Reset to 0 once it has lost one, so that a failure counts once.
    primaries: u64,
    /// How often it has lost primary roles by suspicion.
    pub(crate) failures: u32,
    /// When it was last seen suspected or down.
    failed_ms: u64,
    /// The rest of its cooldown at the last evaluation.
    pub(crate) cooldown_ms: u64,
}

impl Suspicion {
    /// Returns whether the node is suspected now.
    pub(crate) fn is_current(&self) -> bool {
        !self.reporters.is_empty()
    }

    /// Updates the record with the nodes whose reports are confirmed now. Returns whether the record is still needed.
    fn observe(
        &mut self,
        reporters: Vec<NodeId>,
        (primaries, is_down): (u64, bool),
        time: (u64, u64),
    ) -> bool {
        let (boot_ms, interval_ms) = time;
        if primaries < self.primaries {
            (self.primaries, self.failures) = (0, self.failures.saturating_add(1));
        }
        match (self.is_current(), reporters.is_empty()) {
            (false, false) => self.primaries = primaries,
            (_, true) => self.primaries = 0,
            (true, false) => {}
        }
        self.reporters = reporters;
        if self.is_current() || is_down {
            self.failed_ms = boot_ms;
        }
        let end_ms = |doublings: u32| {
            self.failed_ms.saturating_add(interval_ms.saturating_mul(COOLDOWN_INTERVALS << doublings))
        };
        let doublings = self.failures.checked_sub(1).map(|repeats| repeats.min(MAX_DOUBLINGS));
        self.cooldown_ms = doublings.map_or(0, end_ms).saturating_sub(boot_ms);
        self.is_current() || (self.failures > 0 && boot_ms < end_ms(MAX_DOUBLINGS + 1))
    }
}

/// The reports of failed nodes, and the leader's conclusions.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub(crate) struct Suspicions {
    /// By reported node, then by reporter.
    reports: BTreeMap<NodeId, BTreeMap<NodeId, Report>>,
    nodes: BTreeMap<NodeId, Suspicion>,
    /// See [`Suspicions::broken_links`].
    #[serde(default)]
    broken_links: BTreeMap<NodeId, BTreeSet<NodeId>>,
    quorum: Quorum,
    /// The last period in which the leader was late, including timely moments that were too short to find a heartbeat missing.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    late: Option<Range<u64>>,
}

impl Suspicions {
    /// Returns the node's record if it is suspected or in its cooldown.
    pub(super) fn get(&self, node: &NodeId) -> Option<&Suspicion> {
        self.nodes.get(node).filter(|known| known.is_current() || known.cooldown_ms > 0)
    }

    /// Returns the nodes that are suspected or in their cooldown.
    pub(super) fn nodes(&self) -> impl Iterator<Item = &NodeId> {
        self.nodes.keys().filter(|node| self.get(node).is_some())
    }

    /// Returns whether the node is suspected now.
    pub(super) fn is_suspected(&self, node: &NodeId) -> bool {
        self.nodes.get(node).is_some_and(Suspicion::is_current)
    }

    /// Returns whether `of` is suspected, by evidence that holds even if `by` is cut off. A node that is cut off finds all
    /// its peers silent, and one of them may happen to send a heartbeat late.
    pub(crate) fn is_suspected_without(&self, by: &NodeId, of: &NodeId) -> bool {
        let Some(known) = self.nodes.get(of).filter(|known| known.is_current()) else { return false };
        let is_silent = |reports: &&BTreeMap<NodeId, Report>| {
            reports.get(by).is_some_and(|report| report.symptom == Symptom::Silent)
        };
        known.reporters.iter().any(|reporter| reporter != by)
            || self.reports.values().filter(is_silent).count() < 2
    }

    /// Returns since when `by` has been reporting `of`.
    pub(crate) fn reported_since_ms(&self, by: &NodeId, of: &NodeId) -> Option<u64> {
        Some(self.reports.get(of)?.get(by)?.broken_since_ms)
    }

    /// Returns the working nodes that each node has been reporting for so long that it is known which are cut off.
    pub(crate) fn broken_links(&self) -> &BTreeMap<NodeId, BTreeSet<NodeId>> {
        &self.broken_links
    }

    /// Returns how long after a report the leader knows whether either node is cut off. A second report has to arrive,
    /// to stand for as long again, and to be followed by a heartbeat.
    pub(crate) fn decides_within_ms(interval_ms: u64) -> u64 {
        late_at_ms(2 * REPORT_SPREAD_MS, interval_ms)
    }

    /// Returns whether a second sign could still confirm a report.
    pub(crate) fn has_open_reports(&self) -> bool {
        self.reports.keys().any(|node| !self.is_suspected(node))
    }

    /// Records that the leader had a quorum at `at_ms`.
    pub(super) fn observe_quorum(&mut self, at_ms: u64, interval_ms: u64) {
        if at_ms >= late_at_ms(self.quorum.until_ms, interval_ms) {
            self.quorum.since_ms = at_ms;
        }
        self.quorum.until_ms = self.quorum.until_ms.max(at_ms);
    }

    /// Records that the leader was late.
    pub(super) fn observe_lateness(&mut self, late: &Range<u64>, interval_ms: u64) {
        self.quorum.since_ms = self.quorum.since_ms.max(late.end);
        let earlier = self.late.take().filter(|earlier| late.start < late_at_ms(earlier.end, interval_ms));
        self.late = Some(earlier.map_or(late.start, |earlier| earlier.start)..late.end);
    }

    /// Returns until when the leader was last late, or 0.
    pub(crate) fn late_until_ms(&self) -> u64 {
        self.late.as_ref().map_or(0, |late| late.end)
    }

    /// Replaces the reports of the node `by`. Returns whether they changed.
    pub(super) fn record(
        &mut self,
        (by, incarnation): (&NodeId, Incarnation),
        suspected: Vec<SuspectedNode>,
        boot_ms: u64,
    ) -> bool {
        let mut known = BTreeMap::new();
        self.reports.retain(|of, reports| {
            known.extend(reports.remove(by).map(|report| (of.clone(), report)));
            !reports.is_empty()
        });
        let mut is_new = false;
        for SuspectedNode { node, addr, symptom, .. } in suspected.into_iter().filter(|of| of.node != *by) {
            let old = known.remove(&node).filter(|old| (old.incarnation, &old.addr) == (incarnation, &addr));
            let broken_since_ms = old.as_ref().map_or(boot_ms, |old| old.broken_since_ms);
            let since_ms = old.filter(|old| old.symptom == symptom).map(|old| old.since_ms);
            is_new |= since_ms.is_none();
            let report =
                Report { incarnation, addr, symptom, since_ms: since_ms.unwrap_or(boot_ms), broken_since_ms };
            self.reports.entry(node).or_default().insert(by.clone(), report);
        }
        is_new || !known.is_empty()
    }

    /// Evaluates the reports. `time` is the current time and the heartbeat interval.
    pub(super) fn observe(
        &mut self,
        metadata: &Metadata,
        reach: &Reach,
        contact: impl Fn(&NodeId) -> Option<Contact>,
        time: (u64, u64),
    ) {
        let is_running = |by: &NodeId, report: &Report| {
            metadata.node(by).is_some_and(|row| row.incarnation == report.incarnation && !row.is_down())
        };
        self.reports.retain(|node, reports| {
            reports.retain(|by, report| is_running(by, report));
            !reports.is_empty() && metadata.is_alive(node) && metadata.is_fenced_by_copies(node)
        });
        let mut confirmed = BTreeMap::new();
        for (node, reports) in &self.reports {
            // The leader's own lateness withdraws no suspicion.
            let stays_late = self.late.as_ref().is_some_and(|late| late.end == self.quorum.since_ms)
                && self.nodes.get(node).is_some_and(|known| known.is_current() && !known.is_cut_off);
            if let Some(reporters) = metadata
                .node(node)
                .and_then(|row| confirm(row, reports, reach, &contact, (self.quorum, time.1), stays_late))
            {
                self.nodes.entry(node.clone()).or_default();
                confirmed.insert(node, reporters);
            }
        }
        let working = |node: &NodeId| {
            let contact = contact(node).filter(|_| !confirmed.contains_key(node))?;
            // A heartbeat that has waited for a late leader may be from before its node died.
            let waited = self.late.as_ref().filter(|late| contact.heard_ms <= late.end + IN_FLIGHT_MS);
            let heard_ms = waited.map_or(contact.heard_ms, |late| contact.heard_ms.min(late.start));
            Some(Contact { heard_ms, ..contact })
        };
        let links = links_between(metadata, &self.reports, working);
        self.broken_links.clear();
        for &(by, of, report, contact) in &links {
            if contact.heard_ms >= report.broken_since_ms.saturating_add(2 * REPORT_SPREAD_MS) {
                self.broken_links.entry(by.clone()).or_default().insert(of.clone());
            }
        }
        let mut cut_off = cut_off(metadata, links);
        for node in cut_off.keys() {
            self.nodes.entry((*node).clone()).or_default();
        }
        self.nodes.retain(|node, known| {
            let Some(row) = metadata.node(node) else { return false };
            known.is_cut_off = cut_off.contains_key(node);
            let reporters = confirmed.remove(node).or_else(|| cut_off.remove(node)).unwrap_or_default();
            known.observe(reporters, (metadata.primaries_of(node), row.is_down()), time)
        });
    }
}

/// Returns the reporters of a node if a second sign confirms their reports. With `stays_late`, its heartbeat is late even if that
/// was due before the `quorum`'s period.
fn confirm(
    row: &NodeRow,
    reports: &BTreeMap<NodeId, Report>,
    reach: &Reach,
    contact: impl Fn(&NodeId) -> Option<Contact>,
    (quorum, interval_ms): (Quorum, u64),
    stays_late: bool,
) -> Option<Vec<NodeId>> {
    let is_late =
        |contact: Contact| quorum.until_ms >= late_at_ms(contact.heard_ms.max(quorum.since_ms), interval_ms);
    let own = contact(&row.id)?;
    // A reporter whose own heartbeat is late may be the one that failed, and its report may be outdated.
    let counts = |(by, report): &(&NodeId, &Report)| {
        report.addr == row.addr && contact(by).is_some_and(|by| !is_late(by))
    };
    let reports: Vec<_> = reports.iter().filter(counts).collect();
    // Otherwise, for as long as one link is broken or flaps, each late heartbeat at its ends would cause a failover.
    if matches!(reports[..], [(by, only)] if only.is_about_link(own) || reach.is_disputed(by, &row.id)) {
        return None;
    }
    let stands = |sign_ms: u64| own.heard_ms <= sign_ms.saturating_add(IN_FLIGHT_MS);
    let refusals = reports
        .iter()
        .filter(|(_, report)| report.symptom == Symptom::Refused && stands(report.since_ms))
        .count();
    let has_second_sign = is_late(own)
        || (stays_late && quorum.until_ms >= late_at_ms(own.heard_ms, interval_ms))
        || refusals >= 2
        || (refusals == 1 && own.poll_broke_ms.is_some_and(stands));
    (has_second_sign && !reports.is_empty()).then(|| reports.into_iter().map(|(by, _)| by.clone()).collect())
}

/// A reporter, the reported node, the report, and the reported node's contact.
type Link<'a> = (&'a NodeId, &'a NodeId, &'a Report, Contact);

/// Returns the reports between working nodes. `working` returns the contact of a node that has not failed, as far as the
/// leader knows.
fn links_between<'a>(
    metadata: &Metadata,
    reports: &'a BTreeMap<NodeId, BTreeMap<NodeId, Report>>,
    working: impl Fn(&NodeId) -> Option<Contact>,
) -> Vec<Link<'a>> {
    let mut links = Vec::new();
    for (of, reports) in reports {
        // After a mass failure, most reports are about nodes that don't work. Those are skipped together.
        let (Some(contact), Some(row)) = (working(of), metadata.node(of)) else { continue };
        let current = reports.iter().filter(|(by, report)| row.addr == report.addr && working(by).is_some());
        links.extend(current.map(|(by, report)| (by, of, report, contact)));
    }
    links
}

/// Returns the nodes that are cut off, each with the nodes that show it.
fn cut_off<'a>(metadata: &Metadata, links: Vec<Link<'a>>) -> BTreeMap<&'a NodeId, Vec<NodeId>> {
    let (mut broken, mut lasting) = (BTreeMap::<&NodeId, BTreeSet<&NodeId>>::new(), Vec::new());
    for (by, of, report, contact) in links {
        broken.entry(by).or_default().insert(of);
        broken.entry(of).or_default().insert(by);
        if report.is_about_link(contact) {
            lasting.push((by, of));
        }
    }
    let mut found = BTreeMap::<&NodeId, Vec<NodeId>>::new();
    for (by, of) in lasting.into_iter().filter(|(by, of)| broken[by].len() > broken[of].len()) {
        found.entry(by).or_default().push(of.clone());
    }
    found.retain(|node, peers| peers.len() >= 2 && metadata.is_fenced_by_copies(node));
    found
}
