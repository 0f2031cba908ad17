//! Finds the conditions on `$id` that name points by their *short ids*, which lack the partition: `doc-1` for `acme/doc-1`.
//! Importers add the partition themselves, so applications often know only those. Such a condition spares none of the points
//! that it names. This module does no I/O.
//!
//! A short id may contain the separator, as the path `guide/a.md` does, and then looks like a whole id. Only the data can tell
//! them apart: it is whole if it spares a point that exists, and a bound is whole if its partition has points.

use std::collections::BTreeSet;
use std::ops::Bound::{self, Excluded, Included};
use std::ops::RangeBounds;

use ruvector_cluster_data_node::replica::Key;
use ruvector_cluster_protocol::hashing::{Partition, Separator};

use super::{Condition, Filter};

type KeyRange = (Bound<Key>, Bound<Key>);

/// Why a point that a filter selects may be meant to be spared.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Mistake<'a> {
    /// The condition's operand is no id in the request's scope.
    Certain,
    /// The filter leaves out the point's short id, which may be the whole id of another point.
    UnlessWhole(&'a str),
    /// A range would spare the point by its short id, and its bounds name only partitions without points.
    EmptyBound,
}

/// The bounds of one `$id`, in a request without a partition.
pub(crate) struct Span<'a> {
    bounds: Vec<&'a KeyRange>,
    /// Whether the filter selects the ids inside it, or those outside.
    selects: bool,
    /// Those that the bounds name, if they are whole ids. Never empty.
    pub(crate) partitions: Vec<Partition>,
}

/// The conditions of a filter whose operands may be short ids.
pub(crate) struct ShortIds<'a> {
    separator: Separator,
    partition: Option<&'a Partition>,
    /// Ids that the filter leaves out.
    spared: BTreeSet<&'a str>,
    /// Each with whether the filter selects the ids inside it, or those outside.
    ranges: Vec<(&'a KeyRange, bool)>,
    /// The caller removes those that name a partition with points.
    pub(crate) spans: Vec<Span<'a>>,
}

impl<'a> ShortIds<'a> {
    /// Returns `None` if the filter has no such condition.
    pub(crate) fn of(
        filter: &'a Filter,
        separator: Separator,
        partition: Option<&'a Partition>,
    ) -> Option<Self> {
        let mut found =
            Self { separator, partition, spared: BTreeSet::new(), ranges: Vec::new(), spans: Vec::new() };
        found.collect(filter.root(), true);
        (!found.spared.is_empty() || !found.ranges.is_empty() || !found.spans.is_empty()).then_some(found)
    }

    /// Returns the ids that the filter leaves out, unless a range is in doubt too, or one of them can't be a whole id.
    pub(crate) fn sole_doubts(&self) -> Option<&BTreeSet<&'a str>> {
        let has_ranges = !self.ranges.is_empty() || !self.spans.is_empty();
        (!has_ranges && self.spared.iter().all(|id| self.may_be_whole(id))).then_some(&self.spared)
    }

    fn may_be_whole(&self, operand: &str) -> bool {
        match self.partition {
            Some(own) => own.contains(operand),
            None => self.separator.partition_of(operand).is_ok(),
        }
    }

    /// Joins the bounds among `parts`, since `guide0` means the end of a partition only beside `guide/`.
    fn collect_span(&mut self, parts: &'a [Condition], selects: bool) {
        let mut span = Span { bounds: Vec::new(), selects, partitions: Vec::new() };
        for part in parts {
            if let Condition::IdWithin(
                range @ ((Included(id) | Excluded(id), _) | (_, Included(id) | Excluded(id))),
            ) = part
            {
                span.bounds.push(range);
                span.partitions.extend(Partition::of_key(id, self.separator));
            }
        }
        // Across partitions, a text without the separator is a meaningful bound.
        if self.partition.is_none() && !span.partitions.is_empty() {
            self.spans.push(span);
        }
    }

    /// `selects` is false inside an odd number of negations.
    fn collect(&mut self, condition: &'a Condition, selects: bool) {
        match condition {
            Condition::All(parts) => {
                self.collect_span(parts, selects);
                parts.iter().for_each(|part| self.collect(part, selects));
            }
            Condition::Any(parts) => parts.iter().for_each(|part| self.collect(part, selects)),
            Condition::Not(part) => self.collect(part, !selects),
            Condition::IdIn(ids) if !selects => self.spared.extend(ids.iter().map(|id| &**id)),
            Condition::IdWithin(
                range @ ((Included(id) | Excluded(id), _) | (_, Included(id) | Excluded(id))),
            ) => {
                let id: &str = id;
                let is_outside = |own: &Partition| !own.contains(id) && id != own.name() && id != own.end();
                if self.partition.is_some_and(is_outside) {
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

    /// Returns a mistake if a condition selects the point `id`, but would spare it if it compared its short id.
    pub(crate) fn mistake_about(&self, id: &Key) -> Option<Mistake<'a>> {
        let (_, short) = id.split_once(self.separator.as_char())?;
        let is_mistaken = |(range, selects): &(&KeyRange, bool)| {
            range.contains(id) == *selects && range.contains(&Key::from(short)) != *selects
        };
        if self.ranges.iter().any(is_mistaken) {
            return Some(Mistake::Certain);
        }
        let selects =
            |span: &Span<'_>, id: &Key| span.bounds.iter().all(|bound| bound.contains(id)) == span.selects;
        if self.spans.iter().any(|span| selects(span, id) && !selects(span, &Key::from(short))) {
            return Some(Mistake::EmptyBound);
        }
        let operand = *self.spared.get(short)?;
        Some(if self.may_be_whole(operand) { Mistake::UnlessWhole(operand) } else { Mistake::Certain })
    }
}

impl Filter {
    /// Whether the filter would select this point, if none of its lists had the point's id.
    pub(crate) fn matches_if_unlisted(&self, id: &str, metadata: &[u8]) -> bool {
        // The id's successor stands in for it, since that lies in the same ranges.
        self.matches(&format!("{id}\0"), metadata)
    }
}

#[cfg(test)]
mod tests {
    use super::Mistake::{Certain, EmptyBound, UnlessWhole};
    use super::*;

    #[test]
    fn conditions_that_mean_to_spare_a_point_by_its_short_id_are_found() {
        let acme = Partition::new("acme", "/".parse().unwrap()).unwrap();
        // The results are those with and without the partition in the request.
        for (json, id, expected) in [
            (r#"{"$id":{"$nin":["acme/1","doc"]}}"#, "acme/doc", [Some(Certain), Some(Certain)]),
            (r#"{"$id":{"$ne":"doc"}}"#, "acme/doc", [Some(Certain), Some(Certain)]),
            (r#"{"$not":{"$id":"doc"}}"#, "acme/doc", [Some(Certain), Some(Certain)]),
            (
                r#"{"n":1,"$not":{"$or":[{"n":2},{"$id":{"$in":["doc"]}}]}}"#,
                "acme/doc",
                [Some(Certain), Some(Certain)],
            ),
            (
                r#"{"$id":{"$nin":["dir/doc"]}}"#,
                "acme/dir/doc",
                [Some(Certain), Some(UnlessWhole("dir/doc"))],
            ),
            (r#"{"$id":{"$lt":"doc-5"}}"#, "acme/doc-7", [Some(Certain), None]),
            (r#"{"$not":{"$id":{"$gte":"doc-5"}}}"#, "acme/doc-7", [Some(Certain), None]),
            (r#"{"$id":{"$gt":"5"}}"#, "acme/3", [Some(Certain), None]),
            (r#"{"$id":{"$lt":"dir/5"}}"#, "acme/dir/7", [Some(Certain), Some(EmptyBound)]),
            (r#"{"$not":{"$id":{"$gte":"a/","$lt":"a0"}}}"#, "acme/a/7", [Some(Certain), Some(EmptyBound)]),
            (r#"{"$not":{"$id":{"$gte":"a/","$lt":"a0"}}}"#, "acme/7", [Some(Certain), None]),
            (r#"{"$id":{"$lt":"doc-5"}}"#, "acme/doc-3", [None, None]),
            (r#"{"$id":{"$gte":"acme","$lt":"acme0"}}"#, "acme/doc", [None, None]),
            (r#"{"$id":{"$nin":["globex/doc","other"]}}"#, "acme/doc", [None, None]),
            (r#"{"$id":{"$ne":"acme/doc"}}"#, "acme/acme/doc", ["acme/doc"; 2].map(UnlessWhole).map(Some)),
            (r#"{"$not":{"$id":{"$ne":"doc"}}}"#, "acme/doc", [None, None]),
        ] {
            let filter: Filter = serde_json::from_str(json).unwrap();
            let found = [Some(&acme), None].map(|partition| {
                ShortIds::of(&filter, acme.separator(), partition)
                    .and_then(|ids| ids.mistake_about(&id.into()))
            });
            assert_eq!(found, expected, "{json} for {id}");
        }
    }
}
