//! Gives a CSV cell its type. It is a number only if JSON would write one so, which leaves `007` and `+49 30` as text.

use anyhow::{bail, ensure};
use serde_json::Value;
use serde_json::value::RawValue;

use crate::files::columns::Columns;
use crate::files::point::excerpt;

/// What a column of metadata holds.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Kind {
    Any,
    Text,
    /// The column `metadata`.
    Object,
}

/// Returns the JSON of a cell that is not empty.
pub(super) fn to_json(cell: &str, kind: Kind, columns: &Columns, delimiter: u8) -> anyhow::Result<String> {
    let (text, as_text) = (cell.trim_ascii(), || Value::from(cell).to_string());
    let is_json = |text: &str| serde_json::from_str::<&RawValue>(text).is_ok();
    // A hash such as 12e3456 is beyond the range of a float.
    let is_number = |text: &str| text.parse::<f64>().is_ok_and(f64::is_finite) && is_json(text);
    match kind {
        Kind::Text => return Ok(as_text()),
        Kind::Object => ensure!(
            text.starts_with('{') && is_json(text),
            "expected a JSON object, but found `{}`: in Python, save `json.dumps(value)`",
            excerpt(text)
        ),
        Kind::Any => {}
    }
    let with_point = text.contains(',').then(|| text.replace(',', ".")).filter(|text| is_number(text));
    Ok(match with_point {
        Some(number) if columns.decimal_comma => number,
        // Spreadsheets separate by semicolons where numbers have a decimal comma.
        Some(_) if delimiter == b';' => {
            bail!("`{}` may be a number or text: pass --decimal-comma, or --text-column", excerpt(text))
        }
        Some(_) => as_text(),
        // There, a point separates thousands.
        None if columns.decimal_comma && text.contains('.') && is_number(text) => as_text(),
        None if is_number(text) || (text.starts_with(['[', '{']) && is_json(text)) => text.to_owned(),
        None if ["true", "false"].iter().any(|word| text.eq_ignore_ascii_case(word)) => {
            text.to_ascii_lowercase()
        }
        None if ["NaN", "nan"].contains(&text) => Value::Null.to_string(),
        None => python_strings(text).map_or_else(as_text, |strings| Value::from(strings).to_string()),
    })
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
