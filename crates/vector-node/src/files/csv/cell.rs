//! Reads a CSV cell as a type, with the file's way to write numbers and dates.

use std::borrow::Cow;

use anyhow::{Context, ensure};
use serde_json::Value;

use crate::files::point::excerpt;
use crate::files::types::{NULL, Type, is_json, is_nan, is_number, quoted, timestamp};

/// What spreadsheets save for TRUE and FALSE in German, French, Spanish, Portuguese, Italian, Dutch, Polish and Russian.
const TRANSLATED_TRUE: [&str; 8] =
    ["WAHR", "VRAI", "VERDADERO", "VERDADEIRO", "VERO", "WAAR", "PRAWDA", "ИСТИНА"];
const TRANSLATED_FALSE: [&str; 6] = ["FALSCH", "FAUX", "FALSO", "ONWAAR", "FAŁSZ", "ЛОЖЬ"];
/// Spreadsheets also write a no-break space, or a narrow one.
const GROUP_SEPARATORS: [char; 4] = ['.', ' ', '\u{a0}', '\u{202f}'];

/// How a file writes its values.
pub(super) struct Syntax {
    pub(super) delimiter: u8,
    pub(super) has_decimal_comma: bool,
    pub(super) date_formats: Vec<String>,
    /// The sample has a number without quotes.
    pub(super) has_unquoted_numbers: bool,
    /// The sample has a number such as `0,5`, which may be a component of a vector.
    pub(super) shows_decimal_comma: bool,
}

impl Syntax {
    /// See [`Type::parse`].
    pub(super) fn parse(&self, kind: Type, cell: &str) -> Option<String> {
        kind.parse(&self.standardize(kind, cell)?)
    }

    /// See [`Type::convert`].
    pub(super) fn convert(&self, kind: Type, cell: &str) -> anyhow::Result<String> {
        let ungrouped = (kind == Type::Number && self.has_decimal_comma).then(|| ungroup(cell)).flatten();
        let text = self.standardize(kind, ungrouped.as_deref().unwrap_or(cell));
        let json = text.and_then(|text| kind.convert(&text).ok());
        let hint = match kind {
            Type::Number if cell.contains(',') || self.has_decimal_comma || ungroup(cell).is_some() => {
                ": see --decimal-comma"
            }
            Type::Date | Type::Timestamp => ": see --date-format",
            Type::Json if cell.starts_with(['[', '{']) => ": save the table as JSON Lines or Parquet",
            _ => "",
        };
        json.with_context(|| format!("`{}` does not fit the declared type {kind}{hint}", excerpt(cell)))
    }

    fn standardize<'a>(&self, kind: Type, cell: &'a str) -> Option<Cow<'a, str>> {
        match kind {
            // Where numbers have a decimal comma, a point separates thousands.
            Type::Number if self.has_decimal_comma => {
                (!cell.contains('.')).then(|| cell.replace(',', ".").into())
            }
            Type::Date | Type::Timestamp => {
                let iso = self
                    .date_formats
                    .iter()
                    .find_map(|format| timestamp::from_format(cell.trim_ascii(), format));
                Some(iso.map_or(Cow::Borrowed(cell), Cow::Owned))
            }
            Type::Boolean if TRANSLATED_TRUE.contains(&cell.trim_ascii()) => Some("true".into()),
            Type::Boolean if TRANSLATED_FALSE.contains(&cell.trim_ascii()) => Some("false".into()),
            _ => Some(cell.into()),
        }
    }

    /// Spreadsheets separate by semicolons where numbers have a decimal comma.
    pub(super) fn is_ambiguous(&self, text: &str) -> bool {
        self.delimiter == b';'
            && !self.has_decimal_comma
            && text.contains(',')
            && is_number(&text.replace(',', "."))
    }

    /// Whether a cell such as `1.200` is read as a fraction, although other numbers of the file have a decimal comma.
    pub(super) fn may_misread(&self, cell: &str) -> bool {
        self.shows_decimal_comma
            && !self.has_decimal_comma
            && ungroup(cell).is_some()
            && is_number(cell.trim_ascii())
    }

    /// Gives a cell a type of its own. These are the rules of release 0.1.12, and must not change.
    pub(super) fn parse_any(&self, cell: &str) -> anyhow::Result<String> {
        let text = cell.trim_ascii();
        ensure!(
            !self.is_ambiguous(text),
            "`{}` may be a number or text: pass --decimal-comma, or --text-column",
            excerpt(text)
        );
        Ok(match self.parse(Type::Number, text) {
            Some(number) => number,
            None if text.starts_with(['[', '{']) && is_json(text) => text.to_owned(),
            None if ["true", "false"].iter().any(|word| text.eq_ignore_ascii_case(word)) => {
                text.to_ascii_lowercase()
            }
            None if is_nan(text) => NULL.to_owned(),
            None => {
                python_strings(text).map_or_else(|| quoted(cell), |strings| Value::from(strings).to_string())
            }
        })
    }
}

/// Whether a cell is a number such as `0,5` or `1.250,5`. The comma of `1,200` may separate thousands.
pub(super) fn shows_decimal_comma(cell: &str) -> bool {
    cell.contains(',')
        && is_european_number(cell)
        && (cell.contains('.') || ungroup(&cell.replace(',', ".")).is_none())
}

/// Whether a cell is a number if a comma is the decimal mark, and thousands may be grouped.
pub(super) fn is_european_number(cell: &str) -> bool {
    let ungrouped = ungroup(cell);
    let text = ungrouped.as_deref().unwrap_or(cell.trim_ascii());
    text.starts_with(|c: char| c == '-' || c.is_ascii_digit())
        && !text.contains('.')
        && is_number(&text.replace(',', "."))
}

/// Removes the separators of thousands from a cell such as `1.250,5` or `1 250`. Returns `None` unless its digits are so grouped.
fn ungroup(cell: &str) -> Option<String> {
    let text = cell.trim();
    let (whole, fraction) = text.split_at(text.find(',').unwrap_or(text.len()));
    let separator = whole.chars().find(|c| GROUP_SEPARATORS.contains(c))?;
    let has_digits = |group: &str, least: usize| {
        (least..=3).contains(&group.len()) && group.bytes().all(|byte| byte.is_ascii_digit())
    };
    let (first, rest) = whole.strip_prefix(['-', '+']).unwrap_or(whole).split_once(separator)?;
    let is_grouped = has_digits(first, 1)
        && !first.starts_with('0')
        && rest.split(separator).all(|group| has_digits(group, 3));
    is_grouped.then(|| whole.replace(separator, "") + fraction)
}

/// Parses a list of strings without escapes, as pandas saves a list (`['a', "b's"]`) or an array (`['a' 'b']`).
fn python_strings(text: &str) -> Option<Vec<&str>> {
    let (mut rest, mut strings) = (text.strip_prefix('[')?.strip_suffix(']')?, Vec::new());
    while !rest.is_empty() {
        let quote = rest.chars().next().filter(|first| ['\'', '"'].contains(first))?;
        let (string, after) = rest[1..].split_once(quote).filter(|(string, _)| !string.contains('\\'))?;
        strings.push(string);
        rest = after.strip_prefix(',').unwrap_or(after).trim_ascii_start();
    }
    Some(strings)
}
