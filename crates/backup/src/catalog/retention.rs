//! Decides which backups of a collection `--keep` removes. This module does no I/O, and reads no clock.
//!
//! A complete backup expires once enough newer ones displace it, or by `--keep-purged`. It then still stays if it is
//! - *manual*: its header records no `--keep`. Such a backup displaces no other either;
//! - the source of an unfinished restore;
//! - the newest under a name that the cluster uses, since the collection that has the name now has no backup yet;
//! - displaced only by the backups of a schedule with a lower `--keep`. Only `--lower-keep` ends that;
//! - the last or the [peak](super::losses) before a large loss, or far larger than all that remain. Only `--keep-spared` ends that.
//!
//! Invariant: it removes no backup of a series that version 0.1.16 would leave in it.

use std::collections::{BTreeMap, BTreeSet};
use std::num::NonZeroUsize;

use ruvector_cluster_protocol::ids::CollectionId;
use ruvector_cluster_protocol::wire::{CollectionRecord, Time};

use super::history::{backups_of, complete_backups, is_far_smaller, names_of, precedes_loss};
use super::identity;
use super::losses::losses_of;
use crate::folder::{Entry, Folder};
use crate::manifest::Totals;

/// What applies to all collections in a run.
#[derive(Default)]
pub(crate) struct Limits {
    pub(crate) now: Time,
    /// The value of `--keep-purged`.
    pub(crate) purged_ms: Option<u64>,
    /// The value of `--keep-spared`.
    pub(crate) spared_ms: Option<u64>,
    /// The value of `--lower-keep`.
    pub(crate) lowers_keep: bool,
    /// The names and aliases of the cluster's collections.
    pub(crate) names_in_use: BTreeSet<String>,
    /// The ids of the backups that the cluster's unfinished restores read.
    pub(crate) being_restored: BTreeSet<String>,
}

/// What becomes of the expired backups. Positions are those of folders, and ascend.
#[derive(Default)]
pub(crate) struct Removal {
    pub(crate) removed: Vec<usize>,
    /// Those that stay because of a large loss.
    pub(crate) spared: Vec<usize>,
    /// For each that stays because its own schedule would keep it, that schedule's `--keep`.
    pub(crate) other_schedules: Vec<NonZeroUsize>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum State {
    /// Also a backup whose removal was interrupted.
    Unfinished,
    /// Complete, but without the rows that `--skip-lost` has left out.
    Lossy,
    Good,
}

/// What a run knows about the collection.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Standing {
    /// The run has completed a backup of it.
    Saved { keep: NonZeroUsize },
    /// The run has left it out, or has failed to save it.
    Present,
    /// It is dropped, so an unfinished backup is never finished. An undrop may still bring it back.
    Gone,
    /// It is dropped, and its data are deleted.
    Purged,
}

impl State {
    fn of(totals: Option<Totals>) -> Self {
        match totals {
            None => Self::Unfinished,
            Some(Totals { lost: 0, .. }) => Self::Good,
            Some(_) => Self::Lossy,
        }
    }
}

/// `history` has the backups of one cluster, oldest first.
pub(crate) fn plan_removal(
    history: &[&Folder],
    record: &CollectionRecord,
    standing: Standing,
    limits: &Limits,
) -> Removal {
    let backups = backups_of(history, record);
    let totals: Vec<Option<Totals>> = backups.iter().map(|(_, entry)| entry.totals).collect();
    // If the clock has gone back, the age is unknown, and the backup counts as new.
    let is_older = |at: usize, limit_ms: Option<u64>| {
        let ended_at =
            totals[at].and_then(|all| all.ended_at).unwrap_or(history[backups[at].0].header.began_at);
        let age_ms = u64::try_from((limits.now - ended_at).num_milliseconds()).ok();
        age_ms.zip(limit_ms).is_some_and(|(age_ms, limit_ms)| age_ms >= limit_ms)
    };
    let states = Vec::from_iter(totals.iter().copied().map(State::of));
    let mut expired = displaced(&states, standing);
    if matches!(standing, Standing::Purged) {
        expired =
            (0..backups.len()).filter(|at| expired.contains(at) || is_older(*at, limits.purged_ms)).collect();
    }
    let (larger, mut removal) = (far_larger(&totals, &expired), Removal::default());
    let peaks = peaks_of(history, record);
    let keeps = keeps_of(history, &backups, standing, limits);
    for at in expired {
        let (position, entry) = backups[at];
        let header = &history[position].header;
        let is_retained = header.keep.is_none() || limits.being_restored.contains(&header.id);
        if (is_retained && entry.totals.is_some())
            || is_last_under_a_name(&history[position + 1..], entry, limits)
        {
            continue;
        }
        let is_peak = peaks.contains(&(header.id.clone(), record.id));
        let may_be_spared = !is_older(at, limits.spared_ms);
        // `larger` comes after the schedules. In a steady decline, it would spare all backups of a slower one for good.
        if may_be_spared && (is_peak || precedes_loss(history, position, entry)) {
            removal.spared.push(position);
        } else if is_kept_by_its_schedule(&states[at..], &keeps[at..]) {
            removal.other_schedules.extend(keeps[at]);
        } else if may_be_spared && larger.contains(&at) {
            removal.spared.push(position);
        } else {
            removal.removed.push(position);
        }
    }
    removal
}

/// Returns the `before_losses` of a new header. It keeps those of a backup that can't be read at the moment, since that may pass.
pub(crate) fn before_losses(history: &[&Folder], unreadable: &[String]) -> BTreeSet<(String, CollectionId)> {
    let mut found = BTreeSet::new();
    for (position, folder) in history.iter().enumerate() {
        let entries = folder.entries.iter().filter(|entry| precedes_loss(history, position, entry));
        found.extend(entries.map(|entry| (folder.header.id.clone(), entry.saved.collection.id)));
    }
    let records: BTreeMap<_, _> =
        complete_backups(history).map(|(record, _)| (identity(record), record)).collect();
    for record in records.into_values() {
        found.extend(peaks_of(history, record));
        for position in spared_by_last_run(history, record) {
            found.insert((history[position].header.id.clone(), record.id));
        }
    }
    let is_hidden = |(backup, id): &&(String, CollectionId)| {
        let is_damaged = |folder: &&Folder| folder.damaged.iter().any(|(other, _)| other == id);
        unreadable.contains(backup)
            || history.iter().any(|folder| folder.header.id == *backup && is_damaged(folder))
    };
    found.extend(history.iter().flat_map(|folder| &folder.header.before_losses).filter(is_hidden).cloned());
    found
}

/// Returns the peaks before a collection's large losses. A manual backup may be very old, so the schedules also keep their own peak.
fn peaks_of(history: &[&Folder], record: &CollectionRecord) -> BTreeSet<(String, CollectionId)> {
    let scheduled = Vec::from_iter(history.iter().copied().filter(|folder| folder.header.keep.is_some()));
    let losses = losses_of(history, record).into_iter().chain(losses_of(&scheduled, record));
    losses.map(|loss| loss.peak.key()).collect()
}

/// Returns the positions that the run of a collection's newest complete backup has spared. A header records them, since
/// [`far_larger`] finds them only until the collection grows again.
fn spared_by_last_run(history: &[&Folder], record: &CollectionRecord) -> Vec<usize> {
    let newest = backups_of(history, record).into_iter().rfind(|(_, entry)| entry.totals.is_some());
    let Some(keep) = newest.and_then(|(position, _)| history[position].header.keep) else {
        return Vec::new();
    };
    plan_removal(history, record, Standing::Saved { keep }, &Limits::default()).spared
}

/// Whether a complete backup has a name that is in use, and no `later` one that is as good has it.
fn is_last_under_a_name(later: &[&Folder], entry: &Entry, limits: &Limits) -> bool {
    let Some(totals) = entry.totals else { return false };
    names_of(&entry.saved.collection).filter(|name| limits.names_in_use.contains(*name)).any(|name| {
        !complete_backups(later)
            .any(|(other, next)| other.has_name(name) && (next.lost == 0 || totals.lost > 0))
    })
}

/// Takes a collection's backups, oldest first. Returns the indexes of those that newer ones displace, ascending.
fn displaced(backups: &[State], standing: Standing) -> Vec<usize> {
    let keep = match standing {
        Standing::Saved { keep } => keep.get(),
        Standing::Present | Standing::Gone | Standing::Purged => usize::MAX,
    };
    let (mut newer_good, mut newer_complete, mut removed) = (0, 0, Vec::new());
    for (position, state) in backups.iter().enumerate().rev() {
        let is_obsolete = match state {
            // A lossy backup never displaces a good one, which may have the only copy of the lost rows.
            State::Good => newer_good >= keep,
            State::Lossy => newer_complete >= keep,
            // Runs resume the newest one instead of adding another. An older one may belong to a run that began at the same time.
            State::Unfinished => newer_complete > 0 || matches!(standing, Standing::Gone | Standing::Purged),
        };
        removed.extend(is_obsolete.then_some(position));
        newer_good += usize::from(*state == State::Good);
        newer_complete += usize::from(*state != State::Unfinished);
    }
    removed.reverse();
    removed
}

/// Returns the `--keep` of each backup's schedule, or `None` if it is manual, or `--keep` doesn't apply.
fn keeps_of(
    history: &[&Folder],
    backups: &[(usize, &Entry)],
    standing: Standing,
    limits: &Limits,
) -> Vec<Option<NonZeroUsize>> {
    let Standing::Saved { keep } = standing else { return vec![None; backups.len()] };
    let effective = |own| if limits.lowers_keep { keep } else { own };
    backups.iter().map(|(position, _)| history[*position].header.keep.map(effective)).collect()
}

/// Takes a backup and the newer ones. Whether it is complete, and too few of those were made with as high a `--keep` to displace it.
fn is_kept_by_its_schedule(states: &[State], keeps: &[Option<NonZeroUsize>]) -> bool {
    let Some(keep) = keeps[0] else { return false };
    let rivals = Vec::from_iter((0..states.len()).filter(|at| keeps[*at] >= Some(keep)).map(|at| states[at]));
    states[0] != State::Unfinished && !displaced(&rivals, Standing::Saved { keep }).contains(&0)
}

/// Returns the `expired` backups that are far larger than each one that stays, and larger than each later good one. This finds a
/// loss in several small steps, if their backups expire at once.
fn far_larger(backups: &[Option<Totals>], expired: &[usize]) -> Vec<usize> {
    let rows = |at: usize| backups[at].map_or(0, |totals| totals.rows);
    let kept = (0..backups.len()).filter(|at| expired.binary_search(at).is_err()).map(rows).max();
    let is_larger = |at: &usize| {
        let mut later = backups[*at + 1..].iter().flatten().filter(|totals| totals.lost == 0);
        kept.is_some_and(|kept| is_far_smaller(kept, rows(*at)))
            && later.all(|totals| totals.rows < rows(*at))
    };
    expired.iter().copied().filter(is_larger).collect()
}

#[cfg(test)]
mod tests {
    use proptest::collection::vec;
    use proptest::prelude::*;
    use proptest::sample::select;

    use super::State::{Good, Lossy, Unfinished};
    use super::*;
    use crate::catalog::tests::{record, series_of};

    /// Each backup has its age as an id.
    type Backups = Vec<(usize, State)>;

    fn backups() -> impl Strategy<Value = Backups> {
        vec(select(vec![Unfinished, Lossy, Good]), 0..12)
            .prop_map(|states| states.into_iter().enumerate().collect())
    }

    fn saved(keep: usize) -> Standing {
        Standing::Saved { keep: NonZeroUsize::new(keep).unwrap() }
    }

    fn pruned(mut backups: Backups, standing: Standing) -> Backups {
        let states: Vec<State> = backups.iter().map(|backup| backup.1).collect();
        for position in displaced(&states, standing).into_iter().rev() {
            backups.remove(position);
        }
        backups
    }

    fn newest(backups: &Backups, states: &[State], count: usize) -> Backups {
        backups.iter().rev().filter(|backup| states.contains(&backup.1)).take(count).copied().collect()
    }

    #[test]
    fn backups_of_a_partly_restored_collection_never_displace_the_full_one() {
        let larger = |rows: &[u64], expired: &[usize]| {
            let totals = rows.iter().map(|rows| Some(Totals { rows: *rows, ..Totals::default() }));
            far_larger(&Vec::from_iter(totals), expired)
        };
        assert_eq!(larger(&[100, 0], &[0]), [0]);
        assert_eq!(larger(&[100, 100, 10, 79], &[0, 1, 2]), [1]);
        for rows in [[100, 80, 0], [100, 0, 200], [0, 0, 0]] {
            assert!(larger(&rows, &[0]).is_empty());
        }
    }

    /// Each backup has one collection. Returns what is removed of the first backup's.
    fn removed(backups: &[(&str, u64)], standing: Standing, limits: &Limits) -> Vec<usize> {
        let folders = series_of(backups);
        plan_removal(&Vec::from_iter(&folders), &record(backups[0].0), standing, limits).removed
    }

    #[test]
    fn last_backup_before_each_large_loss_stays() {
        let backups = [1500, 1000, 1000, 0, 0, 2000].map(|rows| ("1 docs", rows));
        assert_eq!(removed(&backups, saved(1), &Limits::default()), [1, 3, 4]);
        let limits = Limits { spared_ms: Some(0), ..Limits::default() };
        assert_eq!(removed(&backups, saved(1), &limits), [0, 1, 2, 3, 4]);
    }

    #[test]
    fn manual_backup_and_source_of_a_restore_outlast_every_limit() {
        let mut folders = series_of(&[("1 docs", 100); 4]);
        folders[0].header.keep = None;
        let limits = Limits {
            purged_ms: Some(0),
            spared_ms: Some(0),
            lowers_keep: true,
            being_restored: ["1".to_owned()].into(),
            ..Limits::default()
        };
        let removed =
            |standing| plan_removal(&Vec::from_iter(&folders), &record("1 docs"), standing, &limits).removed;
        assert_eq!(removed(saved(1)), [2]);
        assert_eq!(removed(Standing::Purged), [2, 3]);
    }

    #[test]
    fn purged_collection_stays_until_its_alias_has_a_backup_of_a_similar_size() {
        let limits =
            |purged_ms| Limits { purged_ms, names_in_use: ["docs".to_owned()].into(), ..Limits::default() };
        let old = ("1 v1 docs", 100);
        assert_eq!(removed(&[old, ("2 v2 docs", 90)], Standing::Purged, &limits(Some(0))), [0]);
        for (next, standing, purged_ms) in [
            (("2 v2 docs", 90), Standing::Purged, None),
            (("2 v2 docs", 90), Standing::Purged, Some(1)),
            (("2 v2 docs", 90), Standing::Gone, Some(0)),
            (("2 v2 docs", 10), Standing::Purged, Some(0)),
            (("3 logs", 100), Standing::Purged, Some(0)),
        ] {
            assert!(removed(&[old, next], standing, &limits(purged_ms)).is_empty(), "{next:?} {standing:?}");
        }
    }

    #[test]
    fn peak_of_a_purged_collection_stays_if_the_loss_ends_in_its_successor() {
        let limits = Limits { purged_ms: Some(0), ..Limits::default() };
        for successor in ["2 v2 docs", "2 v1"] {
            let backups = [("1 v1 docs", 1000), ("1 v1 docs", 1000), ("1 v1 docs", 900), (successor, 750)];
            assert_eq!(removed(&backups, Standing::Purged, &limits), [0, 2]);
        }
    }

    proptest! {
        #[test]
        fn newest_good_and_newest_complete_backups_stay(before in backups(), keep in 1..4_usize) {
            let after = pruned(before.clone(), saved(keep));
            prop_assert_eq!(newest(&after, &[Good], usize::MAX), newest(&before, &[Good], keep));
            prop_assert_eq!(newest(&after, &[Good, Lossy], keep), newest(&before, &[Good, Lossy], keep));
            prop_assert_eq!(after.last(), before.last());
        }

        #[test]
        fn only_a_new_backup_displaces_a_complete_one(before in backups()) {
            let complete = |backups: &Backups| newest(backups, &[Good, Lossy], usize::MAX);
            prop_assert_eq!(complete(&pruned(before.clone(), Standing::Present)), complete(&before));
            prop_assert!(pruned(before.clone(), Standing::Gone).into_iter().rev().eq(complete(&before)));
        }

        #[test]
        fn interrupted_removal_ends_the_same(before in backups(), keep in 1..4_usize, steps in vec(0..3, 12)) {
            let after = pruned(before.clone(), saved(keep));
            let midway = before.into_iter().zip(steps).filter_map(|(backup, step)| match step {
                1 if !after.contains(&backup) => Some((backup.0, Unfinished)),
                2 if !after.contains(&backup) => None,
                _ => Some(backup),
            });
            prop_assert_eq!(&pruned(midway.collect(), saved(keep)), &after);
        }

        #[test]
        fn nothing_piles_up(runs in backups(), keep in 1..4_usize) {
            let mut series = Backups::new();
            for run in runs {
                series.pop_if(|resumed| resumed.1 == Unfinished);
                series.push(run);
                series = pruned(series, if run.1 == Unfinished { Standing::Present } else { saved(keep) });
                prop_assert!(series.len() <= 2 * keep + 1);
            }
        }
    }
}
