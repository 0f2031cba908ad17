//! Tests of the time of the last backup and of unfinished restores, across restores of the control plane and corrections of the clock.

use ruvector_cluster_protocol::hashing::PartitionHash;

use super::collections::{Cluster, new};
use crate::engine::metadata::RejectionCode::{Conflict, Invalid};
use crate::engine::metadata::collections::CollectionCommand::{
    BeginDataRestore, Create, EndDataRestores, RecordBackup, RestorePurges,
};
use crate::engine::metadata::collections::{DataRestore, MAX_RESTORES, NewCollection, SettingsChange};
use crate::engine::metadata::wall_clock::DayOffset;
use crate::engine::metadata::{Command, view};

#[test]
fn restore_keeps_the_last_backup_unless_the_collection_was_purged_since() {
    let mut cluster = Cluster::new();
    let id = cluster.create_active("docs");
    cluster.ok(RecordBackup { id, started_ms: 500 });
    let mut restored = Cluster::restored(&cluster);
    let report = Command::Collection(RecordBackup { id, started_ms: 600 });
    assert_eq!(report.since(), 10);
    assert!(restored.apply(report).is_err(), "a suspended cluster serves no backup");
    assert_eq!(view::collections::last_backup_at(&restored.state, id), Some(view::time(500)));
    restored.ok(RestorePurges(vec![id]));
    assert_eq!(restored.state.last_backup_ms(id), None);
}

#[test]
fn correction_of_the_clock_corrects_the_last_backup() {
    let mut cluster = Cluster::new();
    let id = cluster.create("docs");
    cluster.ok(RecordBackup { id, started_ms: 900 });
    cluster.apply(Command::SetDay(DayOffset { from_ms: 800, ahead_ms: 700, uncounted: false })).unwrap();
    assert_eq!(view::collections::last_backup_at(&cluster.state, id), Some(view::time(200)));
}

fn data_restore(backup: &str, partition: Option<u64>) -> DataRestore {
    DataRestore { backup: backup.to_owned(), partition: partition.map(PartitionHash::from) }
}

#[test]
fn restore_ends_only_the_unfinished_restores_that_it_names() {
    let mut cluster = Cluster::new();
    let id = cluster.create_active("docs");
    let all = [
        data_restore("a", None),
        data_restore("b", None),
        data_restore("b", Some(1)),
        data_restore("a", Some(2)),
    ];
    for restore in all.iter().chain(&all).cloned() {
        cluster.ok(BeginDataRestore { id, restore });
    }
    assert_eq!(cluster.state.unfinished_restores(id), all);
    cluster.ok(EndDataRestores { id, backup: None, partition: Some(2.into()) });
    assert_eq!(cluster.state.unfinished_restores(id), &all[..3]);
    cluster.ok(EndDataRestores { id, backup: Some("b".to_owned()), partition: None });
    assert_eq!(cluster.state.unfinished_restores(id), &all[..1]);

    cluster.refuses(RecordBackup { id, started_ms: 500 }, Conflict, "a restore of docs is unfinished");
    let mut restored = Cluster::restored(&cluster);
    assert_eq!(restored.state.unfinished_restores(id), &all[..1]);
    restored.ok(RestorePurges(vec![id]));
    assert!(restored.state.unfinished_restores(id).is_empty());

    cluster.ok(EndDataRestores { id, backup: None, partition: None });
    cluster.ok(RecordBackup { id, started_ms: 500 });
}

#[test]
fn unfinished_restores_are_bounded() {
    let mut cluster = Cluster::new();
    let id = cluster.create_active("docs");
    for backup in ["", "a b", &"a".repeat(65)] {
        cluster.refuses(
            BeginDataRestore { id, restore: data_restore(backup, None) },
            Invalid,
            "id of a backup",
        );
    }
    for partition in 0..MAX_RESTORES as u64 {
        cluster.ok(BeginDataRestore { id, restore: data_restore("a", Some(partition)) });
    }
    cluster.ok(BeginDataRestore { id, restore: data_restore("a", Some(0)) });
    cluster.refuses(BeginDataRestore { id, restore: data_restore("a", None) }, Conflict, "the limit");
}

#[test]
fn restore_creates_a_collection_with_more_copies_than_nodes_but_never_an_unwritable_one() {
    let mut cluster = Cluster::new();
    let create = |min_in_sync, restore| {
        let settings =
            SettingsChange { replication_factor: Some(3), min_in_sync, ..SettingsChange::default() };
        Create(NewCollection { settings, restore, ..new("docs") })
    };
    let restore = data_restore("a", None);
    cluster.refuses(create(None, None), Invalid, "needs 3 data nodes");
    cluster.refuses(create(Some(3.into()), Some(restore.clone())), Invalid, "would refuse all writes");
    assert_eq!(Command::Collection(create(None, Some(restore.clone()))).since(), 13);
    cluster.ok(create(None, Some(restore.clone())));
    let row = cluster.state.resolve_collection("docs").unwrap();
    assert_eq!(row.settings.replication_factor, 3);
    assert_eq!(cluster.state.unfinished_restores(row.id), [restore]);
}
