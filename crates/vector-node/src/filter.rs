//! Defines filters on the metadata of points. The syntax and the matching rules are a subset of MongoDB's.
//!
//! A filter sees metadata as *terms*: pairs of a dotted path and a value (see [`terms`]). Each condition asks whether a point has
//! a term with a given path, whose value is in a set or in a range. [`Filter::matches`] evaluates a filter for one point. A shard's
//! inverted index evaluates it for all points at once, and must give the same result.

mod parse;
pub(crate) mod terms;
#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};
use std::ops::{Bound, ControlFlow, RangeBounds};
use std::sync::Arc;

use serde::{Deserialize, Deserializer, Serialize, Serializer};
use serde_json::value::RawValue;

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
}

impl Filter {
    /// Parses a filter.
    ///
    /// # Errors
    /// A message that names the malformed part, or the limit that the filter exceeds.
    pub(crate) fn parse(json: Box<RawValue>) -> Result<Self, String> {
        let (root, paths) = parse::parse(&json)?;
        Ok(Self(Arc::new(Parsed { json, root, paths })))
    }

    pub(crate) fn root(&self) -> &Condition {
        &self.0.root
    }

    /// Whether a point with this metadata text matches.
    pub(crate) fn matches(&self, metadata: &[u8]) -> bool {
        let mut values: BTreeMap<&str, Vec<Term>> = BTreeMap::new();
        terms::walk(metadata, |path, value| {
            if let Some(path) = self.0.paths.get(path) {
                values.entry(path).or_default().push(Term::of(value));
            }
            ControlFlow::Continue(())
        });
        self.root().holds(&values)
    }
}

impl Condition {
    fn holds(&self, values: &BTreeMap<&str, Vec<Term>>) -> bool {
        let at = |path: &String| values.get(path.as_str()).into_iter().flatten();
        match self {
            Self::All(parts) => parts.iter().all(|part| part.holds(values)),
            Self::Any(parts) => parts.iter().any(|part| part.holds(values)),
            Self::Not(part) => !part.holds(values),
            Self::In(path, set) => at(path).any(|value| set.contains(value)),
            Self::Within(path, range) => at(path).any(|value| range.contains(value)),
        }
    }
}

impl Serialize for Filter {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        self.0.json.serialize(serializer)
    }
}

impl<'de> Deserialize<'de> for Filter {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        Self::parse(Deserialize::deserialize(deserializer)?).map_err(serde::de::Error::custom)
    }
}
