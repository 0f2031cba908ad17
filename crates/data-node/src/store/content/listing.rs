//! Encodes a copy's *manifest*: the key, stamp, size and checksum of each row, stored apart from the
//! database. The node therefore knows which rows a damaged database should have.
//!
//! The manifest is a sequence of changes, of which the last one for a key counts. A change is `flags | key
//! length | key`, followed by `epoch | n | size` unless it is a removal, and then by the checksum if that is
//! known. Numbers are LEB128, but the checksum has 4 bytes. Older changes are in a file, and the latest ones
//! in the journal's base, which also has the file's checksum.

use serde::{Deserialize, Serialize};

use super::{Content, Entry, Epoch, Held, Key, Position, Stage, Value};
use crate::key_map::{KeyMap, ascending};
use crate::store::stamps::Stamps;

const EXISTS: u8 = 1;
const HAS_CHECKSUM: u8 = 2;
const DAMAGED: u8 = 4;
const LOST: u8 = 8;

/// A manifest is rewritten once it has this many changes more than twice the rows.
const SPARE_CHANGES: u64 = 4_096;

/// The manifest as of the start of a journal.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(crate) struct Manifest {
    pub(crate) file: Option<ManifestFile>,
    /// The changes that follow those in the file.
    #[serde(with = "crate::replica::encoding")]
    pub(crate) latest: Option<Value>,
}

/// The valid part of a manifest's file. A crash may leave more bytes after it.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct ManifestFile {
    pub(crate) name: String,
    pub(crate) bytes: u64,
    pub(crate) checksum: u32,
}

/// What the manifest says about a row.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Listed {
    pub(crate) position: Position,
    /// Bytes of key and value.
    pub(crate) bytes: u64,
    pub(crate) checksum: Option<u32>,
    pub(crate) stage: Option<Stage>,
}

/// The manifest of an open copy.
#[derive(Clone, Debug, Default)]
pub(crate) struct Listing {
    pub(crate) file: Option<ManifestFile>,
    /// The changes that follow those in the file.
    pub(crate) latest: Vec<u8>,
    /// The number of changes in both.
    pub(crate) changes: u64,
}

impl Listing {
    /// Adds the new state of `key`.
    pub(super) fn note(&mut self, key: &str, entry: Option<&Entry>, stage: Option<Stage>) {
        self.changes += 1;
        let out = &mut self.latest;
        let presence = entry.map_or(0, |entry| EXISTS | entry.checksum.map_or(0, |_| HAS_CHECKSUM));
        out.push(presence | stage.map_or(0, |stage| if stage == Stage::Lost { LOST } else { DAMAGED }));
        put_number(out, key.len() as u64);
        out.extend_from_slice(key.as_bytes());
        let Some(entry) = entry else { return };
        for number in [entry.position.epoch.0, entry.position.n, entry.bytes()] {
            put_number(out, number);
        }
        if let Some(checksum) = entry.checksum {
            out.extend_from_slice(&checksum.to_le_bytes());
        }
    }

    pub(super) fn manifest(&self) -> Manifest {
        Manifest { file: self.file.clone(), latest: Some(self.latest.clone().into()) }
    }
}

/// Decodes the next change. Returns `None` if it is malformed.
fn take_change<'a>(input: &mut &'a [u8]) -> Option<(&'a str, Option<Listed>)> {
    let flags = *input.split_off_first()?;
    let length = usize::try_from(take_number(input)?).ok()?;
    let key = std::str::from_utf8(input.split_off(..length)?).ok()?;
    if flags & EXISTS == 0 {
        return Some((key, None));
    }
    let position = Position { epoch: Epoch(take_number(input)?), n: take_number(input)? };
    let bytes = take_number(input)?;
    let checksum = match flags & HAS_CHECKSUM {
        0 => None,
        _ => Some(u32::from_le_bytes(input.split_off(..4)?.try_into().ok()?)),
    };
    let stage =
        if flags & LOST == 0 { (flags & DAMAGED != 0).then_some(Stage::Found) } else { Some(Stage::Lost) };
    Some((key, Some(Listed { position, bytes, checksum, stage })))
}

impl Content {
    /// Returns the rows of a manifest whose file has the bytes `stored`, or `None` if it is malformed. Their keys share the memory of
    /// those in `stamps`.
    pub(crate) fn listed(manifest: &Manifest, stored: &[u8], stamps: &Stamps) -> Option<Self> {
        let latest = manifest.latest.as_deref().unwrap_or_default();
        let mut changes = Vec::with_capacity(stamps.iter().len());
        for mut input in [stored, latest] {
            while !input.is_empty() {
                changes.push(take_change(&mut input)?);
            }
        }
        let (mut content, mut shared) = (Self::default(), stamps.iter().map(|stamp| &stamp.key).peekable());
        let entries = ascending(&changes, |(key, _)| key).into_iter().filter_map(|at| {
            let (key, Listed { position, bytes, checksum, stage }) = (changes[at].0, changes[at].1?);
            while shared.next_if(|other| ***other < *key).is_some() {}
            let key = shared.next_if(|other| ***other == *key).map_or_else(|| key.into(), Key::clone);
            let entry = Entry {
                position,
                held: Held::InDatabase,
                in_rows: true,
                bytes: Entry::size(bytes),
                checksum,
            };
            content.count(&key, &entry);
            stage.into_iter().for_each(|stage| content.add_stage(&key, stage));
            Some((key, entry))
        });
        content.entries = KeyMap::from_ascending(entries).weighted(Entry::bytes);
        content.peak_rows = content.vectors;
        content.listing =
            Listing { file: manifest.file.clone(), latest: latest.to_vec(), changes: changes.len() as u64 };
        Some(content)
    }

    /// Whether most of the manifest's changes are obsolete.
    pub(crate) fn is_manifest_bloated(&self) -> bool {
        self.listing.changes > 2 * self.vectors + SPARE_CHANGES
    }

    /// Returns a manifest with one change for each row, and no file yet.
    pub(crate) fn list_all(&self) -> Listing {
        let mut listing = Listing::default();
        for (key, entry) in self.entries.iter().filter(|(_, entry)| entry.held != Held::Tombstone) {
            listing.note(key, Some(entry), self.stage(key));
        }
        listing
    }
}

fn put_number(out: &mut Vec<u8>, mut number: u64) {
    while number >= 0x80 {
        out.push(number as u8 | 0x80);
        number >>= 7;
    }
    out.push(number as u8);
}

fn take_number(input: &mut &[u8]) -> Option<u64> {
    let mut number = 0;
    for shift in (0..u64::BITS).step_by(7) {
        let byte = *input.split_off_first()?;
        number |= u64::from(byte & 0x7f) << shift;
        if byte < 0x80 {
            return Some(number);
        }
    }
    None
}
