//! Reads points from JSON Lines: one record per line.

use std::io::{BufRead, Read};

use anyhow::{Context, anyhow, bail};

use super::columns::Columns;
use super::encoding::BYTE_ORDER_MARK;
use super::json_records::{JsonRecords, Unparsed};
use super::point::{Location, MAX_RECORD_BYTES, excerpt};
use super::quoting::unescape;

pub(super) const TRUNCATED: &str =
    "the file ends in the middle of this line, so it is truncated: copy or create it again";
pub(super) const IF_ESCAPED: &str =
    "all backslashes are doubled: if psql's \\copy wrote this file, pass --quoting postgres";

/// Returns an iterator over the points of JSON Lines.
pub(super) fn points<R: BufRead>(reader: R, columns: Columns) -> JsonRecords<Lines<R>> {
    JsonRecords::new(Lines { reader, number: 0 }, columns)
}

/// An iterator over the lines that have any text.
pub(super) struct Lines<R> {
    reader: R,
    number: u64,
}

impl<R: BufRead> Lines<R> {
    fn read_line(&mut self) -> anyhow::Result<Option<(Location, Vec<u8>)>> {
        loop {
            self.number += 1;
            let mut line = Vec::new();
            let length = (&mut self.reader).take(MAX_RECORD_BYTES as u64 + 1).read_until(b'\n', &mut line)?;
            if length == 0 {
                return Ok(None);
            }
            if line.starts_with(BYTE_ORDER_MARK) {
                line.drain(..BYTE_ORDER_MARK.len());
            }
            if length > MAX_RECORD_BYTES {
                // The cause is often a JSON array on one line.
                check_start(&line)?;
                bail!(
                    "the line is longer than {} MiB: put each point on its own line, or shorten its metadata",
                    MAX_RECORD_BYTES >> 20
                );
            }
            if !line.trim_ascii().is_empty() {
                return Ok(Some((Location::Line(self.number), line)));
            }
        }
    }
}

impl<R: BufRead> Iterator for Lines<R> {
    type Item = Unparsed;

    fn next(&mut self) -> Option<Self::Item> {
        self.read_line().with_context(|| Location::Line(self.number)).transpose()
    }
}

pub(super) fn check_start(line: &[u8]) -> anyhow::Result<()> {
    let line = line.trim_ascii();
    match line {
        [] | [b'{', ..] => Ok(()),
        [b'[', ..] => bail!(
            "expected one JSON object per line, but found a JSON array: import each array as a file of its own"
        ),
        _ => bail!(
            "expected a JSON object such as {{\"id\": \"a\", \"vector\": [0.1, 0.2]}}, but found `{}`: \
             if the file is CSV, pass `--format csv`",
            excerpt(&String::from_utf8_lossy(line))
        ),
    }
}

/// Returns whether the lines look like the output of psql's `\copy`: they have backslashes, all of those are doubled, and single
/// ones give valid JSON. An ordinary file can look the same, for example with the path `C:\temp`.
pub(super) fn seem_escaped<'a>(lines: impl Iterator<Item = &'a str>) -> bool {
    let is_json = |text: String| serde_json::from_str::<serde::de::IgnoredAny>(&text).is_ok();
    let mut with_backslash = lines.filter(|line| line.contains('\\')).peekable();
    with_backslash.peek().is_some() && with_backslash.all(|line| unescape(line).is_some_and(is_json))
}

/// Adds the likely cause and a remedy to the parser's error.
pub(super) fn explain(error: &serde_json::Error, line: &str) -> anyhow::Error {
    let message = error.to_string();
    // The parser sees a single line, so its line number is always 1.
    let column = error.column();
    let position = format!(" at line {} column {column}", error.line());
    let message = message.strip_suffix(&position).unwrap_or(&message);
    let rest = line.get(column.saturating_sub(1)..).unwrap_or_default();
    if seem_escaped(std::iter::once(line)) {
        anyhow!("invalid JSON at column {column}, and {IF_ESCAPED}")
    } else if error.is_eof() && !line.ends_with('\n') {
        anyhow!(TRUNCATED)
    } else if error.is_eof() {
        anyhow!(
            "the object does not end on this line: if the file is pretty-printed, convert it with `jq -c . FILE`"
        )
    } else if let Some(word) = ["NaN", "Infinity"].into_iter().find(|word| rest.starts_with(word)) {
        anyhow!("JSON does not allow the {word} at column {column}: correct or remove this point")
    } else if error.is_syntax() && has_text_after_value(line) {
        anyhow!(
            "text follows the object at column {column}: end each object with LF or CRLF, without a comma"
        )
    } else {
        anyhow!("invalid JSON at column {column}: {message}")
    }
}

/// Returns whether the line starts with a whole JSON value, and has more text after it.
fn has_text_after_value(line: &str) -> bool {
    let mut values = serde_json::Deserializer::from_str(line).into_iter::<serde::de::IgnoredAny>();
    values.next().is_some_and(|first| first.is_ok()) && values.next().is_some()
}

#[cfg(test)]
mod tests {
    use std::io::{BufReader, repeat};

    use super::*;
    use crate::files::point::Point;

    fn read(reader: impl BufRead) -> Result<Vec<Point>, String> {
        points(reader, Columns::default())
            .collect::<anyhow::Result<_>>()
            .map_err(|error| format!("{error:#}"))
    }

    #[test]
    fn byte_order_marks_crlf_blank_lines_and_missing_final_newline_are_accepted() {
        let text = "\u{feff}{\"id\":\"a\",\"vector\":[1]}\r\n\r\n \t\n\u{feff} {\"vector\": [ 2 ], \"id\": \"\\u00fc\"}";
        let points = read(text.as_bytes()).unwrap();
        let found: Vec<_> = points.iter().map(|p| (p.location, p.id.as_str(), p.vector[0])).collect();
        assert_eq!(found, [(Location::Line(1), "a", 1.0), (Location::Line(4), "ü", 2.0)]);
    }

    #[test]
    fn integer_ids_metadata_and_floats_are_exact() {
        let metadata = r#"{"z":1.50,"a":170141183460469231731687303715884118073}"#;
        let text = format!(
            r#"{{"id":18446744073709551617,"vector":[7.038531e-26,-0.0,1e-45,3.4028235e38],"metadata":{metadata}}}"#
        );
        let point = read(text.as_bytes()).unwrap().remove(0);
        assert_eq!(point.id, "18446744073709551617");
        let bits: Vec<u32> = point.vector.into_iter().map(f32::to_bits).collect();
        assert_eq!(bits, [0x15ae_43fd, 0x8000_0000, 1, f32::MAX.to_bits()]);
        assert_eq!(point.metadata.unwrap().get(), metadata);
    }

    #[test]
    fn vector_may_be_base64_or_an_array_in_a_string() {
        for vector in [r#""AACAPwAAAMA=""#, r#""[1, -2]""#] {
            let text = format!(r#"{{"id":"a","vector":{vector},"metadata":null}}"#);
            let point = read(text.as_bytes()).unwrap().remove(0);
            assert_eq!(point.vector, [1.0, -2.0]);
            assert!(point.metadata.is_none());
        }
    }

    #[test]
    fn other_fields_become_metadata_and_options_name_the_columns() {
        let line = r#"{"key":7,"id":"x","z":1.50,"emb":[2],"metadata":{"a":[1]},"none":null}"#;
        let (id_column, vector_column) = (Some("key".to_owned()), Some("emb".to_owned()));
        let columns = Columns { id_column, vector_column, ..Columns::default() };
        let point = points(line.as_bytes(), columns).next().unwrap().unwrap();
        assert_eq!((point.id.as_str(), point.vector[0]), ("7", 2.0));
        assert_eq!(point.metadata.unwrap().get(), r#"{"a":[1],"id":"x","z":1.50,"none":null}"#);

        let columns = Columns { id_prefix: Some("doc-".to_owned()), ..Columns::default() };
        let points = points(&b"{\"embedding\":[1]}\n\n{\"embedding\":[2]}"[..], columns);
        assert_eq!(points.map(|point| point.unwrap().id).collect::<Vec<_>>(), ["doc-0", "doc-1"]);
    }

    #[test]
    fn error_names_the_line_and_the_cause() {
        let cases: &[(&[u8], &str)] = &[
            (br#"[{"id":"a","vector":[1]}]"#, "found a JSON array"),
            (b"id,x,y\n", "but found `id,x,y`"),
            (
                br#"{"id":"a","vector":[1],"n":1,"metadata":{"n":2}}"#,
                "`n` is both a field and a key of `metadata`",
            ),
            (br#"{"id":"a","vec":[1]}"#, "no `vector` among `id`, `vec`: name it with --vector-column"),
            (br#"{"vector":[1]}"#, "no `id` among `vector`"),
            (br#"{"id":"a","id":"b","vector":[1]}"#, "the field `id` twice"),
            (br#"{"id":{"0":"a"},"vector":{"0":[1]}}"#, "orient='records'"),
            (br#"{"0":{"id":"a"},"1":{"id":"b"}}"#, "orient='records'"),
            (br#"{"columns":["id","vector"],"data":[["a",[1]]]}"#, "orient='records'"),
            (br#"{"points":[ {"id":"a","vector":[1]}]}"#, "if the records are in `points`"),
            (br#"{"ids":["a"],"embeddings":[[1]]}"#, "a list for each column"),
            (br#"{"id":1.0,"vector":[1]}"#, "string or an integer, but is 1.0"),
            (br#"{"id":"a","vector":[1,NaN]}"#, "the NaN at column 23"),
            (br#"{"id":"a","vector":[-Infinity]}"#, "the Infinity at column"),
            (br#"{"id":"a","vector":"[1,NaN]"}"#, "vector[1] is NaN"),
            (br#"{"id":"a","vector":[1,1e39]}"#, "vector[1] is infinite, or beyond the range"),
            (br#"{"id":"a","vector":[1,null]}"#, "vector[1] must be a number, but is null"),
            (br#"{"id":"a","vector":[[1,2]]}"#, "vector[0] must be a number"),
            (br#"{"id":"a","vector":[]}"#, "`vector` is empty"),
            (br#"{"id":"a","vector":"AAA="}"#, "base64 of 32-bit floats"),
            (br#"{"id":"a","vector":null}"#, "but is null"),
            (br#"{"id":"a","vector":[1,2"#, "truncated"),
            (b"{\"id\":\"\xc3", "truncated"),
            (b"{\r\n\"id\": \"a\"", "pretty-printed"),
            (b"{\"id\":\"J\xfcrgen\"}", "byte 9 is not UTF-8"),
            (b"{\"id\":1,\"vector\":[1]}\r{\"id\":2,\"vector\":[1]}", "LF or CRLF"),
            (b"{'id': 'a'}", "invalid JSON at column 2"),
        ];
        for (line, cause) in cases {
            let error = read(b"{\"id\":0,\"vector\":[1]}\n\n".chain(*line)).unwrap_err();
            assert!(error.starts_with("line 3: ") && error.contains(cause), "{cause}: {error}");
        }
    }

    #[test]
    fn field_of_timestamps_is_converted_but_text_and_nested_values_are_not() {
        let lines = r#"{"id":1,"vector":[1],"at":"2024-05-01 12:00","note":"2024-05-01 12:00","metadata":{"t":"2024-05-01 12:00"}}
            {"id":2,"vector":[1],"at":NaN,"note":"\"NaN","metadata":"{\"k\":1}"}"#;
        let points = read(lines.as_bytes()).unwrap();
        let stored: Vec<&str> = points.iter().map(|point| point.metadata.as_ref().unwrap().get()).collect();
        let first =
            r#"{"t":"2024-05-01 12:00","at":"2024-05-01T12:00:00.000000Z","note":"2024-05-01 12:00"}"#;
        assert_eq!(stored, [first, r#"{"k":1,"at":null,"note":"\"NaN"}"#]);
    }

    #[test]
    fn output_of_psql_copy_is_read_with_the_option_that_the_error_names() {
        let line = r#"{"id":"a","vector":[1],"text":"say \\"hi\\"\\nC:\\\\x"}"#;
        assert!(read(line.as_bytes()).unwrap_err().contains("pass --quoting postgres"));
        let mut columns = Columns::default();
        columns.csv.quoting = Some(crate::files::quoting::Quoting::Postgres);
        let point = points(line.as_bytes(), columns).next().unwrap().unwrap();
        assert_eq!(point.metadata.unwrap().get(), r#"{"text":"say \"hi\"\nC:\\x"}"#);
    }

    #[test]
    fn one_ordinary_escape_shows_that_a_file_is_not_from_psql_copy() {
        let doubled = r#"{"text":"a\\nb"}"#;
        assert!(seem_escaped(["{}", doubled].into_iter()));
        assert!(!seem_escaped(["{}"].into_iter()));
        for ordinary in [r#"{"text":"a\nb"}"#, r#"{"text":"\u00fc"}"#, r#"{"path":"C:\\Users"}"#] {
            assert!(!seem_escaped([doubled, ordinary].into_iter()), "{ordinary}");
        }
    }

    #[test]
    fn endless_line_is_rejected() {
        let error = read(BufReader::new(b"{".chain(repeat(b'x')))).unwrap_err();
        assert!(error.starts_with("line 1: the line is longer than 32 MiB"), "{error}");
    }
}
