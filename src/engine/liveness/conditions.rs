//! Judges data nodes and their copies. Every decision that chooses a node, or relies on one, asks this module.
//!
//! A *condition* is something that is wrong with a node or a copy. The other modules of `liveness` detect the conditions, and
//! decide when one is *confirmed*. `table.rs` gives each condition's effect on each need. No decision reads the detectors.
//!
//! Invariants:
//! - No lease depends on a judgement. A wrong one costs only a needless change, or a delay.
//! - A judgement reads only the causes that can affect it, and no list grows with the number of healthy copies.
//!
//! Caveat: most conditions are not replicated. A new leader knows them once the nodes have sent it heartbeats.

mod describe;
mod table;

use std::collections::{BTreeMap, BTreeSet};

use ruvector_cluster_protocol::ids::{CollectionId, NodeId, ShardId};
use ruvector_cluster_protocol::wire::{CopyFault, DiskReport, Intent, MigrationKind, Phase};

use super::Liveness;
use super::reach::Unreached;
use super::suspicion::Suspicion;
use super::trouble::Failing;
use crate::engine::metadata::{Metadata, MigrationRow, NodeRow, ShardRow};
use crate::engine::node_report::NodeReport;
pub(crate) use table::{Cause, Effect, Need};

/// A disk with a longer recent wait may be about to stall. Data nodes count a call as slow from the same time on.
const SLOW_DISK_MS: u64 = 500;

/// A target is avoided for a shard after this many failed transfers. A single one may be the fault of its source.
const FAILED_TRANSFERS: u32 = 2;

/// How long it is avoided after the last one: twice the longest backoff of a shard (`migration/waits.rs`).
const AVOIDED_MS: u64 = 600_000;

/// What is judged.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Scope {
    /// The node as a whole.
    Node,
    /// The node, and the copy of this shard that it has or would get.
    Copy(ShardId),
}

impl From<ShardId> for Scope {
    fn from(shard: ShardId) -> Self {
        Self::Copy(shard)
    }
}

/// Something that is wrong with a node or a copy.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Condition<'a> {
    pub(crate) cause: Cause,
    /// False while the leader awaits more evidence, and for some time after the fault has ended.
    pub(crate) is_confirmed: bool,
    /// How long this leader has known of it, if it counts towards `down_grace_ms`.
    pub(crate) age_ms: Option<u64>,
    evidence: Evidence<'a>,
}

#[derive(Clone, Copy, Debug)]
enum Evidence<'a> {
    Phrase(&'static str),
    Error(&'a str),
    Failing(&'a Failing),
    Unreached(&'a Unreached),
    Suspicion(&'a Suspicion),
}

/// How well a node meets a need.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Judgement<'a> {
    /// The worst effect of its conditions.
    pub(crate) effect: Effect,
    /// The condition that has this effect.
    pub(crate) condition: Option<Condition<'a>>,
    /// A bit for each cause with an effect. A worse cause has a higher bit.
    causes: u32,
}

impl Judgement<'_> {
    /// Returns a key that sorts better nodes first.
    pub(crate) fn rank(&self) -> (Effect, u32) {
        (self.effect, self.causes)
    }
}

/// The conditions of all data nodes.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Conditions<'a> {
    metadata: &'a Metadata,
    liveness: &'a Liveness,
    /// The nodes that are about to be committed as down, and as alive.
    verdicts: Option<(&'a BTreeSet<NodeId>, &'a BTreeSet<NodeId>)>,
}

/// What the detection of several causes shares.
struct Subject<'a, 'n> {
    node: &'n NodeId,
    shard: Option<ShardId>,
    row: Option<&'a NodeRow>,
    report: std::cell::OnceCell<Option<&'a NodeReport>>,
}

impl<'a> Conditions<'a> {
    pub(crate) fn new(metadata: &'a Metadata, liveness: &'a Liveness) -> Self {
        Self { metadata, liveness, verdicts: None }
    }

    /// Returns the conditions as they will be once these verdicts are committed.
    pub(crate) fn after(self, going_down: &'a BTreeSet<NodeId>, returning: &'a BTreeSet<NodeId>) -> Self {
        Self { verdicts: Some((going_down, returning)), ..self }
    }

    /// Judges the node for `need`.
    pub(crate) fn check(self, node: &NodeId, scope: impl Into<Scope>, need: Need) -> Judgement<'a> {
        self.judge(node, scope.into(), need, Effect::Avoid)
    }

    /// Returns the worst condition because of which `need` has to wait or is refused.
    pub(crate) fn obstacle(
        self,
        node: &NodeId,
        scope: impl Into<Scope>,
        need: Need,
    ) -> Option<Condition<'a>> {
        self.judge(node, scope.into(), need, Effect::Wait).condition
    }

    /// Returns the worst condition that refuses `need`.
    pub(crate) fn refusal(self, node: &NodeId, scope: impl Into<Scope>, need: Need) -> Option<Condition<'a>> {
        self.judge(node, scope.into(), need, Effect::Refuse).condition
    }

    /// Returns whether the node may be used for `need`, if only as a last resort.
    pub(crate) fn allows(self, node: &NodeId, scope: impl Into<Scope>, need: Need) -> bool {
        self.obstacle(node, scope, need).is_none()
    }

    /// Returns whether a condition refuses `need`.
    pub(crate) fn refuses(self, node: &NodeId, scope: impl Into<Scope>, need: Need) -> bool {
        self.refusal(node, scope, need).is_some()
    }

    /// Returns whether the copy may neither stay primary nor serve. One on a node that is set aside still serves, if it has to.
    pub(crate) fn has_failed(self, node: &NodeId, shard: ShardId) -> bool {
        self.refuses(node, shard, Need::KeepPrimary) && self.refuses(node, shard, Need::Serve)
    }

    /// Returns what keeps the copy on `staying` from standing in for the one on `leaving`. It need not serve better than that.
    /// So a fault that all copies share keeps none from leaving, as long as their rows are intact.
    pub(crate) fn falls_short(
        self,
        staying: &NodeId,
        leaving: &NodeId,
        shard: ShardId,
    ) -> Option<Condition<'a>> {
        self.obstacle(staying, shard, Need::HoldRows).or_else(|| {
            let serves = self.check(staying, shard, Need::Serve);
            serves.condition.filter(|_| serves.effect > self.check(leaving, shard, Need::Serve).effect)
        })
    }

    /// Returns the node's condition with this cause, if it is confirmed.
    pub(crate) fn confirmed(
        self,
        node: &NodeId,
        scope: impl Into<Scope>,
        cause: Cause,
    ) -> Option<Condition<'a>> {
        self.detect(&self.subject(node, scope.into()), cause).filter(|condition| condition.is_confirmed)
    }

    /// Returns whether the node as a whole has a confirmed condition with this cause.
    pub(crate) fn is(self, node: &NodeId, cause: Cause) -> bool {
        self.confirmed(node, Scope::Node, cause).is_some()
    }

    /// Ignores the effects that are better than `least`.
    fn judge(self, node: &NodeId, scope: Scope, need: Need, least: Effect) -> Judgement<'a> {
        let subject = self.subject(node, scope);
        let mut judgement = Judgement { effect: Effect::Allow, condition: None, causes: 0 };
        for (cause, row) in table::TABLE {
            let confirmed = row[need as usize];
            let Some(condition) = (confirmed >= least).then(|| self.detect(&subject, *cause)).flatten()
            else {
                continue;
            };
            let effect = if condition.is_confirmed { confirmed } else { table::in_doubt(confirmed, need) };
            if effect >= least {
                judgement.causes |= (1 << 31) >> *cause as u32;
                if effect > judgement.effect {
                    (judgement.effect, judgement.condition) = (effect, Some(condition));
                }
            }
        }
        judgement
    }

    fn subject<'n>(self, node: &'n NodeId, scope: Scope) -> Subject<'a, 'n> {
        let shard = match scope {
            Scope::Node => None,
            Scope::Copy(shard) => Some(shard),
        };
        Subject { node, shard, row: self.metadata.node(node), report: std::cell::OnceCell::new() }
    }

    fn detect(self, subject: &Subject<'a, '_>, cause: Cause) -> Option<Condition<'a>> {
        let Liveness { troubles, stalls, suspicions, .. } = self.liveness;
        let Subject { node, shard, row, .. } = *subject;
        let report = || *subject.report.get_or_init(|| self.liveness.report(node));
        let with = |evidence| Condition { cause, is_confirmed: true, age_ms: None, evidence };
        let when = |holds: bool, phrase| holds.then(|| with(Evidence::Phrase(phrase)));
        let of_failing = |failing: &'a Failing| Condition {
            is_confirmed: failing.is_certain(),
            ..with(Evidence::Failing(failing))
        };
        match cause {
            Cause::Down => when(self.is_down(node, row), "is down"),
            Cause::Suspected | Cause::CutOff | Cause::Cooldown => {
                let suspicion = suspicions.get(node)?;
                let current = if suspicion.is_cut_off { Cause::CutOff } else { Cause::Suspected };
                let actual = if suspicion.is_current() { current } else { Cause::Cooldown };
                (actual == cause).then(|| with(Evidence::Suspicion(suspicion)))
            }
            Cause::Unreachable => troubles.reach.get(node).map(|unreached| Condition {
                is_confirmed: unreached.is_certain(),
                age_ms: Some(unreached.age_ms),
                ..with(Evidence::Unreached(unreached))
            }),
            Cause::Stalled => stalls.get(node).map(|stall| Condition {
                age_ms: stall.is_certain().then_some(stall.age_ms),
                ..of_failing(&stall.failing)
            }),
            Cause::Shortage => {
                troubles.failing(node).map(|(_, one)| one).find(|one| one.is_shortage()).map(of_failing)
            }
            Cause::Storage | Cause::Index => {
                let is_wanted = |one: &&Failing| (one.cause == CopyFault::Index) == (cause == Cause::Index);
                troubles.copy(node, shard?).filter(is_wanted).map(of_failing)
            }
            Cause::BrokenLink => {
                let others = troubles.reach.disputed_ends().get(node)?;
                let primary = self.metadata.shard(shard?)?.primary.as_ref()?;
                when(others.contains(primary), "has a broken link with this shard's primary")
            }
            Cause::SetAside => when(self.metadata.is_set_aside(node), "is set aside because it was slow"),
            Cause::Slow => when(self.liveness.slowness.get(node).is_some(), "is slow"),
            Cause::SlowDisk => {
                let slowest_ms = report()?.disk.as_ref()?.slowest_ms;
                let condition = when(slowest_ms > SLOW_DISK_MS, "has a slow disk")?;
                Some(Condition { is_confirmed: slowest_ms >= DiskReport::HUNG_MS, ..condition })
            }
            Cause::Cold => when(report()?.index_backlog(shard?).is_some(), "has an index that is not ready"),
            Cause::FailingCopies => {
                // A caller may see only one collection, so the phrase quotes nothing.
                when(self.has_own_faults(node), "has failing copies")
            }
            Cause::FailedTransfer => {
                let copy = (shard?, node);
                let has_failed = self
                    .failed_targets(self.metadata.log_time_ms())
                    .any(|(shard, node, _)| (shard, node) == copy);
                when(has_failed, "has repeatedly failed to receive this shard, so other nodes come first")
            }
            Cause::Unusable => {
                let errors = Some(&report()?.errors).filter(|errors| !errors.is_empty())?;
                let collection = self.metadata.collection_of(shard?);
                errors.iter().find(|(id, _)| *id == collection).map(|(_, error)| with(Evidence::Error(error)))
            }
            Cause::Damaged => {
                when(report()?.damaged.contains(&shard?), "has damaged rows that wait for a repair")
            }
            Cause::Leaving => when(
                row?.intent != Intent::Schedulable && !self.metadata.is_standby(node),
                "is draining or in maintenance",
            ),
        }
    }

    /// Returns whether copies fail on the node that bad rows don't explain: another in-sync copy works, or there is no other,
    /// and most of the node's copies fail.
    fn has_own_faults(self, node: &NodeId) -> bool {
        let mut only_copies = 0;
        let is_working_elsewhere = |(shard, _)| {
            let in_sync = self.metadata.shard(shard).into_iter().flat_map(|row| &row.in_sync);
            let mut others = in_sync.filter(|other| *other != node).peekable();
            only_copies += u64::from(others.peek().is_none());
            others.any(|other| self.failure(other, shard).is_none())
        };
        self.failing_on(node).any(is_working_elsewhere)
            || (only_copies > 0 && 2 * only_copies > self.metadata.copies_of(node))
    }

    fn is_down(self, node: &NodeId, row: Option<&NodeRow>) -> bool {
        let is_committed = row.is_none_or(NodeRow::is_down);
        self.verdicts.map_or(is_committed, |(going_down, returning)| {
            going_down.contains(node) || (is_committed && !returning.contains(node))
        })
    }

    /// Returns whether the node's primaries are replaced before its lease has expired.
    pub(crate) fn is_suspected(self, node: &NodeId) -> bool {
        self.liveness.suspicions.is_suspected(node)
    }

    /// Returns the in-sync copies that may replace the shard's refused primary.
    pub(crate) fn candidates(self, shard: &'a ShardRow) -> impl Iterator<Item = &'a NodeId> {
        shard.heirs(move |node| self.allows(node, shard.id, Need::Promote))
    }

    /// Returns the nodes that have a confirmed condition with this cause, sorted by id. They may be down.
    pub(crate) fn nodes(self, cause: Cause) -> impl Iterator<Item = (&'a NodeId, Condition<'a>)> {
        // Each heartbeat calls this, so it visits no other detector's nodes.
        let nodes: Box<dyn Iterator<Item = &'a NodeId>> = match cause {
            Cause::Suspected | Cause::CutOff => Box::new(self.liveness.suspicions.nodes()),
            Cause::Unreachable => Box::new(self.liveness.troubles.reach.nodes()),
            Cause::Stalled => Box::new(self.liveness.stalls.nodes()),
            _ => Box::new(self.metadata.nodes().map(|row| &row.id)),
        };
        nodes.filter_map(move |node| Some((node, self.confirmed(node, Scope::Node, cause)?)))
    }

    /// Returns the nodes of which a detector has a record.
    fn detected(self) -> BTreeSet<&'a NodeId> {
        let Liveness { troubles, stalls, suspicions, .. } = self.liveness;
        let set_aside = self.metadata.set_aside().map(|(node, _)| node);
        troubles.reach.nodes().chain(stalls.nodes()).chain(suspicions.nodes()).chain(set_aside).collect()
    }

    /// Returns the copies whose storage or index fails now, sorted by node and shard. Their nodes may be down.
    pub(crate) fn failing_copies(self) -> impl Iterator<Item = (&'a NodeId, ShardId, &'a Failing)> {
        let nodes = self.liveness.troubles.nodes();
        nodes.flat_map(move |node| self.failing_on(node).map(move |(shard, failing)| (node, shard, failing)))
    }

    /// Like [`Conditions::failing_copies`], for one node.
    pub(crate) fn failing_on(self, node: &NodeId) -> impl Iterator<Item = (ShardId, &'a Failing)> + use<'a> {
        self.liveness.troubles.failing(node).filter(|(_, failing)| failing.is_certain())
    }

    /// Returns the failure of the copy's storage or index, if it fails now.
    pub(crate) fn failure(self, node: &NodeId, shard: ShardId) -> Option<&'a Failing> {
        self.liveness.troubles.copy(node, shard).filter(|failing| failing.is_certain())
    }

    /// Returns the nodes that can't receive the shard, although they may receive others.
    pub(crate) fn barred(self, shard: &'a ShardRow) -> impl Iterator<Item = &'a NodeId> {
        let ends = self.liveness.troubles.reach.disputed_ends();
        let own = shard.primary.as_ref().filter(|_| self.must_start_elsewhere(shard));
        shard.primary.iter().filter_map(|primary| ends.get(primary)).flatten().chain(own)
    }

    /// Returns whether a new shard's only copy is refused as its primary. An invalid config fails on every node, so an unusable
    /// collection gets only one more attempt.
    pub(crate) fn must_start_elsewhere(self, shard: &ShardRow) -> bool {
        let primary = shard.primary.as_ref().filter(|_| self.metadata.may_start_elsewhere(shard));
        let is_first_attempt = || shard.epoch.0 <= self.metadata.epoch_floor().0.saturating_add(1);
        let refusal = primary.and_then(|node| self.refusal(node, shard.id, Need::KeepPrimary));
        refusal.is_some_and(|refusal| refusal.cause != Cause::Unusable || is_first_attempt())
    }

    /// Returns the shards and nodes that have [`Cause::FailedTransfer`] at `now_ms`, which is compared with log time. Each has
    /// its number of failures.
    pub(crate) fn failed_targets(self, now_ms: u64) -> impl Iterator<Item = (ShardId, &'a NodeId, u32)> {
        let mut failures = BTreeMap::new();
        let is_transfer = |row: &&MigrationRow| matches!(row.kind, MigrationKind::Move | MigrationKind::Add);
        for row in self.metadata.migrations().filter(is_transfer) {
            let Some(to) = &row.to else { continue };
            if row.phase == Phase::Done {
                failures.remove(&(row.shard, to));
            } else if row.phase == Phase::Aborted && !row.by_operator && !row.has_yielded() {
                let (count, last_ms) = failures.entry((row.shard, to)).or_insert((0, 0));
                (*count, *last_ms) = (*count + 1, self.metadata.timeout_start_ms(row.updated_ms));
            }
        }
        failures.into_iter().filter_map(move |((shard, node), (count, last_ms))| {
            (count >= FAILED_TRANSFERS && now_ms < last_ms.saturating_add(AVOIDED_MS))
                .then_some((shard, node, count))
        })
    }

    /// Returns the collections that some node can't use.
    pub(crate) fn unusable_collections(self) -> BTreeSet<CollectionId> {
        self.liveness.reports().flat_map(|(_, _, report)| &report.errors).map(|(id, _)| *id).collect()
    }

    /// Returns at least the shards with a copy on a live node that can't use their collection.
    fn unusable_shards(self) -> Vec<ShardId> {
        let (metadata, mut shards) = (self.metadata, Vec::new());
        for (node, _, report) in self.liveness.reports() {
            for (id, _) in report.errors.iter().take_while(|_| metadata.is_alive(node)) {
                // Either list would do, so take the shorter.
                if metadata.shard_counts_in(*id).total < metadata.copies_of(node) {
                    shards.extend(metadata.shards_in(*id).map(|shard| shard.id));
                } else {
                    shards.extend(metadata.shards_of(node));
                }
            }
        }
        shards
    }

    /// Returns the shards for which a condition of a live node may mean more than to avoid that node.
    pub(crate) fn ailing(self) -> BTreeSet<ShardId> {
        let troubles = &self.liveness.troubles;
        let nodes = self.detected().into_iter().chain(troubles.reach.disputed_ends().keys());
        let damaged = self.liveness.reports().flat_map(|(_, _, report)| report.damaged.iter().copied());
        let failing = troubles.nodes().flat_map(|node| troubles.failing(node)).map(|(shard, _)| shard);
        nodes
            .flat_map(|node| self.metadata.shards_of(node))
            .chain(failing)
            .chain(damaged)
            .chain(self.unusable_shards())
            .collect()
    }

    /// Returns the shards whose live primary may not keep its role, each with the reason, sorted by id.
    pub(crate) fn refused_primaries(self) -> impl Iterator<Item = (&'a ShardRow, Condition<'a>)> {
        let is_refused = |node: &&NodeId| self.refuses(node, Scope::Node, Need::KeepPrimary);
        let on_nodes =
            self.detected().into_iter().filter(is_refused).flat_map(|node| self.metadata.shards_of(node));
        let shards: BTreeSet<ShardId> = on_nodes
            .chain(self.failing_copies().map(|(_, shard, _)| shard))
            .chain(self.unusable_shards())
            .collect();
        shards.into_iter().filter_map(move |id| {
            let shard = self.metadata.shard(id).filter(|shard| !shard.lost)?;
            let primary = shard.primary.as_ref().filter(|node| !self.is(node, Cause::Down))?;
            Some((shard, self.refusal(primary, id, Need::KeepPrimary)?))
        })
    }
}
