//! Converts the cells of one metadata column to its declared or inferred type.

use super::cell::Syntax;
use super::evidence::Evidence;
use super::records::Cell;
use crate::files::columns::{Choice, note_late_type, note_nested_timestamp, type_option, warn_of_misfit};
use crate::files::point::{Location, excerpt};
use crate::files::progress::print_line;
use crate::files::record::{self, METADATA};
use crate::files::types::{NULL, Type, is_nan};

pub(super) struct Column {
    pub(super) name: String,
    pub(super) position: usize,
    pub(super) evidence: Evidence,
    typing: Typing,
    has_warned: bool,
    has_warned_of_grouping: bool,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Typing {
    /// There was no value yet.
    Unknown,
    Inferred(Type),
    Declared(Type),
    /// The column `metadata`.
    Object,
}

impl Column {
    pub(super) fn new(name: &str, position: usize, choice: Choice) -> Self {
        let typing = match choice {
            Choice::Declared(kind) => Typing::Declared(kind),
            _ if name == METADATA => Typing::Object,
            _ => Typing::Unknown,
        };
        Self {
            name: name.to_owned(),
            position,
            evidence: Evidence::default(),
            typing,
            has_warned: false,
            has_warned_of_grouping: false,
        }
    }

    /// Takes the type that the evidence gives, unless the column has one.
    pub(super) fn decide(&mut self, syntax: &Syntax) {
        if self.typing == Typing::Unknown {
            self.typing = self.evidence.decide(syntax).map_or(Typing::Unknown, Typing::Inferred);
        }
    }

    pub(super) fn warn_of_doubt(&self, syntax: &Syntax) {
        if matches!(self.typing, Typing::Object | Typing::Inferred(Type::Json) | Typing::Declared(Type::Json))
            && let Some(example) = &self.evidence.nested_timestamp
        {
            note_nested_timestamp(&self.name, example);
        }
        if self.typing == Typing::Inferred(Type::Text)
            && let Some(doubt) = self.evidence.doubt(&self.name, syntax)
        {
            print_line(&format!("warning: {doubt}"));
        }
        if self.typing == Typing::Inferred(Type::Number) && self.evidence.may_be_day_numbers() {
            print_line(&format!(
                "note: if `{}` has a spreadsheet's dates, format it as dates and save it again; {} confirms numbers",
                excerpt(&self.name),
                type_option(&self.name, Type::Number)
            ));
        }
        if matches!(self.typing, Typing::Inferred(kind) if kind != Type::Text)
            && let Some(marker) = self.evidence.markers.iter().find(|marker| !marker.is_empty())
        {
            print_line(&format!(
                "warning: a cell such as `{marker}` in the column `{}` gives no field: {} keeps it",
                excerpt(&self.name),
                type_option(&self.name, Type::Any)
            ));
        }
    }

    pub(super) fn describe(&self) -> String {
        let markers: Vec<&str> =
            self.evidence.markers.iter().copied().filter(|marker| !marker.is_empty()).collect();
        match self.typing {
            Typing::Unknown => "empty".to_owned(),
            Typing::Object => Type::Json.to_string(),
            Typing::Inferred(kind) if kind != Type::Text && !markers.is_empty() => {
                format!("{kind} ({} is missing)", markers.join(" or "))
            }
            Typing::Inferred(kind) | Typing::Declared(kind) => kind.to_string(),
        }
    }

    /// Returns the JSON of a cell, or `None` if the point gets no field.
    pub(super) fn convert(
        &mut self,
        cell: &Cell<'_>,
        location: Location,
        syntax: &Syntax,
    ) -> anyhow::Result<Option<String>> {
        let text = &*cell.text;
        if text.is_empty() {
            // psql and polars write `""` for an empty string. A program that quotes all text writes it for a missing value too.
            let is_text = matches!(
                self.typing,
                Typing::Unknown | Typing::Inferred(Type::Text) | Typing::Declared(Type::Text)
            );
            let is_string =
                is_text && !cell.is_missing && self.evidence.has_unquoted && !self.name.is_empty();
            return Ok(Type::Text.parse(text).filter(|_| is_string));
        }
        if self.typing == Typing::Unknown {
            self.evidence.observe(cell, location, syntax);
            self.decide(syntax);
            note_late_type(location, &self.name, self.describe());
        }
        if matches!(self.typing, Typing::Inferred(Type::Number) | Typing::Declared(Type::Number | Type::Any))
            && syntax.may_misread(text)
            && !std::mem::replace(&mut self.has_warned_of_grouping, true)
        {
            print_line(&format!(
                "warning: {location}: `{}` in the column `{}` is read as a fraction, although the file has decimal commas: if \
                 its point separates thousands, pass --decimal-comma {}",
                excerpt(text),
                excerpt(&self.name),
                type_option(&self.name, Type::Number)
            ));
        }
        let kind = match self.typing {
            Typing::Object => return record::parse_metadata(text).map(Some),
            Typing::Unknown | Typing::Declared(Type::Any) => return syntax.parse_any(text).map(Some),
            Typing::Declared(kind) => return syntax.convert(kind, text).map(Some),
            Typing::Inferred(kind) => kind,
        };
        match syntax.parse(kind, text) {
            Some(json) => Ok(Some(json)),
            None if is_nan(text.trim_ascii()) => Ok(Some(NULL.to_owned())),
            None if self.evidence.markers.contains(text.trim_ascii()) => Ok(None),
            None => {
                let json = syntax.parse_any(text)?;
                if !std::mem::replace(&mut self.has_warned, true) {
                    warn_of_misfit(location, &self.name, kind, &json);
                }
                Ok(Some(json))
            }
        }
    }
}
