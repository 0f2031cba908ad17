//! A read error is no evidence of damage.

use super::power::{KEYS, Machine, put};
use super::*;
use crate::disk::sim::{Fault, SimDisk};
use crate::store::content::Stage;

use super::log::Log;

/// Returns a copy that has moved to a new database without the row of `key`.
fn without(key: &str, keys: &[&str]) -> Machine {
    let machine = Machine::with_rows(keys);
    machine.fail_to_read(key);
    while machine.lower.tend(Idle::Yes).unwrap() {}
    assert_eq!(machine.lower.integrity().repaired_files, 1);
    machine
}

fn declare_lost(store: &Kept<Log>) {
    store.give_up(store.missing_rows(None).unwrap().1, Stage::Lost);
}

#[test]
fn row_waits_while_read_errors_may_pass_and_returns_even_after_it_was_listed_as_lost() {
    let Machine { disk, lower: store, .. } = without("b", &["a", "b"]);
    assert_eq!(store.search_files(), FileSearch::Open);
    assert!(store.may_have_unreadable_rows());

    declare_lost(&store);
    assert_eq!((store.integrity().lost_rows, store.try_search(&()).unwrap()), (1, 1));

    disk.heal();
    store.search_files();
    assert_eq!((store.get("b").unwrap(), store.integrity().lost_rows), (Some(value(1)), 0));
    assert!(
        !disk::exists(&disk.path("7.damaged")).unwrap(),
        "neither the file nor the list is needed any more"
    );
}

#[test]
fn kept_file_never_supplies_an_older_version() {
    let machine = without("b", &["a", "b", "c"]);
    put(&machine.lower, "a", Some(2));
    put(&machine.lower, "c", None);
    machine.lower.close().unwrap();
    // The first kept file is readable from now on, but has only the first value.
    machine.fail_to_read("a");
    assert_eq!(machine.lower.search_files(), FileSearch::Open);
    assert_eq!((machine.lower.get("b").unwrap(), machine.lower.get("c").unwrap()), (Some(value(1)), None));
    assert!(machine.lower.get("a").is_err());
}

#[test]
fn kept_file_supplies_both_halves_after_a_later_split() {
    for key in [KEYS[0], KEYS[3]] {
        let machine = without(key, &KEYS);
        declare_lost(&machine.lower);
        machine.split();
        machine.disk.heal();
        let value_in = |store: &Arc<Kept<Log>>| {
            store.search_files();
            store.get(key).unwrap()
        };
        assert_eq!(value_in(&machine.lower).xor(value_in(&machine.upper)), Some(value(1)));
    }
}

#[test]
fn kept_file_of_a_deleted_copy_still_supplies_others() {
    let Machine { disk, lower: store, .. } = without("b", &["a", "b"]);
    let wanted = store.missing_rows(None).unwrap().1;
    store.delete().unwrap();
    store.create().unwrap();
    store.tend(Idle::Yes).unwrap();
    store.delete().unwrap();
    assert_eq!(store.supply_cuts(), Some(0));
    let supply = || {
        let mut sent = Vec::new();
        let send = |rows| {
            sent = rows;
            Ok(())
        };
        (store.supply(wanted.clone(), send).unwrap(), sent)
    };
    assert_eq!(supply(), (FileSearch::Open, Vec::new()));
    disk.heal();
    let supplied = std::iter::repeat_with(supply).find(|(search, _)| *search == FileSearch::Exhausted);
    assert_eq!(supplied.unwrap().1, [write(1, 2, "b", Some(1))]);
}

#[test]
fn unreadable_journal_is_left_alone_until_it_is_given_up() {
    let machine = Machine::with_rows(&["a"]);
    (0..200).for_each(|n| put(&machine.lower, &format!("k{n}"), Some(n)));
    let before = everything(&*machine.lower);
    for is_passing in [true, false] {
        let disk = SimDisk::with_image(machine.disk.image());
        disk.inject(Fault::unreadable("7/journal", 4_096..8_192));
        let (changes, store) = (disk.image().changes(), Kept::<Log>::open(disk.path("7"), ()));
        assert!(store.state().is_err() && store.has_bad_sectors() && store.failing().is_some());
        assert_eq!(disk.image().changes(), changes);
        if is_passing {
            disk.heal();
            assert_eq!(everything(&store), before);
        } else {
            store.skip_bad_sectors();
            let (state, rows) = everything(&store);
            assert!(!state.full && (100..200).contains(&rows.len()), "{} rows", rows.len());
        }
    }
}

#[test]
fn unreadable_label_does_not_make_a_copy_without_a_journal_look_unfinished() {
    let machine = Machine::with_rows(&["a"]);
    disk::remove(&machine.disk.path("7/journal")).unwrap();
    let disk = SimDisk::with_image(machine.disk.image());
    disk.inject(Fault::unreadable("label", 0..u64::MAX));
    let store = Kept::<Log>::open(disk.path("7"), ());
    assert!(store.state().is_err());
    disk.heal();
    assert_eq!(everything(&store).1, [write(1, 1, "a", Some(1))]);
}
