//! A log on a full disk blocks appends, resumes when space is free, and can still be closed and opened.

use std::time::Duration;

use super::*;

#[tokio::test(start_paused = true)]
async fn full_disk_blocks_appends_until_space_is_free() {
    let disk = SimDisk::new();
    let wal = open(&disk).await.unwrap();
    let mut space = wal.space();
    append_durable(&wal, 0..1).await;
    disk.set_capacity(Some(16 << 10));
    let mut held = Vec::new();
    for index in 1..120 {
        held.push(append(&wal, index, vec![body(index)]).await);
    }
    space.wait_for(|s| *s == Space::Full).await.unwrap();
    tokio::time::sleep(Duration::from_secs(60)).await;
    assert!(wal.durable_index() < Some(119));
    assert_eq!(entries(&wal).await.len(), 120);
    disk.set_capacity(None);
    space.wait_for(|s| *s == Space::Ok).await.unwrap();
    for outcome in held {
        outcome.await.unwrap().unwrap();
    }
    assert_eq!(wal.durable_index(), Some(119));
}

#[tokio::test(start_paused = true)]
async fn free_space_is_detected_without_appends() {
    let disk = SimDisk::new();
    let wal = open(&disk).await.unwrap();
    let mut space = wal.space();
    disk.set_capacity(Some(16 << 10));
    let mut index = 0;
    while *space.borrow_and_update() == Space::Ok {
        append_durable(&wal, index..index + 1).await;
        tokio::task::yield_now().await;
        index += 1;
    }
    tokio::time::sleep(Duration::from_secs(60)).await;
    assert_eq!(*space.borrow(), Space::Full);
    disk.set_capacity(None);
    let noticed = tokio::time::timeout(Duration::from_secs(60), space.wait_for(|s| *s == Space::Ok)).await;
    assert!(noticed.is_ok(), "writes would be refused for ever");
}

/// Closes the log, with a timeout of one minute. Closing needs at most one retry interval.
async fn close(wal: &Wal) {
    tokio::time::timeout(Duration::from_secs(60), wal.close()).await.expect("it closes").unwrap();
}

/// Closing must not wait for space to write the end mark.
#[tokio::test(start_paused = true)]
async fn a_log_on_a_full_disk_closes() {
    let disk = SimDisk::new();
    let wal = open(&disk).await.unwrap();
    append_durable(&wal, 0..3).await;
    disk.set_capacity(Some(0));
    close(&wal).await;
    drop(wal);
    disk.set_capacity(None);
    let wal = open(&disk.crash(1)).await.unwrap();
    assert_eq!(entries(&wal).await, [0, 1, 2]);
}

#[tokio::test(start_paused = true)]
async fn close_fails_blocked_appends_and_keeps_durable_ones() {
    for before in 1..40 {
        let disk = SimDisk::new();
        let wal = open(&disk).await.unwrap();
        append_durable(&wal, 0..before).await;
        disk.set_capacity(Some(0));
        let mut held = Vec::new();
        for index in before..before + 120 {
            held.push(append(&wal, index, vec![body(index)]).await);
        }
        tokio::time::sleep(Duration::from_secs(10)).await;
        let durable = wal.durable_index().unwrap();
        assert!(durable < before + 119);
        close(&wal).await;
        for (index, outcome) in (before..).zip(held) {
            match outcome.await.unwrap() {
                Ok(()) => assert!(index <= durable),
                Err(WalError::Closed) => assert!(index > durable),
                Err(error) => panic!("{error}"),
            }
        }
        drop(wal);
        disk.set_capacity(None);
        let wal = open(&disk.crash(before)).await.unwrap();
        let found = entries(&wal).await;
        assert!(found.len() as u64 > durable, "{before}: {found:?}");
    }
}

/// Recovery must not shrink and regrow the file, because a full disk may not give the space back.
#[tokio::test]
async fn torn_write_is_truncated_on_full_disk() {
    let disk = written(0..8).await;
    let name = "wal-0000000000000001.log";
    let end = frame::written_bytes(&disk.content(name).unwrap());
    disk.damage(name, end - 1, &[0]);
    disk.set_capacity(Some(0));
    assert_eq!(entries(&open(&disk).await.unwrap()).await, (0..7).collect::<Vec<_>>());
    disk.set_capacity(None);
    let wal = open(&disk.crash(1)).await.unwrap();
    append_durable(&wal, 7..9).await;
    assert_eq!(entries(&wal).await, (0..9).collect::<Vec<_>>());
}
