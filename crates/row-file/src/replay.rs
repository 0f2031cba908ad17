//! Reads a row file from record to record, to build its index or to verify it.

use std::fs::File;
use std::io;
use std::sync::Arc;

use ruvector_cluster_data_node::replica::Key;

use super::index::{Index, Location};
use super::record::{FIXED_BYTES, HEADER_BYTES, Head, Header, Kind, Salt};
use super::window::Window;
use super::{Committed, PART_BYTES};

/// The search for a record ignores longer heads, so that arbitrary bytes don't cost megabytes of checksums.
const MAX_SEARCHED_HEAD_BYTES: usize = 4_096;
const BAD_HEADER: &str = "the file's header is damaged";

/// A record with an intact head.
struct Found {
    kind: Kind,
    key: Key,
    at: Location,
    is_intact: bool,
    end: u64,
}

fn record_at(window: &mut Window<'_>, salt: Salt, offset: u64) -> io::Result<Option<Found>> {
    let Some(head_bytes) = Head::claimed_bytes(window.read(offset, FIXED_BYTES)?) else { return Ok(None) };
    let Some(head) = Head::decode(window.read(offset, head_bytes)?, salt, offset) else { return Ok(None) };
    let (kind, key, at) = (head.kind, Key::from(head.key), Location::of(&head, offset));
    let (head, record_bytes) = (head.with_key(&key), at.record_bytes(&key));
    let is_intact = head.value(window.read(offset, record_bytes)?).is_some();
    Ok(Some(Found { kind, key, at, is_intact, end: offset + record_bytes as u64 }))
}

/// Returns the offset of the first intact record after `damaged`, or `end` if none starts before that.
fn resynchronize(window: &mut Window<'_>, salt: Salt, damaged: u64, end: u64) -> io::Result<u64> {
    for offset in damaged + 1..end.min(window.file_bytes) {
        let head_bytes = Head::claimed_bytes(window.read(offset, FIXED_BYTES)?);
        if head_bytes.is_some_and(|bytes| bytes <= MAX_SEARCHED_HEAD_BYTES)
            && record_at(window, salt, offset)?.is_some_and(|found| found.is_intact)
        {
            return Ok(offset);
        }
    }
    Ok(end)
}

fn describe(offset: u64, file_bytes: u64, end: u64) -> String {
    if file_bytes < end {
        format!("the file is truncated: it has {file_bytes} of {end} bytes")
    } else {
        format!("the record at byte {offset} has a wrong checksum")
    }
}

/// Indexes the intact records of a synced file, and removes a torn write. Also returns the first damage.
/// `salt` applies if the file has no valid header.
pub(super) fn recover(file: File, salt: Salt) -> io::Result<(Committed, Index, Option<String>)> {
    let (file, mut index) = (Arc::new(file), Index::default());
    let mut window = Window::new(&file)?;
    let file_bytes = window.file_bytes;
    if file_bytes == 0 {
        return Ok((Committed { file: file.clone(), salt, end: 0 }, index, None));
    }
    let header = Header::decode(window.read(0, HEADER_BYTES as usize)?);
    let mut damage = header.is_none().then(|| BAD_HEADER.to_owned());
    // Without a header, any record may have been committed.
    let Header { salt, end } = header.unwrap_or(Header { salt, end: file_bytes });
    let mut offset = HEADER_BYTES;
    loop {
        offset = match record_at(&mut window, salt, offset)? {
            Some(found) if found.is_intact => {
                if found.kind == Kind::Incomplete {
                    damage.get_or_insert_with(|| found.key.to_string());
                }
                index.apply(found.kind, found.key, found.at);
                found.end
            }
            // The end of the file, or a torn write.
            _ if offset >= end => break,
            Some(found) => {
                damage.get_or_insert_with(|| describe(offset, file_bytes, end));
                // The key's previous value must not return.
                index.apply(Kind::Remove, found.key, found.at);
                found.end
            }
            None => {
                damage.get_or_insert_with(|| describe(offset, file_bytes, end));
                resynchronize(&mut window, salt, offset, end)?
            }
        };
    }
    let committed = Committed { file: file.clone(), salt, end: offset };
    if file_bytes > end {
        // The caller relies on the intact part of the interrupted write from now on.
        file.set_len(offset)?;
        committed.write_header()?;
    }
    Ok((committed, index, damage))
}

/// Verifies the header on disk, and returns the offset of the first record.
pub(super) fn verify_header(Committed { file, salt, end }: &Committed) -> io::Result<u64> {
    evict(file, 0);
    let header = Header::decode(Window::new(file)?.read(0, HEADER_BYTES as usize)?);
    if header != Some(Header { salt: *salt, end: *end }) {
        return Err(io::Error::new(io::ErrorKind::InvalidData, BAD_HEADER));
    }
    Ok(HEADER_BYTES)
}

/// Verifies some records on disk, and returns the offset of the next one.
pub(super) fn verify_records(Committed { file, salt, end }: &Committed, start: u64) -> io::Result<u64> {
    evict(file, start);
    let (mut window, mut offset) = (Window::new(file)?, start);
    // A failed write may truncate what is not committed.
    window.file_bytes = window.file_bytes.min(*end);
    while offset < (start + PART_BYTES as u64).min(*end) {
        let Some(found) = record_at(&mut window, *salt, offset)?.filter(|found| found.is_intact) else {
            return Err(io::Error::new(
                io::ErrorKind::InvalidData,
                describe(offset, window.file_bytes, *end),
            ));
        };
        offset = found.end;
    }
    Ok(offset)
}

/// Asks the kernel to drop the next part of the file from its cache, so that reads reach the disk.
#[cfg(target_os = "linux")]
fn evict(file: &File, offset: u64) {
    // The kernel keeps a unit of its cache, of up to 2 MiB, unless the range covers all of it.
    let bytes = std::num::NonZeroU64::new(4 * PART_BYTES as u64);
    rustix::fs::fadvise(file, offset, bytes, rustix::fs::Advice::DontNeed).ok();
}

#[cfg(not(target_os = "linux"))]
fn evict(_file: &File, _offset: u64) {}
