use super::*;
use crate::disk::SimDisk;

async fn open(disk: &SimDisk) -> Result<SnapshotStore, SnapshotError> {
    SnapshotStore::open(Arc::new(disk.clone())).await
}

fn content(index: u64) -> Bytes {
    Bytes::from(format!("content of {index} ").repeat(100_000))
}

async fn write(store: &SnapshotStore, index: u64) -> SnapshotFile {
    let mut writer = store.writer(index, Bytes::from(format!("meta {index}"))).await.unwrap();
    for piece in content(index).chunks(300_001) {
        writer.write(piece).await.unwrap();
    }
    writer.finish().await.unwrap()
}

async fn assert_intact(snapshot: &SnapshotFile) {
    assert_eq!(snapshot.meta, format!("meta {}", snapshot.index));
    assert_eq!(snapshot.reader().read_to_end().await.unwrap(), content(snapshot.index));
}

fn files(names: Vec<String>) -> Vec<u64> {
    names.iter().map(|n| parse_name(n).unwrap_or_else(|| panic!("{n}")).0).collect()
}

#[tokio::test]
async fn two_latest_snapshots_are_retained_and_readable() {
    let disk = SimDisk::new();
    let store = open(&disk).await.unwrap();
    assert!(store.latest().is_none());
    let first = write(&store, 10).await;
    for index in [20, 30, 30] {
        assert_intact(&write(&store, index).await).await;
    }
    assert_eq!(files(disk.list().await.unwrap()), [30, 30]);
    assert_intact(&first).await;
    let disk = disk.crash(0);
    let store = open(&disk).await.unwrap();
    let latest = store.latest().unwrap();
    assert_eq!(latest.index, 30);
    assert_intact(&latest).await;
    assert_eq!(latest.raw(0, 7).await.unwrap(), &b"ruvcsnp"[..]);
    assert!(latest.raw(latest.len, 7).await.unwrap().is_empty());
}

/// One large sync at the end would delay the log's syncs.
#[tokio::test(start_paused = true)]
async fn large_snapshot_is_synced_incrementally() {
    let disk = SimDisk::new();
    let mut writer = open(&disk).await.unwrap().writer(1, Bytes::new()).await.unwrap();
    let (before, piece) = (disk.syncs(), vec![7; 1 << 20]);
    for written in 1..=40_u64 {
        writer.write(&piece).await.unwrap();
        assert!(disk.syncs() - before >= written / 5, "{written} MiB, {} syncs", disk.syncs() - before);
    }
    writer.finish().await.unwrap();
}

#[tokio::test]
async fn empty_snapshot_is_valid() {
    let store = open(&SimDisk::new()).await.unwrap();
    let snapshot = store.writer(0, Bytes::new()).await.unwrap().finish().await.unwrap();
    assert_eq!(snapshot.reader().read_to_end().await.unwrap(), Bytes::new());
}

#[tokio::test]
async fn unfinished_file_is_removed_and_older_snapshot_used() {
    for seed in 0..20 {
        let disk = SimDisk::new();
        let store = open(&disk).await.unwrap();
        write(&store, 1).await;
        let mut writer = store.writer(2, Bytes::new()).await.unwrap();
        writer.write(&content(2)).await.unwrap();
        let disk = disk.crash(seed);
        assert_eq!(open(&disk).await.unwrap().latest().unwrap().index, 1);
        assert_eq!(files(disk.list().await.unwrap()), [1]);
    }
}

#[tokio::test]
async fn corrupt_snapshot_falls_back_to_older_one() {
    let disk = SimDisk::new();
    let store = open(&disk).await.unwrap();
    write(&store, 1).await;
    let newest = write(&store, 2).await;
    let disk = disk.kill();
    disk.damage(&newest.name, 1_000_000, b"?");
    let store = open(&disk).await.unwrap();
    assert_eq!(store.latest().unwrap().index, 1);
    let again = write(&store, 2).await;
    assert_ne!(again.name, newest.name);
    assert_eq!(files(disk.list().await.unwrap()), [1, 2]);
}

#[tokio::test]
async fn damage_anywhere_in_the_only_snapshot_is_refused_with_file_and_offset() {
    let disk = SimDisk::new();
    let mut writer = open(&disk).await.unwrap().writer(5, Bytes::from_static(b"meta")).await.unwrap();
    writer.write(b"some content").await.unwrap();
    let snapshot = writer.finish().await.unwrap();
    let whole = disk.content(&snapshot.name).unwrap();
    let mut disk = disk;
    for at in 0..whole.len() {
        disk = disk.kill();
        disk.damage(&snapshot.name, at, &[whole[at] ^ 0x10]);
        match open(&disk).await.err() {
            Some(SnapshotError::Damaged(damage)) => {
                assert!(damage.file.ends_with(&snapshot.name));
                assert!(damage.offset <= whole.len() as u64, "{damage}");
            }
            other => panic!("byte {at}: {other:?}"),
        }
        disk.damage(&snapshot.name, at, &[whole[at]]);
        open(&disk).await.unwrap();
    }
}

#[tokio::test]
async fn sent_snapshot_arrives_intact() {
    let store = open(&SimDisk::new()).await.unwrap();
    let sent = write(&store, 7).await;
    for step in [1_000, 1 << 20, 10 << 20] {
        let disk = SimDisk::new();
        let receiving = open(&disk).await.unwrap();
        let mut receiver = receiving.receiver().await.unwrap();
        assert_eq!(receiver.header(), None);
        let mut at = 0;
        loop {
            let bytes = sent.raw(at, step).await.unwrap();
            if bytes.is_empty() {
                break;
            }
            at += bytes.len() as u64;
            receiver.write(bytes).await.unwrap();
            assert_eq!(receiver.header(), Some((7, Bytes::from_static(b"meta 7"))));
        }
        assert_intact(&receiver.finish().await.unwrap()).await;
        assert_intact(&open(&disk.crash(4)).await.unwrap().latest().unwrap()).await;
    }
}

#[tokio::test]
async fn corrupt_or_truncated_transfer_is_discarded() {
    let store = open(&SimDisk::new()).await.unwrap();
    let sent = write(&store, 7).await;
    let whole = sent.raw(0, usize::MAX >> 1).await.unwrap();
    let disk = SimDisk::new();
    let receiving = open(&disk).await.unwrap();
    for cut in [0, 10, 1_000, whole.len() - 1] {
        let mut receiver = receiving.receiver().await.unwrap();
        receiver.write(whole.slice(..cut)).await.unwrap();
        assert!(matches!(receiver.finish().await, Err(SnapshotError::Damaged(_))));
    }
    let mut damaged = whole.to_vec();
    damaged[500_000] ^= 1;
    let mut receiver = receiving.receiver().await.unwrap();
    assert!(matches!(receiver.write(Bytes::from(damaged)).await, Err(SnapshotError::Damaged(_))));
    drop(receiver);
    let mut receiver = receiving.receiver().await.unwrap();
    receiver.write(whole).await.unwrap();
    assert!(receiver.write(Bytes::from_static(b"more")).await.is_err());
    drop(receiver);
    assert!(receiving.latest().is_none());
    drop(receiving);
    let disk = disk.kill();
    assert!(open(&disk).await.unwrap().latest().is_none());
    assert!(disk.list().await.unwrap().is_empty());
}

#[tokio::test(start_paused = true)]
async fn local_snapshot_waits_for_free_space() {
    let disk = SimDisk::new();
    let store = open(&disk).await.unwrap();
    disk.set_capacity(Some(100_000));
    let writing = tokio::spawn({
        let store = store.clone();
        async move { write(&store, 7).await }
    });
    tokio::time::sleep(std::time::Duration::from_secs(5)).await;
    assert!(!writing.is_finished());
    assert!(store.latest().is_none());
    disk.set_capacity(None);
    assert_intact(&writing.await.unwrap()).await;
    assert_intact(&open(&disk.crash(1)).await.unwrap().latest().unwrap()).await;
}

#[tokio::test]
async fn deleted_snapshot_does_not_fail_later_ones() {
    let disk = SimDisk::new();
    let store = open(&disk).await.unwrap();
    disk.remove(&write(&store, 1).await.name).await.unwrap();
    write(&store, 2).await;
    write(&store, 3).await;
    assert_eq!(files(disk.list().await.unwrap()), [2, 3]);
}
