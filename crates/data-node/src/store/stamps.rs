//! Lists the rows of a database that was just opened. The list is sorted, so one pass compares it with a copy's other tables.

use crate::key_map::ascending;
use crate::store::row::Stamp;

/// Stamps in ascending order of their keys, which are distinct.
#[derive(Default)]
pub(crate) struct Stamps(Vec<Stamp>);

impl Stamps {
    pub(crate) fn new(stamps: Vec<Stamp>) -> Self {
        if stamps.is_sorted_by(|a, b| a.key < b.key) {
            return Self(stamps);
        }
        Self(ascending(&stamps, |stamp| &stamp.key).into_iter().map(|at| stamps[at].clone()).collect())
    }

    pub(crate) fn get(&self, key: &str) -> Option<&Stamp> {
        self.0.binary_search_by(|stamp| (*stamp.key).cmp(key)).ok().map(|at| &self.0[at])
    }

    pub(crate) fn iter(&self) -> std::slice::Iter<'_, Stamp> {
        self.0.iter()
    }
}
