//! A database that has lost rows must not pass for an intact one, and an intact one must always open.

use super::*;
use crate::store::content::Base;

/// Returns a copy whose keys a, b and c are only in the database.
fn flushed(dir: &Path) -> Kept<Plain> {
    let store = open(dir);
    store.create().unwrap();
    store.append(&[write(1, 1, "a", Some(1)), write(1, 2, "b", Some(2)), write(1, 3, "c", Some(3))]).unwrap();
    store.close().unwrap();
    store
}

/// Refills the keys after b with nothing, and deletes a. Only the database has the remaining key, b.
fn remove_two(store: &Kept<Plain>) {
    let chunk =
        Chunk { after: Some("b".into()), upto: None, at: at(2, 9), writes: Vec::new(), total_bytes: None };
    store.begin_fill(at(2, 9)).unwrap();
    store.fill_range(Epoch(2), at(2, 9), &chunk).unwrap();
    store.end_fill().unwrap();
    store.append(&[write(2, 10, "a", None), write(2, 11, "a", None)]).unwrap();
    while store.tend(Idle::Yes).unwrap() {}
}

pub(super) fn error_with_empty_database(dir: &Path) -> String {
    std::fs::write(damage::file(dir, "database"), "{}").unwrap();
    let Err(StoreError::Damaged(why)) = open(dir).state() else { panic!("the copy should be damaged") };
    why
}

#[test]
fn emptied_database_makes_the_copy_damaged() {
    let dir = tempfile::tempdir().unwrap();
    drop(flushed(dir.path()));
    assert!(error_with_empty_database(dir.path()).ends_with("it has 0, and should have at least 3"));
}

#[test]
fn flushed_deletes_and_fills_explain_only_their_own_rows() {
    let dir = tempfile::tempdir().unwrap();
    remove_two(&flushed(dir.path()));
    assert_eq!(everything(&open(dir.path())).1, [write(1, 2, "b", Some(2))]);
    assert!(error_with_empty_database(dir.path()).ends_with("it has 0, and should have at least 1"));
}

#[test]
fn short_lived_keys_do_not_hide_a_loss() {
    let dir = tempfile::tempdir().unwrap();
    let store = flushed(dir.path());
    for n in 4..14 {
        store.append(&[write(1, n, &format!("k{}", n / 2), (n % 2 == 0).then_some(n))]).unwrap();
        store.tend(Idle::Yes).unwrap();
    }
    drop(store);
    assert!(error_with_empty_database(dir.path()).ends_with("it has 0, and should have at least 3"));
}

#[test]
fn released_journal_reveals_a_database_that_fell_back() {
    for has_overwrite in [false, true] {
        let dir = tempfile::tempdir().unwrap();
        let mut tail = flushed(dir.path()).state().unwrap().unwrap().tail;
        if has_overwrite {
            tail.push(crate::replica::tail::TailEntry { position: at(1, 4), key: "a".into(), id: None }, 9);
        }
        let database = damage::file(dir.path(), "database").file_name().unwrap().to_string_lossy().into();
        let base = Base { database, full: true, tail: Box::new(tail), stored_rows: 3, ..Base::default() };
        journal::Journal::replace(&dir.path().join("7/journal"), &[[Record::Base(base)]]).unwrap();
        assert_eq!(open(dir.path()).state().unwrap().unwrap().full, !has_overwrite);
    }
}

/// After a downgrade, an older build appends to a journal that this build has started.
#[test]
fn delete_by_an_older_build_voids_the_bound() {
    let base = Base { stored_rows: 3, ..Base::default() };
    assert_eq!(base.min_rows(&[Record::Append(vec![write(1, 4, "a", Some(1)).into()])]), 3);
    assert_eq!(base.min_rows(&[Record::Append(vec![write(1, 4, "a", None).into()])]), 0);
}
