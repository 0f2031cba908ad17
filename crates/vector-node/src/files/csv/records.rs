//! Splits CSV into records and cells. A line ends with LF, CRLF or CR, and a quoted cell keeps the line ends that it has.
//!
//! The `csv` crate is not used, because it accepts text after a closing quote, and doesn't report which cells were quoted.

use std::borrow::Cow;
use std::io::{self, BufRead};
use std::ops::Range;

use anyhow::{Context, anyhow, ensure};
use memchr::{memchr, memchr2};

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

pub(super) struct Record {
    /// The lines that it spans.
    pub(super) lines: Range<u64>,
    /// As in the file, without the last line end.
    pub(super) text: Vec<u8>,
    /// Where each cell is in `text`, and whether quotes surround that range.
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
        self.spans.iter().map(|(range, _)| String::from_utf8_lossy(&self.text[range.clone()])).collect()
    }

    pub(super) fn cells(&self) -> anyhow::Result<Vec<Cell<'_>>> {
        let text =
            str::from_utf8(&self.text).map_err(|_| anyhow!("the text is not UTF-8: {NAME_ENCODING}"))?;
        ensure!(
            !self.has_text_after_quote,
            "text follows a closing quote, in a row that ends on line {}: {IF_UNQUOTED}",
            self.lines.end - 1
        );
        let cells = self.spans.iter().map(|(range, is_quoted)| {
            let (raw, is_quoted) = (&text[range.clone()], *is_quoted);
            let (text, is_missing) = match self.quoting {
                Quoting::Postgres if raw == POSTGRES_NULL => (Cow::Borrowed(""), true),
                Quoting::Postgres => (unescape(raw).map_or(Cow::Borrowed(raw), Cow::Owned), false),
                _ if is_quoted && raw.contains('"') => (Cow::Owned(raw.replace("\"\"", "\"")), false),
                _ => (Cow::Borrowed(raw), raw.is_empty() && !is_quoted),
            };
            Cell { text, is_quoted, is_missing }
        });
        Ok(cells.collect())
    }

    fn is_blank(&self) -> bool {
        !self.has_text_after_quote
            && self.spans.iter().all(|(range, _)| self.text[range.clone()].trim_ascii().is_empty())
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
    /// The number of the next line.
    line: u64,
    has_ended: bool,
}

impl<R: BufRead> Records<R> {
    pub(super) fn new(reader: R, dialect: Dialect, line: u64) -> Self {
        Self { reader, dialect, line, has_ended: false }
    }

    fn read_record(&mut self) -> anyhow::Result<Option<Record>> {
        let (first_line, quoting) = (self.line, self.dialect.quoting);
        let (mut text, mut spans, mut has_text_after_quote) = (Vec::new(), Vec::new(), false);
        let Some(mut end) = read_line(&mut self.reader, &mut text)? else { return Ok(None) };
        self.line += 1;
        let mut start = 0;
        while start <= end {
            let is_quoted = quoting == Quoting::Csv && text.get(start) == Some(&b'"');
            let after = if is_quoted { self.pass_quoted(&mut text, start + 1, &mut end)? } else { start };
            let stop = after + self.cell_length(&text[after..end]);
            has_text_after_quote |= is_quoted && !text[after..stop].trim_ascii().is_empty();
            spans.push((if is_quoted { start + 1..after - 1 } else { start..stop }, is_quoted));
            start = stop + 1;
        }
        text.truncate(end);
        Ok(Some(Record { lines: first_line..self.line, text, spans, has_text_after_quote, quoting }))
    }

    /// Returns the position after the closing quote. Reads more lines as needed, and moves `end` to the end of the last one.
    fn pass_quoted(&mut self, text: &mut Vec<u8>, mut at: usize, end: &mut usize) -> anyhow::Result<usize> {
        loop {
            match memchr(b'"', &text[at..*end]).map(|offset| at + offset + 1) {
                Some(after) if text.get(after) == Some(&b'"') => at = after + 1,
                Some(after) => return Ok(after),
                None => {
                    at = *end;
                    *end = read_line(&mut self.reader, text)?.with_context(|| {
                        format!(
                            "a quote is never closed: correct this row, or copy the file again; {IF_UNQUOTED}"
                        )
                    })?;
                    self.line += 1;
                }
            }
        }
    }

    fn cell_length(&self, rest: &[u8]) -> usize {
        let is_escaped = |at: usize| {
            self.dialect.quoting == Quoting::Postgres
                && rest[..at].iter().rev().take_while(|byte| **byte == b'\\').count() % 2 == 1
        };
        memchr::memchr_iter(self.dialect.delimiter, rest).find(|at| !is_escaped(*at)).unwrap_or(rest.len())
    }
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
