//! Runs the model with one collection, for which the manual predicts exactly which backups remain.

use super::*;

const NIGHTLY: Run = Run { keep: 3, lowers_keep: false, only: None, failing: None, lossy: None };

impl World {
    fn with_one_collection() -> Self {
        let mut world = Self::default();
        world.apply(Event::Create(0));
        world
    }

    fn back_up(&mut self, rows: u64, run: Run) {
        self.apply(Event::Resize(0, rows));
        self.apply(Event::Run(run));
    }

    fn remaining_rows(&self) -> Vec<u64> {
        complete_backups(&self.history()).map(|(_, totals)| totals.rows).collect()
    }
}

fn remaining(sizes: &[u64], keep: usize) -> Vec<u64> {
    let mut world = World::with_one_collection();
    for rows in sizes {
        world.back_up(*rows, Run { keep, ..NIGHTLY });
    }
    world.remaining_rows()
}

/// Applies the manual's rules with a perfect memory, which the product has to replace by its headers. Returns positions.
fn predicted(sizes: &[u64], keep: usize) -> Vec<usize> {
    let mut spared = BTreeSet::new();
    let mut last_loss = 0;
    for new in 1..sizes.len() {
        let is_far_larger = |at: usize| sizes[at] * 4 > sizes[new] * 5;
        let kept_since_loss = new.saturating_sub(keep).max(last_loss)..new;
        let peak = kept_since_loss.max_by_key(|at| sizes[*at]).unwrap();
        if is_far_larger(peak) {
            spared.insert(peak);
            last_loss = new;
        }
        if is_far_larger(new - 1) {
            spared.insert(new - 1);
        }
    }
    (0..sizes.len()).filter(|at| spared.contains(at) || at + keep >= sizes.len()).collect()
}

/// Most steps are too small to be a large loss by themselves. Some empty the collection, or restore a part of it.
fn sizes() -> impl Strategy<Value = Vec<u64>> {
    let percent = prop_oneof![8 => 81..=100_u64, 2 => Just(100), 2 => 100..130_u64, 1 => 0..81_u64];
    let step = (percent, proptest::option::weighted(0.1, 0..=1_000_u64));
    vec(step, 0..30).prop_map(|steps| {
        let mut sizes = vec![1_000];
        for (percent, restored) in steps {
            sizes.push(restored.unwrap_or(sizes[sizes.len() - 1] * percent / 100));
        }
        sizes
    })
}

#[test]
fn loss_during_a_backup_keeps_the_last_whole_one() {
    assert_eq!(remaining(&[1000, 1000, 1000, 810, 0, 0, 0, 0], 3), [1000, 810, 0, 0, 0]);
}

#[test]
fn example_in_the_reference_holds() {
    let sizes = [1000, 1000, 810, 0, 1000, 900, 850, 790, 750];
    assert_eq!(remaining(&sizes[..8], 3), [1000, 810, 1000, 900, 850, 790]);
    assert_eq!(remaining(&sizes, 3), [1000, 810, 1000, 850, 790, 750]);
}

#[test]
fn second_loss_keeps_its_own_peak_although_the_first_was_higher() {
    let sizes = [1000, 900, 790, 990, 990, 980, 970, 800, 0, 0, 0, 0];
    assert_eq!(remaining(&sizes, 3), [1000, 980, 800, 0, 0, 0]);
}

#[test]
fn steady_decline_keeps_one_backup_for_each_fifth() {
    let sizes = [1000, 900, 810, 730, 660, 590, 530, 480, 430, 390];
    assert_eq!(remaining(&sizes, 3), [1000, 730, 530, 480, 430, 390]);
}

#[test]
fn lower_keep_removes_the_backups_of_a_higher_one_only_with_a_flag() {
    let mut world = World::with_one_collection();
    for night in 1..=5 {
        world.back_up(night * 10, NIGHTLY);
        for hour in 1..=4 {
            world.back_up(night * 10 + hour, Run { keep: 2, ..NIGHTLY });
        }
    }
    assert_eq!(world.remaining_rows(), [30, 40, 50, 53, 54]);
    world.back_up(55, Run { keep: 2, lowers_keep: true, ..NIGHTLY });
    assert_eq!(world.remaining_rows(), [54, 55]);
}

#[test]
fn manual_backups_are_neither_counted_nor_removed() {
    for lowers_keep in [false, true] {
        let mut world = World::with_one_collection();
        for (rows, keep) in [(10, 0), (20, 2), (30, 2), (40, 0), (50, 0), (60, 2)] {
            world.back_up(rows, Run { keep, lowers_keep, ..NIGHTLY });
        }
        assert_eq!(world.remaining_rows(), [10, 30, 40, 50, 60]);
    }
}

#[test]
fn old_manual_backup_does_not_stand_in_for_the_peak_of_a_schedule() {
    let mut world = World::with_one_collection();
    world.back_up(1000, Run { keep: 0, ..NIGHTLY });
    for rows in [990, 990, 810, 0, 0, 0] {
        world.back_up(rows, NIGHTLY);
    }
    assert_eq!(world.remaining_rows(), [1000, 990, 810, 0, 0, 0]);
}

proptest! {
    #[test]
    fn exactly_the_predicted_backups_remain(sizes in sizes(), keep in 1..6_usize) {
        let mut world = World::with_one_collection();
        for rows in &sizes {
            world.back_up(*rows, Run { keep, ..NIGHTLY });
        }
        let positions = world.kept().into_iter().map(|(backup, _)| backup.parse::<usize>().unwrap() - 1);
        prop_assert_eq!(Vec::from_iter(positions), predicted(&sizes, keep));
    }
}
