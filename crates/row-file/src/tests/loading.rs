//! Tests of the single pass that opens an intact file.

use super::*;

fn load(file: &RowFile) -> (RowFile, Visited, Vec<(Key, Value)>) {
    let mut rows = Vec::new();
    let mut visit = |key, value: &[u8]| {
        rows.push((key, Value::copy_from_slice(value)));
        Ok(())
    };
    let (loaded, visited) = RowFile::load(&file.path, &mut visit).unwrap();
    rows.sort();
    (loaded, visited, rows)
}

fn assert_loads(file: &RowFile) {
    let ((loaded, visited, rows), expected) = (load(file), content(file));
    assert_eq!((visited, loaded.space()), (Visited::All, file.space()));
    assert!(loaded.damage().is_none() && content(&loaded) == expected);
    assert!(rows.into_iter().eq(expected.into_iter().map(|row| (row.key, row.value))));
}

#[test]
fn only_current_rows_are_visited() {
    let (_dir, file) = create(&[]);
    assert_loads(&file);
    for round in 1..6 {
        let put = (0..600).step_by(round).map(|key| row(key, (round * 1_000 + key) as u64, key * 7));
        let remove = (round..600).step_by(11).map(|key| Key::from(key.to_string()));
        file.write(&Vec::from_iter(put), &Vec::from_iter(remove)).unwrap();
        assert_loads(&file);
    }
}

#[test]
fn records_may_be_larger_than_a_segment() {
    let rows = [row("a", 1, 9), row("b", 2, 5 << 19), row("c".repeat(9_000), 3, 0), row("a", 4, 1 << 20)];
    assert_loads(&create(&rows).1);
}

#[test]
fn torn_write_needs_no_second_pass() {
    let (_dir, file) = create(&[row("a", 1, 9)]);
    let header = fs::read(&file.path).unwrap()[..START].to_vec();
    file.write(&[row("a", 2, 9)], &[]).unwrap();
    fs::write(&file.path, [&header[..], &fs::read(&file.path).unwrap()[START..], b"torn"].concat()).unwrap();
    assert_loads(&file);
}

#[test]
fn damage_at_the_start_of_a_segment_is_not_skipped() {
    let rows: Vec<_> = (0..1_100).map(|n| row(n, n, 1_000)).collect();
    let (_dir, file) = create(&rows);
    let intact = fs::read(&file.path).unwrap();
    let boundary = (intact.len() - (1 << 20)) as u64;
    let offsets = rows.iter().map(|row| file.locate(&row.key).unwrap().1.offset);
    for offset in offsets.filter(|offset| offset.abs_diff(boundary) < 2_000) {
        let mut bytes = intact.clone();
        bytes[offset as usize] ^= 1;
        fs::write(&file.path, bytes).unwrap();
        let (loaded, visited, _) = load(&file);
        assert_eq!((visited, loaded.count(), loaded.damage().is_some()), (Visited::Unreliable, 1_099, true));
    }
}

#[test]
fn failing_visitor_is_no_damage() {
    let (_dir, file) = create(&[row("a", 1, 9)]);
    let (loaded, visited) = RowFile::load(&file.path, &mut |_, _| Err("refused".into())).unwrap();
    assert_eq!((visited, loaded.count(), loaded.damage().is_some()), (Visited::Unreliable, 1, false));
}
