//! Opening a corrupt log: a torn last write is truncated, and any other corruption is rejected.

use super::*;

#[tokio::test]
async fn corruption_before_last_frame_is_rejected_with_file_and_offset() {
    let disk = written(0..8).await;
    let name = "wal-0000000000000001.log";
    let content = disk.content(name).unwrap();
    let last =
        (0..frame::written_bytes(&content)).rfind(|at| frame::check_frame(&content[*at..], SALT).is_some());
    let last = last.unwrap();
    for (at, byte) in content.iter().enumerate().take(last) {
        let disk = written(0..8).await.kill();
        disk.damage(name, at, &[byte ^ 0x40]);
        let damage = damage(open(&disk).await);
        assert_eq!(damage.file, format!("sim/{name}"));
        assert!(damage.offset <= at as u64, "byte {at}: {damage}");
    }
}

#[tokio::test]
async fn corrupt_last_frame_is_truncated_only_above_floor() {
    let disk = written(0..8).await;
    let name = "wal-0000000000000001.log";
    let content = disk.content(name).unwrap();
    let end = frame::written_bytes(&content);
    for (floor, opens) in [(None, true), (Some(6), true), (Some(7), false)] {
        let disk = written(0..8).await.kill();
        disk.damage(name, end - 1, &[content[end - 1] ^ 1]);
        let found = disk.content(name);
        let options = WalOptions { floor, ..small() };
        match Wal::open(Arc::new(disk.clone()), options).await {
            Ok(wal) => {
                assert!(opens);
                assert_eq!(entries(&wal).await, (0..7).collect::<Vec<_>>());
                append_durable(&wal, 7..9).await;
                wal.close().await.unwrap();
                assert_eq!(entries(&open(&disk.crash(9)).await.unwrap()).await, (0..9).collect::<Vec<_>>());
            }
            Err(error) => {
                assert!(!opens);
                assert!(error.to_string().contains("ends at entry 6, but entry 7 was committed"), "{error}");
                assert_eq!(disk.content(name), found, "a rejected log is left unchanged");
            }
        }
    }
}

#[tokio::test]
async fn corrupt_committed_entry_is_rejected_without_floor() {
    let disk = SimDisk::new();
    let wal = open(&disk).await.unwrap();
    append_durable(&wal, 0..3).await;
    wal.save_committed(2, Bytes::new());
    wal.close().await.unwrap();
    let disk = disk.kill();
    let name = "wal-0000000000000001.log";
    // The commit record follows entry 2, so a valid frame comes after the corruption.
    let content = disk.content(name).unwrap();
    let at = content.windows(8).rposition(|w| w == b"entry 2 ").unwrap();
    disk.damage(name, at, b"X");
    assert!(damage(open(&disk).await).why.contains("an intact frame follows"));
}

#[tokio::test]
async fn a_missing_segment_is_refused() {
    for gone in [1, 2, 3] {
        let disk = written(0..200).await.kill();
        disk.remove(&recover::segment_name(gone)).await.unwrap();
        let damage = damage(open(&disk).await);
        assert!(damage.why.contains("missing"), "{damage}");
    }
}

#[tokio::test]
async fn a_segment_of_another_directory_is_refused() {
    let disk = written(0..3).await.kill();
    let options = WalOptions { salt: SALT + 1, ..small() };
    let damage = damage(Wal::open(Arc::new(disk), options).await);
    assert!(damage.why.contains("another directory"), "{damage}");
}

#[tokio::test]
async fn newer_format_is_reported_as_newer() {
    let disk = written(0..3).await.kill();
    let name = "wal-0000000000000001.log";
    let mut header = frame::encode_header(SALT, 1);
    header[7] = frame::FORMAT + 1;
    let crc = crc32fast::hash(&header[..24]);
    header[24..28].copy_from_slice(&crc.to_le_bytes());
    disk.damage(name, 0, &header);
    let refused = open(&disk).await.err().unwrap();
    assert!(matches!(refused, WalError::Newer { found: 2, supported: 1, .. }), "{refused}");
    assert!(refused.to_string().contains(name), "{refused}");
}

/// Zeroes the segment `name` from the frame that starts with entry `from`, as if the rest had never been written.
async fn truncate_before(disk: &SimDisk, name: &str, from: u64) {
    let content = disk.content(name).unwrap();
    let text = body(from);
    let entry = content.windows(text.len()).position(|window| window == text).unwrap();
    let frame_start = entry - frame::RECORD_BYTES - frame::FRAME_BYTES;
    disk.damage(name, frame_start, &vec![0; content.len() - frame_start]);
}

#[tokio::test]
async fn closed_log_truncated_at_frame_boundary_is_rejected() {
    let name = "wal-0000000000000001.log";
    for closed in [false, true] {
        let disk = written(0..6).await;
        if closed {
            open(&disk).await.unwrap().close().await.unwrap();
        }
        let disk = disk.kill();
        truncate_before(&disk, name, 4).await;
        let found = disk.content(name);
        match open(&disk).await {
            Ok(wal) => {
                assert!(!closed);
                assert_eq!(entries(&wal).await, (0..4).collect::<Vec<_>>());
            }
            Err(error) => {
                assert!(closed, "{error}");
                assert!(
                    error.to_string().contains("missing 2 frames that it had at its last clean shutdown"),
                    "{error}"
                );
                assert_eq!(disk.content(name), found, "a rejected log is left unchanged");
            }
        }
    }
}

#[tokio::test]
async fn log_reopens_after_alternating_close_and_crash() {
    let mut disk = written(0..3).await;
    for round in 1..5 {
        let wal = open(&disk).await.unwrap();
        append_durable(&wal, round * 3..round * 3 + 3).await;
        if round % 2 == 0 {
            wal.close().await.unwrap();
        }
        disk = disk.crash(round);
    }
    assert_eq!(entries(&open(&disk).await.unwrap()).await, (0..15).collect::<Vec<_>>());
}

#[tokio::test]
async fn a_damaged_end_mark_is_refused_and_a_missing_one_is_not() {
    let marks = ["log-end-0.slot", "log-end-1.slot"];
    let closed = async || {
        let disk = written(0..3).await;
        open(&disk).await.unwrap().close().await.unwrap();
        disk.kill()
    };
    let disk = closed().await;
    disk.damage(marks[0], 26, b"X");
    open(&disk).await.unwrap();
    let disk = closed().await;
    marks.iter().for_each(|mark| disk.damage(mark, 26, b"X"));
    assert!(damage(open(&disk).await).file.contains("log-end"));
    let disk = closed().await;
    for mark in marks {
        disk.remove(mark).await.unwrap();
    }
    open(&disk).await.unwrap();
}

/// The active segment is deleted, but the preallocated one after it still exists.
#[tokio::test]
async fn unused_segment_without_predecessor_is_not_an_empty_log() {
    for last in [20, 200] {
        let disk = written(0..last).await;
        let names = disk.list().await.unwrap();
        let segments: Vec<&String> = names.iter().filter(|name| recover::is_segment(name)).collect();
        let active = segments[segments.len() - 2];
        disk.remove(active).await.unwrap();
        let damage = damage(open(&disk).await);
        assert!(damage.file.ends_with(active.as_str()) && damage.why.contains("missing"), "{damage}");
        let left = disk.list().await.unwrap();
        assert!(segments.iter().all(|name| *name == active || left.contains(name)), "{left:?}");
    }
}

#[tokio::test]
async fn killed_log_without_its_last_synced_frame_is_rejected() {
    let open_in = async |dir: &tempfile::TempDir| {
        Wal::open(Arc::new(crate::RealDisk::new(dir.path().to_owned())), small()).await
    };
    let running = tempfile::tempdir().unwrap();
    let wal = open_in(&running).await.unwrap();
    append_durable(&wal, 0..3).await;
    let (segment, progress) = ("wal-0000000000000001.log", "log-progress");
    for damaged in [segment, progress] {
        // A copy of an open log's files is what a kill leaves.
        let killed = tempfile::tempdir().unwrap();
        for name in [segment, progress] {
            let mut bytes = std::fs::read(running.path().join(name)).unwrap();
            let at = if name == segment { frame::written_bytes(&bytes) - 1 } else { 1 };
            bytes[at] ^= u8::from(name == damaged);
            std::fs::write(killed.path().join(name), bytes).unwrap();
        }
        let opened = open_in(&killed).await;
        if damaged == segment {
            assert_eq!(damage(opened).why, "the log is missing 1 frame that it had synced");
        } else {
            assert_eq!(entries(&opened.unwrap()).await, [0, 1, 2]);
        }
    }
}

#[tokio::test]
async fn deleted_segment_does_not_fail_its_purge() {
    let disk = written(0..200).await;
    let wal = open(&disk).await.unwrap();
    disk.remove(&recover::segment_name(1)).await.unwrap();
    wal.purge(198, Bytes::new()).await.unwrap();
    wal.close().await.unwrap();
    assert_eq!(entries(&open(&disk.kill()).await.unwrap()).await, [199]);
}
