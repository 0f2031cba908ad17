//! Tells a bad sector from a disk that fails for a while. Both return `EIO`, but only the first is damage.

use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt;

use crate::files::is_eio;

const PAGE_BYTES: u64 = 4_096;

/// Fills `buffer` from `offset` of a file that has checksums. A page that fails twice, while the start or the
/// end of the file is readable, is returned as zeros, so that the checksums find the damage.
///
/// # Errors
/// If the file is too short, or the read fails in any other way.
pub fn read_around_bad_sectors(file: &File, buffer: &mut [u8], offset: u64) -> io::Result<()> {
    match file.read_exact_at(buffer, offset) {
        Err(error) if is_eio(&error) => {
            read_by_page(|part, at| file.read_exact_at(part, at), file.metadata()?.len(), buffer, offset)
        }
        read => read,
    }
}

fn read_by_page(
    read: impl Fn(&mut [u8], u64) -> io::Result<()>,
    file_bytes: u64,
    buffer: &mut [u8],
    offset: u64,
) -> io::Result<()> {
    let disk_works = || [0, file_bytes.saturating_sub(1)].into_iter().any(|at| read(&mut [0], at).is_ok());
    let mut done = 0;
    while done < buffer.len() {
        let at = offset + done as u64;
        let end = buffer.len().min(done + (PAGE_BYTES - at % PAGE_BYTES) as usize);
        match read(&mut buffer[done..end], at) {
            Err(error) if is_eio(&error) && disk_works() => buffer[done..end].fill(0),
            result => result?,
        }
        done = end;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use rustix::io::Errno;

    use super::*;

    #[test]
    fn bad_page_reads_as_zeros_unless_the_whole_file_fails() {
        let with_bad = |bad: std::ops::Range<u64>| {
            let read = |part: &mut [u8], at: u64| {
                part.fill(1);
                if bad.contains(&at) { Err(Errno::IO.into()) } else { Ok(()) }
            };
            let mut buffer = vec![9; 4_098];
            read_by_page(read, 9_000, &mut buffer, 4_095).ok().map(|()| buffer)
        };
        assert_eq!(with_bad(4_096..8_192), Some([&[1][..], &[0; 4_096], &[1]].concat()));
        assert_eq!(with_bad(0..9_000), None);
    }
}
