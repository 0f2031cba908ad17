//! Appends: acknowledgement, rejection, backpressure, and the effect of a failed sync.

use std::time::Duration;

use futures::FutureExt;

use super::*;

#[tokio::test(start_paused = true)]
async fn entries_are_readable_before_and_acknowledged_after_their_sync() {
    let disk = SimDisk::new();
    let wal = open(&disk).await.unwrap();
    disk.set_sync_time(Some(Duration::from_secs(1)));
    let mut outcome = append(&wal, 0, vec![body(0), body(1)]).await;
    assert_eq!(entries(&wal).await, [0, 1]);
    tokio::time::sleep(Duration::from_millis(900)).await;
    assert_eq!(wal.durable_index(), None);
    assert!(outcome.try_recv().is_err());
    outcome.await.unwrap().unwrap();
    assert_eq!(wal.durable_index(), Some(1));
}

#[tokio::test(start_paused = true)]
async fn appends_that_arrive_during_a_sync_share_the_next() {
    let disk = SimDisk::new();
    let wal = open(&disk).await.unwrap();
    wal.wait_durable(0).now_or_never();
    disk.set_sync_time(Some(Duration::from_millis(10)));
    let before = disk.syncs();
    let mut outcomes = Vec::new();
    for index in 0..20 {
        outcomes.push(append(&wal, index, vec![body(index)]).await);
        tokio::task::yield_now().await;
    }
    for outcome in outcomes {
        outcome.await.unwrap().unwrap();
    }
    // One sync for the first append, one for all the others, and one to preallocate the next segment.
    assert!(disk.syncs() - before <= 3, "{} syncs", disk.syncs() - before);
}

#[tokio::test]
async fn a_gap_is_refused_and_changes_nothing() {
    let wal = open(&SimDisk::new()).await.unwrap();
    append_durable(&wal, 5..7).await;
    for first in [0, 5, 6, 8] {
        let refused = wal.append(first, vec![body(first)], Box::new(|_| panic!("called"))).await;
        assert!(matches!(refused, Err(WalError::Gap { expected: 7, .. })), "{refused:?}");
    }
    assert_eq!(entries(&wal).await, [5, 6]);
}

#[tokio::test(start_paused = true)]
async fn full_queue_blocks_appends() {
    let disk = SimDisk::new();
    let options = WalOptions { queue_bytes: 700, ..small() };
    let wal = Wal::open(Arc::new(disk.clone()), options).await.unwrap();
    disk.set_sync_time(Some(Duration::from_secs(1)));
    for index in 0..4 {
        drop(append(&wal, index, vec![body(index)]).await);
    }
    assert!(wal.append(4, vec![body(4)], Box::new(|_| ())).now_or_never().is_none());
    drop(append(&wal, 4, vec![body(4)]).await);
    assert!(wal.durable_index() >= Some(0));
}

#[tokio::test]
async fn close_flushes_appends_and_rejects_new_ones() {
    let disk = SimDisk::new();
    let wal = open(&disk).await.unwrap();
    let outcome = append(&wal, 0, vec![body(0)]).await;
    wal.close().await.unwrap();
    outcome.await.unwrap().unwrap();
    assert!(matches!(wal.append(1, vec![body(1)], Box::new(|_| ())).await, Err(WalError::Closed)));
    assert_eq!(entries(&open(&disk.crash(0)).await.unwrap()).await, [0]);
}

#[tokio::test]
async fn a_failed_sync_fails_everything_from_then_on() {
    let disk = SimDisk::new();
    let wal = open(&disk).await.unwrap();
    append_durable(&wal, 0..1).await;
    disk.fail_syncs();
    let outcome = append(&wal, 1, vec![body(1)]).await;
    assert!(matches!(outcome.await.unwrap(), Err(WalError::Failed { .. })));
    assert!(matches!(wal.append(2, vec![body(2)], Box::new(|_| ())).await, Err(WalError::Failed { .. })));
    assert!(matches!(wal.truncate_after(None).await, Err(WalError::Failed { .. })));
    assert!(matches!(wal.wait_durable(1).await, Err(WalError::Failed { .. })));
    assert!(matches!(wal.read(0..1, 1).await, Err(WalError::Failed { .. })));
    let ended = wal.ended().await.unwrap().to_string();
    assert!(ended.contains("cannot sync sim/wal-0000000000000001.log"), "{ended}");
}

#[tokio::test(start_paused = true)]
async fn recovery_syncs_page_cache_before_reporting_durable() {
    let disk = SimDisk::new();
    let wal = open(&disk).await.unwrap();
    append_durable(&wal, 0..1).await;
    disk.set_sync_time(Some(Duration::from_secs(1_000)));
    let _unsynced = append(&wal, 1, vec![body(1)]).await;
    tokio::time::sleep(Duration::from_secs(1)).await;
    let disk = disk.kill();
    let wal = open(&disk).await.unwrap();
    assert_eq!(wal.durable_index(), Some(1));
    assert_eq!(entries(&open(&disk.crash(0)).await.unwrap()).await, [0, 1]);
}

/// A dropped runtime must not be reported as a panic of the writer task.
#[test]
fn dropped_runtime_closes_log_without_failure() {
    let runtime = || tokio::runtime::Builder::new_current_thread().build().unwrap();
    let first = runtime();
    let wal = first.block_on(async {
        let wal = open(&SimDisk::new()).await.unwrap();
        append_durable(&wal, 0..1).await;
        wal
    });
    drop(first);
    let refused = runtime().block_on(wal.append(1, vec![body(1)], Box::new(drop))).unwrap_err();
    assert!(matches!(refused, WalError::Closed), "{refused}");
}
