//! Reads points from CSV and TSV, as spreadsheets, pandas, polars, NumPy and databases write them.
//!
//! A vector is the text of one cell, or has a column for each component. The other columns become metadata.
//!
//! As in DuckDB, a sample of the first lines gives the dialect (`dialect.rs`), and then one type for each column (`evidence.rs`).
//! Both are printed, and options override them. A row that could be read in two ways is an error that names the option. No row
//! is left out without a message.

mod cell;
mod column;
mod dialect;
mod evidence;
mod footer;
mod header;
mod records;
mod sample;
#[cfg(test)]
mod tests;

use std::io::BufRead;

use anyhow::{Context, ensure};

use super::columns::{Columns, print_columns};
use super::point::{BadRow, Point, excerpt};
use super::progress::print_line;
use super::quoting::{Quoting, unescape};
use super::record;
use super::types::is_number;
use cell::{Syntax, shows_decimal_comma};
use column::Column;
use footer::{Body, Sums};
use header::Header;
use records::{Cell, Dialect, IF_UNQUOTED, POSTGRES_NULL, Record, Records};
use sample::{Rejoined, Sample};

/// An iterator over the points of a CSV file.
pub(super) struct Csv<R> {
    body: Body<Rejoined<R>>,
    header: Header,
    columns: Columns,
    metadata: Vec<Column>,
    syntax: Syntax,
    sums: Sums,
    /// The number of rows so far, including bad ones.
    row: u64,
    /// Other kinds of quoting are common with this delimiter, and neither an option nor quotes in the header rule them out.
    is_quoting_unknown: bool,
    /// A cell so far has a quote that a CSV writer would have doubled.
    has_bare_quote: bool,
    /// A cell so far is in quotes only for a comma or a bar that is not the delimiter. Spreadsheets write that, and so do quotations.
    has_optional_quotes: bool,
}

impl<R: BufRead> Csv<R> {
    /// Reads the header and the sample. Returns `None` for an empty file.
    pub(super) fn new(mut reader: R, mut columns: Columns) -> anyhow::Result<Option<Self>> {
        let mut sample = Sample::read(&mut reader, columns.csv.skip_rows.unwrap_or(0));
        let dialect = dialect::infer(&mut sample, &columns);
        let mut records = Records::new(sample.rejoin(reader), dialect, sample.line);
        let Some(first) = records.next().transpose()? else { return Ok(None) };
        let header = Header::read(&first, &mut columns).context(first.location())?;
        let metadata =
            header.metadata.iter().map(|&(at, choice)| Column::new(&header.names[at], at, choice)).collect();
        let mut csv = Self {
            body: Body::new(header.is_absent.then_some(first), records, columns.csv.skip_footer),
            syntax: Syntax {
                delimiter: dialect.delimiter,
                has_decimal_comma: columns.decimal_comma,
                date_formats: columns.csv.date_format.clone(),
                has_unquoted_numbers: false,
                shows_decimal_comma: false,
            },
            is_quoting_unknown: matches!(dialect.delimiter, b'\t' | b'|')
                && columns.csv.quoting.is_none()
                && !header.has_quotes,
            has_bare_quote: false,
            has_optional_quotes: false,
            header,
            columns,
            metadata,
            sums: Sums::default(),
            row: 0,
        };
        csv.infer_types(&sample, dialect);
        Ok(Some(csv))
    }

    /// Infers and prints the types. Bad rows and a footer have no say.
    fn infer_types(&mut self, sample: &Sample, dialect: Dialect) {
        let mut records = Records::new(&sample.text[..], dialect, sample.line);
        if !self.header.is_absent {
            records.next();
        }
        for (record, may_be_footer) in Body::new(None, records, self.columns.csv.skip_footer).flatten() {
            let Some((cells, _)) = self.header.split(&record).ok().filter(|_| !may_be_footer) else {
                continue;
            };
            self.syntax.has_unquoted_numbers |=
                cells.iter().any(|cell| !cell.is_quoted && is_number(&cell.text));
            self.syntax.shows_decimal_comma =
                self.syntax.shows_decimal_comma || cells.iter().any(|cell| shows_decimal_comma(&cell.text));
            for column in &mut self.metadata {
                column.evidence.observe(&cells[column.position], record.location(), &self.syntax);
            }
        }
        self.metadata.iter_mut().for_each(|column| column.decide(&self.syntax));
        let named = self.metadata.iter().filter(|column| !column.name.is_empty());
        let id = self.header.id.map(|at| self.header.names[at].as_str());
        print_columns(
            id,
            &self.header.vector_name(),
            named.map(|column| (column.name.as_str(), column.describe())),
        );
        self.metadata.iter().for_each(|column| column.warn_of_doubt(&self.syntax));
    }

    fn parse(&mut self, record: &Record) -> anyhow::Result<Point> {
        let ((cells, vector), location) = (self.header.split(record)?, record.location());
        ensure!(
            self.columns.csv.quoting.is_some() || !self.has_swallowed_rows(record),
            "a quoted cell runs to line {}, although these lines look like rows: {IF_UNQUOTED}; otherwise pass --quoting csv",
            record.lines.end - 1
        );
        self.sums.add(&vector);
        if self.is_quoting_unknown {
            self.check_quoting(&cells)?;
        }
        let mut fields = Vec::new();
        for column in &mut self.metadata {
            let json = column.convert(&cells[column.position], location, &self.syntax);
            let Some(json) = json.with_context(|| format!("column `{}`", excerpt(&column.name)))? else {
                continue;
            };
            ensure!(
                !column.name.is_empty(),
                "column {} has a value, but no name in the header: name it, or pass --skip-column ''",
                column.position + 1
            );
            fields.push((column.name.as_str(), json));
        }
        let fields = fields.iter().map(|(name, json)| (*name, json.as_str())).collect();
        let id = self
            .header
            .id
            .map_or_else(|| self.columns.id_of(self.row), |at| cells[at].text.trim_ascii().to_owned());
        // The cell's text counts, whatever type its column has, so that 007 and 7 stay two partitions.
        let partition = self.header.partition.map(|at| cells[at].text.trim_ascii().to_owned());
        Ok(Point {
            has_made_up_id: self.header.has_made_up_ids,
            partition,
            ..Point::new(location, id, vector, record::metadata_of(fields, &self.columns)?)
        })
    }

    /// Whether a record spans lines of which the first and the last would each be a point, if quotes were ordinary text.
    fn has_swallowed_rows(&self, record: &Record) -> bool {
        if record.lines.end - record.lines.start == 1 {
            return false;
        }
        let dialect = Dialect { delimiter: self.syntax.delimiter, quoting: Quoting::None };
        let mut lines = Records::new(&record.text[..], dialect, 1).flatten();
        let is_point = |line: Record| self.header.split(&line).is_ok();
        lines.next().is_some_and(is_point) && lines.last().is_some_and(is_point)
    }

    /// Refuses a cell whose value depends on the program that wrote the file.
    fn check_quoting(&mut self, cells: &[Cell<'_>]) -> anyhow::Result<()> {
        let metadata = self.metadata.iter().map(|column| column.position);
        for at in metadata.chain(self.header.id).chain(self.header.partition) {
            let text = &*cells[at].text;
            if cells[at].is_quoted {
                let needs_quotes = text.is_empty() || text.contains(['\t', '\r', '\n', '"', ',', '|']);
                ensure!(
                    needs_quotes,
                    "the quotes around `{}` may be a part of the text: pass --quoting csv to remove them; {IF_UNQUOTED}",
                    excerpt(text)
                );
                let delimiter = char::from(self.syntax.delimiter);
                if text.is_empty() || text.contains([delimiter, '\r', '\n', '"']) {
                    continue;
                }
                self.has_optional_quotes = true;
            } else {
                ensure!(
                    text != POSTGRES_NULL && unescape(text).is_none(),
                    "the backslashes in `{}` may be escapes: pass --quoting postgres for psql's text format, \
                     or --quoting csv to keep them",
                    excerpt(text)
                );
                if !text.contains('"') {
                    continue;
                }
                self.has_bare_quote = true;
            }
            ensure!(
                !(self.has_bare_quote && self.has_optional_quotes),
                "some cells are in quotes, and others have quotes in their text: pass --quoting csv to remove the former; \
                 {IF_UNQUOTED}"
            );
        }
        Ok(())
    }

    /// Decides whether the last row, which has a label such as "Total", is a row of totals.
    ///
    /// # Errors
    /// If it may be either that or a point.
    fn is_footer(&self, record: &Record) -> anyhow::Result<bool> {
        let Ok((_, vector)) = self.header.split(record) else { return Ok(true) };
        if self.sums.matches(&vector) {
            return Ok(true);
        }
        // A spreadsheet can total columns of numbers, but not the text of vectors.
        ensure!(
            !self.header.has_component_columns(),
            "this may be a row of totals: pass --skip-footer 1 to leave it out, or --skip-footer 0 if it is a point"
        );
        Ok(false)
    }
}

impl<R: BufRead> Iterator for Csv<R> {
    type Item = anyhow::Result<Point>;

    fn next(&mut self) -> Option<Self::Item> {
        let (record, may_be_footer) = match self.body.next()? {
            Ok(next) => next,
            Err(error) => return Some(Err(error)),
        };
        let is_footer = if may_be_footer { self.is_footer(&record) } else { Ok(false) };
        if let Ok(true) = is_footer {
            let location = record.location();
            print_line(&format!(
                "note: {location} is a row of totals, so it is left out: --skip-footer 0 keeps it"
            ));
            return None;
        }
        let parsed = is_footer.and_then(|_| self.parse(&record));
        self.row += 1;
        Some(BadRow { location: record.location(), text: record.text }.unless_ok(parsed))
    }
}
