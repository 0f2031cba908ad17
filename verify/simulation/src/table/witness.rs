//! Checks each committed state in order, together with the content of the disks at that moment.
//!
//! The disk changes that are visible when a state commits happened under the previous state. So a copy that is gone by then must
//! have been retiring or unassigned in that previous state. This detects a premature deletion, however soon its retirement is
//! committed.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, Weak};

use ruvector_cluster::unstable::metadata::{Metadata, MigrationRow, ShardRow};
use ruvector_cluster_check::Violation;
use ruvector_cluster_protocol::ids::{Epoch, MigrationId, NodeId, Revision, ShardId};
use ruvector_cluster_protocol::wire::{MigrationKind, Phase, Role};

use super::{End, Kind, Races};
use crate::cluster::Cluster;
use crate::reference::is_prompt;

/// The migration of a cell.
#[derive(Clone, Debug)]
pub(super) struct Watched {
    pub(super) id: MigrationId,
    pub(super) kind: Kind,
    /// The shard's epoch when it was queued.
    pub(super) epoch: Epoch,
}

#[derive(Default)]
struct Seen {
    watched: Option<Watched>,
    row: Option<MigrationRow>,
    end: Option<End>,
    split_error: Option<String>,
    races: Races,
    newest: Option<Metadata>,
    held: BTreeSet<(NodeId, ShardId)>,
    excused: BTreeSet<NodeId>,
    found: Vec<Violation>,
}

/// The observer of a cell. Clones share the observations.
#[derive(Clone)]
pub(super) struct Witness {
    cluster: Weak<Cluster>,
    seen: Arc<Mutex<Seen>>,
}

impl Witness {
    pub(super) fn new(cluster: &Arc<Cluster>) -> Self {
        let witness = Self { cluster: Arc::downgrade(cluster), seen: Arc::default() };
        let looking = witness.clone();
        cluster.world.reference.show(Arc::new(move |state| looking.look(state)));
        witness
    }

    fn seen(&self) -> MutexGuard<'_, Seen> {
        self.seen.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Starts tracking this migration.
    pub(super) fn watch(&self, watched: Watched) {
        let mut seen = self.seen();
        seen.row = seen.newest.as_ref().and_then(|state| state.migration(watched.id)).cloned();
        seen.watched = Some(watched);
    }

    /// Exempts a node from the check for premature deletions, since the fault destroys its copies.
    pub(super) fn excuse(&self, node: &NodeId) {
        self.seen().excused.insert(node.clone());
    }

    /// Returns how the migration ended, if it has.
    pub(super) fn end(&self) -> Option<End> {
        self.seen().end
    }

    /// Returns what the cluster noticed of the fault before the migration ended.
    pub(super) fn races(&self) -> Races {
        self.seen().races
    }

    /// Returns the migration's last known row.
    pub(super) fn row(&self) -> Option<MigrationRow> {
        self.seen().row.clone()
    }

    /// Returns why the split was cancelled, if it was.
    pub(super) fn split_error(&self) -> Option<String> {
        self.seen().split_error.clone()
    }

    /// Takes the violations found so far.
    pub(super) fn take(&self) -> Vec<Violation> {
        std::mem::take(&mut self.seen().found)
    }

    /// Checks the deletions since the last committed state against that state.
    pub(super) fn look_at_disks(&self) {
        let mut seen = self.seen();
        self.judge_disks(&mut seen);
    }

    fn look(&self, state: &Metadata) {
        let mut seen = self.seen();
        self.judge_disks(&mut seen);
        let mut found = Vec::new();
        for row in state.shards() {
            let before = seen.newest.as_ref().and_then(|before| before.shard(row.id));
            found.extend(wrong_shard(before, row, state));
        }
        let since = seen.newest.as_ref().map(Metadata::revision).unwrap_or_default();
        for event in state.events(since, usize::MAX) {
            if event.kind == "split" {
                seen.end = Some(End::Done);
                found.extend(
                    seen.newest
                        .as_ref()
                        .zip(event.shard)
                        .and_then(|(before, shard)| wrong_cut(before.shard(shard)?, state)),
                );
            } else if event.kind == "split_cancelled" {
                (seen.end, seen.split_error) = (Some(End::Aborted), Some(event.detail.to_string()));
            }
        }
        if let Some(watched) = seen.watched.clone() {
            let row = state.migration(watched.id).cloned();
            if let (Some(before), Some(row)) = (&seen.row, &row) {
                found.extend(wrong_step(before, row));
            }
            if let Some(row) = row.as_ref().filter(|_| seen.end.is_none()) {
                observe_races(&mut seen.races, row, state, since);
            }
            let is_ended = row.as_ref().is_some_and(|row| row.phase.is_ended());
            if let Some(row) = row.as_ref().filter(|_| is_ended && seen.end.is_none()) {
                seen.end = Some(if row.phase == Phase::Done { End::Done } else { End::Aborted });
                found.extend(wrong_end(&watched, row, state));
            }
            seen.row = row.or(seen.row.take());
        }
        seen.found.extend(found);
        seen.newest = Some(state.clone());
    }

    fn judge_disks(&self, seen: &mut Seen) {
        let Some(cluster) = self.cluster.upgrade() else { return };
        let mut held = BTreeSet::new();
        for at in 0..cluster.data_nodes() {
            cluster.with_data(at, |node| {
                let name = &node.machine().node;
                held.extend(node.machine().disk.copies().into_keys().map(|shard| (name.clone(), shard)));
            });
        }
        let gone: Vec<_> = seen.held.difference(&held).cloned().collect();
        for (node, shard) in gone.into_iter().filter(|(node, _)| !seen.excused.contains(node)) {
            let role = seen.newest.as_ref().and_then(|state| state.role_of(shard, &node));
            if role.is_some_and(|role| role != Role::Retiring) {
                let detail = format!("{node} deleted its copy of shard {shard} as {role:?}");
                seen.found.push(Violation { rule: "intent-before-clean-up", detail });
            }
        }
        seen.held = held;
    }
}

/// Adds what `state` shows about the migration `row`. `since` is the revision of the previous state.
fn observe_races(races: &mut Races, row: &MigrationRow, state: &Metadata, since: Revision) {
    let mut events = state.events(since, usize::MAX);
    races.primary_was_suspected |= events.any(|event| event.shard == Some(row.shard) && is_prompt(event));
    let (Some(target), Some(shard)) = (&row.to, state.shard(row.shard)) else { return };
    races.target_was_down |= state.node(target).is_some_and(|node| node.is_down());
    races.target_was_dropped |=
        row.kind == MigrationKind::Promote && row.phase == Phase::Queued && !shard.in_sync.contains(target);
}

/// Checks a shard: its epoch increases with each change of primary, the primary is in sync and not lost, and only an active
/// migration holds its slot.
pub(super) fn wrong_shard(before: Option<&ShardRow>, row: &ShardRow, state: &Metadata) -> Vec<Violation> {
    let mut wrong = Vec::new();
    let mut say = |rule, detail: String| wrong.push(Violation { rule, detail });
    if let Some(before) = before {
        let named = before.primary.is_some() && before.primary != row.primary;
        if row.epoch < before.epoch || (named && row.epoch == before.epoch) {
            say("epochs", format!("{row:?} after {before:?}"));
        }
    }
    if row.primary.as_ref().is_some_and(|primary| !row.in_sync.contains(primary)) || row.lost {
        say("a copy is left", format!("{row:?}"));
    }
    let runs = |id| state.migration(id).is_some_and(|row| !row.phase.is_ended());
    if row.migration.is_some_and(|id| !runs(id)) {
        say("slot freed", format!("{row:?}"));
    }
    wrong
}

/// Checks that both halves of `whole` have its copies, and that the cut's epoch lies between the old one and theirs.
fn wrong_cut(whole: &ShardRow, state: &Metadata) -> Option<Violation> {
    let copies = |row: &ShardRow| (row.primary.clone(), row.replicas.clone(), row.in_sync.clone());
    let cuts = state.cuts_of(whole.id);
    let is_right = cuts.last().is_some_and(|cut| {
        let is_half =
            |id| state.shard(id).is_some_and(|row| row.epoch > cut.epoch && copies(row) == copies(whole));
        whole.epoch < cut.epoch && is_half(cut.from) && is_half(cut.into)
    });
    (!is_right).then(|| Violation { rule: "the state after a cut", detail: format!("{cuts:?} of {whole:?}") })
}

/// Checks that phases advance in order. A reset to `preparing` is allowed if it increments `attempts`.
pub(super) fn wrong_step(before: &MigrationRow, row: &MigrationRow) -> Option<Violation> {
    let went_back = row.phase < before.phase;
    let skipped = matches!(
        (before.phase, row.phase),
        (Phase::Queued, Phase::Copying | Phase::Admitting)
            | (Phase::Preparing, Phase::Admitting | Phase::HandingOver)
            | (Phase::Copying, Phase::HandingOver)
            | (Phase::Done, Phase::Aborted)
    );
    let counted = row.phase == Phase::Preparing && row.attempts > before.attempts;
    let wrong = (went_back && !counted) || skipped || row.attempts < before.attempts;
    wrong.then(|| Violation { rule: "order of phases", detail: format!("{row:?} after {before:?}") })
}

/// Checks the state that results from the command that ends a migration.
pub(super) fn wrong_end(watched: &Watched, row: &MigrationRow, state: &Metadata) -> Vec<Violation> {
    let mut wrong = Vec::new();
    let Some(shard) = state.shard(row.shard) else { return wrong };
    let mut say = |what: &str| {
        let detail = format!("{what}: {row:?}, {shard:?}");
        wrong.push(Violation { rule: "the state after a migration ends", detail });
    };
    let is_seat = |role| matches!(role, Role::Primary | Role::Replica);
    let role = |node: &Option<NodeId>| node.as_ref().and_then(|node| state.role_of(row.shard, node));
    if shard.migration == Some(row.id) {
        say("the slot is not freed");
    }
    if row.phase == Phase::Aborted {
        let kept = matches!(watched.kind, Kind::MovePrimary | Kind::MoveReplica | Kind::Add)
            && role(&row.to).is_some_and(|role| role != Role::Retiring);
        if row.error.as_ref().is_none_or(String::is_empty) {
            say("the migration has no error text");
        }
        if kept {
            say("the target's copy stays");
        }
        return wrong;
    }
    let (gives, takes) = (role(&row.from), role(&row.to));
    let in_sync = row.to.as_ref().is_some_and(|to| shard.in_sync.contains(to));
    let took = takes.is_some_and(is_seat) && in_sync;
    let left = gives.is_none_or(|role| role == Role::Retiring);
    let leads = takes == Some(Role::Primary) && shard.epoch > watched.epoch;
    let right = match watched.kind {
        Kind::MovePrimary => took && left && leads,
        Kind::MoveReplica => took && left,
        Kind::Promote => took && leads && gives == Some(Role::Replica),
        Kind::Add => took,
        Kind::Remove => left,
        Kind::Split => false,
    };
    if !right || row.error.is_some() {
        say("the migration is marked done, but its result is missing");
    }
    wrong
}

/// Returns the shards on each data node's disk.
#[must_use]
pub(super) fn copies_on_disks(cluster: &Cluster) -> BTreeMap<NodeId, BTreeSet<ShardId>> {
    let mut copies = BTreeMap::new();
    for at in 0..cluster.data_nodes() {
        let of_node = cluster.with_data(at, |node| {
            let shards = node.machine().disk.copies().into_keys().collect::<BTreeSet<ShardId>>();
            (node.machine().node.clone(), shards)
        });
        copies.extend(of_node);
    }
    copies
}
