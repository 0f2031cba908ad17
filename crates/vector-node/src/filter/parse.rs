//! Parses the JSON form of a filter, within fixed limits. An error names the place in the filter, such as `filter.$or[1].year`.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound::{self, Excluded, Included, Unbounded};

use serde_json::value::RawValue;

use super::number::is_long_integer;
use super::terms::{MAX_PATH_BYTES, MAX_PATH_KEYS, Term};
use super::{Candidate, Condition, Parsed};
use crate::json::in_order;

const MAX_BYTES: usize = 1 << 20;
/// The maximum nesting of `$and`, `$or` and `$not`.
const MAX_DEPTH: usize = 8;
/// The maximum number of operators on fields. Each may visit all values of its field in a shard.
const MAX_CONDITIONS: usize = 256;
/// The maximum number of operands of all `$in`, `$nin` and `$all` together.
const MAX_VALUES: usize = 10_000;
/// Characters of a key that an error shows.
const SHOWN_CHARS: usize = 64;
/// An array under one of these names gets its own error message.
const QDRANT_CLAUSES: [&str; 3] = ["must", "should", "must_not"];

/// Returns a hint if `path` has a special meaning in other databases. Here, it is an ordinary field of the metadata.
fn hint_for(path: &str) -> Option<&'static str> {
    // Longer numbers are more likely keys, such as years.
    let is_position = |key: &str| matches!(key.len(), 1 | 2) && key.bytes().all(|byte| byte.is_ascii_digit());
    match path.split_once('.') {
        None if matches!(path, "id" | "_id") => Some("to select points by their ids, use `$id`"),
        Some(("metadata" | "payload", _)) => {
            Some("paths start inside the metadata, so leave out the first part")
        }
        Some((_, rest)) if rest.split('.').any(is_position) => {
            Some("a path can't name a position in an array")
        }
        None | Some(_) => None,
    }
}

pub(super) fn parse(json: Box<RawValue>) -> Result<Parsed, String> {
    if json.get().len() > MAX_BYTES {
        return Err(format!("`filter` has {} bytes, more than the limit of {MAX_BYTES}", json.get().len()));
    }
    let mut parser = Parser::default();
    let root = parser.filter(&json, "filter", 0)?;
    let Parser { paths, doubtful_paths, has_lacks, has_long_integer, .. } = parser;
    Ok(Parsed { json, root, paths, doubtful_paths, has_lacks, has_long_integer })
}

#[derive(Default)]
struct Parser {
    paths: BTreeSet<String>,
    doubtful_paths: BTreeMap<String, Option<&'static str>>,
    has_lacks: bool,
    has_long_integer: bool,
    /// The current place is inside an odd number of `$not`.
    is_negated: bool,
    conditions: usize,
    values: usize,
}

impl Parser {
    fn filter(&mut self, json: &RawValue, place: &str, depth: usize) -> Result<Condition, String> {
        let entries = entries(json)
            .ok_or_else(|| format!(r#"`{place}` must be an object, such as {{"tenant": "a"}}"#))?;
        if depth > MAX_DEPTH {
            return Err(format!(
                "`{place}`: `$and`, `$or` and `$not` may be nested at most {MAX_DEPTH} levels deep"
            ));
        }
        if entries.is_empty() && depth > 0 {
            return Err(format!("`{place}` is empty"));
        }
        let parts = entries.into_iter().map(|(key, value)| {
            let place = inside(place, &key);
            match key.as_str() {
                "$and" => self.filters(value, &place, depth + 1).map(Condition::All),
                "$or" => self.filters(value, &place, depth + 1).map(Condition::Any),
                "$not" => self.negated(value, &place, depth + 1),
                "$id" => self.operators(value, &place, Self::id_operator),
                _ if key.starts_with('$') => Err(format!(
                    "`{place}` is an unknown operator: use `$and`, `$or`, `$not`, `$id` or a field's name"
                )),
                path => self.field(path, value, &place),
            }
        });
        parts.collect::<Result<_, _>>().map(Condition::All)
    }

    fn filters(&mut self, json: &RawValue, place: &str, depth: usize) -> Result<Vec<Condition>, String> {
        let parts = elements(json).filter(|parts| !parts.is_empty());
        let parts = parts.ok_or_else(|| format!("`{place}` must be an array of at least one filter"))?;
        parts
            .iter()
            .enumerate()
            .map(|(at, part)| self.filter(part, &format!("{place}[{at}]"), depth))
            .collect()
    }

    fn negated(&mut self, json: &RawValue, place: &str, depth: usize) -> Result<Condition, String> {
        self.is_negated = !self.is_negated;
        let inner = self.filter(json, place, depth);
        self.is_negated = !self.is_negated;
        inner.map(not)
    }

    fn field(&mut self, path: &str, json: &RawValue, place: &str) -> Result<Condition, String> {
        if path.len() > MAX_PATH_BYTES || path.split('.').count() > MAX_PATH_KEYS {
            return Err(format!(
                "`{place}`: a field path may have at most {MAX_PATH_BYTES} bytes and {MAX_PATH_KEYS} dot-separated parts"
            ));
        }
        if QDRANT_CLAUSES.contains(&path) && elements(json).is_some() {
            return Err(format!(
                r#"`{place}` is Qdrant's syntax, but filters use MongoDB's, such as {{"year": {{"$gte": 2020}}}}"#
            ));
        }
        self.paths.insert(path.to_owned());
        let condition = self.operators(json, place, |parser, name, operand, place| {
            parser.operator(path, name, operand, place)
        })?;
        if condition.holds(&Candidate::default()) != self.is_negated {
            self.doubtful_paths.insert(path.to_owned(), hint_for(path));
        }
        Ok(condition)
    }

    /// Parses an object of operators, or a value that stands for `$eq`.
    fn operators(
        &mut self,
        json: &RawValue,
        place: &str,
        operator: impl Fn(&mut Self, &str, &RawValue, &str) -> Result<Condition, String>,
    ) -> Result<Condition, String> {
        let operators = entries(json);
        self.count_conditions(operators.as_ref().map_or(1, Vec::len))?;
        let Some(operators) = operators else { return operator(self, "$eq", json, place) };
        if operators.is_empty() {
            return Err(format!(r#"`{place}` needs a value or an operator, such as {{"$ne": "a"}}"#));
        }
        let parts =
            operators.iter().map(|(name, operand)| operator(self, name, operand, &inside(place, name)));
        parts.collect::<Result<_, _>>().map(Condition::All)
    }

    fn count_conditions(&mut self, more: usize) -> Result<(), String> {
        self.conditions += more;
        if self.conditions > MAX_CONDITIONS {
            return Err(format!(
                "`filter` has more than {MAX_CONDITIONS} conditions: use `$in` for many values"
            ));
        }
        Ok(())
    }

    fn id_operator(&mut self, name: &str, json: &RawValue, place: &str) -> Result<Condition, String> {
        let bound = || id(json, place).map(Into::into);
        Ok(match name {
            "$eq" => Condition::IdIn([id(json, place)?].into()),
            "$ne" => not(Condition::IdIn([id(json, place)?].into())),
            "$in" => Condition::IdIn(self.set(json, place, id)?),
            "$nin" => not(Condition::IdIn(self.set(json, place, id)?)),
            "$gt" => Condition::IdWithin((Excluded(bound()?), Unbounded)),
            "$gte" => Condition::IdWithin((Included(bound()?), Unbounded)),
            "$lt" => Condition::IdWithin((Unbounded, Excluded(bound()?))),
            "$lte" => Condition::IdWithin((Unbounded, Included(bound()?))),
            _ => {
                return Err(format!("`{place}`: ids take only $eq, $ne, $gt, $gte, $lt, $lte, $in and $nin"));
            }
        })
    }

    fn operator(
        &mut self,
        path: &str,
        name: &str,
        json: &RawValue,
        place: &str,
    ) -> Result<Condition, String> {
        self.has_long_integer |= is_long_integer(json.get());
        let within = |range| Condition::Within(path.to_owned(), range);
        match name {
            "$eq" => Ok(self.one_of(path, [scalar(json, place)?].into())),
            "$ne" => Ok(not(self.one_of(path, [scalar(json, place)?].into()))),
            "$in" => self.set(json, place, scalar).map(|values| self.one_of(path, values)),
            "$nin" => self.set(json, place, scalar).map(|values| not(self.one_of(path, values))),
            "$all" => self.all_of(path, json, place),
            // As in MongoDB, it takes operators. Without another `$not` among them, the nesting is bounded.
            "$not" if entries(json).is_some_and(|inner| inner.iter().all(|(name, _)| name != "$not")) => self
                .operators(json, place, |parser, name, operand, place| {
                    parser.operator(path, name, operand, place)
                })
                .map(not),
            "$not" => Err(format!(
                r#"`{place}` takes other operators, such as {{"$gt": 5}}; for a value, use `$ne`"#
            )),
            "$gt" => ordered(json, place).map(|(term, (_, last))| within((Excluded(term), last))),
            "$gte" => ordered(json, place).map(|(term, (_, last))| within((Included(term), last))),
            "$lt" => ordered(json, place).map(|(term, (first, _))| within((first, Excluded(term)))),
            "$lte" => ordered(json, place).map(|(term, (first, _))| within((first, Included(term)))),
            "$exists" => match Term::of(json) {
                Term::Bool(true) => Ok(exists(path)),
                Term::Bool(false) => Ok(not(exists(path))),
                _ => Err(format!("`{place}` must be true or false")),
            },
            _ => Err(format!(
                "`{place}` is an unknown operator: use $eq, $ne, $gt, $gte, $lt, $lte, $in, $nin, $all, $not or $exists, \
                 and a dotted path such as \"a.b\" for a nested field"
            )),
        }
    }

    fn set<T: Ord>(
        &mut self,
        json: &RawValue,
        place: &str,
        element: fn(&RawValue, &str) -> Result<T, String>,
    ) -> Result<BTreeSet<T>, String> {
        let values = elements(json).ok_or_else(|| format!("`{place}` must be an array"))?;
        self.values += values.len();
        if self.values > MAX_VALUES {
            return Err(format!("`filter` has more than {MAX_VALUES} values in `$in`, `$nin` and `$all`"));
        }
        self.has_long_integer |= values.iter().any(|value| is_long_integer(value.get()));
        values.into_iter().map(|value| element(value, place)).collect()
    }

    /// Builds the condition that `path` has each value of an array. As in MongoDB, an empty array matches nothing.
    fn all_of(&mut self, path: &str, json: &RawValue, place: &str) -> Result<Condition, String> {
        let values = self.set(json, place, scalar)?;
        if values.is_empty() {
            return Ok(self.one_of(path, values));
        }
        self.count_conditions(values.len() - 1)?;
        Ok(Condition::All(values.into_iter().map(|value| self.one_of(path, [value].into())).collect()))
    }

    /// Builds the condition that `path` has one of `values`. A missing field counts as null.
    fn one_of(&mut self, path: &str, values: BTreeSet<Term>) -> Condition {
        let has_null = values.contains(&Term::Null);
        let present = Condition::In(path.to_owned(), values);
        if !has_null {
            return present;
        }
        // Without a dot, a path passes through no array.
        let needs_lacks = path.contains('.');
        self.has_lacks |= needs_lacks;
        let missing = if needs_lacks { Condition::Lacks(path.to_owned()) } else { not(exists(path)) };
        Condition::Any(vec![present, missing])
    }
}

/// Parses an operand of `$id`. A number equals no id, so `$nin` with numbers would match every point.
fn id(json: &RawValue, place: &str) -> Result<Box<str>, String> {
    serde_json::from_str(json.get()).map_err(|_| format!("`{place}` takes only strings, as ids are strings"))
}

fn exists(path: &str) -> Condition {
    Condition::Within(path.to_owned(), (Unbounded, Unbounded))
}

fn not(condition: Condition) -> Condition {
    Condition::Not(Box::new(condition))
}

fn scalar(json: &RawValue, place: &str) -> Result<Term, String> {
    match Term::of(json) {
        Term::Nested | Term::Array => Err(format!(
            "`{place}` takes only strings, numbers, true, false and null: use `$in` to match one of several values"
        )),
        term => Ok(term),
    }
}

type Range = (Bound<Term>, Bound<Term>);

/// Parses the operand of a comparison. Also returns the range of all terms of its type.
fn ordered(json: &RawValue, place: &str) -> Result<(Term, Range), String> {
    let first_text = Term::Text("".into());
    match Term::of(json) {
        term @ Term::Number(_) => Ok((term, (Excluded(Term::Bool(true)), Excluded(first_text)))),
        term @ Term::Text(_) => Ok((term, (Included(first_text), Unbounded))),
        Term::Nested | Term::Array | Term::Null | Term::Bool(_) => {
            Err(format!("`{place}` must be a number or a string"))
        }
    }
}

fn inside(place: &str, key: &str) -> String {
    format!("{place}.{}", key.chars().take(SHOWN_CHARS).collect::<String>())
}

fn elements(json: &RawValue) -> Option<Vec<&RawValue>> {
    serde_json::from_str(json.get()).ok()
}

/// Returns the entries of an object. A repeated key is kept, since dropping one of its conditions would widen the filter.
fn entries(json: &RawValue) -> Option<Vec<(String, &RawValue)>> {
    in_order(json.get()).ok()
}
