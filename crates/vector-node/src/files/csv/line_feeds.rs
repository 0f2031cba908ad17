//! Converts each line end to a line feed, so that a file gives the same text and line numbers wherever it was saved.

use std::io::{self, Read};

pub(super) struct LineFeeds<R> {
    input: R,
    is_after_return: bool,
}

impl<R> LineFeeds<R> {
    pub(super) fn new(input: R) -> Self {
        Self { input, is_after_return: false }
    }
}

impl<R: Read> Read for LineFeeds<R> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        loop {
            let (count, mut kept) = (self.input.read(buffer)?, 0);
            for at in 0..count {
                let byte = buffer[at];
                if !(std::mem::replace(&mut self.is_after_return, byte == b'\r') && byte == b'\n') {
                    buffer[kept] = if byte == b'\r' { b'\n' } else { byte };
                    kept += 1;
                }
            }
            // Returning 0 would mean the end.
            if kept > 0 || count == 0 {
                return Ok(kept);
            }
        }
    }
}
