//! Reads points from one JSON array, an element at a time. An element is a record, or a bare vector.

use std::io::{BufRead, Read};

use anyhow::{Context, anyhow, bail, ensure};
use serde::Deserialize;
use serde_json::value::RawValue;

use super::columns::Columns;
use super::json_lines::BYTE_ORDER_MARK;
use super::point::{Location, MAX_RECORD_BYTES, Point};
use super::record;
use crate::json;

const TRUNCATED: &str = "the file ends before the array does, so it is truncated: copy or create it again";

/// An iterator over the points of a JSON array.
pub(super) struct JsonArray<R> {
    reader: R,
    columns: Columns,
    row: u64,
}

impl<R: BufRead> JsonArray<R> {
    pub(super) fn new(mut reader: R, columns: Columns) -> anyhow::Result<Self> {
        if reader.fill_buf()?.starts_with(BYTE_ORDER_MARK) {
            reader.consume(BYTE_ORDER_MARK.len());
        }
        let mut array = Self { reader, columns, row: 0 };
        ensure!(array.accept(b'[')?, "the file is not a JSON array");
        Ok(array)
    }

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

    fn read_point(&mut self) -> anyhow::Result<Option<Point>> {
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
        let (element, location) = (self.read_element()?, Location::Row(self.row));
        let point = match json::entries(&element) {
            Some(fields) => record::to_point(&fields, &self.columns, (location, self.row))?,
            None => {
                let (id, vector) = (self.columns.id_of(self.row), record::parse_vector(element.get())?);
                Point { location, id, vector, metadata: None }
            }
        };
        self.row += 1;
        Ok(Some(point))
    }

    /// The parser reads no byte beyond an object or an array.
    fn read_element(&mut self) -> anyhow::Result<Box<RawValue>> {
        let mut limited = (&mut self.reader).take(MAX_RECORD_BYTES as u64);
        let element = Deserialize::deserialize(&mut serde_json::Deserializer::from_reader(&mut limited));
        element.map_err(|error: serde_json::Error| match error.is_eof() {
            true if limited.limit() == 0 => {
                anyhow!("the element is longer than {} MiB", MAX_RECORD_BYTES >> 20)
            }
            true => anyhow!(TRUNCATED),
            false if error.is_io() => error.into(),
            false => anyhow!("invalid JSON, such as NaN: {error} of this element"),
        })
    }
}

impl<R: BufRead> Iterator for JsonArray<R> {
    type Item = anyhow::Result<Point>;

    fn next(&mut self) -> Option<Self::Item> {
        self.read_point().with_context(|| Location::Row(self.row)).transpose()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn read(text: &str) -> Result<Vec<(String, Vec<f32>)>, String> {
        let points = JsonArray::new(text.as_bytes(), Columns::default()).unwrap();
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
