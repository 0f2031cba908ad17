//! Reads points from CSV, as spreadsheets, pandas, NumPy and databases write it.
//!
//! A vector is the text of one cell, or has a column for each component. The other columns become metadata (`cell.rs`).

mod cell;
mod header;
mod line_feeds;
mod mixed;
#[cfg(test)]
mod tests;

use std::io::{BufRead, Chain, Cursor, Read, Take};

use anyhow::{Context, anyhow, bail, ensure};
use csv::{ByteRecord, ReaderBuilder};

use super::columns::Columns;
use super::json_lines::BYTE_ORDER_MARK;
use super::point::{Location, MAX_RECORD_BYTES, Point, check_finite, excerpt};
use super::progress::print_line;
use super::{record, vector_text};
use header::{Header, Vector};
use line_feeds::LineFeeds;
use mixed::Mixed;

/// A last line that is appended to the file. The parser accepts a quote that is never closed, and this reveals one.
const END: &[u8] = b"\n\0";
/// In order of preference, if a line has equally many of several.
const DELIMITERS: [u8; 4] = *b"\t;,|";

type Input<R> = Take<Chain<LineFeeds<Chain<Cursor<Vec<u8>>, R>>, &'static [u8]>>;

/// An iterator over the points of a CSV file.
pub(super) struct Csv<R> {
    records: Records<R>,
    header: Header,
    columns: Columns,
    /// The file has no header, so the record that was read last is a point.
    is_pending: bool,
    /// One for each column.
    mixed: Vec<Mixed>,
    row: u64,
}

struct Records<R> {
    reader: csv::Reader<Input<R>>,
    delimiter: u8,
    last: ByteRecord,
    /// The line on which the last record starts.
    line: u64,
}

impl<R: BufRead> Records<R> {
    fn new(mut reader: R) -> anyhow::Result<Self> {
        let mut start = Vec::new();
        while start.strip_prefix(BYTE_ORDER_MARK).unwrap_or(&start).trim_ascii().is_empty() {
            let limit = MAX_RECORD_BYTES.saturating_sub(start.len()) as u64;
            if (&mut reader).take(limit).read_until(b'\n', &mut start)? == 0 {
                break;
            }
        }
        let first = start.strip_prefix(BYTE_ORDER_MARK).unwrap_or(&start);
        let (delimiter, first) = match first.trim_ascii_end() {
            // Excel's way to name the delimiter. An empty line takes its place.
            [b's', b'e', b'p', b'=', delimiter] => (*delimiter, b"\n".to_vec()),
            // Old Macs end each line with a carriage return alone.
            lines => (
                delimiter_of(lines.trim_ascii().split(|byte| *byte == b'\r').next().unwrap_or_default()),
                first.to_vec(),
            ),
        };
        let input = LineFeeds::new(Cursor::new(first).chain(reader)).chain(END).take(0);
        let reader =
            ReaderBuilder::new().has_headers(false).flexible(true).delimiter(delimiter).from_reader(input);
        Ok(Self { reader, delimiter, last: ByteRecord::new(), line: 1 })
    }

    /// Reads the next record that has any text. Returns false at the end.
    fn advance(&mut self) -> anyhow::Result<bool> {
        loop {
            self.reader.get_mut().set_limit(MAX_RECORD_BYTES as u64);
            let has_record = self.reader.read_byte_record(&mut self.last)?;
            // The record's own position is before the empty lines that precede it.
            let inner_lines = self.last.as_slice().iter().filter(|byte| **byte == b'\n').count() as u64;
            let has_line_end = !self.last.as_slice().ends_with(&END[1..]);
            self.line = self.reader.position().line().saturating_sub(inner_lines + u64::from(has_line_end));
            ensure!(
                self.reader.get_ref().limit() > 0,
                "the row is longer than {} MiB, or a quote is not closed",
                MAX_RECORD_BYTES >> 20
            );
            let text = self.last.as_slice();
            ensure!(
                !text.ends_with(END),
                "a quote is never closed: correct this row, or copy the file again"
            );
            if !has_record || text == &END[1..] {
                return Ok(false);
            }
            if !text.trim_ascii().is_empty() {
                return Ok(true);
            }
        }
    }

    fn cells(&self) -> anyhow::Result<Vec<&str>> {
        let cells: Result<_, _> = self.last.iter().map(std::str::from_utf8).collect();
        cells.map_err(|_| {
            anyhow!(
                "the text is not UTF-8: save the file as \"CSV UTF-8\", or convert it with `iconv -f CP1252`"
            )
        })
    }
}

/// Returns the delimiter that is most frequent outside quotes. `numpy.savetxt` uses spaces.
fn delimiter_of(line: &[u8]) -> u8 {
    let unquoted: Vec<u8> = line.split(|byte| *byte == b'"').step_by(2).flatten().copied().collect();
    let count = |delimiter: &u8| unquoted.iter().filter(|byte| *byte == delimiter).count();
    let is_number = |word: &str| word.parse::<f32>().is_ok();
    match DELIMITERS.into_iter().rev().max_by_key(count).filter(|best| count(best) > 0) {
        // Without a header, decimal commas outnumber the delimiters.
        Some(b',') if count(&b',') <= count(&b';') + 1 && count(&b';') > 0 => b';',
        Some(best) => best,
        None if String::from_utf8_lossy(line).split_ascii_whitespace().all(is_number) => b' ',
        None => b',',
    }
}

impl<R: BufRead> Csv<R> {
    /// Reads the header. Returns `None` for an empty file.
    pub(super) fn new(reader: R, columns: Columns) -> anyhow::Result<Option<Self>> {
        let mut records = Records::new(reader)?;
        let mut read = || records.advance()?.then(|| Header::parse(&records.cells()?, &columns)).transpose();
        let header = read().with_context(|| Location::Line(records.line))?;
        let Some(header) = header else { return Ok(None) };
        let mixed = vec![Mixed::default(); header.names.len()];
        Ok(Some(Self { records, is_pending: header.is_absent, mixed, header, columns, row: 0 }))
    }

    fn read_point(&mut self) -> anyhow::Result<Option<Point>> {
        if !std::mem::take(&mut self.is_pending) && !self.records.advance()? {
            return Ok(None);
        }
        let (cells, Header { names, id, vector, metadata, .. }) = (self.records.cells()?, &self.header);
        if cells.len() < names.len() || cells[names.len()..].iter().any(|cell| !cell.is_empty()) {
            bail!(
                "expected {} cells, but the row has {}: quote each cell that contains the delimiter",
                names.len(),
                cells.len()
            );
        }
        let vector = match vector {
            Vector::Text(at) => vector_text::parse(cells[*at])?,
            Vector::Components(columns) => {
                let parse =
                    |(n, at): (usize, &usize)| vector_text::parse_component(n, &cells[*at].replace(',', "."));
                let vector = columns.iter().enumerate().map(parse).collect::<Result<Vec<_>, _>>()?;
                check_finite(&vector).map(|()| vector)?
            }
        };
        let mut fields = Vec::new();
        for &(at, kind) in metadata.iter().filter(|(at, _)| !cells[*at].is_empty()) {
            ensure!(!names[at].is_empty(), "column {} has a value, but no name in the header", at + 1);
            let json = cell::to_json(cells[at], kind, &self.columns, self.records.delimiter);
            let json = json.with_context(|| format!("column `{}`", excerpt(&names[at])))?;
            if let Some(warning) = self.mixed[at].observe(&names[at], &json) {
                print_line(&format!("warning: {}: {warning}", Location::Line(self.records.line)));
            }
            fields.push((&*names[at], json));
        }
        let metadata =
            record::metadata_of(fields.iter().map(|(name, json)| (*name, json.as_str())).collect())?;
        let id = id.map_or_else(|| self.columns.id_of(self.row), |at| cells[at].trim_ascii().to_owned());
        self.row += 1;
        Ok(Some(Point { location: Location::Line(self.records.line), id, vector, metadata }))
    }
}

impl<R: BufRead> Iterator for Csv<R> {
    type Item = anyhow::Result<Point>;

    fn next(&mut self) -> Option<Self::Item> {
        self.read_point().with_context(|| Location::Line(self.records.line)).transpose()
    }
}
