//! Parses the JSON form of a filter, within fixed limits. An error names the place in the filter, such as `filter.$or[1].year`.

use std::collections::BTreeSet;
use std::fmt;
use std::ops::Bound::{self, Excluded, Included, Unbounded};

use serde::de::{Deserializer as _, MapAccess, Visitor};
use serde_json::value::RawValue;

use super::Condition;
use super::terms::{MAX_PATH_BYTES, MAX_PATH_KEYS, Term};

const MAX_BYTES: usize = 1 << 20;
/// The maximum nesting of `$and` and `$or`.
const MAX_DEPTH: usize = 8;
/// The maximum number of operators on fields. Each may visit all values of its field in a shard.
const MAX_CONDITIONS: usize = 256;
/// The maximum number of operands of all `$in` and `$nin` together.
const MAX_VALUES: usize = 10_000;
/// Characters of a key that an error shows.
const SHOWN_CHARS: usize = 64;
/// An array under one of these names gets its own error message.
const QDRANT_CLAUSES: [&str; 3] = ["must", "should", "must_not"];

/// Returns the syntax tree of a filter, and the paths in it.
pub(super) fn parse(json: &RawValue) -> Result<(Condition, BTreeSet<String>), String> {
    if json.get().len() > MAX_BYTES {
        return Err(format!("`filter` has {} bytes, more than the limit of {MAX_BYTES}", json.get().len()));
    }
    let mut parser = Parser::default();
    Ok((parser.filter(json, "filter", 0)?, parser.paths))
}

#[derive(Default)]
struct Parser {
    paths: BTreeSet<String>,
    conditions: usize,
    values: usize,
}

impl Parser {
    fn filter(&mut self, json: &RawValue, place: &str, depth: usize) -> Result<Condition, String> {
        let entries = entries(json)
            .ok_or_else(|| format!(r#"`{place}` must be an object, such as {{"tenant": "a"}}"#))?;
        if entries.is_empty() && depth > 0 {
            return Err(format!("`{place}` is empty"));
        }
        let parts = entries.into_iter().map(|(key, value)| {
            let place = inside(place, &key);
            match key.as_str() {
                "$and" => self.filters(value, &place, depth + 1).map(Condition::All),
                "$or" => self.filters(value, &place, depth + 1).map(Condition::Any),
                _ if key.starts_with('$') => {
                    Err(format!("`{place}` is an unknown operator: use `$and`, `$or` or a field's name here"))
                }
                path => self.field(path, value, &place),
            }
        });
        parts.collect::<Result<_, _>>().map(Condition::All)
    }

    fn filters(&mut self, json: &RawValue, place: &str, depth: usize) -> Result<Vec<Condition>, String> {
        if depth > MAX_DEPTH {
            return Err(format!("`{place}`: `$and` and `$or` may be nested at most {MAX_DEPTH} levels deep"));
        }
        let parts = elements(json).filter(|parts| !parts.is_empty());
        let parts = parts.ok_or_else(|| format!("`{place}` must be an array of at least one filter"))?;
        parts
            .iter()
            .enumerate()
            .map(|(at, part)| self.filter(part, &format!("{place}[{at}]"), depth))
            .collect()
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
        let Some(operators) = entries(json) else { return self.operator(path, "$eq", json, place) };
        if operators.is_empty() {
            return Err(format!(r#"`{place}` needs a value or an operator, such as {{"$exists": true}}"#));
        }
        let parts =
            operators.iter().map(|(name, operand)| self.operator(path, name, operand, &inside(place, name)));
        parts.collect::<Result<_, _>>().map(Condition::All)
    }

    fn operator(
        &mut self,
        path: &str,
        name: &str,
        json: &RawValue,
        place: &str,
    ) -> Result<Condition, String> {
        self.conditions += 1;
        if self.conditions > MAX_CONDITIONS {
            return Err(format!(
                "`filter` has more than {MAX_CONDITIONS} conditions: use `$in` for many values"
            ));
        }
        let within = |range| Condition::Within(path.to_owned(), range);
        match name {
            "$eq" => Ok(one_of(path, [scalar(json, place)?].into())),
            "$ne" => Ok(not(one_of(path, [scalar(json, place)?].into()))),
            "$in" => Ok(one_of(path, self.scalars(json, place)?)),
            "$nin" => Ok(not(one_of(path, self.scalars(json, place)?))),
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
                "`{place}` is an unknown operator: use $eq, $ne, $gt, $gte, $lt, $lte, $in, $nin or $exists, \
                 and a dotted path such as \"a.b\" for a nested field"
            )),
        }
    }

    fn scalars(&mut self, json: &RawValue, place: &str) -> Result<BTreeSet<Term>, String> {
        let values = elements(json).ok_or_else(|| format!("`{place}` must be an array"))?;
        self.values += values.len();
        if self.values > MAX_VALUES {
            return Err(format!("`filter` has more than {MAX_VALUES} values in `$in` and `$nin`"));
        }
        values.into_iter().map(|value| scalar(value, place)).collect()
    }
}

/// Builds the condition that `path` has one of `values`. A missing field counts as null.
fn one_of(path: &str, values: BTreeSet<Term>) -> Condition {
    let has_null = values.contains(&Term::Null);
    let present = Condition::In(path.to_owned(), values);
    if has_null { Condition::Any(vec![present, not(exists(path))]) } else { present }
}

fn exists(path: &str) -> Condition {
    Condition::Within(path.to_owned(), (Unbounded, Unbounded))
}

fn not(condition: Condition) -> Condition {
    Condition::Not(Box::new(condition))
}

fn scalar(json: &RawValue, place: &str) -> Result<Term, String> {
    match Term::of(json) {
        Term::Nested => Err(format!(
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
        Term::Nested | Term::Null | Term::Bool(_) => Err(format!("`{place}` must be a number or a string")),
    }
}

fn inside(place: &str, key: &str) -> String {
    format!("{place}.{}", key.chars().take(SHOWN_CHARS).collect::<String>())
}

fn elements(json: &RawValue) -> Option<Vec<&RawValue>> {
    serde_json::from_str(json.get()).ok()
}

/// Returns the entries of an object. A repeated key is kept, because dropping one of its conditions would widen the filter.
fn entries(json: &RawValue) -> Option<Vec<(String, &RawValue)>> {
    struct Entries;
    impl<'de> Visitor<'de> for Entries {
        type Value = Vec<(String, &'de RawValue)>;

        fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
            f.write_str("an object")
        }

        fn visit_map<A: MapAccess<'de>>(self, mut map: A) -> Result<Self::Value, A::Error> {
            std::iter::from_fn(|| map.next_entry().transpose()).collect()
        }
    }
    serde_json::Deserializer::from_str(json.get()).deserialize_map(Entries).ok()
}
