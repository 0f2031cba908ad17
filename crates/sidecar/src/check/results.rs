//! Compares the results of two indexes with the same rows. This module does no I/O.
//!
//! The order of insertion may differ between them. So the order of a list doesn't count, numbers may be rounded differently, and
//! a list of hits may end with any of those that tie for its last place.

use serde_json::Value;

/// The relative error that sums of 32-bit floats may have.
const TOLERANCE: f64 = 1e-4;
/// The absolute error of such a sum whose terms cancel out.
const ZERO: f64 = 1e-6;

/// How many of the expected elements were returned.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Recall {
    found: usize,
    expected: usize,
}

impl Recall {
    /// Counts one query, and returns whether its results agree. Below a `min_recall` of 1, scores may be approximate too.
    pub(super) fn compare(&mut self, expected: &Value, actual: &Value, min_recall: f64) -> bool {
        let (expected, mut rest) = (elements(expected), Vec::from_iter(elements(actual)));
        let count = expected.len().max(rest.len());
        let mut take = |matches: &dyn Fn(&Value) -> bool| {
            rest.iter().position(|one| matches(one)).map(|at| rest.swap_remove(at)).is_some()
        };
        let is_same = |a: &Value, b: &Value| {
            is_close(a, b) || (min_recall < 1.0 && a["key"].is_string() && a["key"] == b["key"])
        };
        let missing: Vec<&Value> =
            expected.iter().filter(|one| !take(&|other| is_same(one, other))).collect();
        let last = expected.last().map(|hit| &hit["score"]).filter(|score| score.is_number());
        let ties = |hit: &Value| last.is_some_and(|score| is_close(score, &hit["score"]));
        let found = expected.len() - missing.len()
            + missing.into_iter().filter(|hit| ties(hit) && take(&ties)).count();
        self.add(Self { found, expected: count });
        found == count
    }

    pub(super) fn add(&mut self, other: Self) {
        (self.found, self.expected) = (self.found + other.found, self.expected + other.expected);
    }

    fn is_empty(self) -> bool {
        self.expected == 0
    }

    pub(super) fn share(self) -> f64 {
        if self.is_empty() { 1.0 } else { self.found as f64 / self.expected as f64 }
    }
}

fn elements(result: &Value) -> &[Value] {
    match result {
        Value::Array(elements) => elements,
        Value::Null => &[],
        _ => std::slice::from_ref(result),
    }
}

fn is_close(a: &Value, b: &Value) -> bool {
    match (a, b) {
        (Value::Number(x), Value::Number(y)) if x.is_f64() || y.is_f64() => {
            let (x, y) = (x.as_f64().unwrap_or_default(), y.as_f64().unwrap_or_default());
            (x - y).abs() <= ZERO.max(TOLERANCE * x.abs().max(y.abs()))
        }
        (Value::Array(a), Value::Array(b)) => {
            a.len() == b.len() && a.iter().zip(b).all(|(a, b)| is_close(a, b))
        }
        (Value::Object(a), Value::Object(b)) => {
            a.len() == b.len() && a.iter().all(|(name, a)| b.get(name).is_some_and(|b| is_close(a, b)))
        }
        _ => a == b,
    }
}

/// Returns all strings in the results, including the names of fields.
pub(super) fn strings(results: &[Value]) -> Vec<&str> {
    let (mut strings, mut pending) = (Vec::new(), Vec::from_iter(results));
    while let Some(value) = pending.pop() {
        match value {
            Value::String(text) => strings.push(text.as_str()),
            Value::Array(elements) => pending.extend(elements),
            Value::Object(fields) => {
                strings.extend(fields.keys().map(String::as_str));
                pending.extend(fields.values());
            }
            Value::Null | Value::Bool(_) | Value::Number(_) => {}
        }
    }
    strings
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn hits(hits: &[(&str, f64)]) -> Value {
        hits.iter().map(|(key, score)| json!({"key": key, "score": score})).collect()
    }

    fn share(expected: &Value, actual: &Value, min_recall: f64) -> f64 {
        let mut recall = Recall::default();
        assert_eq!(recall.compare(expected, actual, min_recall), recall.share() == 1.0);
        recall.share()
    }

    #[test]
    fn ties_and_rounding_are_tolerated_but_outdated_scores_are_not() {
        let expected = hits(&[("a", 1.0), ("b", 2.0)]);
        assert_eq!(share(&expected, &hits(&[("c", 2.0), ("a", 1.000_01)]), 1.0), 1.0);
        assert_eq!(share(&expected, &hits(&[("c", 1.0), ("b", 2.0)]), 1.0), 0.5);
        assert_eq!(share(&expected, &hits(&[("a", 1.5), ("b", 2.0)]), 1.0), 0.5);
        assert_eq!(share(&expected, &hits(&[("a", 1.5), ("b", 2.0)]), 0.9), 1.0);
        assert_eq!(share(&expected, &hits(&[("a", 1.0), ("a", 1.0), ("b", 2.0), ("b", 2.0)]), 0.9), 0.5);
    }

    #[test]
    fn other_results_are_compared_as_json() {
        assert_eq!(share(&json!(["a", "b"]), &json!(["b", "a"]), 1.0), 1.0);
        assert_eq!(share(&json!({"count": 100_000}), &json!({"count": 100_001}), 1.0), 0.0);
        assert_eq!(strings(&[json!({"a": ["b", 1]})]), ["a", "b"]);
    }
}
