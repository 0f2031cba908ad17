//! Reads and verifies the B-trees of a file that redb 2.6 wrote with its default settings.
//!
//! redb itself can't be used on a file that may be damaged. It verifies no checksum when it reads, panics on
//! many kinds of damage, writes to the file when it opens it, and can't skip a bad page.
//!
//! Each reference to a page has the XXH3-128 checksum of the page's used bytes. A page starts with its type
//! (1 byte), padding (1) and its number of keys (2). Numbers are little endian.
//! - A leaf continues with the end offsets of its keys and of its values (4 each), the keys, and the values.
//! - A branch has one child more than keys. It continues with padding (4), the children's checksums (16 each)
//!   and page numbers (8 each), the end offsets of its keys (4 each), and the keys.

use std::cell::Cell;
use std::collections::VecDeque;
use std::io;
use std::ops::Range;
use std::path::Path;

use bytes::{Buf, Bytes};
use ruvector_cluster_data_node::node::{Damage, StoreFault};
use ruvector_cluster_data_node::unstable::disk::{File, Mode, Sectors};
use twox_hash::XxHash3_128;

const MAGIC: &[u8; 9] = b"redb\x1A\x0A\xA9\x0D\x0A";
const PAGE_BYTES: u64 = 4_096;
/// After its first page, the file consists of regions. The header has these sizes too, but with no checksum.
const REGION_HEADER_PAGES: u64 = 130;
const REGION_DATA_PAGES: u64 = 1 << 20;
const LEAF: u8 = 1;
const BRANCH: u8 = 2;
/// Bounds the bytes that are hashed in vain in search of flipped bits. It allows for 64 ordinary pages.
const CORRECTION_BYTES: u64 = 64 * 8 * PAGE_BYTES * PAGE_BYTES;

/// A key and its value.
pub(super) type Entry = (Bytes, Bytes);

/// A reference to a page.
#[derive(Clone)]
pub(super) struct Link {
    range: Range<u64>,
    checksum: u128,
}

impl Link {
    /// A page number has the index in its region (bits 0 to 19), the region (20 to 39), and the binary
    /// logarithm of the page's size in ordinary pages (59 to 63).
    fn new(number: u64, checksum: u128) -> Self {
        let (order, region) = (number >> 59, (number >> 20) % (1 << 20));
        let in_region = (number << order) % REGION_DATA_PAGES;
        let first = 1 + region * (REGION_HEADER_PAGES + REGION_DATA_PAGES) + REGION_HEADER_PAGES + in_region;
        Self { range: first * PAGE_BYTES..(first + (1 << order)) * PAGE_BYTES, checksum }
    }

    /// Decodes a page number that is followed by a checksum.
    pub(super) fn decode(bytes: &[u8]) -> Option<Self> {
        let mut fields = bytes.get(..24)?;
        Some(Self::new(fields.get_u64_le(), fields.get_u128_le()))
    }

    fn matches(&self, page: &[u8]) -> bool {
        used(page).is_some_and(|used| XxHash3_128::oneshot(used) == self.checksum)
    }
}

fn key_count(page: &[u8]) -> Option<usize> {
    Some(page.get(2..4)?.get_u16_le().into())
}

fn offset_at(page: &[u8], at: usize) -> Option<usize> {
    Some(page.get(at..at + 4)?.get_u32_le() as usize)
}

/// Returns the part of a page that its checksum covers.
fn used(page: &[u8]) -> Option<&[u8]> {
    let keys = key_count(page)?;
    let offsets_end = match page[0] {
        LEAF => 4 + 8 * keys,
        BRANCH => 8 + 24 * (keys + 1) + 4 * keys,
        _ => return None,
    };
    page.get(..offset_at(page, offsets_end - 4)?)
}

fn entries(page: &Bytes) -> Option<Vec<Entry>> {
    let keys = key_count(page).filter(|_| page[0] == LEAF)?;
    let item = |n: usize| {
        let start = if n == 0 { 4 + 8 * keys } else { offset_at(page, 4 * n)? };
        Some(page.slice_ref(page.get(start..offset_at(page, 4 + 4 * n)?)?))
    };
    (0..keys).map(|n| item(n).zip(item(keys + n))).collect()
}

fn children(page: &[u8]) -> Option<Vec<Link>> {
    let count = key_count(page).filter(|_| page[0] == BRANCH)? + 1;
    let (mut checksums, mut numbers) = page.get(8..8 + 24 * count)?.split_at(16 * count);
    Some((0..count).map(|_| Link::new(numbers.get_u64_le(), checksums.get_u128_le())).collect())
}

/// Whether there is a file at `path` that starts like a redb file.
pub(super) fn has_magic(path: &Path) -> io::Result<bool> {
    let mut start = [0; MAGIC.len()];
    match File::open(path, Mode::Read).and_then(|file| file.read_around_bad_sectors(&mut start, 0)) {
        Err(error) if matches!(error.kind(), io::ErrorKind::NotFound | io::ErrorKind::UnexpectedEof) => {
            Ok(false)
        }
        read => read.map(|_| start == *MAGIC),
    }
}

/// What the header says of the last two commits. Each link leads to a commit's list of tables.
pub(super) struct Roots {
    /// `None` unless both commits are readable, since only their ids prove which one is the last.
    pub(super) last: Option<Link>,
    /// Set if a crash may have interrupted the last commit.
    pub(super) fallback: Option<Link>,
}

/// An open redb file.
pub(super) struct Pages {
    file: File,
    file_bytes: u64,
    correction_bytes: Cell<u64>,
    sectors: Cell<Sectors>,
}

impl Pages {
    pub(super) fn open(path: &Path) -> io::Result<Self> {
        let file = File::open(path, Mode::Write)?;
        // No mutant: only a process of an older build leaves an unsynced commit, and the simulated disk can't run redb.
        // A resumed conversion must find the same commit after a power failure.
        file.sync_all()?;
        Ok(Self {
            file_bytes: file.metadata()?.bytes,
            file,
            correction_bytes: CORRECTION_BYTES.into(),
            sectors: Sectors::Readable.into(),
        })
    }

    /// Fails if the disk has failed to read a page so far.
    pub(super) fn check_readable(&self) -> Result<(), StoreFault> {
        let why = "the disk fails to read a part of the redb file".to_owned();
        match self.sectors.get() {
            Sectors::Readable => Ok(()),
            Sectors::Unreadable => Err(Damage::Unreadable { key: None, why }.into()),
        }
    }

    /// Reads the part of `range` that the file has.
    fn read(&self, range: &Range<u64>) -> io::Result<Vec<u8>> {
        let mut bytes = vec![0; range.end.min(self.file_bytes).saturating_sub(range.start) as usize];
        self.sectors.set(self.sectors.get().max(self.file.read_around_bad_sectors(&mut bytes, range.start)?));
        Ok(bytes)
    }

    /// Returns `bytes` if they are valid, or become so by flipping one bit. A page has many rows, and a branch
    /// leads to thousands, which one bit would otherwise cost.
    fn corrected(&self, mut bytes: Vec<u8>, is_valid: impl Fn(&[u8]) -> bool) -> Option<Bytes> {
        if is_valid(&bytes) {
            return Some(bytes.into());
        }
        let cost = (bytes.len() as u64).saturating_pow(2).saturating_mul(8);
        let is_hole = bytes.iter().all(|byte| *byte == 0);
        let left = self.correction_bytes.get().checked_sub(cost).filter(|_| !is_hole)?;
        for bit in 0..bytes.len() * 8 {
            bytes[bit / 8] ^= 1 << (bit % 8);
            if is_valid(&bytes) {
                tracing::warn!("corrected a flipped bit in a database that is being converted");
                return Some(bytes.into());
            }
            bytes[bit / 8] ^= 1 << (bit % 8);
        }
        self.correction_bytes.set(left);
        None
    }

    /// Reads the header. Byte 9 has flags, and two slots of 128 bytes start at byte 64. A slot has its link at
    /// byte 8, its transaction's id at 104, and its checksum at 112.
    pub(super) fn roots(&self) -> io::Result<Roots> {
        let header = self.read(&(0..PAGE_BYTES))?;
        let slot = |start: usize| {
            let is_valid = |slot: &[u8]| XxHash3_128::oneshot(&slot[..112]).to_le_bytes() == slot[112..];
            let slot = self.corrected(header.get(start..start + 128)?.to_vec(), is_valid)?;
            Some((slot.get(104..)?.get_u64_le(), Link::decode(&slot[8..])?))
        };
        let Some((one, other)) = slot(64).zip(slot(192)) else {
            return Ok(Roots { last: None, fallback: None });
        };
        let (last, previous) = if one.0 > other.0 { (one.1, other.1) } else { (other.1, one.1) };
        let was_open = header[9] & 2 != 0;
        Ok(Roots { last: Some(last), fallback: was_open.then_some(previous) })
    }

    /// Searches the whole file for ordinary leaves that `pick` accepts. They are unverified, and may be outdated.
    pub(super) fn search<T>(&self, pick: impl Fn(&[Entry]) -> Option<T>) -> io::Result<Vec<T>> {
        let mut found = Vec::new();
        for start in (0..self.file_bytes).step_by(PAGE_BYTES as usize) {
            let page = self.read(&(start..start + PAGE_BYTES))?;
            found.extend(entries(&page.into()).and_then(|entries| pick(&entries)));
        }
        Ok(found)
    }

    /// Whether the file system can free a part of a file. The probe is beyond the file's end.
    pub(super) fn can_punch(&self) -> bool {
        self.punch(&(self.file_bytes..self.file_bytes + PAGE_BYTES)).is_ok()
    }

    /// Frees a page's disk space.
    pub(super) fn punch(&self, page: &Range<u64>) -> io::Result<()> {
        self.file.punch_hole(page.start, page.end - page.start)
    }
}

/// Walks the entries of a tree in key order. Skips damaged pages, and keys that are out of order: when redb
/// changes a damaged page, it gives the damage a valid checksum.
pub(super) struct Cursor<'a> {
    pages: &'a Pages,
    /// The pages still to visit. The last one is next.
    pending: Vec<Link>,
    /// The last entry of each leaf comes with that leaf.
    entries: VecDeque<(Entry, Option<Range<u64>>)>,
    last_key: Option<Bytes>,
    /// Leaves whose entries have all been taken.
    pub(super) finished: Vec<Range<u64>>,
}

impl<'a> Cursor<'a> {
    pub(super) fn new(pages: &'a Pages, root: Option<Link>) -> Self {
        Self {
            pages,
            pending: Vec::from_iter(root),
            entries: VecDeque::new(),
            last_key: None,
            finished: Vec::new(),
        }
    }

    /// Reads pages until the next two entries are known.
    fn read_ahead(&mut self) -> io::Result<()> {
        while self.entries.len() < 2
            && let Some(link) = self.pending.pop()
        {
            let page = self.pages.corrected(self.pages.read(&link.range)?, |page| link.matches(page));
            let Some(page) = page else { continue };
            self.pending.extend(children(&page).into_iter().flatten().rev());
            let mut entries = entries(&page).unwrap_or_default();
            let last = entries.pop().map(|entry| (entry, Some(link.range)));
            self.entries.extend(entries.into_iter().map(|entry| (entry, None)).chain(last));
        }
        Ok(())
    }

    /// Returns the next key without advancing.
    pub(super) fn peek(&mut self) -> io::Result<Option<Bytes>> {
        loop {
            self.read_ahead()?;
            let [key, next] = [0, 1].map(|at| self.entries.get(at).map(|((key, _), _)| key));
            let last = self.last_key.as_ref();
            let is_misplaced = key <= last || (last < next && next < key);
            if key.is_none() || !is_misplaced {
                return Ok(key.cloned());
            }
            self.entries.pop_front();
        }
    }

    pub(super) fn next_entry(&mut self) -> io::Result<Option<Entry>> {
        self.last_key = self.peek()?;
        let Some((entry, leaf)) = self.entries.pop_front() else { return Ok(None) };
        self.finished.extend(leaf);
        Ok(Some(entry))
    }

    /// Returns the next value, if it is that of `key`.
    pub(super) fn take(&mut self, key: &Bytes) -> io::Result<Option<Bytes>> {
        let is_next = self.peek()?.as_ref() == Some(key);
        Ok(if is_next { self.next_entry()?.map(|(_, value)| value) } else { None })
    }
}
