//! Defines filters on the metadata and ids of points. Their syntax and rules are a subset of MongoDB's.
//!
//! A filter sees metadata as *terms*: pairs of a dotted path and a value (see [`terms`]). Each condition asks whether a point has
//! a term with a given path, whose value is in a set or in a range. [`Filter::matches`] evaluates a filter for one point. A shard's
//! inverted index evaluates it for all points at once, and must give the same result.
//!
//! A filter that compares a dotted path with null travels between nodes inside an array. Without the array, nodes of 0.1.17 would
//! apply another rule.
//!
//! Nodes of 0.1.17 round integers of more than 64 bits. A filter with such an integer travels inside two arrays, which they reject.

mod number;
mod parse;
mod short_ids;
pub(crate) mod terms;
#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};
use std::ops::{Bound, ControlFlow, RangeBounds};
use std::sync::Arc;

use ruvector_cluster_data_node::replica::Key;
use serde::{Deserialize, Deserializer, Serialize, Serializer};
use serde_json::value::RawValue;

pub(crate) use short_ids::{Mistake, ShortIds};
use terms::Term;

/// A parsed filter. Cloning is cheap.
#[derive(Clone, Debug)]
pub(crate) struct Filter(Arc<Parsed>);

#[derive(Debug)]
struct Parsed {
    /// The client's text, which other nodes get.
    json: Box<RawValue>,
    root: Condition,
    /// The paths of all conditions.
    paths: BTreeSet<String>,
    /// See [`Filter::doubtful_paths`].
    doubtful_paths: BTreeMap<String, Option<&'static str>>,
    /// Whether it has a [`Condition::Lacks`].
    has_lacks: bool,
    /// Whether an operand is an integer of more than 64 bits.
    has_long_integer: bool,
}

/// A point as a filter sees it.
#[derive(Default)]
struct Candidate<'a> {
    id: &'a str,
    metadata: &'a [u8],
    /// The terms at the filter's paths.
    values: BTreeMap<&'a str, Vec<Term>>,
}

/// A node of a filter's syntax tree.
#[derive(Debug)]
pub(crate) enum Condition {
    All(Vec<Condition>),
    Any(Vec<Condition>),
    Not(Box<Condition>),
    /// The path has one of these values.
    In(String, BTreeSet<Term>),
    /// The path has a value in this range.
    Within(String, (Bound<Term>, Bound<Term>)),
    /// The dotted path leads to a missing field ([`terms::lacks`]).
    Lacks(String),
    IdIn(BTreeSet<Box<str>>),
    /// At most one end is bounded.
    IdWithin((Bound<Key>, Bound<Key>)),
}

impl Filter {
    /// Parses a filter.
    ///
    /// # Errors
    /// A message that names the malformed part, or the limit that the filter exceeds.
    pub(crate) fn parse(json: Box<RawValue>) -> Result<Self, String> {
        parse::parse(json).map(Arc::new).map(Self)
    }

    /// Returns the paths whose conditions select a point without that field, as a negation does. A misspelled one would select
    /// every point. A path that means something else in other databases, such as `id`, comes with a hint.
    pub(crate) fn doubtful_paths(&self) -> &BTreeMap<String, Option<&'static str>> {
        &self.0.doubtful_paths
    }

    /// Whether a point with this id matches, or `None` if that depends on its metadata.
    pub(crate) fn matches_id(&self, id: &str) -> Option<bool> {
        self.root().holds_for_id(id)
    }

    pub(crate) fn root(&self) -> &Condition {
        &self.0.root
    }

    /// Whether a point with this id and metadata text matches.
    pub(crate) fn matches(&self, id: &str, metadata: &[u8]) -> bool {
        let mut values: BTreeMap<&str, Vec<Term>> = BTreeMap::new();
        terms::walk(metadata, |path, value| {
            if let Some(path) = self.0.paths.get(path) {
                values.entry(path).or_default().push(Term::of(value));
            }
            ControlFlow::Continue(())
        });
        self.root().holds(&Candidate { id, metadata, values })
    }
}

/// Whether a point with unknown metadata may match.
pub(crate) fn may_match(filter: Option<&Filter>, id: &str) -> bool {
    filter.is_none_or(|filter| filter.matches_id(id) != Some(false))
}

impl Condition {
    fn holds_for_id(&self, id: &str) -> Option<bool> {
        // One part with the `decisive` result decides, even if others are unknown.
        let combine = |parts: &[Self], decisive: bool| {
            let results: Vec<_> = parts.iter().map(|part| part.holds_for_id(id)).collect();
            if results.contains(&Some(decisive)) {
                Some(decisive)
            } else {
                (!results.contains(&None)).then_some(!decisive)
            }
        };
        match self {
            Self::All(parts) => combine(parts, false),
            Self::Any(parts) => combine(parts, true),
            Self::Not(part) => part.holds_for_id(id).map(|holds| !holds),
            Self::In(..) | Self::Within(..) | Self::Lacks(_) => None,
            Self::IdIn(_) | Self::IdWithin(_) => Some(self.holds(&Candidate { id, ..Candidate::default() })),
        }
    }

    fn holds(&self, point: &Candidate<'_>) -> bool {
        let at = |path: &String| point.values.get(path.as_str()).into_iter().flatten();
        match self {
            Self::All(parts) => parts.iter().all(|part| part.holds(point)),
            Self::Any(parts) => parts.iter().any(|part| part.holds(point)),
            Self::Not(part) => !part.holds(point),
            Self::In(path, set) => at(path).any(|value| set.contains(value)),
            Self::Within(path, range) => at(path).any(|value| range.contains(value)),
            Self::Lacks(path) => terms::lacks(point.metadata, path),
            Self::IdIn(ids) => ids.contains(point.id),
            Self::IdWithin(range) => range.contains(&Key::from(point.id)),
        }
    }
}

impl Serialize for Filter {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let json = &self.0.json;
        if self.0.has_long_integer {
            [[json]].serialize(serializer)
        } else if self.0.has_lacks {
            [json].serialize(serializer)
        } else {
            json.serialize(serializer)
        }
    }
}

impl<'de> Deserialize<'de> for Filter {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let json = Box::<RawValue>::deserialize(deserializer)?;
        let unwrap = |json: &RawValue| {
            let [inner] = serde_json::from_str::<[Box<RawValue>; 1]>(json.get()).ok()?;
            Some(inner)
        };
        let json = match unwrap(&json) {
            Some(inner) => unwrap(&inner).unwrap_or(inner),
            None => json,
        };
        Self::parse(json).map_err(serde::de::Error::custom)
    }
}
