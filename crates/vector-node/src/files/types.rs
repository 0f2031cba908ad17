//! The types of metadata columns, and the conversion of a cell to each. All conversions return JSON.
//!
//! A type that is inferred accepts only unambiguous spellings, so `007` and `+49` are not numbers. A declared type accepts more.
//! The Python client's importer has the same rules for declared types: both run tests/data/declared_types.jsonl.

mod postgres;
mod python;
pub(super) mod timestamp;

use std::fmt;

use anyhow::Context;
use clap::ValueEnum;
use ruvector_cluster_server::json::JsonText;
use serde_json::Value;

use super::point::excerpt;

pub(super) const NULL: &str = "null";

/// What a column of metadata holds.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(super) enum Type {
    #[value(alias = "string")]
    Text,
    Number,
    #[value(alias = "bool")]
    Boolean,
    Date,
    Timestamp,
    /// JSON, or a literal of Python.
    Json,
    /// The arrays are those of PostgreSQL.
    NumberArray,
    BooleanArray,
    TextArray,
    /// Each cell has a type of its own.
    Any,
}

impl fmt::Display for Type {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.to_possible_value().map_or(Ok(()), |value| f.write_str(value.get_name()))
    }
}

impl Type {
    /// Converts a cell to an inferred type. Returns `None` if it doesn't fit.
    pub(super) fn parse(self, cell: &str) -> Option<String> {
        let text = cell.trim_ascii();
        match self {
            Self::Text | Self::Any => Some(quoted(cell)),
            Self::Number => is_number(text).then(|| text.to_owned()),
            Self::Boolean => ["true", "false"]
                .into_iter()
                .find(|word| text.eq_ignore_ascii_case(word) || text == &word[..1])
                .map(str::to_owned),
            // PostgreSQL has these, and they already sort after and before all dates.
            Self::Date | Self::Timestamp if matches!(text, "infinity" | "-infinity") => Some(quoted(text)),
            Self::Date => timestamp::parse_date(text).map(|_| quoted(text)),
            Self::Timestamp => timestamp::parse(text).as_deref().map(quoted),
            Self::Json if text.starts_with(['[', '{']) => parse_literal(text),
            Self::Json => None,
            Self::NumberArray => postgres::parse_array(text, &|element| Self::Number.parse(element)),
            Self::BooleanArray => postgres::parse_array(text, &|element| Self::Boolean.parse(element)),
            Self::TextArray => postgres::parse_array(text, &|element| Some(quoted(element))),
        }
    }

    /// Converts a cell to a declared type.
    pub(super) fn convert(self, cell: &str) -> anyhow::Result<String> {
        let text = cell.trim();
        let other_spelling = || match self {
            _ if text.is_empty() || is_nan(text) => Some(NULL.to_owned()),
            Self::Number => normalize_number(text),
            Self::Boolean => match text.to_ascii_lowercase().as_str() {
                "1" | "1.0" | "t" | "y" | "yes" => Some(true.to_string()),
                "0" | "0.0" | "f" | "n" | "no" => Some(false.to_string()),
                _ => None,
            },
            Self::Timestamp => timestamp::parse_declared(text).as_deref().map(quoted),
            // pandas writes a date to JSON as its midnight.
            Self::Date => timestamp::parse_declared(text)?.strip_suffix("T00:00:00.000000Z").map(quoted),
            Self::Json => parse_literal(text),
            _ => None,
        };
        let json = self.parse(cell).or_else(|| self.parse(text)).or_else(other_spelling);
        json.with_context(|| format!("`{}` does not fit the declared type {self}", excerpt(cell)))
    }

    /// Like [`Type::convert`], for a JSON value.
    pub(super) fn convert_json(self, json: &str) -> anyhow::Result<String> {
        if self == Self::Any || json == NULL {
            Ok(json.to_owned())
        } else if json.starts_with('"') {
            self.convert(&serde_json::from_str::<String>(json)?)
        } else {
            self.convert(json)
        }
    }
}

pub(super) fn quoted(text: &str) -> String {
    Value::from(text).to_string()
}

pub(super) fn is_json(text: &str) -> bool {
    serde_json::from_str::<JsonText<&str>>(text).is_ok()
}

/// Whether JSON would write a number so. A hash such as 12e3456 is beyond the range of a float.
pub(super) fn is_number(text: &str) -> bool {
    text.parse::<f64>().is_ok_and(f64::is_finite) && is_json(text)
}

pub(super) fn is_nan(text: &str) -> bool {
    matches!(text, "NaN" | "nan")
}

fn parse_literal(text: &str) -> Option<String> {
    if is_json(text) {
        return Some(text.to_owned());
    }
    python::parse(text).or_else(|| without_non_finite(text).filter(|json| is_json(json)))
}

/// Rewrites a number such as `+007.` or `.5` as JSON, with all its significant digits.
fn normalize_number(text: &str) -> Option<String> {
    text.parse::<f64>().ok().filter(|number| number.is_finite())?;
    let sign = if text.starts_with('-') { "-" } else { "" };
    let digits = text.trim_start_matches(['+', '-', '0']);
    let (mantissa, exponent) = digits.split_at(digits.find(['e', 'E']).unwrap_or(digits.len()));
    let before = if mantissa.is_empty() || mantissa.starts_with('.') { "0" } else { "" };
    let after = if mantissa.ends_with('.') { "0" } else { "" };
    Some(format!("{sign}{before}{mantissa}{after}{exponent}"))
}

/// Replaces `NaN` and `Infinity`, which Python's `json` module writes, with null. Returns `None` if there are none.
pub(super) fn without_non_finite(json: &str) -> Option<String> {
    let (mut result, mut copied, mut at, mut is_in_string) = (String::new(), 0, 0, false);
    while let Some(rest @ [byte, ..]) = json.as_bytes().get(at..) {
        let is_next = |word: &&str| !is_in_string && rest.starts_with(word.as_bytes());
        if let Some(word) = ["NaN", "Infinity", "-Infinity"].into_iter().find(is_next) {
            result.extend([&json[copied..at], NULL]);
            at += word.len();
            copied = at;
        } else {
            is_in_string ^= *byte == b'"';
            at += if *byte == b'\\' { 2 } else { 1 };
        }
    }
    (copied > 0).then(|| result + &json[copied..])
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn declared_type_accepts_spellings_that_are_not_inferred() {
        for (kind, cell, json) in [
            (Type::Number, "+007.", "7.0"),
            (Type::Number, "-.5e3", "-0.5e3"),
            (Type::Number, "018446744073709551617", "18446744073709551617"),
            (Type::Boolean, "Yes", "true"),
            (Type::Timestamp, "1714564800000", r#""2024-05-01T12:00:00.000000Z""#),
            (Type::Date, "2024-05-01T00:00:00.000", r#""2024-05-01""#),
            (Type::Json, "(1, 'a')", r#"[1,"a"]"#),
        ] {
            assert_eq!((kind.parse(cell), kind.convert(cell).unwrap().as_str()), (None, json));
        }
        assert!(Type::Timestamp.convert("1714564800").is_err(), "seconds would become a day in 1970");
        assert!(Type::Date.convert("2024-05-01 12:00").is_err(), "the time would be lost");
    }

    #[test]
    fn declared_types_agree_with_the_python_importer() {
        for line in include_str!("../../tests/data/declared_types.jsonl").lines() {
            let case: Value = serde_json::from_str(line).unwrap();
            let kind = Type::from_str(case["type"].as_str().unwrap(), false).unwrap();
            let json = kind.convert_json(&case["cell"].to_string()).ok();
            let result = json.map(|json| serde_json::from_str::<Value>(&json).unwrap());
            assert_eq!(result.as_ref(), case.get("result"), "{line}");
        }
    }

    proptest! {
        #[test]
        fn conversion_gives_json_or_an_error(
            cell in r#"(\[|\{|2024-05-01 12:00)?([\]\[{}(),:'"\\ +.eux01é-]|NaN|array){0,8}[\]}]?"#
        ) {
            for json in Type::value_variants().iter().filter_map(|kind| kind.convert(&cell).ok()) {
                prop_assert!(is_json(&json), "{}", json);
            }
        }
    }
}
