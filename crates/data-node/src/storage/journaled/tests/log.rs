//! A database that does no more than its contract asks for, so that it hides no missing sync of the node. It appends one frame for
//! each change, never syncs its directory, and reads each value from the disk.

use std::collections::BTreeMap;
use std::ops::Range;

use super::*;
use crate::disk::{File, Mode};
use crate::store::View;
use crate::store::damage::Damage;
use crate::store::row::{Row, Stamp, StoreFault};

pub(super) struct Log {
    file: File,
    /// The last change of each key, with its bytes in the file.
    rows: Mutex<BTreeMap<Key, (Write, Range<u64>)>>,
}

/// Returns the changes up to the first torn one.
fn changes(bytes: &[u8]) -> Vec<(Write, Range<u64>)> {
    let (mut found, mut at) = (Vec::new(), 0);
    while let Some(payload) = journal::frame_at(bytes, at) {
        let end = at + 8 + payload.len();
        found.push((serde_json::from_slice(&payload[1..]).unwrap(), at as u64..end as u64));
        at = end;
    }
    found
}

impl Log {
    /// Returns where the row of `key` is in the file.
    pub(super) fn offsets_of(&self, key: &str) -> Range<u64> {
        self.rows.lock().unwrap()[key].1.clone()
    }
}

impl ShardStore for Log {
    type Options = ();
    type Query = ();
    type Found = usize;

    const MIN_DIRECT_BYTES: u64 = 200;
    const VERIFIES_ROWS: bool = true;

    fn open(path: &Path, (): &()) -> Result<Self, StoreFault> {
        let file = File::open(path, Mode::Create)?;
        let changes = changes(&disk::read(path)?);
        file.set_len(changes.last().map_or(0, |(_, offsets)| offsets.end))?;
        file.sync_all()?;
        let rows = changes.into_iter().map(|change| (change.0.key.clone(), change)).collect();
        Ok(Self { file, rows: Mutex::new(rows) })
    }

    fn stamps(&self) -> Result<Vec<Stamp>, StoreFault> {
        let stamp = |(Write { key, position, value }, _): &(Write, _)| {
            Some(Stamp { key: key.clone(), position: *position, bytes: value.as_ref()?.len() as u64 })
        };
        Ok(self.rows.lock().unwrap().values().filter_map(stamp).collect())
    }

    fn get(&self, key: &str) -> Result<Option<Value>, StoreFault> {
        let Some((write, offsets)) = self.rows.lock().unwrap().get(key).cloned() else { return Ok(None) };
        let unreadable =
            |error: io::Error| Damage::Unreadable { key: Some(key.into()), why: error.to_string() };
        self.file.read_at(&mut [0], offsets.start).map_err(unreadable)?;
        Ok(write.value)
    }

    fn write(&self, put: &[Row], remove: &[Key]) -> Result<(), StoreFault> {
        let puts = put.iter().cloned().map(|Row { key, position, value }| Write {
            position,
            key,
            value: Some(value),
        });
        let removals = remove.iter().map(|key| write(0, 0, key, None));
        let (mut written, mut end) = (Vec::new(), self.file.metadata()?.bytes);
        for change in puts.chain(removals) {
            let (frame, start) = (journal::frame(&change)?, end);
            self.file.write_at(&frame, start)?;
            end += frame.len() as u64;
            written.push((change.key.clone(), (change, start..end)));
        }
        self.file.sync_data()?;
        self.rows.lock().unwrap().extend(written);
        Ok(())
    }

    fn scan_damaged(
        path: &Path,
        (): &(),
        visit: &mut dyn FnMut(Row) -> Result<(), StoreFault>,
    ) -> Result<(), StoreFault> {
        let row = |(Write { key, position, value }, _)| Some(Row { key, position, value: value? });
        changes(&disk::read(path)?).into_iter().filter_map(row).try_for_each(visit)
    }

    fn search(view: &View<'_, Self>, (): &()) -> Result<usize, StoreFault> {
        view.rows().try_fold(0, |count, row| row.map(|_| count + 1))
    }
}
