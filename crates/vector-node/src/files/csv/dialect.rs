//! Infers from a sample where a CSV file's table starts, and its delimiter. The quoting is never inferred.

use super::header::{has_vector_column, is_component, is_vector};
use super::records::{Dialect, Record, Records};
use super::sample::Sample;
use crate::files::columns::Columns;
use crate::files::progress::print_line;
use crate::files::quoting::Quoting;

/// In order of preference, if a line has equally many of several.
const DELIMITERS: [u8; 4] = *b"\t;,|";
const MAX_TITLE_ROWS: usize = 32;

/// Infers what the options don't say, and prints the result. Removes the lines above the table from the sample.
pub(super) fn infer(sample: &mut Sample, columns: &Columns) -> Dialect {
    let (options, mut delimiter) = (&columns.csv, columns.csv.delimiter);
    // Excel's way to name the delimiter.
    if let [b's', b'e', b'p', b'=', named @ 0..=127] = *first_line(&sample.text)
        && let Some(record) = first_record(&mut &sample.text[..], named, sample.line)
    {
        delimiter = delimiter.or(Some(named));
        sample.skip_to(record.lines.end);
    }
    if options.skip_rows.is_none()
        && options.column_names.is_empty()
        && let Some(line) = header_below_title(sample, delimiter, columns)
    {
        print_line(&format!(
            "note: the header is on line {line}, and the text above it is left out: --skip-rows overrides this"
        ));
        sample.skip_to(line);
    }
    let gives_named_columns = |delimiter: &u8| {
        let first = first_record(&mut &sample.text[..], *delimiter, 1);
        options.column_names != ["*"]
            && first.is_some_and(|first| first.raw_cells().len() == options.column_names.len())
    };
    let delimiter = delimiter
        .or_else(|| DELIMITERS.into_iter().find(gives_named_columns))
        .unwrap_or_else(|| delimiter_of(first_line(&sample.text)));
    let quoting = options.quoting.unwrap_or(Quoting::Csv);
    let name = format!("{quoting:?}").to_ascii_lowercase();
    print_line(&format!("dialect: --delimiter {:?} --quoting {name}", char::from(delimiter)));
    Dialect { delimiter, quoting }
}

fn first_line(text: &[u8]) -> &[u8] {
    text.split(|byte| b"\r\n".contains(byte)).find(|line| !line.trim_ascii().is_empty()).unwrap_or_default()
}

fn first_record(text: &mut &[u8], delimiter: u8, line: u64) -> Option<Record> {
    Records::new(text, Dialect { delimiter, quoting: Quoting::Csv }, line).next()?.ok()
}

/// Returns the delimiter that is most frequent outside quotes. `numpy.savetxt` uses spaces.
fn delimiter_of(line: &[u8]) -> u8 {
    let unquoted: Vec<u8> = line.split(|byte| *byte == b'"').step_by(2).flatten().copied().collect();
    let count = |delimiter: &u8| unquoted.iter().filter(|byte| *byte == delimiter).count();
    let is_number = |word: &str| word.parse::<f32>().is_ok();
    match DELIMITERS.into_iter().rev().max_by_key(count).filter(|best| count(best) > 0) {
        // Without a header, decimal commas outnumber the delimiters.
        Some(b',') if count(&b',') <= count(&b';') + 1 && count(&b';') > 0 => b';',
        // So do the commas of a vector.
        Some(b',') if count(&b'\t') > 0 && String::from_utf8_lossy(line).split('\t').any(is_vector) => b'\t',
        Some(best) => best,
        None if String::from_utf8_lossy(line).split_ascii_whitespace().all(is_number) => b' ',
        None => b',',
    }
}

/// Returns the line of a header that has a title above it. A row that may be a point is never taken for a title.
fn header_below_title(sample: &Sample, delimiter: Option<u8>, columns: &Columns) -> Option<u64> {
    let (mut rest, mut line, mut title_width) = (&sample.text[..], sample.line, 0);
    for _ in 0..=MAX_TITLE_ROWS {
        let delimiter = delimiter.unwrap_or_else(|| delimiter_of(first_line(rest)));
        let record = first_record(&mut rest, delimiter, line)?;
        let cells = record.raw_cells();
        let filled: Vec<&str> =
            cells.iter().map(|cell| cell.trim()).filter(|cell| !cell.is_empty()).collect();
        if filled.iter().any(|cell| is_vector(cell)) {
            return None;
        }
        // A single cell, such as `Embeddings` or `2024`, may be a title.
        if filled.len() > 1 && has_vector_column(&filled, columns) {
            let has_known_names =
                columns.find_vector(&filled).is_ok() && matches!(columns.find_id(&filled), Ok(Some(_)));
            return (title_width > 0 && (title_width < filled.len() || has_known_names))
                .then_some(record.lines.start);
        }
        if filled.iter().filter(|cell| is_component(cell)).count() > 1 {
            return None;
        }
        (line, title_width) = (record.lines.end, title_width.max(filled.len()));
    }
    None
}
