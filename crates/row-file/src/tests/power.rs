//! Cuts the power after every change to the disk, and opens what is left.

use ruvector_cluster_data_node::unstable::disk::CallKind;
use ruvector_cluster_data_node::unstable::disk::sim::{Fault, Image, Loss, SimDisk, assert_syncs_are_needed};

use super::*;

const NAME: &str = "database-1";

fn boot(image: Image) -> (SimDisk, RowFile) {
    let disk = SimDisk::with_image(image);
    let file = RowFile::open(&disk.path(NAME)).unwrap();
    assert_eq!(file.damage(), None);
    (disk, file)
}

fn rows_in(image: Image) -> Vec<Row> {
    content(&boot(image).1)
}

/// Creates a file whose name is durable, which is the caller's job.
fn created() -> (SimDisk, RowFile) {
    let (disk, file) = boot(Image::default());
    disk::sync_parent(&file.path).unwrap();
    (disk, file)
}

/// Runs `act`. At any time, each row must be as before or as after it, and at its end as after.
fn step((disk, file): &(SimDisk, RowFile), act: impl FnOnce(&RowFile)) {
    let before = content(file);
    disk.record();
    act(file);
    let (history, after) = (disk.take_history(), content(file));
    for (at, image) in history.iter().enumerate() {
        for loss in Loss::kinds(20) {
            let rows = rows_in(image.after_power_failure(loss));
            let is_mix = rows.iter().all(|row| before.contains(row) || after.contains(row))
                && before.iter().all(|row| {
                    !after.iter().any(|kept| kept.key == row.key)
                        || rows.iter().any(|left| left.key == row.key)
                });
            assert!(
                rows == after || (is_mix && at + 1 < history.len()),
                "{loss:?} after change {at}: {rows:?}"
            );
        }
        // The power may also fail during the recovery from a kill.
        let recovering = SimDisk::with_image(image.clone());
        recovering.record();
        RowFile::open(&recovering.path(NAME)).unwrap();
        for image in recovering.take_history() {
            Loss::kinds(0).for_each(|loss| drop(rows_in(image.after_power_failure(loss))));
        }
        // After a kill, the caller relies on what it finds, and on what it then writes.
        for more in [None, Some(row("later", 99, 10))] {
            let (restarted, file) = boot(image.clone());
            file.write(more.as_slice(), &[]).unwrap();
            assert_eq!(
                rows_in(restarted.image().after_power_failure(Loss::All)),
                content(&file),
                "a kill after change {at}"
            );
        }
    }
}

#[test]
fn appends() {
    let machine = created();
    step(&machine, |file| file.write(&[row("a", 1, 700), row("b", 2, 700)], &[]).unwrap());
    step(&machine, |file| file.write(&[row("a", 3, 1_500), row("c", 4, 10)], &["b".into()]).unwrap());
}

#[test]
fn rewrite() {
    let machine = created();
    (1..4).for_each(|n| machine.1.write(&[row("a", n, 700), row(n, n, 10)], &[]).unwrap());
    step(&machine, |file| while file.reclaim().unwrap() {});
    step(&machine, |file| file.write(&[row("a", 5, 10)], &[]).unwrap());
}

/// Without a durable header, damage to the last records would pass for a torn write.
#[test]
fn damage_after_a_power_failure_is_reported() {
    let (disk, file) = created();
    file.write(&[row("a", 1, 100)], &[]).unwrap();
    let left = SimDisk::with_image(disk.image().after_power_failure(Loss::All));
    File::open(&left.path(NAME), Mode::Write).unwrap().write_at(b"damage", HEADER_BYTES + 50).unwrap();
    assert!(RowFile::open(&left.path(NAME)).unwrap().damage().is_some());
}

#[test]
fn rows_of_a_failed_sync_are_not_served_from_the_cache() {
    let (disk, file) = created();
    file.write(&[row("a", 1, 100)], &[]).unwrap();
    disk.inject(Fault::failing("", &[CallKind::Sync]));
    file.write(&[row("b", 2, 100)], &[]).unwrap_err();
    disk.heal();
    let served = content(&RowFile::open(&file.path).unwrap());
    assert_eq!(rows_in(disk.image().after_power_failure(Loss::All)), served);
}

#[test]
fn each_sync_is_needed() {
    assert_syncs_are_needed(
        "crates/row-file/src",
        &[appends, rewrite, damage_after_a_power_failure_is_reported],
    );
}
