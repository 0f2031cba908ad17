//! Reads from memory and from segments.

use super::*;

#[tokio::test]
async fn a_read_stops_at_its_limit_but_gives_at_least_one_entry() {
    let wal = open(&SimDisk::new()).await.unwrap();
    append_durable(&wal, 0..50).await;
    let len = body(10).len() as u64;
    let indices = |found: Vec<(u64, Bytes)>| found.into_iter().map(|(i, _)| i).collect::<Vec<_>>();
    assert_eq!(indices(wal.read(10..40, 0).await.unwrap()), [10]);
    assert_eq!(indices(wal.read(10..40, 3 * len).await.unwrap()), [10, 11, 12]);
    assert_eq!(indices(wal.read(48..99, u64::MAX).await.unwrap()), [48, 49]);
    assert!(wal.read(50..99, u64::MAX).await.unwrap().is_empty());
}

#[tokio::test]
async fn old_entries_come_from_their_segments_and_recent_ones_from_memory() {
    let disk = SimDisk::new();
    let wal = open(&disk).await.unwrap();
    append_durable(&wal, 0..300).await;
    assert!(disk.list().await.unwrap().len() > 5);
    assert_eq!(entries(&wal).await, (0..300).collect::<Vec<_>>());
    disk.fail_reads();
    assert_eq!(wal.read(295..300, u64::MAX).await.unwrap().len(), 5);
    assert!(matches!(wal.read(0..1, u64::MAX).await, Err(WalError::Failed { .. })));
}

#[tokio::test]
async fn bit_rot_found_while_reading_names_the_entry() {
    let disk = SimDisk::new();
    let wal = open(&disk).await.unwrap();
    append_durable(&wal, 0..50).await;
    let content = disk.content("wal-0000000000000001.log").unwrap();
    let at = content.windows(8).position(|w| w == b"entry 3 ").unwrap();
    disk.damage("wal-0000000000000001.log", at, b"X");
    let refused = wal.read(0..9, u64::MAX).await.unwrap_err();
    assert!(refused.to_string().contains("checksum mismatch in entry 3"), "{refused}");
}
