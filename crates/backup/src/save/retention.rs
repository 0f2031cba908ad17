//! Decides which backups of one collection `--keep` removes. This module does no I/O, and reads no clock.

use std::num::NonZeroUsize;

use crate::manifest::Totals;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum State {
    /// Also a backup whose removal was interrupted.
    Unfinished,
    /// Complete, but without the rows that `--skip-lost` has left out.
    Lossy,
    Good,
}

/// What a run knows about the collection.
#[derive(Clone, Copy, Debug)]
pub(super) enum Standing {
    /// The run has completed a backup of it. Only this costs it a complete one.
    Saved { keep: NonZeroUsize },
    /// The run has left it out, or has failed to save it.
    Present,
    /// The cluster no longer has it, so an unfinished backup can never be finished.
    Gone,
}

impl State {
    pub(super) fn of(totals: Option<Totals>) -> Self {
        match totals {
            None => Self::Unfinished,
            Some(Totals { lost: 0, .. }) => Self::Good,
            Some(_) => Self::Lossy,
        }
    }
}

/// Takes a collection's backups, oldest first. Returns the positions of those to remove, ascending.
pub(super) fn plan_removal(backups: &[State], standing: Standing) -> Vec<usize> {
    let keep = match standing {
        Standing::Saved { keep } => keep.get(),
        Standing::Present | Standing::Gone => usize::MAX,
    };
    let (mut newer_good, mut newer_complete, mut removed) = (0, 0, Vec::new());
    for (position, state) in backups.iter().enumerate().rev() {
        let is_obsolete = match state {
            // A lossy backup never displaces a good one, which may have the only copy of the lost rows.
            State::Good => newer_good >= keep,
            State::Lossy => newer_complete >= keep,
            // Runs resume the newest one instead of adding another. An older one may belong to a run that began at the same time.
            State::Unfinished => newer_complete > 0 || matches!(standing, Standing::Gone),
        };
        removed.extend(is_obsolete.then_some(position));
        newer_good += usize::from(*state == State::Good);
        newer_complete += usize::from(*state != State::Unfinished);
    }
    removed.reverse();
    removed
}

/// Returns the largest of the `expired` backups, if it has over a quarter more rows than each one that stays. The newer ones may
/// then be of a collection that was emptied by mistake, or only partly restored. `rows` has 0 for an unfinished backup.
pub(super) fn far_larger(rows: &[u64], expired: &[usize]) -> Option<usize> {
    let kept = (0..rows.len()).filter(|at| expired.binary_search(at).is_err()).map(|at| rows[at]).max()?;
    expired.iter().copied().max_by_key(|at| rows[*at]).filter(|at| rows[*at].saturating_sub(kept) > kept / 4)
}

#[cfg(test)]
mod tests {
    use proptest::collection::vec;
    use proptest::prelude::*;
    use proptest::sample::select;

    use super::State::{Good, Lossy, Unfinished};
    use super::*;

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
        for position in plan_removal(&states, standing).into_iter().rev() {
            backups.remove(position);
        }
        backups
    }

    fn newest(backups: &Backups, states: &[State], count: usize) -> Backups {
        backups.iter().rev().filter(|backup| states.contains(&backup.1)).take(count).copied().collect()
    }

    #[test]
    fn backups_of_a_partly_restored_collection_never_displace_the_full_one() {
        assert_eq!(far_larger(&[100, 0], &[0]), Some(0));
        assert_eq!(far_larger(&[100, 100, 10, 79], &[0, 1, 2]), Some(1));
        for rows in [[100, 80, 0], [100, 0, 200], [0, 0, 0]] {
            assert_eq!(far_larger(&rows, &[0]), None);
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
