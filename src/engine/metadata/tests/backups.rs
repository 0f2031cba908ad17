//! Tests of the time of the last backup across restores and corrections of the clock.

use super::collections::Cluster;
use crate::engine::metadata::collections::CollectionCommand::{RecordBackup, RestorePurges};
use crate::engine::metadata::wall_clock::DayOffset;
use crate::engine::metadata::{Command, Op, view};

#[test]
fn restore_keeps_the_last_backup_unless_the_collection_was_purged_since() {
    let mut cluster = Cluster::new();
    let id = cluster.create_active("docs");
    cluster.ok(RecordBackup { id, started_ms: 500 });
    let mut restored = Cluster::restored(&cluster);
    let report = Op::Collection(RecordBackup { id, started_ms: 600 });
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
