//! Infers the type of a CSV column from its cells in the sample. It is text unless all of them fit one other type.

use std::collections::BTreeSet;
use std::ops::Range;

use super::cell::{Syntax, is_european_number};
use super::records::Cell;
use crate::files::columns::type_option;
use crate::files::point::{Location, excerpt};
use crate::files::types::{Type, is_nan, is_number, timestamp};

/// In order of preference.
const CANDIDATES: [Type; 8] = [
    Type::Number,
    Type::Boolean,
    Type::Date,
    Type::Timestamp,
    Type::Json,
    Type::NumberArray,
    Type::BooleanArray,
    Type::TextArray,
];
/// What R, pandas, spreadsheets and databases write for a missing value, or a number that JSON lacks. In text, these are text.
const MARKERS: [&str; 15] = [
    "",
    "NA",
    "N/A",
    "n/a",
    "#N/A",
    "<NA>",
    "NULL",
    "null",
    "None",
    "NaT",
    "\\N",
    "inf",
    "-inf",
    "Infinity",
    "-Infinity",
];
/// The years 2010 to 2039 as a spreadsheet saves a date without a format: in days since 1900.
const RECENT_DAY_NUMBERS: Range<f64> = 40_179.0..51_136.0;
/// A text column gets a warning if one in this many of its values fits another type.
const MIXED_RATIO: usize = 10;

/// A form of values that can't be converted without a guess.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Form {
    DottedDate,
    OtherDate,
    Amount,
    /// DuckDB writes a list of strings as `[hr, legal team]`.
    Nested,
}

impl Form {
    fn advice(self) -> &'static str {
        match self {
            Self::DottedDate => "if it has dates, pass their format, such as --date-format '%d.%m.%Y'",
            Self::OtherDate => "if it has dates, pass their format, such as --date-format '%d/%m/%Y'",
            Self::Amount => {
                "if it has numbers, save them without units, and without commas between thousands; see also --decimal-comma"
            }
            Self::Nested => "if it has lists or objects, save the table as JSON Lines or Parquet",
        }
    }
}

/// What the cells of one column have been.
#[derive(Default)]
pub(super) struct Evidence {
    /// The number of cells that are neither empty nor markers.
    values: usize,
    /// One for each of the candidates.
    fits: [Fit; CANDIDATES.len()],
    pub(super) markers: BTreeSet<&'static str>,
    has_nan: bool,
    /// Some cell has no quotes, although it may be empty.
    pub(super) has_unquoted: bool,
    /// The number of values such as `"1.10"`.
    quoted_numbers: usize,
    /// The number of values such as `12`, `1,5` or `1.250,5`.
    european_numbers: usize,
    /// The number of values such as `45352`, which is 2024-03-01 to a spreadsheet.
    day_numbers: usize,
    pub(super) nested_timestamp: Option<String>,
    /// The form that all values have.
    form: Option<Form>,
}

#[derive(Default)]
struct Fit {
    count: usize,
    first_misfit: Option<(Location, String)>,
}

impl Evidence {
    pub(super) fn observe(&mut self, cell: &Cell<'_>, location: Location, syntax: &Syntax) {
        let text = cell.text.trim_ascii();
        self.has_unquoted |= !cell.is_quoted;
        self.has_nan |= is_nan(text);
        if cell.text.is_empty() || is_nan(text) {
            return;
        }
        if let Some(marker) = MARKERS.into_iter().find(|marker| *marker == text) {
            self.markers.insert(marker);
            return;
        }
        self.form = form_of(text).filter(|form| self.values == 0 || self.form == Some(*form));
        self.values += 1;
        self.quoted_numbers += usize::from(cell.is_quoted && is_number(text));
        self.european_numbers += usize::from(is_european_number(text));
        self.day_numbers +=
            usize::from(text.parse().is_ok_and(|days: f64| RECENT_DAY_NUMBERS.contains(&days)));
        if self.nested_timestamp.is_none() && text.starts_with(['[', '{']) {
            self.nested_timestamp = timestamp::find_unconverted(text).map(str::to_owned);
        }
        for (kind, fit) in CANDIDATES.into_iter().zip(&mut self.fits) {
            // An ambiguous number counts, so that its row is refused with the options that resolve it.
            if syntax.parse(kind, text).is_some() || (kind == Type::Number && syntax.is_ambiguous(text)) {
                fit.count += 1;
            } else {
                fit.first_misfit.get_or_insert_with(|| (location, excerpt(text)));
            }
        }
    }

    /// Returns `None` if all cells were empty.
    pub(super) fn decide(&self, syntax: &Syntax) -> Option<Type> {
        match self.values {
            0 if !self.markers.is_empty() => Some(Type::Text),
            0 => self.has_nan.then_some(Type::Number),
            _ if self.is_quoted_as_text(syntax) => Some(Type::Text),
            _ => Some(
                self.best().filter(|(_, fit)| fit.count == self.values).map_or(Type::Text, |(kind, _)| kind),
            ),
        }
    }

    /// Returns a warning if a text column was probably meant to have another type.
    pub(super) fn doubt(&self, name: &str, syntax: &Syntax) -> Option<String> {
        let (kind, fit) = self.best().filter(|_| !self.is_quoted_as_text(syntax))?;
        let (location, misfit) = fit.first_misfit.as_ref()?;
        let advice = if self.european_numbers == self.values {
            let number = type_option(name, Type::Number);
            format!(
                "if it has numbers such as 1,5 or 1.250,5, pass --decimal-comma {number}, but remove commas between thousands"
            )
        } else if fit.count * MIXED_RATIO >= self.values && self.form != Some(Form::Nested) {
            let (declared, any) = (type_option(name, kind), type_option(name, Type::Any));
            format!(
                "other cells have the type {kind}, so correct it, pass {declared}, or pass {any} for a type per cell"
            )
        } else {
            self.form?.advice().to_owned()
        };
        Some(format!(
            "{location}: `{misfit}` makes the column `{}` text: {advice}; {} confirms it",
            excerpt(name),
            type_option(name, Type::Text)
        ))
    }

    pub(super) fn may_be_day_numbers(&self) -> bool {
        self.values > 0 && self.day_numbers == self.values
    }

    /// A program that leaves other numbers unquoted has quoted these because they are strings.
    fn is_quoted_as_text(&self, syntax: &Syntax) -> bool {
        syntax.has_unquoted_numbers && self.quoted_numbers > 0 && self.quoted_numbers == self.fits[0].count
    }

    /// Returns the first of the types that fit the most values.
    fn best(&self) -> Option<(Type, &Fit)> {
        CANDIDATES.into_iter().zip(&self.fits).rev().max_by_key(|(_, fit)| fit.count)
    }
}

/// Recognizes a value that can't be converted without a guess.
fn form_of(text: &str) -> Option<Form> {
    let is_digits = |part: &str| !part.is_empty() && part.bytes().all(|byte| byte.is_ascii_digit());
    let first_word = text.split(' ').next()?;
    let is_date = timestamp::resembles_date(text);
    let amount = text.trim_matches(['-', '$', '€', '£', '%', ' ', '\u{a0}']);
    if is_date && first_word.contains('.') {
        Some(Form::DottedDate)
    } else if is_date {
        Some(Form::OtherDate)
    } else if text.contains([',', '$', '€', '£', '%']) && amount.split([',', '.']).all(is_digits) {
        Some(Form::Amount)
    } else if text.starts_with(['[', '{']) && text.ends_with([']', '}']) {
        Some(Form::Nested)
    } else {
        None
    }
}
