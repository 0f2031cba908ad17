//! Decides a type for each metadata field of JSON records and `.npz` files.
//!
//! Their values have types already. So the only conversion that is inferred is that of timestamps, which they store as strings.
//! Nested values and those in `metadata` are never converted, so an export is imported unchanged.

use std::borrow::Cow;
use std::collections::BTreeMap;
use std::ops::Range;

use anyhow::Context;

use super::columns::{
    Choice, note_late_type, note_nested_timestamp, print_columns, type_option, warn_of_misfit,
};
use super::point::{Location, excerpt};
use super::progress::print_line;
use super::record::METADATA;
use super::types::{NULL, Type, timestamp};

/// As many as one request has, so the sample doesn't delay the first write from a slow pipe.
pub(super) const SAMPLE_RECORDS: usize = 1_000;
/// Bounds the memory for a file in which each record has other names. Further fields stay as they are.
const MAX_FIELDS: usize = 10_000;
/// The years 2000 to 2099, in milliseconds since 1970.
const RECENT_MILLIS: Range<u64> = 946_684_800_000..4_102_444_800_000;

#[derive(Default)]
pub(super) struct Fields(BTreeMap<String, Field>);

struct Field {
    kind: Type,
    may_be_millis: bool,
    may_be_dates: bool,
    nested_timestamp: Option<String>,
    has_warned: bool,
}

impl Fields {
    /// Takes a value of the sample.
    pub(super) fn observe(&mut self, name: &str, choice: Choice, json: &str) {
        let kind = match choice {
            Choice::Declared(kind) => kind,
            Choice::Infer if name == METADATA => Type::Json,
            Choice::Infer if json != NULL => type_of(json),
            Choice::Infer | Choice::Skip => return,
        };
        let may_be_millis =
            choice == Choice::Infer && json.parse::<u64>().is_ok_and(|n| RECENT_MILLIS.contains(&n));
        let may_be_dates = choice == Choice::Infer && unquoted(json).is_some_and(timestamp::resembles_date);
        let nested = (kind == Type::Json).then(|| timestamp::find_unconverted(json)).flatten();
        let nested_timestamp = nested.map(str::to_owned);
        if let Some(field) = self.0.get_mut(name) {
            field.nested_timestamp = field.nested_timestamp.take().or(nested_timestamp);
            field.kind = common_type(field.kind, kind);
            field.may_be_millis &= may_be_millis;
            field.may_be_dates &= may_be_dates;
        } else if self.0.len() < MAX_FIELDS {
            let field = Field { kind, may_be_millis, may_be_dates, nested_timestamp, has_warned: false };
            self.0.insert(name.to_owned(), field);
        }
    }

    /// Prints the types of the sample, after the names of the ids and the vectors.
    pub(super) fn print(&self, id: Option<&str>, vector: &str) {
        print_columns(id, vector, self.0.iter().map(|(name, field)| (name.as_str(), field.kind.to_string())));
        for (name, field) in &self.0 {
            field.nested_timestamp.iter().for_each(|example| note_nested_timestamp(name, example));
        }
        for (name, _) in self.0.iter().filter(|(_, field)| field.may_be_millis) {
            print_line(&format!(
                "note: if `{}` has milliseconds since 1970, as pandas saves a timestamp, pass {}",
                excerpt(name),
                type_option(name, Type::Timestamp)
            ));
        }
        for (name, _) in self.0.iter().filter(|(_, field)| field.may_be_dates && field.kind == Type::Text) {
            print_line(&format!(
                "warning: `{}` is text: if it has dates, save them as 2024-03-01, so that filters compare them by time; {} confirms it",
                excerpt(name),
                type_option(name, Type::Text)
            ));
        }
    }

    /// Returns the JSON to store for a value.
    pub(super) fn convert<'a>(
        &mut self,
        name: &str,
        choice: Choice,
        json: &'a str,
        location: Location,
    ) -> anyhow::Result<Cow<'a, str>> {
        if let Choice::Declared(kind) = choice {
            return kind
                .convert_json(json)
                .map(Cow::Owned)
                .with_context(|| format!("column `{}`", excerpt(name)));
        }
        if json == NULL || name == METADATA {
            return Ok(json.into());
        }
        let is_new = !self.0.contains_key(name);
        if is_new {
            self.observe(name, choice, json);
        }
        let Some(field) = self.0.get_mut(name) else { return Ok(json.into()) };
        if field.kind == Type::Timestamp
            && let Some(instant) = unquoted(json).and_then(|text| Type::Timestamp.parse(text))
        {
            if is_new {
                note_late_type(location, name, field.kind);
            }
            return Ok(instant.into());
        }
        if !field.has_warned && common_type(field.kind, type_of(json)) != field.kind {
            field.has_warned = true;
            warn_of_misfit(location, name, field.kind, json);
        }
        Ok(json.into())
    }
}

/// Escapes can be ignored, since dates and timestamps need none.
fn unquoted(json: &str) -> Option<&str> {
    json.strip_prefix('"')?.strip_suffix('"')
}

fn type_of(json: &str) -> Type {
    match (unquoted(json), json.as_bytes()) {
        (Some(text), _) => [Type::Date, Type::Timestamp]
            .into_iter()
            .find(|kind| kind.parse(text).is_some())
            .unwrap_or(Type::Text),
        (None, [b't' | b'f', ..]) => Type::Boolean,
        (None, [b'[' | b'{', ..]) => Type::Json,
        (None, _) => Type::Number,
    }
}

/// Returns the narrowest type that has the values of both.
fn common_type(a: Type, b: Type) -> Type {
    use Type::{Any, Date, Text, Timestamp};
    match (a, b) {
        _ if a == b => a,
        (Date | Timestamp, Date | Timestamp) => Timestamp,
        (Date | Timestamp | Text, Date | Timestamp | Text) => Text,
        _ => Any,
    }
}
