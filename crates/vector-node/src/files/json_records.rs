//! Converts the records of JSON Lines or a JSON array to points, with the types that a sample of them gives.

use std::collections::{BTreeSet, VecDeque};

use anyhow::anyhow;

use super::columns::Columns;
use super::fields::{Fields, SAMPLE_RECORDS};
use super::point::{BadRow, Location, Point};
use super::progress::print_line;
use super::quoting::{Quoting, unescape};
use super::record::{self, Roles};
use super::types::{NULL, Type, without_non_finite};
use super::{encoding, json_lines};
use crate::json::parse_entries;

const SAMPLE_BYTES: usize = 16 << 20;

/// The text of a record, or an error after which the file can't be read.
pub(super) type Unparsed = anyhow::Result<(Location, Vec<u8>)>;

/// An iterator over the points of JSON records.
pub(super) struct JsonRecords<I> {
    records: std::iter::Fuse<I>,
    /// The sampled records that are not converted yet. `None` before the first point.
    sample: Option<VecDeque<Unparsed>>,
    columns: Columns,
    fields: Fields,
    /// The number of records so far, including bad ones.
    row: u64,
    has_noted_nan: bool,
}

impl<I: Iterator<Item = Unparsed>> JsonRecords<I> {
    pub(super) fn new(records: I, columns: Columns) -> Self {
        Self {
            records: records.fuse(),
            sample: None,
            columns,
            fields: Fields::default(),
            row: 0,
            has_noted_nan: false,
        }
    }

    fn read_sample(&mut self) -> VecDeque<Unparsed> {
        let (mut sample, mut bytes) = (VecDeque::new(), 0);
        while sample.len() < SAMPLE_RECORDS && bytes < SAMPLE_BYTES {
            let Some(record) = self.records.next() else { break };
            // An error ends the sample.
            bytes += record.as_ref().map_or(SAMPLE_BYTES, |(_, text)| text.len());
            sample.push_back(record);
        }
        let is_whole_file = sample.len() < SAMPLE_RECORDS && bytes < SAMPLE_BYTES;
        let texts = sample.iter().flatten().filter_map(|(_, text)| str::from_utf8(text).ok());
        let is_lines = matches!(sample.front(), Some(Ok((Location::Line(_), _))));
        if is_lines && self.columns.csv.quoting.is_none() && json_lines::seem_escaped(texts.clone()) {
            print_line(&format!("warning: {}; otherwise, pass --quoting none", json_lines::IF_ESCAPED));
        }
        let names = self.infer_types(texts);
        let names: Vec<&str> = names.iter().map(String::as_str).collect();
        match self.columns.check_names(&names) {
            Err(error) if is_whole_file && !names.is_empty() => sample.push_front(Err(error)),
            // A later record may have the field.
            Err(error) if !names.is_empty() => print_line(&format!("warning: {error} in its first records")),
            _ => {}
        }
        sample
    }

    /// Infers and prints the types. Returns the names of all fields. Bad records are reported later.
    fn infer_types<'a>(&mut self, sample: impl Iterator<Item = &'a str>) -> BTreeSet<String> {
        let (mut names, mut first) = (BTreeSet::new(), None);
        for text in sample {
            let unescaped = self.unescape(text);
            let text = unescaped.as_deref().unwrap_or(text);
            let repaired = parse_entries(text).err().and_then(|_| self.repair(text));
            let Ok(entries) = parse_entries(repaired.as_deref().unwrap_or(text)) else { continue };
            if let Ok(Roles { id, vector, metadata }) = Roles::find(&entries, &self.columns) {
                first.get_or_insert_with(|| (id.map(|at| entries[at].0.clone()), entries[vector].0.clone()));
                for (at, choice) in metadata {
                    self.fields.observe(&entries[at].0, choice, entries[at].1.get());
                }
            }
            names.extend(entries.into_iter().map(|(name, _)| name));
        }
        if let Some((id, vector)) = first {
            self.fields.print(id.as_deref(), &vector);
        }
        names
    }

    /// Returns the record without PostgreSQL's escapes, if the user has declared them and it has any.
    fn unescape(&self, text: &str) -> Option<String> {
        (self.columns.csv.quoting == Some(Quoting::Postgres)).then(|| unescape(text))?
    }

    /// Returns the record with null for each NaN and infinity, if that makes it valid and leaves its vector intact.
    fn repair(&self, text: &str) -> Option<String> {
        let repaired = without_non_finite(text).filter(|_| self.columns.default_type() != Some(Type::Any))?;
        let entries = parse_entries(&repaired).ok()?;
        let roles = Roles::find(&entries, &self.columns);
        let is_in_vector = roles.is_ok_and(|roles| {
            let vector = entries[roles.vector].1.get();
            !vector.starts_with('"') && vector.contains(NULL)
        });
        (!is_in_vector).then_some(repaired)
    }

    fn parse(&mut self, location: Location, text: &[u8]) -> anyhow::Result<Point> {
        let is_line = matches!(location, Location::Line(_));
        if is_line {
            json_lines::check_start(text)?;
        }
        let text = str::from_utf8(text).map_err(|error| match error.error_len() {
            Some(_) => anyhow!("byte {} is not UTF-8: {}", error.valid_up_to() + 1, encoding::NAME_ENCODING),
            None => anyhow!(json_lines::TRUNCATED),
        })?;
        let unescaped = self.unescape(text);
        let text = unescaped.as_deref().unwrap_or(text);
        let explain = |error: serde_json::Error| match is_line {
            true => json_lines::explain(&error, text),
            false => anyhow!("invalid JSON, such as NaN: {error} of this element"),
        };
        if text.starts_with('[') {
            serde_json::from_str::<serde::de::IgnoredAny>(text).map_err(explain)?;
            return Ok(self.columns.numbered_point(location, self.row, record::parse_vector(text)?));
        }
        let repaired;
        let entries = match parse_entries(text.trim_ascii_end()) {
            Ok(entries) => entries,
            Err(error) => {
                repaired = self.repair(text).ok_or_else(|| explain(error))?;
                if !std::mem::replace(&mut self.has_noted_nan, true) {
                    print_line(&format!(
                        "note: {location}: JSON has no NaN or Infinity, so they are read as null"
                    ));
                }
                parse_entries(&repaired)?
            }
        };
        record::to_point(&entries, &self.columns, &mut self.fields, (location, self.row))
    }
}

impl<I: Iterator<Item = Unparsed>> Iterator for JsonRecords<I> {
    type Item = anyhow::Result<Point>;

    fn next(&mut self) -> Option<Self::Item> {
        if self.sample.is_none() {
            self.sample = Some(self.read_sample());
        }
        let record = self.sample.as_mut()?.pop_front().or_else(|| self.records.next())?;
        let point = record.and_then(|(location, text)| {
            let parsed = self.parse(location, &text);
            BadRow { location, text }.unless_ok(parsed)
        });
        self.row += 1;
        Some(point)
    }
}
