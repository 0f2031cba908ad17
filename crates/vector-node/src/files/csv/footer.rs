//! Finds the rows below a table that are not points: a spreadsheet's totals, psql's count, or those of `--skip-footer`.

use std::collections::VecDeque;
use std::io::BufRead;

use super::records::{Record, Records};

const LABELS: [&str; 9] =
    ["total", "totals", "grand total", "sum", "summe", "gesamt", "ergebnis", "totale", "totaal"];
/// The relative error of a row of totals. A spreadsheet saves numbers as it displays them, often with two decimals.
const TOLERANCE: f64 = 0.05;

/// An iterator over the records before the skipped ones. It also says whether each may be a footer.
pub(super) struct Body<R> {
    records: Records<R>,
    ahead: VecDeque<anyhow::Result<Record>>,
    skipped: Option<u8>,
}

impl<R: BufRead> Body<R> {
    /// `first` is a record that was already read.
    pub(super) fn new(first: Option<Record>, records: Records<R>, skipped: Option<u8>) -> Self {
        Self { records, ahead: first.into_iter().map(Ok).collect(), skipped }
    }
}

impl<R: BufRead> Iterator for Body<R> {
    type Item = anyhow::Result<(Record, bool)>;

    fn next(&mut self) -> Option<Self::Item> {
        let wanted = usize::from(self.skipped.unwrap_or(1)) + 1;
        let missing = wanted - self.ahead.len();
        self.ahead.extend(self.records.by_ref().take(missing));
        let is_in_footer = self.ahead.len() < wanted && self.ahead.back()?.is_ok();
        if is_in_footer && self.skipped.is_some() {
            return None;
        }
        Some(self.ahead.pop_front()?.map(|record| {
            let may_be_footer = is_in_footer && has_label(&record);
            (record, may_be_footer)
        }))
    }
}

fn has_label(record: &Record) -> bool {
    let cells = record.raw_cells();
    let first = cells.iter().map(|cell| cell.trim()).find(|cell| !cell.is_empty()).unwrap_or_default();
    let is_count = first.starts_with('(') && (first.ends_with(" rows)") || first == "(1 row)");
    is_count || LABELS.iter().any(|label| first.trim_end_matches(':').eq_ignore_ascii_case(label))
}

/// The sum of the vectors so far. It tells a row of totals from the embedding of the word "total".
#[derive(Default)]
pub(super) struct Sums(Vec<f64>);

impl Sums {
    pub(super) fn add(&mut self, vector: &[f32]) {
        self.0.resize(vector.len(), 0.0);
        self.0.iter_mut().zip(vector).for_each(|(sum, component)| *sum += f64::from(*component));
    }

    pub(super) fn matches(&self, vector: &[f32]) -> bool {
        let size: f64 = self.0.iter().map(|sum| sum.abs()).sum();
        let is_close = |step: f64| {
            let errors = self
                .0
                .iter()
                .zip(vector)
                .enumerate()
                .map(|(at, (sum, total))| (*sum + step * (at as f64) - f64::from(*total)).abs());
            errors.sum::<f64>() <= TOLERANCE * size
        };
        // The sum of a whole column includes a header such as 0, 1, 2.
        self.0.len() == vector.len() && (is_close(0.0) || is_close(1.0))
    }
}
