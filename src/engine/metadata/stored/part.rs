//! Splits a record into *parts*. Each part is stored as a row of its own table, so that a change rewrites only that part.
//!
//! A part that is unset has no row. Older builds reject a table that they don't know, so a new part must stay unset until the
//! command version that introduces it.

use serde::Serialize;
use serde::de::DeserializeOwned;

use crate::engine::metadata::rows::encoding::value;

/// The stored form of one part of the record `R`.
pub(in crate::engine::metadata) struct Part<R> {
    /// The prefix of the rows' keys. It never changes once it is released.
    pub(in crate::engine::metadata) table: &'static str,
    /// Returns the row's value, or `None` if the part is unset.
    pub(in crate::engine::metadata) encode: fn(&R) -> Option<Vec<u8>>,
    /// Sets the part from the JSON of its row.
    pub(in crate::engine::metadata) load: fn(&mut R, &[u8]) -> serde_json::Result<()>,
}

impl<R> Part<R> {
    /// Returns the part that is stored in `table`.
    pub(in crate::engine::metadata) fn find<'a>(parts: &'a [Self], table: &str) -> Option<&'a Self> {
        parts.iter().find(|part| part.table == table)
    }

    /// Returns whether the two records have different rows for this part.
    pub(super) fn differs(&self, before: &R, now: &R) -> bool {
        (self.encode)(before) != (self.encode)(now)
    }
}

/// Declares a [`Part`] that consists of one field.
macro_rules! part {
    ($table:literal, $field:ident) => {
        Part {
            table: $table,
            encode: |record| super::part::Field::to_row(&record.$field),
            load: |record, json| super::part::Field::load(&mut record.$field, json),
        }
    };
}

pub(super) use part;

/// A field that can be a part by itself.
pub(super) trait Field {
    fn to_row(&self) -> Option<Vec<u8>>;

    fn load(&mut self, json: &[u8]) -> serde_json::Result<()>;
}

impl<T: Serialize + DeserializeOwned> Field for Option<T> {
    fn to_row(&self) -> Option<Vec<u8>> {
        self.as_ref().map(value)
    }

    fn load(&mut self, json: &[u8]) -> serde_json::Result<()> {
        *self = Some(serde_json::from_slice(json)?);
        Ok(())
    }
}

/// A flag has a row, whose value is `null`, while it is true.
impl Field for bool {
    fn to_row(&self) -> Option<Vec<u8>> {
        self.then(|| value(&()))
    }

    fn load(&mut self, json: &[u8]) -> serde_json::Result<()> {
        serde_json::from_slice::<()>(json)?;
        *self = true;
        Ok(())
    }
}
