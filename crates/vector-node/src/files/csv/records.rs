//! Splits CSV into records and cells. A line ends with LF, CRLF or CR, and a quoted cell keeps the line ends that it has.
//!
//! `csv-core` finds and unquotes the cells. It accepts any input, so this module reports a quote that is never closed, and text
//! after a closing one.

use std::borrow::Cow;
use std::io::{self, BufRead};
use std::ops::Range;

use anyhow::{Context, anyhow, ensure};
use csv_core::ReadFieldResult;
use memchr::memchr2;

use crate::files::encoding::NAME_ENCODING;
use crate::files::point::{Location, MAX_RECORD_BYTES};
use crate::files::quoting::{Quoting, unescape};

pub(super) const IF_UNQUOTED: &str = "if quotes are ordinary text in this file, pass --quoting none, \
    or --quoting postgres for psql's text format";
pub(super) const POSTGRES_NULL: &str = "\\N";

#[derive(Clone, Copy)]
pub(super) struct Dialect {
    pub(super) delimiter: u8,
    pub(super) quoting: Quoting,
}

pub(super) struct Cell<'a> {
    /// Without quotes and escapes.
    pub(super) text: Cow<'a, str>,
    pub(super) is_quoted: bool,
    /// The cell is empty and unquoted, or PostgreSQL's `\N`.
    pub(super) is_missing: bool,
}

impl Cell<'_> {
    /// Removes the spaces at the start of an unquoted cell.
    pub(super) fn remove_padding(&mut self) {
        if !self.is_quoted && self.text.starts_with(' ') {
            self.text = Cow::Owned(self.text.trim_start_matches(' ').to_owned());
            self.is_missing = self.text.is_empty();
        }
    }
}

pub(super) struct Record {
    /// The lines that it spans.
    pub(super) lines: Range<u64>,
    /// As in the file, without the last line end.
    pub(super) text: Vec<u8>,
    /// The cells without their quotes, one after another.
    values: Vec<u8>,
    /// Where each cell is in `values`, and whether it was quoted.
    spans: Vec<(Range<usize>, bool)>,
    has_text_after_quote: bool,
    quoting: Quoting,
}

impl Record {
    pub(super) fn location(&self) -> Location {
        Location::Line(self.lines.start)
    }

    /// Returns the cells without checks and with their escapes, which is enough to recognize a title or a header.
    pub(super) fn raw_cells(&self) -> Vec<Cow<'_, str>> {
        self.spans.iter().map(|(range, _)| String::from_utf8_lossy(&self.values[range.clone()])).collect()
    }

    pub(super) fn cells(&self) -> anyhow::Result<Vec<Cell<'_>>> {
        ensure!(
            !self.has_text_after_quote,
            "text follows a closing quote, in a row that ends on line {}: {IF_UNQUOTED}",
            self.lines.end - 1
        );
        let mut cells = Vec::with_capacity(self.spans.len());
        for (range, is_quoted) in self.spans.iter().cloned() {
            let raw = str::from_utf8(&self.values[range]);
            let raw = raw.map_err(|_| anyhow!("the text is not UTF-8: {NAME_ENCODING}"))?;
            let (text, is_missing) = match self.quoting {
                Quoting::Postgres if raw == POSTGRES_NULL => (Cow::Borrowed(""), true),
                Quoting::Postgres => (unescape(raw).map_or(Cow::Borrowed(raw), Cow::Owned), false),
                Quoting::Csv | Quoting::None => (Cow::Borrowed(raw), raw.is_empty() && !is_quoted),
            };
            cells.push(Cell { text, is_quoted, is_missing });
        }
        Ok(cells)
    }

    /// Adds a cell that is at `raw` in `text`, and at `value` in `values`.
    fn push_cell(&mut self, raw: Range<usize>, mut value: Range<usize>) {
        let raw = &self.text[raw];
        let is_quoted = self.quoting == Quoting::Csv && raw.starts_with(b"\"");
        if is_quoted {
            // Spaces after the closing quote are no part of the cell.
            let quoted = raw.trim_ascii_end();
            value.end -= raw.len() - quoted.len();
            let inner_quotes = memchr::memchr_iter(b'"', &self.values[value.clone()]).count();
            self.has_text_after_quote |=
                !quoted.ends_with(b"\"") || quoted.len() != value.len() + inner_quotes + 2;
        }
        self.spans.push((value, is_quoted));
    }

    fn is_blank(&self) -> bool {
        !self.has_text_after_quote && self.values.trim_ascii().is_empty()
    }
}

/// Appends a line with its line end to `text`, and returns where that line end starts. Returns `None` at the end of the input.
pub(super) fn read_line(reader: &mut impl BufRead, text: &mut Vec<u8>) -> io::Result<Option<usize>> {
    let start = text.len();
    loop {
        let buffer = reader.fill_buf()?;
        if buffer.is_empty() {
            return Ok((text.len() > start).then_some(text.len()));
        }
        let found = memchr2(b'\n', b'\r', buffer);
        let count = found.map_or(buffer.len(), |at| at + 1);
        text.extend_from_slice(&buffer[..count]);
        reader.consume(count);
        if text.len() > MAX_RECORD_BYTES {
            let limit = MAX_RECORD_BYTES >> 20;
            return Err(io::Error::other(format!(
                "the row is longer than {limit} MiB, or a quote is not closed: {IF_UNQUOTED}"
            )));
        }
        if found.is_some() {
            let end = text.len() - 1;
            if text[end] == b'\r' && reader.fill_buf()?.starts_with(b"\n") {
                text.push(b'\n');
                reader.consume(1);
            }
            return Ok(Some(end));
        }
    }
}

/// An iterator over the records that have any text. It ends after an error.
pub(super) struct Records<R> {
    reader: R,
    dialect: Dialect,
    splitter: csv_core::Reader,
    /// The number of the next line.
    line: u64,
    has_ended: bool,
}

impl<R: BufRead> Records<R> {
    pub(super) fn new(reader: R, dialect: Dialect, line: u64) -> Self {
        let splitter = csv_core::ReaderBuilder::new()
            .delimiter(dialect.delimiter)
            .quoting(dialect.quoting == Quoting::Csv)
            .build();
        Self { reader, dialect, splitter, line, has_ended: false }
    }

    fn read_record(&mut self) -> anyhow::Result<Option<Record>> {
        let mut record = Record {
            lines: self.line..self.line,
            text: Vec::new(),
            values: Vec::new(),
            spans: Vec::new(),
            has_text_after_quote: false,
            quoting: self.dialect.quoting,
        };
        let mut cursor = Cursor::default();
        while let Some(end) = read_line(&mut self.reader, &mut record.text)? {
            self.line += 1;
            // The last line may lack its line end.
            if end == record.text.len() {
                record.text.push(b'\n');
            }
            // The splitter would skip an empty line, and wait for the next.
            if end == 0 || self.split_line(&mut record, &mut cursor) {
                record.lines.end = self.line;
                record.text.truncate(end);
                record.values.truncate(cursor.value.end);
                return Ok(Some(record));
            }
        }
        ensure!(
            record.text.is_empty(),
            "a quote is never closed: correct this row, or copy the file again; {IF_UNQUOTED}"
        );
        Ok(None)
    }

    /// Adds the cells that end in the record's newest line. Returns `false` if that line ends within quotes.
    fn split_line(&mut self, record: &mut Record, cursor: &mut Cursor) -> bool {
        let Cursor { raw, value } = cursor;
        record.values.resize(record.text.len(), 0);
        while raw.end < record.text.len() {
            let (result, read, written) =
                self.splitter.read_field(&record.text[raw.end..], &mut record.values[value.end..]);
            raw.end += read;
            value.end += written;
            let ReadFieldResult::Field { record_end } = result else { continue };
            // The splitter knows escapes only within quotes, which PostgreSQL's text format lacks.
            if self.dialect.quoting == Quoting::Postgres
                && !record_end
                && ends_in_escape(&record.values[value.clone()])
            {
                record.values[value.end] = self.dialect.delimiter;
                value.end += 1;
                continue;
            }
            record.push_cell(raw.start..raw.end - 1, value.clone());
            if record_end {
                return true;
            }
            raw.start = raw.end;
            value.start = value.end;
        }
        false
    }
}

/// The part of a cell that the splitter has seen so far.
#[derive(Default)]
struct Cursor {
    /// In the record's `text`.
    raw: Range<usize>,
    /// In the record's `values`.
    value: Range<usize>,
}

fn ends_in_escape(text: &[u8]) -> bool {
    text.iter().rev().take_while(|byte| **byte == b'\\').count() % 2 == 1
}

impl<R: BufRead> Iterator for Records<R> {
    type Item = anyhow::Result<Record>;

    fn next(&mut self) -> Option<Self::Item> {
        while !self.has_ended {
            let location = Location::Line(self.line);
            let record = self.read_record().context(location).transpose();
            self.has_ended = !matches!(record, Some(Ok(_)));
            if !matches!(&record, Some(Ok(record)) if record.is_blank()) {
                return record;
            }
        }
        None
    }
}
