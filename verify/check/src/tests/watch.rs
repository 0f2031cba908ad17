//! Violates each rule of the watch checker once.

use ruvector_cluster_protocol::ids::Revision;

use super::super::Violation;
use super::super::history::{Change, WatchItem, WatchRecord};
use super::super::watch::{GAP, NO_START, ORDER, UNTRUE, check};
use super::{assert_broken, assert_kept};

fn change(revision: u64) -> Change {
    Change { revision: Revision(revision), digests: vec![revision * 100] }
}

fn from(revision: u64) -> WatchItem {
    WatchItem::From(Revision(revision))
}

fn delivered(revision: u64) -> WatchItem {
    WatchItem::Change(change(revision))
}

fn bookmark(revision: u64) -> WatchItem {
    WatchItem::Bookmark(Revision(revision))
}

fn snapshot(revision: u64) -> WatchItem {
    WatchItem::Snapshot(Revision(revision))
}

/// Checks a watch against the committed revisions 2, 4, 6 and 9.
fn check_items(items: &[WatchItem]) -> Vec<Violation> {
    let record = WatchRecord { stream: 1, generation: 1, items: items.to_vec() };
    check(&[record], 1, &[change(2), change(4), change(6), change(9)])
}

#[test]
fn a_complete_watch_is_accepted() {
    assert_kept(&check_items(&[
        from(2),
        delivered(4),
        delivered(6),
        bookmark(8),
        delivered(9),
        bookmark(20),
    ]));
    assert_kept(&check_items(&[from(3), delivered(4)]));
    assert_kept(&check_items(&[snapshot(4), delivered(6), from(6), delivered(9)]));
    assert_kept(&check_items(&[from(0), WatchItem::Compacted, snapshot(6), delivered(9)]));
    assert_kept(&check_items(&[]));
}

#[test]
fn a_gap_is_refused() {
    assert_broken(&check_items(&[from(2), delivered(6)]), &[GAP]);
    assert_broken(&check_items(&[from(0), delivered(4)]), &[GAP]);
    assert_broken(&check_items(&[snapshot(4), delivered(9)]), &[GAP]);
    assert_broken(&check_items(&[from(2), delivered(4), from(4), delivered(9)]), &[GAP]);
}

#[test]
fn a_bookmark_past_an_undelivered_change_is_refused() {
    assert_broken(&check_items(&[from(2), delivered(4), bookmark(6)]), &[GAP]);
    assert_kept(&check_items(&[from(2), delivered(4), bookmark(5)]));
}

#[test]
fn duplicates_and_reordering_are_refused() {
    assert_broken(&check_items(&[from(2), delivered(4), delivered(4)]), &[ORDER]);
    assert_broken(&check_items(&[from(4), delivered(4)]), &[ORDER]);
    assert_broken(&check_items(&[from(2), delivered(6), delivered(4)]), &[GAP, ORDER]);
    assert_broken(&check_items(&[from(6), bookmark(5)]), &[ORDER]);
    assert_broken(&check_items(&[from(6), snapshot(4)]), &[ORDER]);
    let committed = [change(4), change(4)];
    assert_broken(&check(&[], 1, &committed), &[ORDER]);
}

#[test]
fn uncommitted_change_is_refused() {
    assert_broken(&check_items(&[from(2), delivered(4), delivered(5)]), &[UNTRUE]);
    let mut altered = change(4);
    altered.digests.push(7);
    assert_broken(&check_items(&[from(2), WatchItem::Change(altered)]), &[UNTRUE]);
}

#[test]
fn a_watch_without_a_starting_point_is_refused() {
    assert_broken(&check_items(&[delivered(4)]), &[NO_START]);
    assert_broken(&check_items(&[bookmark(4)]), &[NO_START]);
    assert_broken(&check_items(&[from(0), WatchItem::Compacted, delivered(2)]), &[NO_START]);
}

#[test]
fn generations_are_checked_separately() {
    let record = WatchRecord { stream: 1, generation: 2, items: vec![from(2), delivered(6)] };
    assert_kept(&check(std::slice::from_ref(&record), 1, &[change(4), change(6)]));
    assert_broken(&check(&[record], 2, &[change(4), change(6)]), &[GAP]);
}
