//! Finds the conditions on `$id` that name points by their *short ids*, which lack the partition: `doc-1` for `acme/doc-1`.
//! Importers add the partition themselves, so applications often know only those. Such a condition spares none of the points
//! that it names. This module does no I/O.

use std::collections::BTreeSet;
use std::ops::Bound::{self, Excluded, Included};
use std::ops::RangeBounds;

use ruvector_cluster_data_node::replica::Key;
use ruvector_cluster_protocol::hashing::{Partition, Separator};

use super::{Condition, Filter};

type KeyRange = (Bound<Key>, Bound<Key>);

/// The conditions of a filter whose operands are no ids in the request's scope.
pub(crate) struct ShortIds<'a> {
    separator: Separator,
    partition: Option<&'a Partition>,
    /// Ids that the filter leaves out.
    spared: BTreeSet<&'a str>,
    /// Each with whether the filter selects the ids inside it, or those outside.
    ranges: Vec<(&'a KeyRange, bool)>,
}

impl<'a> ShortIds<'a> {
    /// Returns `None` if the filter has no such condition.
    pub(crate) fn of(
        filter: &'a Filter,
        separator: Separator,
        partition: Option<&'a Partition>,
    ) -> Option<Self> {
        let mut found = Self { separator, partition, spared: BTreeSet::new(), ranges: Vec::new() };
        found.collect(filter.root(), true);
        (!found.spared.is_empty() || !found.ranges.is_empty()).then_some(found)
    }

    /// `selects` is false inside an odd number of negations.
    fn collect(&mut self, condition: &'a Condition, selects: bool) {
        let (separator, partition) = (self.separator, self.partition);
        match condition {
            Condition::All(parts) | Condition::Any(parts) => {
                parts.iter().for_each(|part| self.collect(part, selects));
            }
            Condition::Not(part) => self.collect(part, !selects),
            Condition::IdIn(ids) if !selects => {
                let is_whole = |id: &str| {
                    partition.map_or_else(|| separator.partition_of(id).is_ok(), |own| own.contains(id))
                };
                self.spared.extend(ids.iter().map(|id| &**id).filter(|id| !is_whole(id)));
            }
            // Across partitions, any text is a meaningful bound.
            Condition::IdWithin(
                range @ ((Included(id) | Excluded(id), _) | (_, Included(id) | Excluded(id))),
            ) => {
                let id: &str = id;
                let is_outside = |own: &Partition| !own.contains(id) && id != own.name() && id != own.end();
                if partition.is_some_and(is_outside) {
                    self.ranges.push((range, selects));
                }
            }
            Condition::IdIn(_)
            | Condition::IdWithin(_)
            | Condition::In(..)
            | Condition::Within(..)
            | Condition::Lacks(_) => {}
        }
    }

    /// Whether a condition selects the point `id`, but would spare it if it compared its short id.
    pub(crate) fn would_spare(&self, id: &Key) -> bool {
        let Some((_, short)) = id.split_once(self.separator.as_char()) else { return false };
        self.spared.contains(short)
            || self.ranges.iter().any(|(range, selects)| {
                range.contains(id) == *selects && range.contains(&Key::from(short)) != *selects
            })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn conditions_that_mean_to_spare_a_point_by_its_short_id_are_found() {
        let acme = Partition::new("acme", "/".parse().unwrap()).unwrap();
        // The results are those with and without the partition in the request.
        for (json, id, expected) in [
            (r#"{"$id":{"$nin":["acme/1","doc"]}}"#, "acme/doc", [true, true]),
            (r#"{"$id":{"$ne":"doc"}}"#, "acme/doc", [true, true]),
            (r#"{"$not":{"$id":"doc"}}"#, "acme/doc", [true, true]),
            (r#"{"n":1,"$not":{"$or":[{"n":2},{"$id":{"$in":["doc"]}}]}}"#, "acme/doc", [true, true]),
            (r#"{"$id":{"$nin":["dir/doc"]}}"#, "acme/dir/doc", [true, false]),
            (r#"{"$id":{"$lt":"doc-5"}}"#, "acme/doc-7", [true, false]),
            (r#"{"$not":{"$id":{"$gte":"doc-5"}}}"#, "acme/doc-7", [true, false]),
            (r#"{"$id":{"$gt":"5"}}"#, "acme/3", [true, false]),
            (r#"{"$id":{"$lt":"doc-5"}}"#, "acme/doc-3", [false, false]),
            (r#"{"$id":{"$gte":"acme","$lt":"acme0"}}"#, "acme/doc", [false, false]),
            (r#"{"$id":{"$nin":["globex/doc","other"]}}"#, "acme/doc", [false, false]),
            (r#"{"$id":{"$ne":"acme/doc"}}"#, "acme/acme/doc", [false, false]),
            (r#"{"$not":{"$id":{"$ne":"doc"}}}"#, "acme/doc", [false, false]),
        ] {
            let filter: Filter = serde_json::from_str(json).unwrap();
            let found = [Some(&acme), None].map(|partition| {
                ShortIds::of(&filter, acme.separator(), partition)
                    .is_some_and(|ids| ids.would_spare(&id.into()))
            });
            assert_eq!(found, expected, "{json} for {id}");
        }
    }
}
