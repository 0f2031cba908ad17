//! Converts a database of version 0.1.10 or earlier, a redb file, to a row file when it is first opened.
//!
//! The rows are copied in key order to `NAME.converted`, which a rename then puts in the old file's place.
//! After a crash before the rename, the conversion starts again.
//!
//! If the disk can't hold both files, the conversion *consumes* the old one: it punches holes where the rows
//! are that the new file has durably. It first creates the marker `NAME.consumed`. With that marker, a restart
//! continues after the new file's last key.
//!
//! A damaged file is never consumed, and is kept in the directory `SHARD.damaged`. Its intact rows are
//! converted, and the new file records the damage, so that the data node library repairs the copy.

mod pages;
mod tables;
#[cfg(test)]
mod tests;

use std::io;
use std::path::{Path, PathBuf};
use std::sync::LazyLock;

use parking_lot::Mutex;
use ruvector_cluster_data_node::node::{Damage, Row, StoreFault};
use ruvector_cluster_data_node::replica::Key;
use ruvector_cluster_data_node::unstable::disk::{self, File, Mode};
use ruvector_cluster_data_node::unstable::{IoFault, READ_ERRORS_PASS_MS};
use ruvector_cluster_protocol::clock::{Clock as _, SystemClock};
use ruvector_cluster_protocol::ids::Position;

use pages::Pages;
use ruvector_cluster_row_file::{Kind, Record, RowFile, Visited, Visitor};
use tables::{Commit, Condition, OldRow, OldRows};

/// The old file is consumed while less space than this is free, so that the node's other copies keep working.
const RESERVE_BYTES: u64 = 64 << 20;
/// A batch takes a quarter of the free space, within these bounds.
const MIN_BATCH_BYTES: u64 = 32 << 10;
const MAX_BATCH_BYTES: u64 = 4 << 20;

/// Opens or creates the row file at `path`, as [`RowFile::load`] does. A redb file there is converted first.
pub(super) fn load(path: &Path, visit: &mut Visitor<'_>) -> Result<(RowFile, Visited), StoreFault> {
    // Copies open concurrently, but each conversion counts on the disk's free space.
    static CONVERTING: Mutex<()> = Mutex::new(());
    let convert = || {
        let _alone = CONVERTING.lock();
        convert(path, || Ok(disk::space(path).map_or(u64::MAX, |space| space.free_bytes)))
    };
    if !pages::has_magic(path)? {
        let (rows, visited) = RowFile::load(path, visit)?;
        // A damaged file without any row may be a redb file that has lost its header.
        if rows.damage().is_none() || rows.count() > 0 || !convert()? {
            disk::remove(&marker_path(path))?;
            return Ok((rows, visited));
        }
    } else if !convert()? {
        return Err(Damage::file("the redb file has no readable list of tables").into());
    }
    Ok((RowFile::open(path)?, Visited::Unreliable))
}

/// Passes the readable rows of a damaged row file or redb file to `visit`.
pub(super) fn scan_damaged(
    path: &Path,
    visit: &mut dyn FnMut(Row) -> Result<(), StoreFault>,
) -> Result<(), StoreFault> {
    if !pages::has_magic(path)? && path.extension().is_none_or(|extension| extension != "redb") {
        return RowFile::scan_damaged(path, visit);
    }
    let pages = Pages::open(path)?;
    if let Some(commit) = Commit::best(&pages)? {
        let mut rows = OldRows::new(&pages, &commit);
        while let Some(OldRow { key, position, value }) = rows.next_row()? {
            value.map_or(Ok(()), |value| visit(Row { key, position, value }))?;
        }
    }
    pages.check_readable()
}

/// Fails with an error of the system if pages were unreadable, so that the node retries. The result would lack their rows, or be of
/// an older commit. Once the process has met such errors for [`READ_ERRORS_PASS_MS`], they count as bad sectors.
fn wait_for_read_errors(pages: &Pages) -> Result<(), StoreFault> {
    static FIRST_MS: LazyLock<u64> = LazyLock::new(|| SystemClock.boot_ms());
    match pages.check_readable() {
        Err(error) if SystemClock.boot_ms() < *FIRST_MS + READ_ERRORS_PASS_MS => {
            Err(IoFault(error.to_string()).into())
        }
        Ok(()) | Err(_) => Ok(()),
    }
}

fn marker_path(path: &Path) -> PathBuf {
    path.with_added_extension("consumed")
}

/// Replaces a redb file by a row file. Returns false, and changes nothing, if it finds no tables.
fn convert(path: &Path, free_bytes: impl FnMut() -> io::Result<u64>) -> Result<bool, StoreFault> {
    let (pages, marker, target) =
        (Pages::open(path)?, marker_path(path), path.with_added_extension("converted"));
    let is_resumed = disk::exists(&marker)?;
    // A consumed file was verified before it got its holes.
    let commit = if is_resumed { Commit::last(&pages)? } else { Commit::best(&pages)? };
    wait_for_read_errors(&pages)?;
    let Some(commit) = commit else { return pages.check_readable().map(|()| false) };
    if !is_resumed {
        disk::remove(&target)?;
    }
    let rows = RowFile::open(&target)?;
    let lost = match copy_rows(&pages, &commit, &rows, &marker, free_bytes) {
        Ok(lost) => lost,
        Err(error) if error.downcast_ref().map(io::Error::kind) == Some(io::ErrorKind::StorageFull) => {
            // The partial file would keep the disk full for the other copies.
            if !disk::exists(&marker)? {
                disk::remove(&target)?;
            }
            let mib = (converted_bytes(&pages, &commit)? + MAX_BATCH_BYTES).div_ceil(1 << 20);
            return Err(format!("converting it to the current format needs up to {mib} MiB: {error}").into());
        }
        Err(error) => return Err(error),
    };
    // Rows of which the key and the stamp are known can be repaired one by one.
    let stamped = rows.stamps().iter().filter(|stamp| stamp.position != Position::default()).count();
    let is_incomplete =
        commit.condition == Condition::Guessed || stamped as u64 != commit.rows() || stamped != rows.count();
    if is_incomplete {
        let key = Key::from("the redb file that it was converted from was damaged");
        rows.append(&[Record {
            kind: Kind::Incomplete,
            key: &key,
            position: Position::default(),
            value: &[],
        }])?;
    }
    if is_incomplete || lost > 0 || commit.condition != Condition::Intact {
        let kept = keep(path)?;
        tracing::warn!(file = %path.display(), kept = %kept.display(), "the database is damaged or has a torn commit, so only its intact rows are converted");
    }
    disk::rename(&target, path)?;
    disk::sync_parent(path)?;
    disk::remove(&marker)?;
    tracing::info!(file = %path.display(), rows = rows.count(), "converted the database to the current format");
    Ok(true)
}

/// Copies the rows that `target` doesn't have yet. Returns how many of them have only their key left.
fn copy_rows(
    pages: &Pages,
    commit: &Commit,
    target: &RowFile,
    marker: &Path,
    mut free_bytes: impl FnMut() -> io::Result<u64>,
) -> Result<usize, StoreFault> {
    let last_copied = target.stamps().pop().map(|stamp| stamp.key);
    let (mut source, mut lost) = (OldRows::new(pages, commit), 0);
    let may_consume = commit.condition == Condition::Intact && pages.can_punch();
    // An attempt that can't succeed would fill the disk for the other copies.
    if !may_consume && free_bytes()? < converted_bytes(pages, commit)? + MAX_BATCH_BYTES {
        return Err(io::Error::from(io::ErrorKind::StorageFull).into());
    }
    loop {
        let free = free_bytes()?;
        if free < RESERVE_BYTES && may_consume && lost == 0 && target.count() > 0 {
            File::open(marker, Mode::Create)?;
            // This also makes the name of the new file durable.
            disk::sync_parent(marker)?;
            source.take_finished_pages().try_for_each(|page| pages.punch(&page))?;
        }
        let (mut batch, mut bytes) = (Vec::new(), 0);
        while bytes < (free / 4).clamp(MIN_BATCH_BYTES, MAX_BATCH_BYTES)
            && let Some(row) = source.next_row()?
        {
            if Some(&row.key) > last_copied.as_ref() {
                bytes += record_of(&row).size_bytes();
                lost += usize::from(row.value.is_none());
                batch.push(row);
            }
        }
        wait_for_read_errors(pages)?;
        if batch.is_empty() {
            return Ok(lost);
        }
        target.append(&batch.iter().map(record_of).collect::<Vec<_>>())?;
    }
}

fn converted_bytes(pages: &Pages, commit: &Commit) -> io::Result<u64> {
    let mut rows = OldRows::new(pages, commit);
    std::iter::from_fn(|| rows.next_row().transpose()).map(|row| Ok(record_of(&row?).size_bytes())).sum()
}

fn record_of(OldRow { key, position, value }: &OldRow) -> Record<'_> {
    let kind = if value.is_some() { Kind::Put } else { Kind::Lost };
    Record { kind, key, position: *position, value: value.as_deref().unwrap_or_default() }
}

/// Gives a damaged file a second name outside its copy's directory, and returns that name.
fn keep(path: &Path) -> io::Result<PathBuf> {
    let dir = path.parent().unwrap_or(path).with_added_extension("damaged");
    let kept = dir.join(path.file_name().unwrap_or_default()).with_added_extension("redb");
    disk::create_dir(&dir)?;
    disk::remove(&kept)?;
    disk::link(path, &kept)?;
    disk::sync_parent(&kept)?;
    disk::sync_parent(&dir)?;
    Ok(kept)
}
