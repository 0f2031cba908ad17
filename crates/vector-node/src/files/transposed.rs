//! Reads a matrix in Fortran order row by row. Such a file has one column after another, so it is copied to a temporary file first.

use std::fs::File;
use std::io::{self, BufRead, BufReader, Cursor, Read, Write};
use std::os::unix::fs::FileExt;

use anyhow::{Context, ensure};

/// The size of the rows that are gathered at a time. With 1,024 dimensions, each read has 8 KiB.
const BLOCK_BYTES: usize = if cfg!(test) { 64 } else { 8 << 20 };

/// The bytes of a matrix in row-major order.
pub(super) struct Transposed {
    file: File,
    rows: u64,
    columns: usize,
    /// The bytes of an element.
    width: usize,
    /// The first row that is not in `block` yet.
    next_row: u64,
    block: Cursor<Vec<u8>>,
}

impl Transposed {
    pub(super) fn new(data: impl Read, rows: u64, columns: u64, width: usize) -> anyhow::Result<Self> {
        let expected = rows.saturating_mul(columns * width as u64);
        let (file, bytes) = spool(data.take(expected.saturating_add(1)))?;
        ensure!(bytes >= expected, "the file ends too early, so it is truncated: copy or create it again");
        ensure!(bytes == expected, "data follows the array: save each array to its own file");
        Ok(Self { file, rows, columns: columns.try_into()?, width, next_row: 0, block: Cursor::default() })
    }

    fn read_block(&mut self) -> io::Result<Vec<u8>> {
        let (width, row_bytes) = (self.width, self.columns * self.width);
        let count = (self.rows - self.next_row).min((BLOCK_BYTES / row_bytes).max(1) as u64) as usize;
        let (mut block, mut part) = (vec![0; count * row_bytes], vec![0; count * width]);
        for column in 0..self.columns {
            self.file.read_exact_at(&mut part, (column as u64 * self.rows + self.next_row) * width as u64)?;
            for (row, element) in block.chunks_exact_mut(row_bytes).zip(part.chunks_exact(width)) {
                row[column * width..][..width].copy_from_slice(element);
            }
        }
        self.next_row += count as u64;
        Ok(block)
    }
}

impl BufRead for Transposed {
    fn fill_buf(&mut self) -> io::Result<&[u8]> {
        if self.block.fill_buf()?.is_empty() {
            self.block = Cursor::new(self.read_block()?);
        }
        self.block.fill_buf()
    }

    fn consume(&mut self, count: usize) {
        self.block.consume(count);
    }
}

impl Read for Transposed {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        self.fill_buf()?;
        self.block.read(buffer)
    }
}

/// Copies `data` to a temporary file, and returns that with its size. Its position is at the end.
pub(super) fn spool(data: impl Read) -> anyhow::Result<(File, u64)> {
    let failed =
        || format!("cannot copy the data to a temporary file in {} (TMPDIR)", std::env::temp_dir().display());
    let mut file = tempfile::tempfile().with_context(failed)?;
    let (mut data, mut bytes) = (BufReader::with_capacity(256 << 10, data), 0);
    // `io::copy` doesn't say which side failed.
    loop {
        let block = data.fill_buf().context("the file is damaged or unreadable")?;
        let count = block.len();
        if count == 0 {
            return Ok((file, bytes));
        }
        file.write_all(block).with_context(failed)?;
        data.consume(count);
        bytes += count as u64;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rows_span_several_blocks() {
        let by_column: Vec<u8> =
            (0..3).flat_map(|column| (0..25).flat_map(move |row| [row, column])).collect();
        let by_row: Vec<u8> = (0..25).flat_map(|row| (0..3).flat_map(move |column| [row, column])).collect();
        let mut read = Vec::new();
        Transposed::new(&by_column[..], 25, 3, 2).unwrap().read_to_end(&mut read).unwrap();
        assert_eq!(read, by_row);
        assert!(
            Transposed::new(&by_column[1..], 25, 3, 2).is_err()
                && Transposed::new(&by_column[..], 24, 3, 2).is_err()
        );
    }
}
