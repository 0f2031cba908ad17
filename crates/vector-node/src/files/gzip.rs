//! Decompresses gzip, and returns only data whose checksum is verified.
//!
//! A gzip file is a series of *members*, each with its checksum at its end (RFC 1952, section 2.2). A
//! streaming decoder thus returns damaged data long before it fails. So a regular file is read twice, and
//! each member from a pipe is buffered.

use std::io::{self, BufRead, Read, Seek, SeekFrom, Write};

use flate2::bufread::{GzDecoder, MultiGzDecoder};
use tempfile::SpooledTempFile;

pub(super) const SIGNATURE: &[u8] = b"\x1f\x8b\x08";
/// A larger member from a pipe goes to a temporary file. An export's members, one per page, are smaller.
const MAX_MEMBER_IN_MEMORY_BYTES: usize = 32 << 20;
const BUFFER_BYTES: usize = 64 << 10;

/// Verifies all of `file` from its current position, and then returns a decoder for it.
pub(super) fn read_file(mut file: impl BufRead + Seek) -> io::Result<impl Read> {
    let start = file.stream_position()?;
    let mut end = start;
    while decode_member(&mut file, |_| Ok(()))? {
        end = file.stream_position()?;
    }
    file.seek(SeekFrom::Start(start))?;
    Ok(MultiGzDecoder::new(file.take(end - start)))
}

/// A decoder for input that can be read only once.
pub(super) struct Piped<R> {
    input: R,
    verified: SpooledTempFile,
}

impl<R> Piped<R> {
    pub(super) fn new(input: R) -> Self {
        Self { input, verified: SpooledTempFile::new(0) }
    }
}

impl<R: BufRead> Read for Piped<R> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        loop {
            let count = self.verified.read(buffer)?;
            if count > 0 || buffer.is_empty() {
                return Ok(count);
            }
            // Frees the previous member before the next one takes space.
            self.verified = SpooledTempFile::new(0);
            let mut member = SpooledTempFile::new(MAX_MEMBER_IN_MEMORY_BYTES);
            if !decode_member(&mut self.input, |data| member.write_all(data).map_err(cannot_buffer))? {
                return Ok(0);
            }
            member.rewind()?;
            self.verified = member;
        }
    }
}

/// Passes the next member's data to `write`, and then verifies it. Returns false at the end of the input.
fn decode_member(
    input: &mut impl BufRead,
    mut write: impl FnMut(&[u8]) -> io::Result<()>,
) -> io::Result<bool> {
    if matches!(input.fill_buf()?, [] | [0, ..]) {
        // Tapes and block devices pad a file with zeros. Zeros before more data have overwritten a member.
        return match input.bytes().find(|byte| !matches!(byte, Ok(0))).transpose()? {
            None => Ok(false),
            Some(_) => Err(damaged(io::Error::other("zeros in place of a header"))),
        };
    }
    let (mut decoder, mut buffer) = (GzDecoder::new(input), vec![0; BUFFER_BYTES]);
    loop {
        match decoder.read(&mut buffer).map_err(damaged)? {
            0 => return Ok(true),
            count => write(&buffer[..count])?,
        }
    }
}

fn damaged(error: io::Error) -> io::Error {
    match error.raw_os_error() {
        Some(_) => error,
        None => {
            io::Error::other(format!("the gzip data is truncated or damaged ({error}): copy the file again"))
        }
    }
}

fn cannot_buffer(error: io::Error) -> io::Error {
    io::Error::other(format!(
        "cannot buffer piped gzip data in {} ({error}): set TMPDIR, or import a regular file",
        std::env::temp_dir().display()
    ))
}

#[cfg(test)]
pub(super) mod tests {
    use std::io::Cursor;

    use flate2::Compression;
    use flate2::write::GzEncoder;

    use super::*;

    pub(in crate::files) fn gzip(bytes: &[u8]) -> Vec<u8> {
        let mut encoder = GzEncoder::new(Vec::new(), Compression::fast());
        encoder.write_all(bytes).unwrap();
        encoder.finish().unwrap()
    }

    #[test]
    fn flipped_bit_never_yields_wrong_data() {
        let intact = [gzip(b"first "), gzip(b"second")].concat();
        for bit in 0..intact.len() * 8 {
            let (mut file, mut piped) = (intact.clone(), Vec::new());
            file[bit / 8] ^= 1 << (bit % 8);
            let is_complete = Piped::new(&file[..]).read_to_end(&mut piped).is_ok();
            assert!(b"first second".starts_with(&piped), "bit {bit}");
            assert_eq!(is_complete, piped == b"first second", "bit {bit}");
            let read = read_file(Cursor::new(file)).ok().map(|data| io::read_to_string(data).unwrap());
            assert_eq!(read.as_deref(), is_complete.then_some("first second"), "bit {bit}");
        }
    }

    #[test]
    fn only_zeros_may_follow_the_last_member() {
        let zeros_then_member = [vec![0; 512], gzip(b"c")].concat();
        for (tail, expected) in
            [(&[0][..], Some("ab")), (&[0; 512], Some("ab")), (b"x", None), (&zeros_then_member, None)]
        {
            let file = [gzip(b"a"), gzip(b""), gzip(b"b"), tail.to_vec()].concat();
            assert_eq!(io::read_to_string(Piped::new(&file[..])).ok().as_deref(), expected);
            assert_eq!(read_file(Cursor::new(file)).and_then(io::read_to_string).ok().as_deref(), expected);
        }
    }
}
