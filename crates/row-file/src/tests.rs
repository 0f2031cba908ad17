mod loading;
mod power;
mod read_errors;

use std::fs;
use std::ops::Range;

use ruvector_cluster_protocol::ids::Epoch;

use super::*;

const START: usize = HEADER_BYTES as usize;

fn row(key: impl ToString, n: u64, bytes: usize) -> Row {
    let position = Position { epoch: Epoch(1), n };
    Row { key: key.to_string().into(), position, value: vec![n as u8 | 1; bytes].into() }
}

fn create(rows: &[Row]) -> (tempfile::TempDir, RowFile) {
    let dir = tempfile::tempdir().unwrap();
    let file = RowFile::open(&dir.path().join("database-1")).unwrap();
    file.write(rows, &[]).unwrap();
    (dir, file)
}

fn content(file: &RowFile) -> Vec<Row> {
    let read = |Stamp { key, position, .. }| Row { value: file.get(&key).unwrap().unwrap(), key, position };
    file.stamps().into_iter().map(read).collect()
}

fn reopen_with(file: &RowFile, bytes: &[u8]) -> RowFile {
    fs::write(&file.path, bytes).unwrap();
    RowFile::open(&file.path).unwrap()
}

fn verify(file: &RowFile) -> Result<(), Damage> {
    let mut cursor = Some(0);
    while let Some(at) = cursor {
        cursor = file.verify(at).map_err(|error| *error.downcast::<Damage>().unwrap())?;
    }
    Ok(())
}

/// Requires that the open file, and the file opened again, report the damage and have all rows outside `range`.
fn assert_contained(file: &RowFile, rows: &[Row], bytes: &[u8], range: Range<usize>) {
    let (hit, intact): (Vec<Row>, Vec<Row>) = rows.iter().cloned().partition(|row| {
        let (_, at) = file.locate(&row.key).unwrap();
        range.start < at.offset as usize + at.record_bytes(&row.key) && range.end > at.offset as usize
    });
    let again = reopen_with(file, bytes);
    assert!(again.damage().is_some() && verify(file).is_err(), "{range:?}");
    assert!(hit.iter().all(|row| file.get(&row.key).unwrap_err().is::<Damage>()), "{range:?}");
    assert_eq!(content(&again), intact, "{range:?}");
    assert!(again.reclaim().is_err() && fs::read(&file.path).unwrap() == bytes, "{range:?}");
}

#[test]
fn encoding_is_stable() {
    let (_dir, file) = create(&[row("a", 2, 1)]);
    file.write(&[], &["a".into()]).unwrap();
    let bytes = fs::read(&file.path).unwrap();
    let hex = |bytes: &[u8]| bytes.iter().map(|byte| format!("{byte:02x}")).collect::<Vec<_>>().concat();
    assert_eq!(hex(&bytes[..24]), "5256524f57530001602d49d24310000000000000cbfe9753");
    assert_eq!(
        hex(&bytes[START..][..34]),
        "3e895af9f80100000100000037be0b4b010000000000000002000000000000006103"
    );
    assert_eq!(
        hex(&bytes[START + 34..]),
        "ff6b3a58f901000000000000000000000000000000000000000000000000000061"
    );
}

#[test]
fn flipped_bit_or_cut_at_any_byte_is_reported_and_costs_only_its_rows() {
    let rows = [row("a", 1, 5), row("b", 2, 0), row("c", 3, 5)];
    let (_dir, file) = create(&rows);
    assert_eq!(verify(&file), Ok(()));
    let intact = fs::read(&file.path).unwrap();
    for at in (1..26).chain(START..intact.len()) {
        let mut bytes = intact.clone();
        bytes[at] ^= 1 << (at % 8);
        assert_contained(&file, &rows, &bytes, at..at + 1);
        assert_contained(&file, &rows, &intact[..at], at..intact.len());
    }
}

#[test]
fn zeroed_pages_are_reported_and_cost_only_their_rows() {
    let rows: Vec<Row> = (100..200).map(|n| row(n, n, 100)).collect();
    let (_dir, file) = create(&rows);
    let intact = fs::read(&file.path).unwrap();
    for range in [0..START, 0..2 * START, 2 * START..3 * START, 4 * START..intact.len()] {
        let mut bytes = intact.clone();
        bytes[range.clone()].fill(0);
        assert_contained(&file, &rows, &bytes, range);
    }
}

#[test]
fn torn_write_is_no_damage_and_its_rest_never_returns() {
    let rows = [row("a", 1, 7), row("b", 2, 7), row("c", 3, 7), row("d", 4, 7)];
    let (_dir, file) = create(&rows[..1]);
    let before = fs::read(&file.path).unwrap();
    file.write(&rows[1..], &[]).unwrap();
    let mut torn = [&before, &fs::read(&file.path).unwrap()[before.len()..]].concat();
    torn[file.locate("c").unwrap().1.offset as usize..][..8].fill(0);
    let file = reopen_with(&file, &torn);
    assert_eq!((file.damage(), verify(&file), &*content(&file)), (None, Ok(()), &rows[..2]));
    file.write(&rows[2..3], &[]).unwrap();
    assert_eq!(content(&RowFile::open(&file.path).unwrap()), rows[..3]);
}

#[test]
fn cut_value_does_not_bring_back_the_previous_one_and_can_be_written_again() {
    let (_dir, file) = create(&[row("a", 1, 9), row("a", 2, 9)]);
    let file = reopen_with(&file, fs::read(&file.path).unwrap().split_last().unwrap().1);
    assert_eq!(content(&file), []);
    file.write(&[row("a", 2, 9)], &[]).unwrap();
    let file = RowFile::open(&file.path).unwrap();
    assert_eq!((content(&file), file.damage().is_some()), (vec![row("a", 2, 9)], true));
}

#[test]
fn value_that_imitates_a_record_is_not_taken_for_one() {
    let value_offset = HEADER_BYTES + record::FIXED_BYTES as u64 + 1;
    for (name, offset) in [("database-2", value_offset), ("database-1", HEADER_BYTES)] {
        let mut value = Vec::new();
        let imitation =
            Record { kind: Kind::Put, key: &"x".into(), position: Position::default(), value: b"x" };
        imitation.encode(Salt::of(Path::new(name)), offset, &mut value);
        let rows = [Row { value: value.into(), ..row("a", 1, 0) }, row("b", 2, 1)];
        let (_dir, file) = create(&rows);
        let mut bytes = fs::read(&file.path).unwrap();
        bytes[START] ^= 1;
        assert_contained(&file, &rows, &bytes, START..START + 1);
    }
}

#[test]
fn deleted_file_takes_no_write_but_stays_readable() {
    let (_dir, file) = create(&[row("a", 1, 1)]);
    fs::remove_file(&file.path).unwrap();
    assert!(file.write(&[row("b", 2, 1)], &[]).unwrap_err().is::<Damage>() && verify(&file).is_err());
    assert_eq!(content(&file), [row("a", 1, 1)]);
}

#[test]
fn writes_during_a_rewrite_survive_its_end_its_cancellation_and_a_crash() {
    for then in ["finish", "cancel", "crash"] {
        let (dir, file) = create(&(0..8).map(|n| row(n, n, 1 << 20)).collect::<Vec<_>>());
        let cursor = file.verify(0).unwrap().unwrap();
        assert!(file.reclaim().unwrap() && file.space().moved_bytes > 0);
        // Rows 0 to 3 are copied by now.
        file.write(&[row(0, 10, 1), row(7, 11, 1), row("new", 12, 1)], &["1", "2", "6"].map(Key::from))
            .unwrap();
        file.write(&[row(2, 13, 1)], &[]).unwrap();
        let (expected, garbage_bytes) = (content(&file), file.space().garbage_bytes);
        if then == "cancel" {
            file.cancel_reclaim();
        }
        if then != "crash" {
            while file.reclaim().unwrap() {}
            assert!(content(&file) == expected && file.space().garbage_bytes < garbage_bytes, "{then}");
            assert_eq!((file.verify(cursor).unwrap(), verify(&file)), (None, Ok(())));
        }
        assert!(content(&RowFile::open(&file.path).unwrap()) == expected, "{then}");
        assert_eq!(fs::read_dir(dir.path()).unwrap().count(), 1);
    }
}

#[test]
fn rewrite_does_not_give_a_damaged_row_a_new_checksum() {
    let (dir, file) = create(&[row("a", 1, 9)]);
    let (committed, _) = file.locate("a").unwrap();
    committed.file.write_at(b"?", committed.end - 1).unwrap();
    assert!(file.reclaim().unwrap_err().is::<Damage>() && file.get("a").is_err());
    assert_eq!(fs::read_dir(dir.path()).unwrap().count(), 1);
}
