//! Buffers the first lines of a CSV file, so that they can be read several times, also from a pipe.

use std::io::{self, BufRead, BufReader, Chain, Cursor, Read};

use super::records::read_line;
use crate::files::encoding::BYTE_ORDER_MARK;

/// As in DuckDB.
pub(super) const SAMPLE_LINES: usize = 20_480;
/// About 1,700 rows with 768 dimensions. The sample ends with the line that reaches this size.
const SAMPLE_BYTES: usize = 16 << 20;

/// The sample, and then the rest of the file.
pub(super) type Rejoined<R> = Chain<Chain<Cursor<Vec<u8>>, BufReader<Deferred>>, R>;

pub(super) struct Sample {
    pub(super) text: Vec<u8>,
    /// The number of its first line.
    pub(super) line: u64,
    error: Deferred,
}

/// Yields the error that ended the sample, if any. It is deferred, so that the rows before it are imported.
pub(super) struct Deferred(Option<io::Error>);

impl Read for Deferred {
    fn read(&mut self, _: &mut [u8]) -> io::Result<usize> {
        self.0.take().map_or(Ok(0), Err)
    }
}

impl Sample {
    pub(super) fn read(reader: &mut impl BufRead, skipped_lines: u64) -> Self {
        let mut sample = Self { text: Vec::new(), line: 1, error: Deferred(None) };
        sample.error = Deferred(sample.fill(reader, skipped_lines).err());
        if sample.text.starts_with(BYTE_ORDER_MARK) {
            sample.text.drain(..BYTE_ORDER_MARK.len());
        }
        sample
    }

    fn fill(&mut self, reader: &mut impl BufRead, skipped_lines: u64) -> io::Result<()> {
        while self.line <= skipped_lines && read_line(reader, &mut Vec::new())?.is_some() {
            self.line += 1;
        }
        let mut line = Vec::new();
        for _ in 0..SAMPLE_LINES {
            if self.text.len() >= SAMPLE_BYTES || read_line(reader, &mut line)?.is_none() {
                break;
            }
            self.text.append(&mut line);
        }
        Ok(())
    }

    /// Removes the lines before `line`.
    pub(super) fn skip_to(&mut self, line: u64) {
        let mut rest = &self.text[..];
        while self.line < line && read_line(&mut rest, &mut Vec::new()).is_ok() {
            self.line += 1;
        }
        let skipped = self.text.len() - rest.len();
        self.text.drain(..skipped);
    }

    pub(super) fn rejoin<R: BufRead>(&mut self, rest: R) -> Rejoined<R> {
        Cursor::new(self.text.clone()).chain(BufReader::new(Deferred(self.error.0.take()))).chain(rest)
    }
}
