use bytes::Bytes;

use super::*;
use crate::disk::{RealDisk, SimDisk};
use crate::rows::{MemRows, RowsBatch, SledRows};

fn body(text: &str) -> Bytes {
    Bytes::copy_from_slice(text.as_bytes())
}

async fn append_durable(storage: &Storage, index: u64, text: &str) {
    let (done, outcome) = tokio::sync::oneshot::channel();
    let done = Box::new(move |result| drop(done.send(result)));
    storage.wal.append(index, vec![body(text)], done).await.unwrap();
    outcome.await.unwrap().unwrap();
}

async fn open_real(dir: &std::path::Path) -> Result<Storage, OpenError> {
    let disk = Arc::new(RealDisk::new(dir.to_path_buf()));
    let rows = Arc::new(SledRows::new(dir.join("rows")));
    Storage::open(disk, rows, OpenOptions::new("n1")).await
}

#[tokio::test]
async fn real_directory_survives_restart() {
    let parent = tempfile::tempdir().unwrap();
    let dir = parent.path().join("data");
    let storage = open_real(&dir).await.unwrap();
    assert!(storage.image.is_none());
    let identity = storage.identity.get();
    storage.identity.bind("c1").await.unwrap();
    storage.vote.save(body("vote")).await.unwrap();
    storage.promise.save(body("promise")).await.unwrap();
    append_durable(&storage, 0, "zero").await;
    append_durable(&storage, 1, "one").await;
    assert_eq!(storage.wal.durable_index(), Some(1));
    storage.wal.save_committed(1, body("c"));
    let rows = vec![(b"k".to_vec(), Some(body("v")))];
    storage.rows.write(RowsBatch { rows, applied: 1, position: body("p") }).await.unwrap();
    let mut writer = storage.snapshots.writer(1, body("meta")).await.unwrap();
    writer.write(b"content").await.unwrap();
    writer.finish().await.unwrap();
    storage.wal.close().await.unwrap();
    drop(storage);

    let storage = open_real(&dir).await.unwrap();
    assert_eq!(storage.identity.get(), Identity { cluster_id: Some("c1".into()), ..identity });
    assert_eq!(storage.vote.load().await, Some(body("vote")));
    assert_eq!(storage.promise.load().await, Some(body("promise")));
    assert_eq!(storage.wal.read(0..9, u64::MAX).await.unwrap(), [(0, body("zero")), (1, body("one"))]);
    assert_eq!(storage.wal.committed(), Some((1, body("c"))));
    let image = storage.image.unwrap();
    assert_eq!((image.applied, image.position, image.rows), (1, body("p"), vec![(b"k".to_vec(), body("v"))]));
    let snapshot = storage.snapshots.latest().unwrap();
    assert_eq!((snapshot.index, snapshot.meta.clone()), (1, body("meta")));
    assert_eq!(snapshot.reader().read_to_end().await.unwrap(), body("content"));
}

fn small() -> OpenOptions {
    OpenOptions { segment_bytes: 8 << 10, ..OpenOptions::new("n1") }
}

async fn open_sim(disk: &SimDisk, rows: &MemRows) -> Result<Storage, OpenError> {
    Storage::open(Arc::new(disk.clone()), Arc::new(rows.clone()), small()).await
}

fn refusal(outcome: Result<Storage, OpenError>) -> String {
    outcome.err().expect("refused").to_string()
}

#[tokio::test]
async fn a_directory_in_use_is_refused() {
    let dir = tempfile::tempdir().unwrap();
    let storage = open_real(dir.path()).await.unwrap();
    let refused = open_real(dir.path()).await.err().unwrap();
    assert!(matches!(refused, OpenError::Locked { .. }), "{refused}");
    assert!(refused.to_string().contains(dir.path().to_str().unwrap()));
    storage.wal.close().await.unwrap();
    drop(storage);
    open_real(dir.path()).await.unwrap();
}

#[tokio::test]
async fn foreign_directory_is_rejected_and_unchanged() {
    let dir = tempfile::tempdir().unwrap();
    std::fs::write(dir.path().join("photo.jpg"), b"x").unwrap();
    let refused = open_real(dir.path()).await.err().unwrap();
    assert!(matches!(&refused, OpenError::NotOurs { found, .. } if found == "photo.jpg"), "{refused}");
    assert_eq!(std::fs::read_dir(dir.path()).unwrap().count(), 1);
}

#[tokio::test]
async fn the_root_of_a_mounted_file_system_counts_as_empty() {
    let dir = tempfile::tempdir().unwrap();
    std::fs::create_dir(dir.path().join("lost+found")).unwrap();
    open_real(dir.path()).await.unwrap();
}

#[tokio::test]
async fn a_directory_that_another_user_owns_is_opened() {
    let disk = SimDisk::new();
    disk.make_foreign();
    open_sim(&disk, &MemRows::new()).await.unwrap();
}

#[tokio::test]
async fn a_directory_of_another_node_is_refused() {
    let disk = SimDisk::new();
    open_sim(&disk, &MemRows::new()).await.unwrap();
    let options = OpenOptions::new("n2");
    let refused = Storage::open(Arc::new(disk.kill()), Arc::new(MemRows::new()), options).await;
    assert!(refusal(refused).contains("belongs to node \"n1\", not \"n2\""));
}

#[tokio::test]
async fn newer_layout_is_reported_as_newer() {
    let disk = SimDisk::new();
    let slots = Slots::open(&disk, "identity").await.unwrap();
    slots.save(body(r#"{"format":2,"shape":"unknown"}"#)).await.unwrap();
    let refused = open_sim(&disk.kill(), &MemRows::new()).await.err().unwrap();
    assert!(matches!(refused, OpenError::Newer { found: 2, supported: 1, .. }), "{refused}");
}

#[tokio::test]
async fn lost_identity_is_not_regenerated_beside_log() {
    let disk = SimDisk::new();
    open_sim(&disk, &MemRows::new()).await.unwrap();
    let disk = disk.kill();
    for name in slot_names(identity::NAME) {
        disk.open(&name, crate::disk::OpenMode::Fresh).await.unwrap();
    }
    let refused = refusal(open_sim(&disk, &MemRows::new()).await);
    assert!(refused.contains("identity-0.slot is damaged at byte 0: it is empty"), "{refused}");
}

#[tokio::test]
async fn binding_to_a_second_cluster_is_refused() {
    let storage = open_sim(&SimDisk::new(), &MemRows::new()).await.unwrap();
    storage.identity.bind("c1").await.unwrap();
    storage.identity.bind("c1").await.unwrap();
    let refused = storage.identity.bind("c2").await.unwrap_err().to_string();
    assert!(refused.contains("belongs to cluster c1, not c2"), "{refused}");
    assert_eq!(storage.identity.get().cluster_id.as_deref(), Some("c1"));
}

#[tokio::test]
async fn raft_ids_differ_and_fit_53_bits() {
    let first = open_sim(&SimDisk::new(), &MemRows::new()).await.unwrap().identity.get().raft_id;
    let second = open_sim(&SimDisk::new(), &MemRows::new()).await.unwrap().identity.get().raft_id;
    assert_ne!(first, second);
    assert!([first, second].iter().all(|id| (1..=identity::MAX_RAFT_ID).contains(id)));
}

/// Builds a directory with entries 0 to 9, rows at `applied`, a snapshot at `snapshot`, and the log purged up to `purged`.
async fn directory(applied: Option<u64>, snapshot: Option<u64>, purged: Option<u64>) -> (SimDisk, MemRows) {
    let (disk, rows) = (SimDisk::new(), MemRows::new());
    let storage = open_sim(&disk, &rows).await.unwrap();
    for index in 0..10 {
        append_durable(&storage, index, "entry").await;
    }
    if let Some(applied) = applied {
        let batch = RowsBatch { rows: Vec::new(), applied, position: Bytes::new() };
        storage.rows.write(batch).await.unwrap();
    }
    if let Some(index) = snapshot {
        storage.snapshots.writer(index, Bytes::new()).await.unwrap().finish().await.unwrap();
    }
    if let Some(purged) = purged {
        storage.wal.purge(purged, Bytes::new()).await.unwrap();
    }
    storage.wal.close().await.unwrap();
    (disk.kill(), rows)
}

#[tokio::test]
async fn rows_behind_the_newest_snapshot_are_not_used() {
    for (snapshot, used) in [(4, true), (5, true), (6, false)] {
        let (disk, rows) = directory(Some(5), Some(snapshot), None).await;
        assert_eq!(open_sim(&disk, &rows).await.unwrap().image.is_some(), used);
    }
}

#[tokio::test]
async fn log_ending_before_rows_is_rejected() {
    let (disk, rows) = directory(Some(10), Some(4), None).await;
    let refused = refusal(open_sim(&disk, &rows).await);
    assert!(refused.contains("the log ends at entry 9, but entry 10 was committed"), "{refused}");
}

#[tokio::test]
async fn log_starting_after_snapshot_and_rows_is_rejected() {
    for (applied, snapshot, opens) in
        [(None, None, false), (None, Some(4), false), (None, Some(5), true), (Some(6), None, true)]
    {
        let (disk, rows) = directory(applied, snapshot, Some(5)).await;
        match open_sim(&disk, &rows).await {
            Ok(_) => assert!(opens),
            Err(OpenError::NoBase { purged: 5, .. }) => assert!(!opens),
            Err(other) => panic!("{other}"),
        }
    }
}

#[tokio::test]
async fn after_a_power_failure_the_state_comes_from_snapshot_and_log() {
    for (snapshot, purged) in [(None, None), (Some(4), None), (Some(4), Some(4)), (Some(5), Some(3))] {
        let (disk, rows) = directory(Some(6), snapshot, purged).await;
        let storage = open_sim(&disk, &rows.lose_power(0)).await.unwrap();
        assert!(storage.image.is_none());
        assert_eq!(storage.snapshots.latest().map(|found| found.index), snapshot);
        let first = purged.map_or(0, |purged| purged + 1);
        assert_eq!(storage.wal.read(first..10, u64::MAX).await.unwrap().len() as u64, 10 - first);
        // The rows are rebuilt from scratch, and are usable at the next start.
        let batch = RowsBatch { rows: Vec::new(), applied: 9, position: Bytes::new() };
        storage.rows.write(batch).await.unwrap();
        assert_eq!(storage.rows.load().await.unwrap().map(|image| image.applied), Some(9));
    }
}

#[tokio::test]
async fn rows_are_loaded_after_power_failure_if_nothing_else_has_the_state() {
    let (disk, rows) = directory(Some(6), Some(4), Some(5)).await;
    let storage = open_sim(&disk, &rows.lose_power(0)).await.unwrap();
    assert_eq!(storage.image.map(|image| image.applied), Some(6));
    let (disk, rows) = directory(Some(10), None, Some(5)).await;
    let refused = refusal(open_sim(&disk, &rows.lose_power(0)).await);
    assert!(refused.contains("the log ends before entry 10, which was committed"), "{refused}");
}

#[tokio::test]
async fn rows_from_earlier_boot_are_not_opened() {
    let parent = tempfile::tempdir().unwrap();
    let dir = parent.path().join("data");
    let begin = async |expected: Option<u64>| {
        let storage = open_real(&dir).await.unwrap();
        assert_eq!(storage.image.as_ref().map(|image| image.applied), expected);
        storage
    };
    let storage = begin(None).await;
    append_durable(&storage, 0, "zero").await;
    storage.rows.write(RowsBatch { applied: 0, ..RowsBatch::default() }).await.unwrap();
    storage.wal.close().await.unwrap();
    drop(storage);
    let storage = begin(Some(0)).await;
    storage.wal.close().await.unwrap();
    drop(storage);
    // The marker is missing (as with an older build), from another boot, or truncated.
    for mark in [None, Some("d5f1e2c8-another-boot"), Some("")] {
        let boot = dir.join("rows.boot");
        match mark {
            None => std::fs::remove_file(&boot).unwrap(),
            Some(mark) => std::fs::write(&boot, mark).unwrap(),
        }
        let left = dir.join("rows").join("of the boot before");
        std::fs::write(&left, b"").unwrap();
        let storage = begin(None).await;
        assert!(!left.exists());
        assert_eq!(storage.wal.read(0..9, u64::MAX).await.unwrap(), [(0, body("zero"))]);
        storage.rows.write(RowsBatch { applied: 0, ..RowsBatch::default() }).await.unwrap();
        storage.wal.close().await.unwrap();
        drop(storage);
    }
    let storage = begin(Some(0)).await;
    storage.wal.close().await.unwrap();
}

#[tokio::test]
async fn vote_without_log_files_is_rejected() {
    let (disk, _) = directory(None, None, None).await;
    let storage = open_sim(&disk, &MemRows::new()).await.unwrap();
    storage.vote.save(body("vote")).await.unwrap();
    storage.wal.close().await.unwrap();
    drop(storage);
    let disk = disk.kill();
    for name in disk.list().await.unwrap() {
        if name.starts_with("wal-") || name.starts_with("log-end") {
            disk.remove(&name).await.unwrap();
        }
    }
    let refused = refusal(open_sim(&disk, &MemRows::new()).await);
    assert!(
        refused.contains("wal-0000000000000001.log is damaged at byte 0: the log's files are missing"),
        "{refused}"
    );
}

#[tokio::test]
async fn full_disk_opens_from_snapshot_and_log() {
    for (snapshot, purged) in [(None, None), (Some(4), None), (Some(6), Some(5))] {
        let (disk, rows) = directory(Some(6), snapshot, purged).await;
        rows.set_full(true);
        let storage = open_sim(&disk, &rows).await.unwrap();
        assert!(storage.image.is_none());
        assert_eq!(storage.wal.read(9..10, u64::MAX).await.unwrap(), [(9, body("entry"))]);
        // The rows were never loaded, so writes fail even after space is freed.
        rows.set_full(false);
        let batch = RowsBatch { rows: Vec::new(), applied: 9, position: Bytes::new() };
        let refused = storage.rows.write(batch).await.unwrap_err();
        assert!(matches!(refused, RowsError::Full { .. }), "{refused}");
        storage.wal.close().await.unwrap();
        drop(storage);
        let storage = open_sim(&disk.kill(), &rows).await.unwrap();
        assert_eq!(storage.image.map(|image| image.applied), Some(6), "the rows are as they were");
    }
}

#[tokio::test]
async fn full_disk_is_reported_if_only_rows_have_the_state() {
    let (disk, rows) = directory(Some(6), Some(4), Some(5)).await;
    rows.set_full(true);
    let refused = refusal(open_sim(&disk, &rows).await);
    assert!(refused.starts_with("the disk is too full to open the stored state in"), "{refused}");
    assert!(
        refused.contains("after entry 5") && refused.ends_with("free disk space and restart"),
        "{refused}"
    );
    rows.set_full(false);
    assert!(open_sim(&disk.kill(), &rows).await.unwrap().image.is_some());
}

#[tokio::test]
async fn damaged_snapshot_is_refused_only_if_nothing_else_has_the_state() {
    for (applied, purged, opens) in [(Some(6), Some(5), true), (None, None, true), (None, Some(5), false)] {
        let (disk, rows) = directory(applied, Some(5), purged).await;
        let name = disk.list().await.unwrap().into_iter().find(|name| name.ends_with(".snap")).unwrap();
        disk.damage(&name, 9, b"?");
        let opened = open_sim(&disk, &rows).await;
        assert_eq!(disk.content(&name).is_none(), opens);
        if opens {
            assert_eq!(opened.unwrap().image.map(|image| image.applied), applied);
        } else {
            assert!(refusal(opened).contains(&format!("{name} is damaged")));
        }
    }
}

#[tokio::test]
async fn unsealed_rows_are_opened_only_without_a_snapshot() {
    for has_snapshot in [true, false] {
        let dir = tempfile::tempdir().unwrap();
        let storage = open_real(dir.path()).await.unwrap();
        append_durable(&storage, 0, "zero").await;
        storage.rows.write(RowsBatch::default()).await.unwrap();
        if has_snapshot {
            storage.snapshots.writer(0, Bytes::new()).await.unwrap().finish().await.unwrap();
        }
        storage.wal.purge(0, Bytes::new()).await.unwrap();
        storage.wal.close().await.unwrap();
        drop(storage);
        let disk = Arc::new(RealDisk::new(dir.path().to_owned()));
        let rows = Arc::new(SledRows::verifying(dir.path().join("rows"), None));
        let storage = Storage::open(disk, rows, OpenOptions::new("n1")).await.unwrap();
        assert_eq!(storage.image.is_none(), has_snapshot);
    }
}
