//! Converts files that redb has written in the way of the released builds.

use std::fs;
use std::ops::Range;

use redb::{Database, TableDefinition};
use ruvector_cluster_data_node::unstable::disk::sim::{Fault, Loss, SimDisk, assert_syncs_are_needed};
use ruvector_cluster_protocol::ids::Epoch;

use super::*;
use crate::value;

const ROWS: u64 = 300;

struct Old {
    path: PathBuf,
    dimensions: u16,
    /// The file as a crash after its last commit leaves it.
    unclosed: Vec<u8>,
    closed: Vec<u8>,
    dir: tempfile::TempDir,
}

fn key(n: u64) -> String {
    format!("key{n:03}")
}

fn metadata(n: u64) -> String {
    format!(r#"{{"note":"text{n:03}"}}"#)
}

fn commit(database: &Database, dimensions: u16, numbers: Range<u64>) {
    let transaction = database.begin_write().unwrap();
    let mut vectors = transaction.open_table(TableDefinition::<&str, &[u8]>::new("vectors")).unwrap();
    let mut fields = transaction.open_table(TableDefinition::<&str, &str>::new("metadata")).unwrap();
    for n in numbers {
        let [low, high] = dimensions.to_le_bytes();
        let mut vector = if dimensions < 251 { vec![low] } else { vec![251, low, high] };
        vector.extend((n as f32).to_le_bytes().repeat(dimensions.into()));
        vectors.insert(&*key(n), &*vector).unwrap();
        let json = serde_json::json!({"epoch": 2, "n": n, "metadata": metadata(n)});
        fields.insert(&*key(n), &*json.to_string()).unwrap();
    }
    drop((vectors, fields));
    transaction.commit().unwrap();
}

impl Old {
    fn new(dimensions: u16) -> Self {
        let dir = tempfile::tempdir().unwrap();
        fs::create_dir(dir.path().join("7")).unwrap();
        let path = dir.path().join("7/database-1");
        let database = Database::create(&path).unwrap();
        commit(&database, dimensions, 0..ROWS - 1);
        commit(&database, dimensions, ROWS - 1..ROWS);
        let unclosed = fs::read(&path).unwrap();
        drop(database);
        Self { closed: fs::read(&path).unwrap(), unclosed, path, dimensions, dir }
    }

    fn open(&self, bytes: &[u8]) -> RowFile {
        fs::write(&self.path, bytes).unwrap();
        open(&self.path).unwrap()
    }

    /// Counts the readable rows, and requires them to be right.
    fn readable(&self, rows: &RowFile) -> u64 {
        let mut count = 0;
        for stamp in rows.stamps() {
            let (Ok(found), n) = (rows.get(&stamp.key), stamp.position.n) else { continue };
            assert_eq!((&*stamp.key, stamp.position.epoch), (&*key(n), Epoch(2)));
            assert_eq!(found, value::encode(&vec![n as f32; self.dimensions.into()], &metadata(n)).ok());
            count += 1;
        }
        count
    }

    fn assert_whole(&self, rows: &RowFile) {
        assert_eq!((self.readable(rows), rows.damage()), (ROWS, None));
        assert_eq!(fs::read_dir(self.dir.path().join("7")).unwrap().count(), 1);
    }
}

/// Calls `damage` for each page that contains `text`, with the text's offset.
fn damaged(file: &[u8], text: &str, damage: impl Fn(&mut [u8], usize)) -> Vec<u8> {
    let mut bytes = file.to_vec();
    for page in bytes.chunks_mut(4_096).filter(|page| page[0] != 0) {
        if let Some(at) = page.windows(text.len()).position(|window| window == text.as_bytes()) {
            damage(page, at);
        }
    }
    assert!(bytes != file);
    bytes
}

fn open(path: &Path) -> Result<RowFile, StoreFault> {
    Ok(load(path, &mut |_, _| Ok(()))?.0)
}

#[test]
fn closed_and_unclosed_files_convert_whole_to_about_the_size_of_their_vectors() {
    for dimensions in [3, 512, 1_024] {
        let old = Old::new(dimensions);
        for bytes in [&old.closed, &old.unclosed] {
            old.assert_whole(&old.open(bytes));
            assert!(old.path.metadata().unwrap().len() < ROWS * (4 * u64::from(dimensions) + 80));
        }
    }
}

#[test]
fn conversion_survives_an_interruption_after_each_batch_with_and_without_free_space() {
    let old = Old::new(100);
    for (free, batches) in [(u64::MAX, 1), (0, 1), (0, 2), (0, 3), (0, 4), (0, 5)] {
        fs::write(&old.path, &old.closed).unwrap();
        let mut calls = 0..batches;
        convert(&old.path, || calls.next().map(|_| free).ok_or(io::Error::other("crash"))).unwrap_err();
        let is_consumed = fs::read(&old.path).unwrap() != old.closed;
        assert_eq!(is_consumed, batches > 1);
        old.assert_whole(&open(&old.path).unwrap());
    }
}

#[test]
fn flipped_bit_is_corrected() {
    let old = Old::new(3);
    for text in ["text150", "key150", "metadatavectors"] {
        old.assert_whole(&old.open(&damaged(&old.closed, text, |page, at| page[at] ^= 0x80)));
    }
    for at in [9, 16, 75, 200] {
        let mut bytes = old.closed.clone();
        bytes[at] ^= 1;
        old.assert_whole(&old.open(&bytes));
    }
}

#[test]
fn zeroed_page_loses_only_its_rows_which_are_named_and_the_file_is_kept() {
    let old = Old::new(3);
    let bytes = damaged(&old.closed, "text150", |page, _| page.fill(0));
    fs::write(&old.path, &bytes).unwrap();
    assert!(convert(&old.path, || Ok(0)).unwrap_err().to_string().contains("needs up to 5 MiB"));
    drop(open(&old.path).unwrap());
    let rows = open(&old.path).unwrap();
    assert!(rows.damage().is_some() && rows.get("key150").unwrap_err().is::<Damage>());
    assert!(rows.count() as u64 == ROWS && old.readable(&rows) > ROWS - 64);
    assert!(fs::read(old.dir.path().join("7.damaged/database-1.redb")).unwrap() == bytes);
}

#[test]
fn damaged_key_with_a_valid_checksum_costs_one_row() {
    let old = Old::new(3);
    for first in *b"{a" {
        let damage = |page: &mut [u8], _| {
            let at = page.windows(6).position(|window| window == b"key002").unwrap();
            page[at] = first;
        };
        fs::write(&old.path, damaged(&old.closed, "text002", damage)).unwrap();
        commit(&Database::open(&old.path).unwrap(), 3, 20..21);
        assert_eq!(old.readable(&open(&old.path).unwrap()), ROWS - 1);
    }
}

#[test]
fn torn_commit_is_left_to_the_journal() {
    let old = Old::new(3);
    let rows = old.open(&damaged(&old.unclosed, "text299", |page, _| page.fill(0)));
    assert_eq!((old.readable(&rows), rows.damage().is_some()), (ROWS - 1, false));
}

#[test]
fn zeroed_header_loses_no_row() {
    let old = Old::new(3);
    let rows = old.open(&damaged(&old.closed, "redb\x1A", |page, _| page.fill(0)));
    assert_eq!((old.readable(&rows), rows.damage().is_some()), (ROWS, true));
}

#[test]
fn truncated_file_is_whole_or_reported() {
    let old = Old::new(3);
    for length in [9, 100, old.closed.len() - 4_096].into_iter().chain((530_000..660_000).step_by(9_000)) {
        fs::write(&old.path, &old.closed[..length]).unwrap();
        match open(&old.path) {
            Ok(rows) => assert!(old.readable(&rows) == ROWS || rows.damage().is_some(), "{length}"),
            Err(error) => assert!(error.is::<Damage>(), "{length}: {error}"),
        }
    }
}

/// Converts `bytes` on a simulated disk with `free` bytes of space. After a power failure at any time, the next start must yield the
/// same rows, and a damaged file must be kept once it is replaced.
fn convert_with_power_failures(old: &Old, bytes: &[u8], free: u64) {
    let disk = SimDisk::new();
    let path = disk.path("7/database-1");
    disk::create_dir(&disk.path("7")).unwrap();
    File::open(&path, Mode::Create).unwrap().write_at(bytes, 0).unwrap();
    let disk = SimDisk::with_image(disk.image().after_power_failure(Loss::Nothing));
    disk.record();
    convert(&disk.path("7/database-1"), || Ok(free)).unwrap();
    let mut history = disk.take_history();
    let expected = old.readable(&open(&disk.path("7/database-1")).unwrap());
    // Most changes punch one more hole.
    let end = history.split_off(history.len().saturating_sub(8));
    for image in history.iter().step_by(9).chain(&end) {
        for loss in [Loss::AllButLatest, Loss::Content, Loss::Names] {
            let left = SimDisk::with_image(image.after_power_failure(loss));
            assert_eq!(old.readable(&open(&left.path("7/database-1")).unwrap()), expected, "{loss:?}");
            assert_eq!(
                disk::exists(&left.path("7.damaged/database-1.redb")).unwrap(),
                expected < ROWS,
                "{loss:?}"
            );
        }
    }
}

#[test]
fn conversion_survives_power_failures_and_needs_each_sync() {
    let consumed = || {
        let old = Old::new(30);
        convert_with_power_failures(&old, &old.closed, 0);
    };
    let kept = || {
        let old = Old::new(3);
        convert_with_power_failures(&old, &damaged(&old.closed, "text150", |page, _| page.fill(0)), u64::MAX);
    };
    assert_syncs_are_needed("crates/vector-node/src/store", &[consumed, kept]);
}

#[test]
fn read_errors_delay_a_conversion_and_the_search_of_a_kept_file() {
    let (old, disk) = (Old::new(3), SimDisk::new());
    let (path, kept) = (disk.path("7/database-1"), disk.path("7.damaged/database-1.redb"));
    disk::create_dir(&disk.path("7")).unwrap();
    File::open(&path, Mode::Create).unwrap().write_at(&old.closed, 0).unwrap();
    let at = old.closed.windows(7).rposition(|window| window == b"text150").unwrap() as u64;
    disk.inject(Fault::unreadable("database-1", at..at + 1));
    assert!(open(&path).is_err_and(|error| error.to_string().contains("input/output error")));
    disk::create_dir(&disk.path("7.damaged")).and_then(|()| disk::link(&path, &kept)).unwrap();
    let count = || {
        let mut rows = 0;
        let mut visit = |_| {
            rows += 1;
            Ok(())
        };
        scan_damaged(&kept, &mut visit).map(|()| rows)
    };
    assert!(matches!(count().unwrap_err().downcast_ref(), Some(Damage::Unreadable { .. })));
    disk.heal();
    assert_eq!((count().unwrap(), old.readable(&open(&path).unwrap())), (ROWS, ROWS));
}
