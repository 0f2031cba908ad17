//! Reads a row file from record to record, to build its index or to verify it.

use std::io;
use std::sync::Arc;

use ruvector_cluster_data_node::node::{Damage, Row, StoreFault};
use ruvector_cluster_data_node::replica::{Key, Value};
use ruvector_cluster_data_node::unstable::disk::{File, Sectors};

use super::index::{Index, Location};
use super::load::{self, Visited, Visitor};
use super::record::{FIXED_BYTES, HEADER_BYTES, Head, Header, Kind, Salt};
use super::window::Window;
use super::{Committed, PART_BYTES};

/// The search for a record ignores longer heads, so that arbitrary bytes don't cost megabytes of checksums.
pub(super) const MAX_SEARCHED_HEAD_BYTES: usize = 4_096;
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
pub(super) fn recover(
    file: File,
    salt: Salt,
    visit: &mut Visitor<'_>,
) -> io::Result<(Committed, Index, Option<Damage>, Visited)> {
    let (file, mut index) = (Arc::new(file), Index::default());
    let mut window = Window::new(&file)?;
    let file_bytes = window.file_bytes;
    if file_bytes == 0 || is_torn_first_header(&mut window)? {
        return Ok((Committed { file: file.clone(), salt, end: 0 }, index, None, Visited::All));
    }
    let header = Header::decode(window.read(0, HEADER_BYTES as usize)?);
    let mut damage = header.is_none().then(|| BAD_HEADER.to_owned());
    // Without a header, any record may have been committed.
    let Header { salt, end } = header.unwrap_or(Header { salt, end: file_bytes });
    let (mut offset, mut visited) = (HEADER_BYTES, Visited::Unreliable);
    if damage.is_none() {
        let intact_end = skip_intact(&mut window, salt, end)?;
        if let Some(loaded) = load::index(&mut window, salt, intact_end, visit)? {
            (index, offset, visited) = (loaded, intact_end, Visited::All);
        }
    }
    loop {
        if visited == Visited::All {
            break;
        }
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
    Ok((committed, index, damage.map(|why| blame(&window, why)), visited))
}

/// Returns the end of the intact records that start at `offset`.
fn skip_intact(window: &mut Window<'_>, salt: Salt, mut offset: u64) -> io::Result<u64> {
    while let Some(found) = record_at(window, salt, offset)?.filter(|found| found.is_intact) {
        offset = found.end;
    }
    Ok(offset)
}

/// Whether a power failure has left the length of the first header without its content. Records follow only a durable one.
fn is_torn_first_header(window: &mut Window<'_>) -> io::Result<bool> {
    let is_blank = window.file_bytes <= HEADER_BYTES
        && window.read(0, HEADER_BYTES as usize)?.iter().all(|byte| *byte == 0);
    Ok(is_blank && window.sectors == Sectors::Readable)
}

/// Returns the damage for wrong bytes, which prove nothing if the disk has failed to read some.
fn blame(window: &Window<'_>, why: String) -> Damage {
    match window.sectors {
        Sectors::Readable => Damage::File(why),
        Sectors::Unreadable => unreadable(),
    }
}

fn unreadable() -> Damage {
    Damage::Unreadable { key: None, why: "the disk fails to read a part of the file".to_owned() }
}

/// See [`RowFile::scan_damaged`](super::RowFile::scan_damaged).
pub(super) fn scan(
    file: &File,
    salt: Salt,
    visit: &mut dyn FnMut(Row) -> Result<(), StoreFault>,
) -> Result<(), StoreFault> {
    let mut window = Window::new(file)?;
    let salt = Header::decode(window.read(0, HEADER_BYTES as usize)?).map_or(salt, |header| header.salt);
    let (mut offset, end) = (HEADER_BYTES, window.file_bytes);
    while offset < end {
        let Some(found) = record_at(&mut window, salt, offset)? else {
            offset = resynchronize(&mut window, salt, offset, end)?;
            continue;
        };
        if found.is_intact && found.kind == Kind::Put {
            let record = window.read(offset, found.at.record_bytes(&found.key))?;
            let value = Value::copy_from_slice(&record[FIXED_BYTES + found.key.len()..]);
            visit(Row { key: found.key, position: found.at.position, value })?;
        }
        offset = found.end;
    }
    if window.sectors == Sectors::Readable { Ok(()) } else { Err(unreadable().into()) }
}

/// Verifies the header on disk, and returns the offset of the first record.
pub(super) fn verify_header(Committed { file, salt, end }: &Committed) -> Result<u64, StoreFault> {
    evict(file, 0);
    let mut window = Window::new(file)?;
    let header = Header::decode(window.read(0, HEADER_BYTES as usize)?);
    if header != Some(Header { salt: *salt, end: *end }) {
        return Err(blame(&window, BAD_HEADER.to_owned()).into());
    }
    Ok(HEADER_BYTES)
}

/// Verifies some records on disk, and returns the offset of the next one.
pub(super) fn verify_records(
    Committed { file, salt, end }: &Committed,
    start: u64,
) -> Result<u64, StoreFault> {
    evict(file, start);
    let (mut window, mut offset) = (Window::new(file)?, start);
    // A failed write may truncate what is not committed.
    window.file_bytes = window.file_bytes.min(*end);
    while offset < (start + PART_BYTES as u64).min(*end) {
        let Some(found) = record_at(&mut window, *salt, offset)?.filter(|found| found.is_intact) else {
            return Err(blame(&window, describe(offset, window.file_bytes, *end)).into());
        };
        offset = found.end;
    }
    Ok(offset)
}

/// Asks the kernel to drop the next part of the file from its cache, so that reads reach the disk.
fn evict(file: &File, offset: u64) {
    // The kernel keeps a unit of its cache, of up to 2 MiB, unless the range covers all of it.
    file.evict(offset, 4 * PART_BYTES as u64);
}
