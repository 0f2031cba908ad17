//! Encodes the header and the records of a row file. This module does no I/O. Numbers are little endian.
//!
//! The header is a page of its own, so rewriting it endangers no record. Only its first sector changes. It has
//! the magic bytes (8), the salt (4), the committed length (8), their CRC-32 (4), and zeros.
//!
//! A record is a *head* and a value:
//!
//! | bytes | field |
//! |---|---|
//! | 4 | CRC-32 of the salt, the record's offset, and the rest of the head |
//! | 1 | kind |
//! | 3 | length of the key |
//! | 4 | length of the value |
//! | 4 | CRC-32 of the value |
//! | 8 + 8 | stamp: epoch and number |
//! | any | key, which ends the head |
//! | any | value |
//!
//! A head is valid only at its own offset in its own file. So a misdirected write is detected, and a value
//! that imitates a record is not accepted by the search for the next record after damage.

use std::path::Path;

use bytes::{Buf, BufMut};
use ruvector_cluster_data_node::replica::Key;
use ruvector_cluster_protocol::ids::{Epoch, Position};

const MAGIC: &[u8; 8] = b"RVROWS\x00\x01";
pub(super) const HEADER_BYTES: u64 = 4_096;
/// The size of a head without its key.
pub(super) const FIXED_BYTES: usize = 32;

/// A number that the authors of values don't know.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) struct Salt(u32);

impl Salt {
    /// Derives the salt from the file's random name, without extensions, so that it survives a lost header.
    pub(super) fn of(path: &Path) -> Self {
        Self(crc32fast::hash(path.file_prefix().unwrap_or_default().as_encoded_bytes()))
    }

    fn checksum(self, offset: u64, bytes: &[u8]) -> u32 {
        let mut hasher = crc32fast::Hasher::new_with_initial(self.0);
        hasher.update(&offset.to_le_bytes());
        hasher.update(bytes);
        hasher.finalize()
    }
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) struct Header {
    pub(super) salt: Salt,
    /// The committed length of the file.
    pub(super) end: u64,
}

impl Header {
    pub(super) fn encode(self) -> Vec<u8> {
        let mut page = MAGIC.to_vec();
        page.put_u32_le(self.salt.0);
        page.put_u64_le(self.end);
        page.put_u32_le(crc32fast::hash(&page));
        page.resize(HEADER_BYTES as usize, 0);
        page
    }

    pub(super) fn decode(page: &[u8]) -> Option<Self> {
        let mut fields = page.strip_prefix(MAGIC)?.get(..12)?;
        let header = Self { salt: Salt(fields.get_u32_le()), end: fields.get_u64_le() };
        (header.encode() == page).then_some(header)
    }
}

/// What a record says. The codes never occur in UTF-8, which speeds up the search for a record.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Kind {
    /// The key has this value.
    Put = 0xF8,
    /// The key has no row.
    Remove = 0xF9,
    /// The key has a row, whose value was already unreadable in the source of this file.
    Lost = 0xFA,
    /// The source of this file was damaged, so any row may be missing or outdated. The key describes that.
    Incomplete = 0xFB,
}

impl Kind {
    fn decode(code: u8) -> Option<Self> {
        [Self::Put, Self::Remove, Self::Lost, Self::Incomplete].into_iter().find(|kind| *kind as u8 == code)
    }
}

/// A record to write.
pub struct Record<'a> {
    /// What it says.
    pub kind: Kind,
    /// The row's key.
    pub key: &'a Key,
    /// The row's stamp.
    pub position: Position,
    /// Empty unless the kind is [`Kind::Put`].
    pub value: &'a [u8],
}

impl<'a> Record<'a> {
    /// Returns its size in the file.
    pub fn size_bytes(&self) -> u64 {
        (FIXED_BYTES + self.key.len() + self.value.len()) as u64
    }

    pub(super) fn check_size(&self) -> Result<(), &'static str> {
        let fits = self.key.len() < 1 << 24 && u32::try_from(self.value.len()).is_ok();
        if fits { Ok(()) } else { Err("a key must be smaller than 16 MiB, and a value smaller than 4 GiB") }
    }

    /// Appends the encoding for `offset` to `out`. The size must have been checked.
    pub(super) fn encode(&self, salt: Salt, offset: u64, out: &mut Vec<u8>) -> Head<'a> {
        let Self { kind, key, position, value } = *self;
        let (start, value_bytes, value_crc) = (out.len(), value.len() as u32, crc32fast::hash(value));
        out.put_u32_le(0);
        out.put_u8(kind as u8);
        out.put_uint_le(key.len() as u64, 3);
        out.put_u32_le(value_bytes);
        out.put_u32_le(value_crc);
        out.put_u64_le(position.epoch.0);
        out.put_u64_le(position.n);
        out.put_slice(key.as_bytes());
        let (checksum, rest) = out[start..].split_at_mut(4);
        checksum.copy_from_slice(&salt.checksum(offset, rest).to_le_bytes());
        out.put_slice(value);
        Head { kind, key, position, value_bytes, value_crc }
    }
}

/// A verified head.
pub(super) struct Head<'a> {
    pub(super) kind: Kind,
    pub(super) key: &'a str,
    pub(super) position: Position,
    pub(super) value_bytes: u32,
    value_crc: u32,
}

impl<'a> Head<'a> {
    /// Returns the unverified size of the head that `bytes` start with, or `None` if they can't start one.
    pub(super) fn claimed_bytes(bytes: &[u8]) -> Option<usize> {
        let mut fields = bytes.get(4..FIXED_BYTES)?;
        Kind::decode(fields.get_u8())?;
        Some(FIXED_BYTES + fields.get_uint_le(3) as usize)
    }

    pub(super) fn decode(bytes: &'a [u8], salt: Salt, offset: u64) -> Option<Self> {
        let mut fields = bytes.get(..Self::claimed_bytes(bytes)?)?;
        let checksum = fields.get_u32_le();
        if checksum != salt.checksum(offset, fields) {
            return None;
        }
        let kind = Kind::decode(fields.get_u8())?;
        fields.advance(3);
        let (value_bytes, value_crc) = (fields.get_u32_le(), fields.get_u32_le());
        let position = Position { epoch: Epoch(fields.get_u64_le()), n: fields.get_u64_le() };
        Some(Self { kind, key: std::str::from_utf8(fields).ok()?, position, value_bytes, value_crc })
    }

    /// Borrows the key from a copy of it, which releases the buffer that the head was decoded from.
    pub(super) fn with_key(self, key: &str) -> Head<'_> {
        let Self { kind, position, value_bytes, value_crc, .. } = self;
        Head { kind, key, position, value_bytes, value_crc }
    }

    /// Returns the value in the bytes of this head's record, if it is intact.
    pub(super) fn value<'r>(&self, record: &'r [u8]) -> Option<&'r [u8]> {
        let value = record.get(FIXED_BYTES + self.key.len()..)?.get(..self.value_bytes as usize)?;
        (crc32fast::hash(value) == self.value_crc).then_some(value)
    }
}
