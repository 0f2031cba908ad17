//! Defines what a copy keeps in memory for each key. An entry has 32 bytes, since a copy may have millions.

use super::damaged::is_valid;
use super::{Epoch, Key, Position, Row, StoreFault, Value};
use crate::store::damage::{Damage, system_fault};

/// Where a key's value is stored.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Held {
    /// In the journal and in memory.
    Fresh,
    /// In the database, unless the row is damaged.
    InDatabase,
    /// Nowhere: the key was deleted while the copy is being filled.
    Tombstone,
}

#[derive(Clone, Debug)]
pub(crate) struct Entry {
    pub(crate) position: Position,
    pub(crate) held: Held,
    /// The database has a row for this key, from this write or an older one, or may have one because a flush is in progress.
    pub(super) in_rows: bool,
    /// Bytes of key and value.
    pub(super) bytes: u32,
    /// Covers key, stamp and value. `None` if this copy has never had the value.
    pub(crate) checksum: Option<u32>,
}

impl Entry {
    /// Converts the size of a row. No request or message can carry one that exceeds the limit.
    pub(super) fn size(bytes: u64) -> u32 {
        u32::try_from(bytes).unwrap_or(u32::MAX)
    }

    /// Whether the write belongs to the stream of a fill that started after `base`.
    pub(super) fn is_forwarded(&self, epoch: Epoch, base: Position) -> bool {
        self.position.epoch == epoch && self.position > base
    }

    /// Returns the bytes of key and value.
    pub(crate) fn bytes(&self) -> u64 {
        self.bytes.into()
    }

    /// Returns the row of this entry under `key`, unless it is a tombstone. `fresh` is its unflushed value, if any. `get` reads
    /// a value from the database, which is then verified. Any error but one of the system is a [`Damage`].
    pub(crate) fn row(
        &self,
        key: &Key,
        fresh: Option<Value>,
        get: impl FnOnce(&str) -> Result<Option<Value>, StoreFault>,
    ) -> Result<Option<Row>, StoreFault> {
        let value = match self.held {
            Held::Fresh => fresh.ok_or("an unflushed value is not in memory")?,
            Held::InDatabase => match get(key) {
                Ok(Some(value))
                    if self.checksum.is_some_and(|sum| is_valid(sum, key, self.position, &value)) =>
                {
                    value
                }
                Ok(Some(_)) => return Err(Damage::row(key, "its checksum is wrong").into()),
                Ok(None) => return Err(Damage::row(key, "it is missing from the database").into()),
                Err(error) if error.is::<Damage>() || system_fault(&error).is_some() => return Err(error),
                Err(error) => return Err(Damage::row(key, error).into()),
            },
            Held::Tombstone => return Ok(None),
        };
        Ok(Some(Row { key: key.clone(), position: self.position, value }))
    }
}

const _: () = assert!(size_of::<Entry>() == 32);
