//! Stores rows in one append-only file, and finds them through an index in memory. A *row* is a key, a stamp
//! and an opaque value: this crate never interprets a value.
//!
//! The file is empty, or has a header and then records (`record`). The last record of a key decides its state.
//! A write appends records and syncs them, and only then stores the new *committed length* in the header. So
//! an invalid record below that length is damage, and one above it is a torn write (`replay`). The space of
//! outdated records is reclaimed by moving the others to a new file (`rewrite`).
//!
//! Invariants:
//! - Every read verifies the record's checksums.
//! - Committed records are never changed or truncated, even if they are damaged.
//!
//! Caveat: a record whose key is unreadable may have replaced an older one, which is then listed again.
//! [`RowFile::damage`] reports that, and the data node library finds such rows by its own list of stamps.

mod index;
mod load;
mod record;
mod replay;
mod rewrite;
#[cfg(test)]
mod tests;
mod window;

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use parking_lot::{Mutex, RwLock};
use ruvector_cluster_data_node::node::{Damage, Row, Stamp, StoreFault};
use ruvector_cluster_data_node::replica::{Key, Value};
use ruvector_cluster_data_node::unstable::IoFault;
use ruvector_cluster_data_node::unstable::disk::{self, File, Mode, Sectors};
use ruvector_cluster_protocol::ids::Position;

use index::{Index, Location};
pub use load::{Visited, Visitor};
use record::{HEADER_BYTES, Head, Header, Salt};
pub use record::{Kind, Record};
use rewrite::Rewrite;
use window::Window;

/// The bytes of one system call of a large write, and of one step of a verification.
const PART_BYTES: usize = 1 << 20;

/// An open file of rows. Reads run concurrently with each other and with a write.
pub struct RowFile {
    path: PathBuf,
    /// What was found damaged when the file was opened.
    damage: Option<Damage>,
    /// Locked before `state`.
    writer: Mutex<Writer>,
    /// Never locked during I/O.
    state: RwLock<State>,
}

#[derive(Default)]
struct Writer {
    /// A write failed, so the end of the file is unknown until the file is opened again.
    has_failed: bool,
    rewrite: Option<Box<Rewrite>>,
}

struct State {
    committed: Committed,
    index: Index,
    /// The total length of the files that rewrites have replaced. Cursors count from the first file's start.
    replaced_bytes: u64,
    /// The length of the new file, while a rewrite is in progress.
    moved_bytes: u64,
}

/// The immutable part of a file. It stays readable after a rewrite has replaced the file.
#[derive(Clone)]
struct Committed {
    file: Arc<File>,
    salt: Salt,
    end: u64,
}

impl Committed {
    fn write_header(&self) -> io::Result<()> {
        self.file.write_at(&Header { salt: self.salt, end: self.end }.encode(), 0)?;
        self.file.sync_data()
    }

    /// Writes and syncs records after the end. Returns their locations and the new end.
    fn write_records(&self, records: &[Record<'_>]) -> io::Result<(Vec<Location>, u64)> {
        let mut end = self.end.max(HEADER_BYTES);
        if self.end == 0 {
            // Without a durable header, a torn first write would look like damage.
            Self { end, ..self.clone() }.write_header()?;
        }
        let (mut locations, mut buffer) = (Vec::with_capacity(records.len()), Vec::new());
        for record in records {
            let offset = end + buffer.len() as u64;
            locations.push(Location::of(&record.encode(self.salt, offset, &mut buffer), offset));
            if buffer.len() >= PART_BYTES || locations.len() == records.len() {
                self.file.write_at(&buffer, end)?;
                end += buffer.len() as u64;
                buffer.clear();
            }
        }
        self.file.sync_data()?;
        Ok((locations, end))
    }

    /// Verifies the bytes that were read at a row's location, and returns its value.
    fn value<'a>(&self, key: &str, at: Location, bytes: &'a [u8]) -> Result<&'a [u8], Damage> {
        let head = Head::decode(bytes, self.salt, at.offset);
        let head = head.filter(|head| head.key == key && head.position == at.position);
        head.filter(|head| head.kind == Kind::Put)
            .and_then(|head| head.value(bytes))
            .ok_or_else(|| Damage::row(key, format!("its record at byte {} is not intact", at.offset)))
    }

    fn read(&self, key: &str, at: Location) -> Result<Value, StoreFault> {
        let mut bytes = vec![0; at.record_bytes(key)];
        let sectors = match self.file.read_around_bad_sectors(&mut bytes, at.offset) {
            Err(error) if is_damage(&error) => return Err(Damage::row(key, error).into()),
            read => read?,
        };
        if sectors == Sectors::Unreadable {
            let why = format!("the disk fails to read the row of {key:?} at byte {}", at.offset);
            return Err(Damage::Unreadable { key: Some(key.into()), why }.into());
        }
        let bytes = Value::from(bytes);
        Ok(bytes.slice_ref(self.value(key, at, &bytes)?))
    }
}

impl RowFile {
    /// Opens or creates the file, and verifies all of it. Damaged records are skipped.
    ///
    /// # Errors
    /// If the file can't be read or written.
    pub fn open(path: &Path) -> io::Result<Self> {
        Ok(Self::load(path, &mut |_, _| Ok(()))?.0)
    }

    /// Like [`RowFile::open`], and passes the rows to `visit` while it reads them, in any order.
    ///
    /// # Errors
    /// Those of [`RowFile::open`].
    pub fn load(path: &Path, visit: &mut Visitor<'_>) -> io::Result<(Self, Visited)> {
        let file = File::open(path, Mode::Create)?;
        // The last process may have ended before it synced a write, or the rename of a rewrite.
        file.sync_all()?;
        if file.metadata()?.bytes > 0 {
            disk::sync_parent(path)?;
        }
        disk::remove(&rewrite::target_path(path))?;
        let (committed, index, damage, visited) = replay::recover(file, Salt::of(path), visit)?;
        let state = State { committed, index, replaced_bytes: 0, moved_bytes: 0 };
        Ok((Self { path: path.to_owned(), damage, writer: Mutex::default(), state: state.into() }, visited))
    }

    /// Returns the first damage that [`RowFile::open`] has found.
    pub fn damage(&self) -> Option<Damage> {
        self.damage.clone()
    }

    /// Calls `visit` with each intact record of a value in a file, including outdated ones. Changes nothing, so the file may be open.
    ///
    /// # Errors
    /// Those of `visit`, and of the system. At the end, [`Damage::Unreadable`] if the disk has failed to read a part.
    pub fn scan_damaged(
        path: &Path,
        visit: &mut dyn FnMut(Row) -> Result<(), StoreFault>,
    ) -> Result<(), StoreFault> {
        replay::scan(&File::open(path, Mode::Read)?, Salt::of(path), visit)
    }

    /// Returns the number of rows.
    pub fn count(&self) -> usize {
        self.state.read().index.len()
    }

    /// Returns the stamps of all rows, in the order of their keys.
    pub fn stamps(&self) -> Vec<Stamp> {
        let stamp = |(key, at): (&Key, &Location)| Stamp {
            key: key.clone(),
            position: at.position,
            bytes: at.value_bytes.into(),
        };
        self.state.read().index.iter().map(stamp).collect()
    }

    fn locate(&self, key: &str) -> Option<(Committed, Location)> {
        let state = self.state.read();
        state.index.get(key).map(|at| (state.committed.clone(), at))
    }

    /// Reads a row's value, with one system call.
    ///
    /// # Errors
    /// [`Damage`], or an error of the system.
    pub fn get(&self, key: &str) -> Result<Option<Value>, StoreFault> {
        self.locate(key).map(|(committed, at)| committed.read(key, at)).transpose()
    }

    /// Like [`RowFile::get`], with the stamp of that value.
    ///
    /// # Errors
    /// Those of [`RowFile::get`].
    pub fn row(&self, key: &Key) -> Result<Option<Row>, StoreFault> {
        let Some((committed, at)) = self.locate(key) else { return Ok(None) };
        Ok(Some(Row { value: committed.read(key, at)?, key: key.clone(), position: at.position }))
    }

    /// Returns a row's stamp, without reading the file.
    pub fn position(&self, key: &str) -> Option<Position> {
        Some(self.state.read().index.get(key)?.position)
    }

    /// Returns the lowest key that is greater than `after`.
    pub fn key_after(&self, after: Option<&Key>) -> Option<Key> {
        self.state.read().index.key_after(after).cloned()
    }

    /// Calls `visit` with the key and the value of each row that is not lost, in the order of the file.
    ///
    /// # Errors
    /// Those of [`RowFile::get`], and of `visit`.
    pub fn scan(
        &self,
        mut visit: impl FnMut(Key, &[u8]) -> Result<(), StoreFault>,
    ) -> Result<(), StoreFault> {
        let (committed, rows) = {
            let state = self.state.read();
            (state.committed.clone(), state.index.by_offset())
        };
        let mut window = Window::new(&committed.file)?;
        for (key, at) in rows.into_iter().filter(|(_, at)| !at.is_lost) {
            let damage = match committed.value(&key, at, window.read(at.offset, at.record_bytes(&key))?) {
                Ok(value) => {
                    visit(key, value)?;
                    continue;
                }
                Err(damage) => damage,
            };
            // The row was readable when the file was opened. An error of the system makes the caller open it again.
            return Err(if window.sectors == Sectors::Unreadable {
                IoFault("cannot read the rows".to_owned()).into()
            } else {
                damage.into()
            });
        }
        Ok(())
    }

    /// Durably stores the rows of `put`, and removes those of `remove`.
    ///
    /// # Errors
    /// Those of [`RowFile::append`].
    pub fn write(&self, put: &[Row], remove: &[Key]) -> Result<(), StoreFault> {
        let puts = put.iter().map(|row| Record {
            kind: Kind::Put,
            key: &row.key,
            position: row.position,
            value: &row.value,
        });
        let removals = remove.iter().map(|key| Record {
            kind: Kind::Remove,
            key,
            position: Position::default(),
            value: &[],
        });
        self.append(&puts.chain(removals).collect::<Vec<_>>())
    }

    /// Durably appends records. After a crash, the file has a prefix of them.
    ///
    /// # Errors
    /// If a record is too large, or the write fails. After a failed write, the file must be opened again.
    pub fn append(&self, records: &[Record<'_>]) -> Result<(), StoreFault> {
        records.iter().try_for_each(Record::check_size)?;
        let mut writer = self.writer.lock();
        let old = self.writable(&writer)?;
        if records.is_empty() {
            return Ok(());
        }
        writer.has_failed = true;
        let (locations, end) = old.write_records(records).inspect_err(|_| {
            // After a failed sync, the page cache may show records that will never reach the disk.
            old.file.set_len(old.end).ok();
        })?;
        let committed = Committed { end, ..old };
        committed.write_header()?;
        writer.has_failed = false;

        let mut state = self.state.write();
        state.committed = committed;
        for (record, at) in records.iter().zip(locations) {
            state.index.apply(record.kind, record.key.clone(), at);
            if let Some(rewrite) = &mut writer.rewrite {
                rewrite.follow(record, at);
            }
        }
        Ok(())
    }

    /// Returns the file, unless what is written to it could be lost.
    fn writable(&self, writer: &Writer) -> Result<Committed, StoreFault> {
        if writer.has_failed {
            let why = "an earlier write has failed, so the file has to be opened again";
            return Err(IoFault(why.to_owned()).into());
        }
        let committed = self.state.read().committed.clone();
        match disk::metadata(&self.path)? {
            Some(named) if named.inode == committed.file.metadata()?.inode => Ok(committed),
            Some(_) | None => Err(Damage::file("the file was deleted or replaced while it was open").into()),
        }
    }

    /// Verifies a part of the file on disk. `cursor` is 0, or the previous result. Returns `None` at the end.
    ///
    /// # Errors
    /// Those of [`RowFile::get`].
    pub fn verify(&self, cursor: u64) -> Result<Option<u64>, StoreFault> {
        // The header changes with each write.
        let writer = self.writer.lock();
        let (committed, replaced_bytes) = (self.writable(&writer)?, self.state.read().replaced_bytes);
        let verified = match cursor.checked_sub(replaced_bytes) {
            _ if committed.end == 0 => return Ok(None),
            _ if cursor == 0 => replay::verify_header(&committed),
            Some(offset) => {
                drop(writer);
                replay::verify_records(&committed, offset)
            }
            // A rewrite has verified and moved all rows since the previous call.
            None => return Ok(None),
        };
        match verified {
            Ok(next) => Ok((next < committed.end).then_some(replaced_bytes + next)),
            Err(error) if error.downcast_ref().is_some_and(is_damage) => Err(Damage::file(error).into()),
            Err(error) => Err(error),
        }
    }
}

/// Whether a read has failed because of wrong bytes or a truncated file.
fn is_damage(error: &io::Error) -> bool {
    matches!(error.kind(), io::ErrorKind::InvalidData | io::ErrorKind::UnexpectedEof)
}
