//! Reads what is readable of a file, if only some of its pages fail.
//!
//! A bad sector and a passing fault of the device both return `EIO`, and nothing tells them apart at the time. So the zeros that
//! stand in for such a page are no evidence of damage: a later read may succeed.

use std::io;

use super::backend::Handle;
use super::is_eio;

const PAGE_BYTES: u64 = 4_096;
/// The kernel keeps a unit of its cache, of up to this size, unless an eviction covers all of it.
const CACHE_UNIT_BYTES: u64 = 2 << 20;

/// Whether a read has returned the file's bytes.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
#[must_use]
pub enum Sectors {
    /// All pages were read.
    Readable,
    /// Some pages failed, and were replaced by zeros.
    Unreadable,
}

/// Fills `buffer` from `offset` of a file that has checksums. A page that fails twice, while the start or the
/// end of the file is readable, is returned as zeros, so that the checksums find the damage.
///
/// # Errors
/// If the file is too short, or the read fails in any other way.
pub fn read_around_bad_sectors(file: &std::fs::File, buffer: &mut [u8], offset: u64) -> io::Result<()> {
    read(file, buffer, offset).map(drop)
}

pub(super) fn read(file: &dyn Handle, buffer: &mut [u8], offset: u64) -> io::Result<Sectors> {
    let error = match file.read_at(buffer, offset) {
        Err(error) if is_eio(&error) => error,
        read => return read.map(|()| Sectors::Readable),
    };
    let (mut done, mut sectors) = (0, Sectors::Readable);
    while done < buffer.len() {
        let at = offset + done as u64;
        let end = buffer.len().min(done + (PAGE_BYTES - at % PAGE_BYTES) as usize);
        match file.read_at(&mut buffer[done..end], at) {
            Err(again) if !is_eio(&again) => return Err(again),
            Err(_) if sectors == Sectors::Readable && !does_disk_work(file)? => return Err(error),
            Err(_) => {
                buffer[done..end].fill(0);
                sectors = Sectors::Unreadable;
            }
            Ok(()) => {}
        }
        done = end;
    }
    Ok(sectors)
}

/// Whether the device returns the file's first or last byte. Each append leaves exactly those two pages in the cache.
fn does_disk_work(file: &dyn Handle) -> io::Result<bool> {
    let is_readable = |at: u64| {
        file.evict(at - at % CACHE_UNIT_BYTES, CACHE_UNIT_BYTES);
        file.read_at(&mut [0], at).is_ok()
    };
    Ok([0, file.metadata()?.bytes.saturating_sub(1)].into_iter().any(is_readable))
}

#[cfg(test)]
mod tests {
    use std::ops::Range;

    use super::*;
    use crate::disk::sim::{Fault, SimDisk};
    use crate::disk::{File, Mode};

    #[test]
    fn bad_page_reads_as_zeros_unless_the_whole_file_fails() {
        let disk = SimDisk::new();
        let file = File::open(&disk.path("file"), Mode::Create).unwrap();
        file.write_at(&[1; 9_000], 0).unwrap();
        let with_bad = |bad: Range<u64>| {
            disk.inject(Fault::unreadable("file", bad));
            let mut buffer = vec![9; 4_098];
            file.read_around_bad_sectors(&mut buffer, 4_095).ok().map(|sectors| (sectors, buffer))
        };
        assert_eq!(with_bad(0..0), Some((Sectors::Readable, vec![1; 4_098])));
        assert_eq!(
            with_bad(4_096..8_192),
            Some((Sectors::Unreadable, [&[1][..], &[0; 4_096], &[1]].concat()))
        );
        assert_eq!(with_bad(0..9_000), None);
    }
}
