//! Reads the elements of a one-dimensional NumPy array as JSON values.

use std::fs::File;
use std::io::{self, BufReader, Seek};

use anyhow::{Context, bail};
use serde_json::Value;

use crate::files::npy::Array;
use crate::files::point::MAX_RECORD_BYTES;
use crate::files::rows::{Element, read_exactly};

pub(super) struct Column {
    data: BufReader<File>,
    kind: Kind,
    /// The bytes of an element.
    width: usize,
    is_big_endian: bool,
}

#[derive(Clone, Copy)]
enum Kind {
    Float(Element),
    Signed,
    Unsigned,
    Bool,
    /// UTF-32, padded with zeros.
    Text,
    /// Padded with zeros.
    Bytes,
}

impl Column {
    pub(super) fn new(array: &Array, data: BufReader<File>) -> anyhow::Result<Self> {
        let size =
            array.dtype.get(2..).and_then(|size| size.parse().ok()).filter(|size| *size <= MAX_RECORD_BYTES);
        let (kind, width) = match (array.element(), array.dtype.get(1..2), size) {
            (Some(element), ..) => (Kind::Float(element), element.width()),
            (_, Some("i"), Some(width @ 1..=8)) => (Kind::Signed, width),
            (_, Some("u"), Some(width @ 1..=8)) => (Kind::Unsigned, width),
            (_, Some("b"), Some(1)) => (Kind::Bool, 1),
            (_, Some("U"), Some(characters)) => (Kind::Text, 4 * characters),
            (_, Some("S"), Some(width)) => (Kind::Bytes, width),
            // Objects are stored as a pickle, which only Python can read.
            _ => bail!(
                "its dtype is {:?}, but must be a number, bool or string: save `numpy.asarray(x, dtype=str)`, or pass --skip-column",
                array.dtype
            ),
        };
        Ok(Self { data, kind, width, is_big_endian: array.dtype.starts_with('>') })
    }

    pub(super) fn rewind(&mut self) -> io::Result<()> {
        self.data.rewind()
    }

    /// Returns the next element. NaN and infinity are null.
    pub(super) fn next_json(&mut self) -> anyhow::Result<String> {
        let bytes = read_exactly(&mut self.data, self.width)?;
        let unsigned = |bytes: &[u8]| {
            let append = |number: u64, byte: &u8| number << 8 | u64::from(*byte);
            if self.is_big_endian { bytes.iter().fold(0, append) } else { bytes.iter().rev().fold(0, append) }
        };
        let text = |text: Option<String>| {
            text.map(|text| Value::from(text.trim_end_matches('\0'))).context("a string is not Unicode text")
        };
        let value = match self.kind {
            Kind::Float(Element::F64(decode)) => decode(bytes[..].try_into()?).into(),
            // A `Value` would widen it, and so print digits that it doesn't have.
            Kind::Float(element) => {
                return Ok(serde_json::to_string(&element.read_vector(&mut &bytes[..], 1)?[0])?);
            }
            Kind::Signed => {
                let unused = 64 - 8 * self.width;
                ((unsigned(&bytes) << unused).cast_signed() >> unused).into()
            }
            Kind::Unsigned => unsigned(&bytes).into(),
            Kind::Bool => (bytes[0] != 0).into(),
            Kind::Text => {
                text(bytes.chunks(4).map(|bytes| char::from_u32(unsigned(bytes) as u32)).collect())?
            }
            Kind::Bytes => text(String::from_utf8(bytes).ok())?,
        };
        Ok(Value::to_string(&value))
    }
}
