//! The options that override what is inferred about a CSV file.

use chrono::format::StrftimeItems;

use super::quoting::Quoting;

#[derive(Clone, Default, PartialEq, Eq, clap::Args)]
#[command(next_help_heading = "CSV options")]
pub(super) struct CsvOptions {
    /// The names of the columns, for a file without a header, such as id,text,vector. A * stands for one column per component.
    #[arg(long, value_name = "NAMES", value_delimiter = ',')]
    pub(super) column_names: Vec<String>,
    /// The character between cells, or `tab` [default: inferred]
    #[arg(long, value_name = "CHARACTER", value_parser = delimiter)]
    pub(super) delimiter: Option<u8>,
    /// How cells protect delimiters and line ends. `postgres` and `none` also apply to JSON Lines [default: csv, with an error for an ambiguous cell]
    #[arg(long, value_enum)]
    pub(super) quoting: Option<Quoting>,
    /// The number of lines to leave out at the start [default: any title above the header]
    #[arg(long, value_name = "LINES")]
    pub(super) skip_rows: Option<u64>,
    /// The number of rows to leave out at the end [default: any row of totals]
    #[arg(long, value_name = "ROWS")]
    pub(super) skip_footer: Option<u8>,
    /// A format of dates or timestamps besides ISO 8601, such as '%d.%m.%Y %H:%M'. May be repeated.
    #[arg(long, value_name = "FORMAT", value_parser = date_format)]
    pub(super) date_format: Vec<String>,
}

impl CsvOptions {
    /// Returns whether all given options have a meaning for JSON Lines.
    pub(super) fn apply_to_json_lines(&self) -> bool {
        *self == Self { quoting: self.quoting.filter(|quoting| *quoting != Quoting::Csv), ..Self::default() }
    }
}

fn delimiter(text: &str) -> Result<u8, String> {
    match text.as_bytes() {
        b"tab" | b"\\t" => Ok(b'\t'),
        [byte] if !b"\"\r\n".contains(byte) => Ok(*byte),
        _ => Err("expected `tab`, or one ASCII character other than a quote or a line end".to_owned()),
    }
}

fn date_format(text: &str) -> Result<String, String> {
    let is_valid = text.contains('%') && StrftimeItems::new(text).parse().is_ok();
    is_valid
        .then(|| text.to_owned())
        .ok_or_else(|| "expected a format of strftime, such as %d.%m.%Y".to_owned())
}
