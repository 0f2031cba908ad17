//! Reads points from one JSON array, an element at a time. An element is a record, or a bare vector.

use std::io::BufRead;

use anyhow::{Context, bail, ensure};

use super::columns::Columns;
use super::encoding::BYTE_ORDER_MARK;
use super::json_records::{JsonRecords, Unparsed};
use super::point::{Location, MAX_RECORD_BYTES};

const TRUNCATED: &str = "the file ends before the array does, so it is truncated: copy or create it again";

/// Returns an iterator over the points of a JSON array.
pub(super) fn points<R: BufRead>(
    mut reader: R,
    columns: Columns,
) -> anyhow::Result<JsonRecords<Elements<R>>> {
    if reader.fill_buf()?.starts_with(BYTE_ORDER_MARK) {
        reader.consume(BYTE_ORDER_MARK.len());
    }
    let mut elements = Elements { reader, row: 0 };
    ensure!(elements.accept(b'[')?, "the file is not a JSON array");
    Ok(JsonRecords::new(elements, columns))
}

/// An iterator over the texts of an array's elements.
pub(super) struct Elements<R> {
    reader: R,
    row: u64,
}

impl<R: BufRead> Elements<R> {
    /// Returns the next byte that is not whitespace, without consuming it.
    fn peek(&mut self) -> anyhow::Result<Option<u8>> {
        loop {
            match self.reader.fill_buf()?.first() {
                Some(byte) if byte.is_ascii_whitespace() => self.reader.consume(1),
                next => return Ok(next.copied()),
            }
        }
    }

    /// Consumes `byte` if it comes next.
    fn accept(&mut self, byte: u8) -> anyhow::Result<bool> {
        let is_next = self.peek()?.context(TRUNCATED)? == byte;
        self.reader.consume(usize::from(is_next));
        Ok(is_next)
    }

    fn read_next(&mut self) -> anyhow::Result<Option<(Location, Vec<u8>)>> {
        if self.accept(b']')? {
            ensure!(
                self.peek()?.is_none(),
                "text follows the end of the array: import each array as a file of its own"
            );
            return Ok(None);
        }
        ensure!(self.row == 0 || self.accept(b',')?, "invalid JSON: a comma must precede this element");
        if !matches!(self.peek()?.context(TRUNCATED)?, b'{' | b'[') {
            bail!(
                "expected an object such as {{\"id\": \"a\", \"vector\": [0.1, 0.2]}}, or an array of numbers"
            );
        }
        let element = (Location::Row(self.row), self.read_element()?);
        self.row += 1;
        Ok(Some(element))
    }

    /// Reads up to the matching bracket. It doesn't parse, so an invalid value spoils only its own element.
    fn read_element(&mut self) -> anyhow::Result<Vec<u8>> {
        let (mut text, mut depth, mut is_in_string, mut is_escaped) = (Vec::new(), 0_usize, false, false);
        loop {
            let buffer = self.reader.fill_buf()?;
            ensure!(!buffer.is_empty(), TRUNCATED);
            let last = buffer.iter().position(|byte| {
                match byte {
                    _ if is_escaped => is_escaped = false,
                    b'\\' => is_escaped = true,
                    b'"' => is_in_string = !is_in_string,
                    b'[' | b'{' if !is_in_string => depth += 1,
                    b']' | b'}' if !is_in_string => depth -= 1,
                    _ => {}
                }
                depth == 0
            });
            let count = last.map_or(buffer.len(), |at| at + 1);
            text.extend_from_slice(&buffer[..count]);
            self.reader.consume(count);
            ensure!(
                text.len() <= MAX_RECORD_BYTES,
                "the element is longer than {} MiB",
                MAX_RECORD_BYTES >> 20
            );
            if last.is_some() {
                return Ok(text);
            }
        }
    }
}

impl<R: BufRead> Iterator for Elements<R> {
    type Item = Unparsed;

    fn next(&mut self) -> Option<Self::Item> {
        self.read_next().with_context(|| Location::Row(self.row)).transpose()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn read(text: &str) -> Result<Vec<(String, Vec<f32>)>, String> {
        let points = points(text.as_bytes(), Columns::default()).unwrap();
        let points = points.map(|point| point.map(|point| (point.id, point.vector)));
        points.collect::<anyhow::Result<_>>().map_err(|error| format!("{error:#}"))
    }

    #[test]
    fn records_and_bare_vectors_are_read() {
        let expected = [("0".to_owned(), vec![1.0, 2.0]), ("1".to_owned(), vec![3.0, 4.0])];
        let records = "\u{feff} [\r\n {\"id\": 0,\r\n \"vector\": [1,\r\n 2]} ,{\"id\":\"1\",\"vector\":[3,4],\"a\":\"]\"}]\n";
        assert_eq!(read(records).unwrap(), expected);
        assert_eq!(read("[[1,2],[3,4]]").unwrap(), expected);
        assert_eq!(read("[ ]").unwrap(), []);
    }

    #[test]
    fn error_names_the_row_and_the_cause() {
        for (rest, cause) in [
            ("", "truncated"),
            (",[1", "truncated"),
            (",]", "expected an object"),
            (",7]", "expected an object"),
            ("[2]]", "a comma"),
            (",[NaN]]", "such as NaN"),
            ("][[2]]", "text follows"),
        ] {
            let error = read(&format!("[[1]{rest}")).unwrap_err();
            assert!(error.starts_with("row 1: ") && error.contains(cause), "{rest}: {error}");
        }
    }
}
