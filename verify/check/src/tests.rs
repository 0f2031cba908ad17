//! Tests each rule with a valid and an invalid history, and compares the register checkers with each other and with brute force.

mod consensus;
mod data;
mod given_up;
mod linearizable;
mod racks;
mod registers;
mod watch;

use std::collections::BTreeSet;

use super::Violation;

fn rules(found: &[Violation]) -> BTreeSet<&'static str> {
    found.iter().map(|violation| violation.rule).collect()
}

#[track_caller]
fn assert_kept(found: &[Violation]) {
    assert_eq!(found, []);
}

/// Asserts that exactly these rules are violated.
#[track_caller]
fn assert_broken(found: &[Violation], expected: &[&'static str]) {
    assert_eq!(rules(found), expected.iter().copied().collect(), "{found:#?}");
}
