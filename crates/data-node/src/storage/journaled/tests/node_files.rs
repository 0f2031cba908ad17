//! Cuts the power after every change to the small files of a node.

use ruvector_cluster_protocol::ids::{CollectionId, NodeId};
use ruvector_cluster_protocol::wire::CollectionRecord;

use super::power::losses;
use super::*;
use crate::disk::sim::{Image, SimDisk};
use crate::storage::collections::files::CollectionFiles;
use crate::storage::dir::DataDir;

/// Runs `act`, and requires that `read` finds the state from before or after it at any time, and that from after it at its end.
fn step<T: PartialEq + std::fmt::Debug>(disk: &SimDisk, read: impl Fn(Image) -> T, act: impl FnOnce()) {
    let before = read(disk.image());
    disk.record();
    act();
    let (history, after) = (disk.take_history(), read(disk.image()));
    assert_ne!(before, after);
    for (at, image) in history.iter().enumerate() {
        for loss in losses() {
            let seen = read(image.after_power_failure(loss));
            assert!(
                seen == after || (seen == before && at + 1 < history.len()),
                "{loss:?} after change {at}: {seen:?}"
            );
        }
    }
}

#[test]
pub(super) fn identity_and_age() {
    let (own, other) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
    let open = |path: &Path| DataDir::open(path, &NodeId::new("d1").unwrap(), "").unwrap();
    let read = |image| {
        let _disk = SimDisk::mount(other.path(), image);
        let has_shards = disk::exists(&other.path().join("shards")).unwrap();
        let dir = open(other.path());
        (dir.identity(), dir.age(), has_shards)
    };
    let disk = SimDisk::mount(own.path(), Image::default());
    let dir = open(own.path());
    for loss in losses() {
        assert_eq!(read(disk.image().after_power_failure(loss)), (dir.identity(), dir.age(), true));
    }
    step(&disk, read, || dir.save_generation(2).unwrap());
    let mut age = dir.age();
    age.incarnation.0 = 3;
    step(&disk, read, || dir.save_age(age).unwrap());
}

#[test]
pub(super) fn collections() {
    let read = |image| {
        let disk = SimDisk::with_image(image);
        let file = disk.path("collections/8/collection.json");
        crate::files::read_with_spare::<CollectionRecord>(&file).unwrap()
    };
    let (disk, mut record) = (SimDisk::new(), CollectionRecord::default());
    let files = CollectionFiles::new(&disk.path(""));
    for min_in_sync in [1, 2] {
        (record.id, record.min_in_sync) = (CollectionId(8), min_in_sync);
        step(&disk, read, || files.write(&record).unwrap());
    }
    step(&disk, read, || files.delete(record.id).unwrap());
}
