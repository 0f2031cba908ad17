//! Reads an intact row file once, to verify it, to index it, and to pass its rows to the caller.
//!
//! The file is read in *segments*, from its end to its start. So the first record that is seen of a key is its current one, and the
//! caller never decodes or holds an outdated value. A segment starts at the first record that a search finds. That is a guess until
//! the preceding segment ends exactly there. The first segment starts after the header, which proves all guesses.
//!
//! This module gives up at any irregularity. The module `replay` then reads the file from its start, and judges the damage.

use std::collections::hash_map::{Entry, HashMap};
use std::hash::BuildHasher;
use std::io;

use ruvector_cluster_data_node::node::StoreFault;
use ruvector_cluster_data_node::replica::Key;

use super::index::{Index, Location};
use super::record::{HEADER_BYTES, Head, Kind, Salt};
use super::replay::MAX_SEARCHED_HEAD_BYTES;
use super::window::Window;

/// The kernel does not read ahead in this direction, so each read has to be large.
const SEGMENT_BYTES: u64 = 1 << 20;
/// A segment without a record doubles, up to this size.
const MAX_SEGMENT_BYTES: u64 = 64 << 20;

/// Receives the key and the value of a row.
pub type Visitor<'a> = dyn FnMut(Key, &[u8]) -> Result<(), StoreFault> + 'a;

/// Which rows [`RowFile::load`](super::RowFile::load) has visited.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Visited {
    /// Each row that is not lost, exactly once.
    All,
    /// The file is irregular, or the visitor has failed. Discard the visited rows, and call [`RowFile::scan`](super::RowFile::scan).
    Unreliable,
}

/// The current record of each key that was seen.
#[derive(Default)]
struct Seen {
    /// A removed key has no location.
    rows: Vec<(Key, Option<Location>)>,
    /// Indexes of `rows`. A map of keys would read each of them again whenever it grows.
    by_hash: HashMap<u64, usize>,
}

/// Visits and indexes the rows before `end`. Returns `None` if it gives up.
pub(super) fn index(
    window: &mut Window<'_>,
    salt: Salt,
    mut end: u64,
    visit: &mut Visitor<'_>,
) -> io::Result<Option<Index>> {
    let (mut seen, mut length) = (Seen::default(), SEGMENT_BYTES);
    while end > HEADER_BYTES {
        if end > window.file_bytes || length > MAX_SEGMENT_BYTES {
            return Ok(None);
        }
        let start = end.saturating_sub(length).max(HEADER_BYTES);
        let bytes = window.read(start, (end - start) as usize)?;
        let Some(skipped) = first_record(bytes, salt, start) else {
            length *= 2;
            continue;
        };
        end = start + skipped as u64;
        if seen.add_segment(&bytes[skipped..], salt, end, visit).is_none() {
            return Ok(None);
        }
    }
    drop(seen.by_hash);
    Ok(Some(Index::of(seen.rows.into_iter().filter_map(|(key, at)| Some((key, at?))).collect())))
}

/// Returns the number of bytes before the first head. `start` is their offset in the file.
fn first_record(bytes: &[u8], salt: Salt, start: u64) -> Option<usize> {
    let is_head = |at: &usize| {
        Head::claimed_bytes(&bytes[*at..]).is_some_and(|claimed| claimed <= MAX_SEARCHED_HEAD_BYTES)
            && Head::decode(&bytes[*at..], salt, start + *at as u64).is_some()
    };
    if start == HEADER_BYTES { Some(0) } else { (0..bytes.len()).find(is_head) }
}

impl Seen {
    /// Returns `None` unless the bytes consist of intact records.
    fn add_segment(
        &mut self,
        mut bytes: &[u8],
        salt: Salt,
        mut offset: u64,
        visit: &mut Visitor<'_>,
    ) -> Option<()> {
        let mut records = Vec::new();
        while !bytes.is_empty() {
            let head = Head::decode(bytes, salt, offset).filter(|head| head.kind != Kind::Incomplete)?;
            let (at, value) = (Location::of(&head, offset), head.value(bytes)?);
            offset += bytes.split_off(..at.record_bytes(head.key))?.len() as u64;
            records.push((self.by_hash.hasher().hash_one(head.key), head.kind, head.key, at, value));
        }
        let mut current = Vec::with_capacity(records.len());
        for (hash, kind, key, at, value) in records.into_iter().rev() {
            match self.by_hash.entry(hash) {
                Entry::Occupied(later) if *self.rows[*later.get()].0 == *key => continue,
                // The hash has a random seed, so no client can cause a collision.
                Entry::Occupied(_) => return None,
                Entry::Vacant(entry) => entry.insert(self.rows.len()),
            };
            current.extend((kind == Kind::Put).then_some((self.rows.len(), value)));
            self.rows.push((key.into(), (kind != Kind::Remove).then_some(at)));
        }
        current.into_iter().rev().try_for_each(|(row, value)| visit(self.rows[row].0.clone(), value).ok())
    }
}
