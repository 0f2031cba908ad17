//! A cut divides exactly the copy's content, whatever happens while the halves are built.

use proptest::prelude::*;
use ruvector_cluster_effort::quick_or_full;
use ruvector_cluster_protocol::hashing::Cut;

use super::*;
use crate::storage::journaled::halves::Division;

type Store = Arc<Kept<Plain>>;

fn cut() -> Cut {
    Cut::new(ShardId(7), ShardId(9), Epoch(2))
}

fn open_both(dir: &Path) -> (Store, Store) {
    (Arc::new(open(dir)), Arc::new(Kept::open(dir.join("9"), Gate::default())))
}

/// Writes a value so large that the walk needs several steps, or deletes the key.
fn change(store: &Store, key: u8, is_put: bool) {
    let n = store.last().unwrap().n + 1;
    let value = is_put.then(|| format!("{n:<60000}").into());
    store.append(&[Write { position: at(1, n), key: format!("k{key}").into(), value }]).unwrap();
}

fn filled(dir: &Path) -> (Store, Store) {
    let (whole, upper) = open_both(dir);
    whole.create().unwrap();
    (0..40).for_each(|key| change(&whole, key, true));
    (whole, upper)
}

fn ready((whole, upper): &(Store, Store)) -> Division<Plain> {
    let mut division = Division::start(whole.clone(), upper.clone(), CutRule::default()).unwrap();
    while division.advance(Idle::Yes).unwrap() > 0 {}
    division
}

fn assert_halves((lower, upper): &(Store, Store), (state, rows): &(StoreState, Vec<Write>)) {
    let (moved, kept): (Vec<_>, Vec<_>) =
        rows.iter().cloned().partition(|row| Cuts::default().next_moves(&row.key));
    assert!(matches!(lower.read(ShardId(7), &moved[0].key), Err(StoreError::Missing)));
    assert!(matches!(upper.read(ShardId(9), &kept[0].key), Err(StoreError::Missing)));
    assert!(everything(&**lower) == (state.clone(), kept) && everything(&**upper) == (state.clone(), moved));
    assert_eq!((&*lower.cuts(), &*upper.cuts()), (&[cut()][..], &[cut()][..]));
}

fn files(dir: &Path) -> usize {
    std::fs::read_dir(dir).map_or(0, Iterator::count)
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(quick_or_full(2, 8)))]

    #[test]
    fn halves_follow_writes_deletes_and_flushes(steps in prop::collection::vec((0..6, 0..50_u8), 30)) {
        let dir = tempfile::tempdir().unwrap();
        let stores = filled(dir.path());
        let mut division = Division::start(stores.0.clone(), stores.1.clone(), CutRule::default()).unwrap();
        for (kind, key) in steps {
            match kind {
                0 => drop(division.advance(Idle::Yes).unwrap()),
                1 => drop(stores.0.tend(Idle::Yes).unwrap()),
                _ => change(&stores.0, key, kind % 2 == 0),
            }
        }
        while division.advance(Idle::Yes).unwrap() > 0 {}
        (0..6).for_each(|key| change(&stores.0, key, key < 3));
        let before = everything(&*stores.0);
        division.cut(cut()).unwrap();
        division.release();
        assert_halves(&stores, &before);
        assert_eq!(files(&dir.path().join("7")), files(&dir.path().join("9")));
        drop(stores);
        assert_halves(&open_both(dir.path()), &before);
    }
}

#[test]
fn crash_before_the_last_step_leaves_a_whole_copy_that_cuts_again() {
    for has_upper in [false, true] {
        let dir = tempfile::tempdir().unwrap();
        let stores = filled(dir.path());
        let (before, mut division) = (everything(&*stores.0), ready(&stores));
        if has_upper {
            division.complete_upper(cut()).unwrap();
        }
        drop((division, stores));
        let stores = open_both(dir.path());
        assert!(everything(&*stores.0) == before && stores.0.cuts().is_empty());
        assert_eq!(stores.1.state().unwrap().is_some(), has_upper);
        ready(&stores).cut(cut()).unwrap();
        assert_halves(&stores, &before);
    }
}

#[test]
fn cut_keeps_an_existing_copy_of_the_split_off_shard() {
    let dir = tempfile::tempdir().unwrap();
    let stores = filled(dir.path());
    stores.1.create().unwrap();
    change(&stores.1, 99, true);
    let before = everything(&*stores.1);
    ready(&stores).cut(cut()).unwrap();
    assert!(everything(&*stores.1) == before);
}

#[test]
fn cancelled_split_leaves_no_files() {
    let dir = tempfile::tempdir().unwrap();
    let stores = filled(dir.path());
    let before = files(&dir.path().join("7"));
    ready(&stores).release();
    assert_eq!((files(dir.path()), files(&dir.path().join("7"))), (1, before));
}

#[test]
fn late_maintenance_of_the_undivided_copy_keeps_the_new_journal() {
    let dir = tempfile::tempdir().unwrap();
    let stores = filled(dir.path());
    let (before, old) = (everything(&*stores.0), stores.0.copy().unwrap());
    ready(&stores).cut(cut()).unwrap();
    stores.0.rotate_journal(&old).unwrap();
    drop((old, stores));
    assert_halves(&open_both(dir.path()), &before);
}

#[test]
fn the_walk_overtakes_a_load_of_ascending_keys() {
    let dir = tempfile::tempdir().unwrap();
    let stores = open_both(dir.path());
    stores.0.create().unwrap();
    (100..140).for_each(|key| change(&stores.0, key, true));
    let mut division = Division::start(stores.0.clone(), stores.1.clone(), CutRule::default()).unwrap();
    assert!((140..240).step_by(25).any(|first| {
        (first..first + 25).for_each(|key| change(&stores.0, key, true));
        division.advance(Idle::Yes).unwrap() == 0
    }));
}
