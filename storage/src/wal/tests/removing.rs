//! Truncation, purging, resetting, and the commit index.

use std::time::Duration;

use futures::FutureExt;

use super::*;

#[tokio::test]
async fn a_truncated_index_is_durable_again_only_when_it_is_written_again() {
    let disk = SimDisk::new();
    let wal = open(&disk).await.unwrap();
    append_durable(&wal, 0..10).await;
    wal.truncate_after(Some(4)).await.unwrap();
    assert_eq!((wal.last_index(), wal.durable_index()), (Some(4), Some(4)));
    let outcome = append(&wal, 5, vec![Bytes::from_static(b"other")]).await;
    assert!(wal.wait_durable(5).now_or_never().is_none());
    outcome.await.unwrap().unwrap();
    wal.wait_durable(5).await.unwrap();
    wal.close().await.unwrap();
    let wal = open(&disk.kill()).await.unwrap();
    assert_eq!(wal.read(4..9, u64::MAX).await.unwrap(), [(4, body(4)), (5, Bytes::from_static(b"other"))]);
}

#[tokio::test]
async fn purge_durably_removes_entries_and_segments() {
    let disk = SimDisk::new();
    let wal = open(&disk).await.unwrap();
    append_durable(&wal, 0..300).await;
    let before = disk.list().await.unwrap().len();
    wal.purge(250, Bytes::from_static(b"m")).await.unwrap();
    append_durable(&wal, 300..301).await;
    assert!(disk.list().await.unwrap().len() < before / 2);
    wal.purge(100, Bytes::from_static(b"older")).await.unwrap();
    wal.close().await.unwrap();
    let wal = open(&disk.crash(1)).await.unwrap();
    assert_eq!(wal.purged(), Some((250, Bytes::from_static(b"m"))));
    assert_eq!((wal.first_index(), wal.last_index()), (Some(251), Some(300)));
    assert_eq!(entries(&wal).await, (251..301).collect::<Vec<_>>());
    let len = |range: Range<u64>| range.map(|index| body(index).len() as u64).sum::<u64>();
    assert_eq!(
        (wal.bytes_above(0), wal.bytes_above(290), wal.bytes_above(300)),
        (len(251..301), len(291..301), 0)
    );
}

#[tokio::test]
async fn log_continues_after_snapshot_index_on_reset() {
    let disk = SimDisk::new();
    let wal = open(&disk).await.unwrap();
    append_durable(&wal, 0..10).await;
    wal.reset_to(99, Bytes::from_static(b"s")).await.unwrap();
    assert_eq!((wal.first_index(), wal.last_index(), wal.durable_index()), (None, None, Some(99)));
    append_durable(&wal, 100..102).await;
    wal.close().await.unwrap();
    let wal = open(&disk.kill()).await.unwrap();
    assert_eq!((entries(&wal).await, wal.purged().unwrap().0), (vec![100, 101], 99));
}

#[tokio::test]
async fn a_reset_is_durable_only_when_it_is_written() {
    let disk = SimDisk::new();
    let wal = open(&disk).await.unwrap();
    append_durable(&wal, 0..1).await;
    let _unsynced = append(&wal, 1, vec![body(1)]).await;
    tokio::task::yield_now().await;
    let mut reset = Box::pin(wal.reset_to(9, Bytes::new()));
    while wal.durable_index() == Some(0) {
        assert!(reset.as_mut().now_or_never().is_none());
        tokio::task::yield_now().await;
    }
    assert_eq!(wal.durable_index(), Some(1));
    reset.await.unwrap();
    assert_eq!(wal.durable_index(), Some(9));
}

#[tokio::test(start_paused = true)]
async fn commit_index_is_saved_lazily_when_idle() {
    let disk = SimDisk::new();
    let wal = open(&disk).await.unwrap();
    append_durable(&wal, 0..2).await;
    let before = disk.syncs();
    wal.save_committed(0, Bytes::from_static(b"0"));
    wal.save_committed(1, Bytes::from_static(b"1"));
    tokio::time::sleep(Duration::from_millis(100)).await;
    assert_eq!(disk.syncs(), before);
    tokio::time::sleep(Duration::from_millis(500)).await;
    let wal = open(&disk.crash(3)).await.unwrap();
    assert_eq!(wal.committed(), Some((1, Bytes::from_static(b"1"))));
    wal.save_committed(1, Bytes::from_static(b"again"));
    wal.close().await.unwrap();
}
