//! Encodes the bodies that contain raw rows. crates/server/RAW-ROWS.md has the format.
//!
//! Every list and every field has a length, so a decoder notices a body that was cut short. It trusts none of those lengths.

use axum::body::Bytes;
use ruvector_cluster_protocol::ids::{CollectionId, Epoch, Position};

use super::{Key, MissingRow, MissingRows, RowPage};
use crate::fields::MAX_ROWS;

const PAGE_MAGIC: &str = "RVP1";
const WRITE_MAGIC: &str = "RVW1";
/// Enough for the lengths and the stamp of one row, or for the fixed part of a body.
const FRAMING_BYTES: usize = 32;

/// Why a body is not in the binary format.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum DecodeError {
    /// It is something else.
    #[error("the body does not start with {0:?}")]
    Magic(&'static str),
    /// It is incomplete.
    #[error("the body ends in the middle of a field")]
    Truncated,
    /// It is longer than its lengths say.
    #[error("the body continues after its last field")]
    Surplus,
    /// A list exceeds the limit.
    #[error("a body may have at most {max} rows, but this one has {0}", max = MAX_ROWS)]
    TooMany(usize),
    /// A key is not text.
    #[error("a key is not UTF-8")]
    Key,
    /// The first byte of an optional field is invalid.
    #[error("an optional field starts with {0} instead of 0 or 1")]
    Flag(u8),
}

impl RowPage {
    /// Returns the body of the response.
    #[must_use]
    pub fn encode(&self) -> Vec<u8> {
        let rows = self.rows.iter().map(|(key, value)| key.len() + value.len());
        let keys = self.lost.iter().chain(&self.next).map(|key| key.len());
        let mut out = Writer::start(PAGE_MAGIC, rows.chain(keys));
        out.length(self.rows.len());
        for (key, value) in &self.rows {
            out.bytes(key.as_bytes());
            out.bytes(value);
        }
        out.length(self.lost.len());
        self.lost.iter().for_each(|key| out.bytes(key.as_bytes()));
        out.0.push(self.next.is_some().into());
        if let Some(key) = &self.next {
            out.bytes(key.as_bytes());
        }
        out.0
    }

    /// Decodes a response. The values share its memory.
    ///
    /// # Errors
    /// [`DecodeError`].
    pub fn decode(body: Bytes) -> Result<Self, DecodeError> {
        let mut input = Reader::start(PAGE_MAGIC, body)?;
        let rows = input.list(|input| Ok((input.key()?, input.bytes()?)))?;
        let lost = input.list(Reader::key)?;
        let next = input.optional(Reader::key)?;
        input.finish(Self { rows, lost, next })
    }
}

impl MissingRows {
    /// Returns the body of the request.
    #[must_use]
    pub fn encode(&self) -> Vec<u8> {
        let mut out = Writer::start(WRITE_MAGIC, self.rows.iter().map(|row| row.key.len() + row.value.len()));
        out.0.extend(self.collection_id.0.to_le_bytes());
        out.length(self.rows.len());
        for MissingRow { key, value, lost_at } in &self.rows {
            out.bytes(key.as_bytes());
            out.bytes(value);
            out.0.push(lost_at.is_some().into());
            if let Some(Position { epoch, n }) = lost_at {
                out.0.extend(epoch.0.to_le_bytes());
                out.0.extend(n.to_le_bytes());
            }
        }
        out.0
    }

    /// Decodes a request. The values share its memory.
    ///
    /// # Errors
    /// [`DecodeError`].
    pub fn decode(body: Bytes) -> Result<Self, DecodeError> {
        let mut input = Reader::start(WRITE_MAGIC, body)?;
        let collection_id = CollectionId(u32::from_le_bytes(input.array()?));
        let rows = input.list(|input| {
            Ok(MissingRow {
                key: input.key()?,
                value: input.bytes()?,
                lost_at: input.optional(Reader::stamp)?,
            })
        })?;
        input.finish(Self { collection_id, rows })
    }
}

struct Writer(Vec<u8>);

impl Writer {
    /// Allocates a body for rows of these sizes.
    fn start(magic: &str, sizes: impl Iterator<Item = usize>) -> Self {
        let bytes: usize = sizes.map(|size| size + FRAMING_BYTES).sum();
        let mut out = Vec::with_capacity(bytes + FRAMING_BYTES);
        out.extend_from_slice(magic.as_bytes());
        Self(out)
    }

    /// A node refuses a body long before a length overflows.
    fn length(&mut self, length: usize) {
        self.0.extend(u32::try_from(length).unwrap_or(u32::MAX).to_le_bytes());
    }

    fn bytes(&mut self, bytes: &[u8]) {
        self.length(bytes.len());
        self.0.extend_from_slice(bytes);
    }
}

struct Reader {
    body: Bytes,
    at: usize,
}

impl Reader {
    fn start(magic: &'static str, body: Bytes) -> Result<Self, DecodeError> {
        if body.starts_with(magic.as_bytes()) {
            Ok(Self { body, at: magic.len() })
        } else {
            Err(DecodeError::Magic(magic))
        }
    }

    fn take(&mut self, length: usize) -> Result<&[u8], DecodeError> {
        let taken = self.body[self.at..].get(..length).ok_or(DecodeError::Truncated)?;
        self.at += length;
        Ok(taken)
    }

    fn array<const N: usize>(&mut self) -> Result<[u8; N], DecodeError> {
        self.take(N)?.try_into().map_err(|_| DecodeError::Truncated)
    }

    fn length(&mut self) -> Result<usize, DecodeError> {
        Ok(u32::from_le_bytes(self.array()?) as usize)
    }

    fn bytes(&mut self) -> Result<Bytes, DecodeError> {
        let length = self.length()?;
        self.take(length)?;
        Ok(self.body.slice(self.at - length..self.at))
    }

    fn key(&mut self) -> Result<Key, DecodeError> {
        let length = self.length()?;
        std::str::from_utf8(self.take(length)?).map(Key::from).map_err(|_| DecodeError::Key)
    }

    fn stamp(&mut self) -> Result<Position, DecodeError> {
        Ok(Position { epoch: Epoch(u64::from_le_bytes(self.array()?)), n: u64::from_le_bytes(self.array()?) })
    }

    fn optional<T>(
        &mut self,
        read: impl Fn(&mut Self) -> Result<T, DecodeError>,
    ) -> Result<Option<T>, DecodeError> {
        match self.array::<1>()? {
            [0] => Ok(None),
            [1] => read(self).map(Some),
            [other] => Err(DecodeError::Flag(other)),
        }
    }

    fn list<T>(&mut self, read: impl Fn(&mut Self) -> Result<T, DecodeError>) -> Result<Vec<T>, DecodeError> {
        match self.length()? {
            count @ 0..=MAX_ROWS => (0..count).map(|_| read(self)).collect(),
            count => Err(DecodeError::TooMany(count)),
        }
    }

    fn finish<T>(self, decoded: T) -> Result<T, DecodeError> {
        if self.at == self.body.len() { Ok(decoded) } else { Err(DecodeError::Surplus) }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const PAGE: &[u8] = b"RVP1\x01\0\0\0\x01\0\0\0a\x02\0\0\0{}\x01\0\0\0\x01\0\0\0b\x01\x01\0\0\0b";
    const WRITE: &[u8] =
        b"RVW1\x08\0\0\0\x01\0\0\0\x01\0\0\0a\x02\0\0\0{}\x01\x02\0\0\0\0\0\0\0\x07\0\0\0\0\0\0\0";

    #[test]
    fn bodies_have_the_documented_format() {
        let page =
            RowPage { rows: vec![("a".into(), "{}".into())], lost: vec!["b".into()], next: Some("b".into()) };
        assert_eq!(page.encode(), PAGE);
        assert_eq!(RowPage::decode(PAGE.into()), Ok(page));
        assert_eq!(RowPage::decode(RowPage::default().encode().into()), Ok(RowPage::default()));

        let row = MissingRow {
            key: "a".into(),
            value: "{}".into(),
            lost_at: Some(Position { epoch: Epoch(2), n: 7 }),
        };
        let write = MissingRows { collection_id: CollectionId(8), rows: vec![row] };
        assert_eq!(write.encode(), WRITE);
        assert_eq!(MissingRows::decode(WRITE.into()), Ok(write));
    }

    #[test]
    fn no_part_of_a_body_passes_for_a_whole_one() {
        assert!((0..PAGE.len()).all(|end| RowPage::decode(Bytes::from_static(&PAGE[..end])).is_err()));
        assert!((0..WRITE.len()).all(|end| MissingRows::decode(Bytes::from_static(&WRITE[..end])).is_err()));
        assert_eq!(RowPage::decode([PAGE, PAGE].concat().into()), Err(DecodeError::Surplus));
    }

    #[test]
    fn invalid_fields_are_named() {
        for (at, error) in [
            (0, DecodeError::Magic(WRITE_MAGIC)),
            (11, DecodeError::TooMany(0xff00_0001)),
            (15, DecodeError::Truncated),
            (16, DecodeError::Key),
            (23, DecodeError::Flag(0xff)),
        ] {
            let mut body = WRITE.to_vec();
            body[at] = 0xff;
            assert_eq!(MissingRows::decode(body.into()), Err(error));
        }
    }
}
