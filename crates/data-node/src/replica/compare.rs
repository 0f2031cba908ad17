//! Compares the key ranges of two copies. One is being filled (*the copy*), and the other supplies the data (*the source*). The
//! comparison lets the source send only the entries that the copy lacks. An *entry* is a key with its stamp and value.
//!
//! Each range is compared in these steps:
//! 1. The copy reads its own entries in the range ([`Own`]), and sends one hash (*digest*) of all of them.
//! 2. The source reads the same range, up to the size limit for one response. If the digests match, the source responds `same`,
//!    and the range is done. Otherwise the source responds `differs`.
//! 3. The copy sends a separate digest for each entry.
//! 4. The source returns the entries that the copy lacks, and lists the entries that both sides have.
//!
//! So if the changed entries are scattered, the traffic is about the size of those entries, plus an 11-byte digest for each entry
//! in the ranges that differ.
//!
//! The copy's storage knows nothing of the comparison. It can only replace a whole key range with new content (a *chunk*). To
//! keep the matching entries, this module splits the source's response into the parts between those entries, and stores each part
//! as a separate chunk ([`Own::parts`]).
//!
//! The primary forwards new writes during the comparison. So an entry may change after it has matched. The module `fill` explains
//! why keeping the matched entries is still safe.

use std::collections::BTreeMap;

use ruvector_cluster_protocol::ids::Epoch;

use super::digest::Digest;
use super::wire::{Answer, Chunk, OwnRange, SameRun, Write};
use super::{Key, OpId};

/// The maximum number of entries compared at a time: 44 KiB of digests in a request.
const MAX_ENTRIES: usize = 4_096;

/// An entry of the copy that is being filled.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
struct OwnEntry {
    key: Key,
    digest: Digest,
    bytes: u64,
}

/// What is known about the local copy beyond the completed ranges.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(super) enum Own {
    /// The next range has not been read yet.
    Unread,
    /// The next range is being read.
    Reading(OpId),
    /// The entries of the next range.
    Read(OwnEntries),
    /// No entries remain, except those forwarded in this stream.
    Nothing,
}

/// Entries of a range, ascending by key.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(super) struct OwnEntries {
    upto: Option<Key>,
    /// Never empty.
    entries: Vec<OwnEntry>,
    /// The source responded that its range differs, so the next request carries a digest for each entry.
    differs: bool,
}

/// A response that doesn't match the request, or was corrupted in transit.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Damaged;

impl Own {
    /// Builds the state from a chunk of the local copy that was read without an end key.
    pub(super) fn read(chunk: Chunk) -> Self {
        let cut = chunk.writes.get(MAX_ENTRIES).is_some();
        let entry = |write: &Write| OwnEntry {
            key: write.key.clone(),
            digest: Digest::of_write(write),
            bytes: write.size_bytes() as u64,
        };
        let entries: Vec<OwnEntry> = chunk.writes.iter().take(MAX_ENTRIES).map(entry).collect();
        let upto = if cut { entries.last().map(|entry| entry.key.clone()) } else { chunk.upto };
        if entries.is_empty() {
            Self::Nothing
        } else {
            Self::Read(OwnEntries { upto, entries, differs: false })
        }
    }

    /// Describes the local range for the request to the source.
    pub(super) fn range(&self) -> Option<Box<OwnRange>> {
        let Self::Read(own) = self else { return None };
        let digests = || own.entries.iter().map(|entry| entry.digest);
        let entries = own.differs.then(|| digests().collect());
        Some(Box::new(OwnRange { upto: own.upto.clone(), digest: Digest::of_entries(digests()), entries }))
    }

    /// Records that the source's range differs.
    pub(super) fn differs(&mut self) -> Result<(), Damaged> {
        match self {
            Self::Read(own) if !own.differs => {
                own.differs = true;
                Ok(())
            }
            Self::Read(_) | Self::Unread | Self::Reading(_) | Self::Nothing => Err(Damaged),
        }
    }

    /// Checks that a `same` response up to `upto` matches the local range, and returns the range's size in bytes.
    pub(super) fn same(&self, upto: Option<&Key>) -> Result<u64, Damaged> {
        match self {
            Self::Read(own) if own.upto.as_ref() == upto => {
                Ok(own.entries.iter().map(|entry| entry.bytes).sum())
            }
            Self::Read(_) | Self::Unread | Self::Reading(_) | Self::Nothing => Err(Damaged),
        }
    }

    /// Returns the chunks to store to make the range of `chunk` equal to the source's, and the whole range's size in bytes.
    pub(super) fn parts(&self, chunk: Chunk, same: &[SameRun]) -> Result<(Vec<Chunk>, u64), Damaged> {
        let sent = chunk.size_bytes();
        if same.is_empty() {
            return Ok((vec![chunk], sent));
        }
        let Self::Read(own) = self else { return Err(Damaged) };
        if !own.differs || ends_before(own.upto.as_ref(), chunk.upto.as_ref()) {
            return Err(Damaged);
        }
        // Each key on either side is kept, deleted or set.
        let in_range = |entry: &&OwnEntry| chunk.upto.as_ref().is_none_or(|upto| entry.key <= *upto);
        let mut keys: BTreeMap<&Key, Fate> =
            own.entries.iter().take_while(in_range).map(|entry| (&entry.key, Fate::Goes)).collect();
        let mut stay = 0;
        for entry in retained(own, same)? {
            if keys.insert(&entry.key, Fate::Stays) != Some(Fate::Goes) {
                return Err(Damaged);
            }
            stay += entry.bytes;
        }
        for write in &chunk.writes {
            keys.insert(&write.key, Fate::Set(write));
        }
        let part = |after: Option<&Key>| Chunk {
            after: after.cloned(),
            upto: None,
            writes: Vec::new(),
            at: chunk.at,
            total_bytes: None,
        };
        let mut parts = Vec::new();
        let mut after = chunk.after.as_ref();
        let mut open: Option<Chunk> = None;
        for (key, fate) in keys {
            if fate == Fate::Stays {
                parts.extend(open.take());
                after = Some(key);
                continue;
            }
            let open = open.get_or_insert_with(|| part(after));
            open.upto = Some(key.clone());
            if let Fate::Set(write) = fate {
                open.writes.push(write.clone());
            }
        }
        parts.extend(open);
        Ok((parts, sent + stay))
    }

    /// Records that the range up to `upto` is complete.
    pub(super) fn done(&mut self, upto: Option<&Key>) {
        let Self::Read(own) = self else { return };
        // The remaining entries could serve the next request, but full-size ranges need fewer requests.
        let is_last = own.upto.is_none() && own.entries.last().map(|entry| &entry.key) <= upto;
        *self = if is_last { Self::Nothing } else { Self::Unread };
    }
}

/// Whether one range ends before another with the same start.
fn ends_before(this: Option<&Key>, that: Option<&Key>) -> bool {
    this.is_some_and(|this| that.is_none_or(|that| this < that))
}

/// Returns the entries that the runs refer to.
fn retained<'a>(own: &'a OwnEntries, same: &[SameRun]) -> Result<Vec<&'a OwnEntry>, Damaged> {
    let mut retained = Vec::new();
    for run in same {
        let first = usize::try_from(run.first).map_err(|_| Damaged)?;
        let count = usize::try_from(run.count).map_err(|_| Damaged)?;
        let end = first.checked_add(count).filter(|end| *end <= own.entries.len()).ok_or(Damaged)?;
        retained.extend(&own.entries[first..end]);
    }
    Ok(retained)
}

/// What happens to a key.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Fate<'a> {
    Stays,
    Goes,
    Set(&'a Write),
}

/// Builds the source's response. `chunk` is the source's content of the range, and `have` describes the requester's.
pub(super) fn answer(epoch: Epoch, have: Option<&OwnRange>, mut chunk: Chunk) -> Answer {
    let mut same = Vec::new();
    if let Some(have) = have {
        let digests: Vec<Digest> = chunk.writes.iter().map(Digest::of_write).collect();
        let is_same = || Digest::of_entries(digests.iter().copied()) == have.digest;
        if chunk.upto == have.upto && is_same() {
            let Chunk { upto, at, total_bytes, .. } = chunk;
            return Answer::Same { epoch, upto, at, total_bytes };
        }
        let Some(entries) = &have.entries else { return Answer::Differs { epoch } };
        let theirs: BTreeMap<Digest, u32> = entries.iter().copied().zip(0..).collect();
        let indexes: Vec<Option<u32>> = digests.iter().map(|digest| theirs.get(digest).copied()).collect();
        let mut is_missing = indexes.iter().map(Option::is_none);
        chunk.writes.retain(|_| is_missing.next().unwrap_or(true));
        same = runs(indexes.into_iter().flatten());
    }
    Answer::chunk(epoch, chunk, same)
}

/// Combines consecutive indices into runs.
fn runs(indexes: impl Iterator<Item = u32>) -> Vec<SameRun> {
    let mut runs: Vec<SameRun> = Vec::new();
    for index in indexes {
        match runs.last_mut() {
            Some(run) if run.first + run.count == index => run.count += 1,
            _ => runs.push(SameRun { first: index, count: 1 }),
        }
    }
    runs
}
