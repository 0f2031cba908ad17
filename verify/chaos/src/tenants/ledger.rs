//! Tracks the points of one tenant, so that a response can be checked as soon as it returns.
//!
//! The point with the number `n` has the id `TENANT/n`. Its value never changes. A write whose outcome is unknown may take effect
//! at any time, even after a delete.

use std::collections::BTreeSet;
use std::ops::Range;

use anyhow::{Context, Result, ensure};

/// Counts a ledger's acknowledgements.
pub(super) type Tick = u64;

#[derive(Clone, Copy, Default)]
struct Point {
    written_at: Option<Tick>,
    has_unknown_write: bool,
    is_delete_sent: bool,
    deleted_at: Option<Tick>,
}

impl Point {
    /// Whether it has existed from `since` until now.
    fn is_present(self, since: Tick) -> bool {
        self.written_at.is_some_and(|at| at <= since) && !self.is_delete_sent
    }

    fn is_absent(self, since: Tick) -> bool {
        self.deleted_at.is_some_and(|at| at <= since) && !self.has_unknown_write
    }
}

pub(super) struct Ledger {
    tenant: &'static str,
    points: Vec<Point>,
    now: Tick,
    /// Whether the whole tenant is deleted, or about to be.
    is_closed: bool,
}

impl Ledger {
    pub(super) fn new(tenant: &'static str) -> Self {
        Self { tenant, points: Vec::new(), now: 0, is_closed: false }
    }

    pub(super) fn now(&self) -> Tick {
        self.now
    }

    /// Returns the number of the next point.
    pub(super) fn end(&self) -> usize {
        self.points.len()
    }

    /// Returns the numbers of the points that certainly exist.
    pub(super) fn present(&self) -> Vec<usize> {
        (0..self.end()).filter(|number| self.points[*number].is_present(self.now)).collect()
    }

    /// Returns the numbers for `count` new points, unless the tenant is closed.
    pub(super) fn begin_write(&mut self, count: usize) -> Option<Range<usize>> {
        let numbers = (!self.is_closed).then(|| self.end()..self.end() + count)?;
        self.points.resize(numbers.end, Point::default());
        Some(numbers)
    }

    pub(super) fn acknowledge_write(&mut self, numbers: Range<usize>) {
        self.now += 1;
        self.points[numbers].iter_mut().for_each(|point| point.written_at = Some(self.now));
    }

    pub(super) fn fail_write(&mut self, numbers: Range<usize>) {
        self.points[numbers].iter_mut().for_each(|point| point.has_unknown_write = true);
    }

    pub(super) fn begin_delete(&mut self, number: usize) {
        self.points[number].is_delete_sent = true;
    }

    /// Begins the delete of the whole tenant. Returns the points that it must remove.
    pub(super) fn close(&mut self) -> Vec<usize> {
        let present = self.present();
        self.is_closed = true;
        self.points.iter_mut().for_each(|point| point.is_delete_sent = true);
        present
    }

    pub(super) fn acknowledge_delete(&mut self, numbers: &[usize]) {
        self.now += 1;
        numbers.iter().for_each(|number| self.points[*number].deleted_at = Some(self.now));
    }

    /// Requires distinct ids of this tenant, as even a stale read must return. Returns their numbers.
    pub(super) fn check_own(&self, ids: &[&str]) -> Result<BTreeSet<usize>> {
        let mut numbers = BTreeSet::new();
        for id in ids {
            let own = id.split_once('/').filter(|(tenant, _)| *tenant == self.tenant);
            let number: usize = own.with_context(|| format!("{id} is foreign"))?.1.parse()?;
            ensure!(number < self.end(), "{id} was never written");
            ensure!(numbers.insert(number), "{id} is duplicated");
        }
        Ok(numbers)
    }

    /// Checks the points that a read has `found`, which started at `since` and covers the numbers in `covered`.
    pub(super) fn check_current(
        &self,
        since: Tick,
        found: &BTreeSet<usize>,
        covered: Range<usize>,
    ) -> Result<()> {
        for (number, point) in self.points.iter().enumerate() {
            if found.contains(&number) {
                ensure!(!point.is_absent(since), "{}/{number} was deleted", self.tenant);
            } else if covered.contains(&number) {
                ensure!(!point.is_present(since), "{}/{number} is missing", self.tenant);
            }
        }
        Ok(())
    }

    pub(super) fn check_count(&self, since: Tick, count: usize) -> Result<()> {
        let least = self.points.iter().filter(|point| point.is_present(since)).count();
        let most = self.points.iter().filter(|point| !point.is_absent(since)).count();
        ensure!((least..=most).contains(&count), "the count is {count}, but must be from {least} to {most}");
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The points 0 and 1 exist, 2 is deleted, and the write of 3 has an unknown outcome.
    fn ledger() -> Ledger {
        let mut ledger = Ledger::new("a");
        assert_eq!(ledger.begin_write(4), Some(0..4));
        ledger.acknowledge_write(0..3);
        ledger.begin_delete(2);
        ledger.acknowledge_delete(&[2]);
        ledger
    }

    fn check(ledger: &Ledger, since: Tick, ids: &str) -> Result<()> {
        let found = ledger.check_own(&Vec::from_iter(ids.split_whitespace()))?;
        ledger.check_current(since, &found, 0..usize::MAX)
    }

    #[test]
    fn each_kind_of_wrong_response_is_reported() {
        let ledger = ledger();
        for (ids, error) in [
            ("a/0 a/1 ab/3", "ab/3 is foreign"),
            ("a/0 a/1 a/1", "a/1 is duplicated"),
            ("a/0", "a/1 is missing"),
            ("a/0 a/1 a/2", "a/2 was deleted"),
            ("a/0 a/1 a/4", "a/4 was never written"),
        ] {
            assert_eq!(check(&ledger, ledger.now(), ids).unwrap_err().to_string(), error);
        }
        let allowed = (0..6).filter(|count| ledger.check_count(ledger.now(), *count).is_ok());
        assert_eq!(Vec::from_iter(allowed), [2, 3]);
    }

    #[test]
    fn concurrent_and_unknown_changes_may_be_visible() {
        for (since, ids) in [(0, ""), (1, "a/0 a/1"), (1, "a/0 a/1 a/2"), (2, "a/0 a/1 a/3")] {
            check(&ledger(), since, ids).unwrap();
        }
    }

    #[test]
    fn deleted_tenant_keeps_at_most_its_uncertain_points() {
        let mut ledger = ledger();
        let deleted = ledger.close();
        assert_eq!(ledger.begin_write(1), None);
        check(&ledger, ledger.now(), "a/1").unwrap();
        ledger.acknowledge_delete(&deleted);
        check(&ledger, ledger.now(), "a/1").unwrap_err();
        check(&ledger, ledger.now(), "a/3").unwrap();
    }
}
