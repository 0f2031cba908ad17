use super::*;

/// Checks that both disks behave alike.
async fn assert_contract(disk: &dyn Disk) {
    disk.lock().await.unwrap();
    disk.restrict().await.unwrap();
    assert_eq!(disk.open("a", OpenMode::Existing).await.err().unwrap().kind(), io::ErrorKind::NotFound);
    let file = disk.open("a", OpenMode::Create).await.unwrap();
    file.write_synced(3, Bytes::from_static(b"abc")).await.unwrap();
    assert_eq!(read_all(file.as_ref()).await.unwrap(), &b"\0\0\0abc"[..]);
    assert_eq!(file.read_at(4, 100).await.unwrap(), &b"bc"[..]);
    assert!(file.read_at(6, 1).await.unwrap().is_empty());
    file.preallocate(8).await.unwrap();
    file.preallocate(2).await.unwrap();
    assert_eq!(file.size_bytes().await.unwrap(), 8);
    assert_eq!(read_all(file.as_ref()).await.unwrap(), &b"\0\0\0abc\0\0"[..]);
    let kept = disk.open("a", OpenMode::Create).await.unwrap();
    assert_eq!(kept.size_bytes().await.unwrap(), 8);
    disk.rename("a", "b").await.unwrap();
    disk.sync_dir().await.unwrap();
    assert_eq!(disk.list().await.unwrap(), ["b"]);
    disk.open("b", OpenMode::Fresh).await.unwrap();
    assert_eq!(kept.size_bytes().await.unwrap(), 0);
    kept.write_at(0, Bytes::from_static(b"x")).await.unwrap();
    disk.remove("b").await.unwrap();
    assert_eq!(disk.remove("b").await.unwrap_err().kind(), io::ErrorKind::NotFound);
    assert_eq!(read_all(kept.as_ref()).await.unwrap(), &b"x"[..]);
    assert!(disk.list().await.unwrap().is_empty());
}

#[tokio::test]
async fn real_and_simulated_disk_behave_alike() {
    let parent = tempfile::tempdir().unwrap();
    assert_contract(&RealDisk::new(parent.path().join("deeper/data"))).await;
    assert_contract(&SimDisk::new()).await;
}

#[tokio::test]
async fn real_directory_is_private_and_exclusively_locked() {
    use std::os::unix::fs::PermissionsExt;
    let parent = tempfile::tempdir().unwrap();
    let dir = parent.path().join("data");
    let first = RealDisk::new(dir.clone());
    first.lock().await.unwrap();
    assert_eq!(std::fs::metadata(&dir).unwrap().permissions().mode() & 0o777, 0o700);
    let second = RealDisk::new(dir.clone());
    assert!(is_locked(&second.lock().await.unwrap_err()));
    drop(first);
    second.lock().await.unwrap();
    std::fs::set_permissions(&dir, std::fs::Permissions::from_mode(0o755)).unwrap();
    second.restrict().await.unwrap();
    assert_eq!(std::fs::metadata(&dir).unwrap().permissions().mode() & 0o777, 0o700);
}

#[tokio::test]
async fn crash_keeps_synced_data_and_random_unsynced_sectors() {
    let (mut lost, mut kept, mut torn) = (0, 0, 0);
    for seed in 0..50 {
        let disk = SimDisk::new();
        let file = disk.open("a", OpenMode::Create).await.unwrap();
        disk.sync_dir().await.unwrap();
        file.write_synced(0, Bytes::from(vec![1; 100])).await.unwrap();
        file.write_at(100, Bytes::from(vec![2; 2_000])).await.unwrap();
        let content = disk.crash(seed).content("a").unwrap();
        assert_eq!(content[..100], [1; 100]);
        let survived = content.iter().filter(|b| **b == 2).count();
        match survived {
            0 => lost += 1,
            2_000 => kept += 1,
            _ => torn += 1,
        }
    }
    assert!(lost > 5 && kept > 5 && torn > 5, "{lost} {kept} {torn}");
}

#[tokio::test]
async fn a_name_is_durable_only_after_the_directory_is_synced() {
    let survives = |disk: SimDisk, seed| disk.crash(seed).content("a").is_some();
    let mut gone = 0;
    for seed in 0..20 {
        let disk = SimDisk::new();
        let file = disk.open("a", OpenMode::Create).await.unwrap();
        file.write_synced(0, Bytes::from_static(b"x")).await.unwrap();
        gone += u32::from(!survives(disk, seed));
        let disk = SimDisk::new();
        disk.open("a", OpenMode::Create).await.unwrap();
        disk.sync_dir().await.unwrap();
        assert!(survives(disk, seed));
    }
    assert!(gone > 0);
}

#[tokio::test]
async fn calls_of_a_crashed_process_never_return() {
    let disk = SimDisk::new();
    let file = disk.open("a", OpenMode::Create).await.unwrap();
    let _next = disk.crash(0);
    assert!(futures::FutureExt::now_or_never(file.write_at(0, Bytes::from_static(b"x"))).is_none());
    assert!(futures::FutureExt::now_or_never(disk.list()).is_none());
}

#[tokio::test]
async fn full_disk_rejects_growth_until_space_is_free() {
    let disk = SimDisk::new();
    disk.set_capacity(Some(10));
    let file = disk.open("a", OpenMode::Create).await.unwrap();
    assert!(is_full(&file.preallocate(11).await.unwrap_err()));
    file.write_at(0, Bytes::from(vec![0; 10])).await.unwrap();
    assert!(is_full(&file.write_at(5, Bytes::from(vec![0; 6])).await.unwrap_err()));
    file.write_at(5, Bytes::from(vec![0; 5])).await.unwrap();
    disk.set_capacity(None);
    file.write_at(5, Bytes::from(vec![0; 6])).await.unwrap();
}

#[tokio::test]
async fn disk_dies_during_scheduled_operation() {
    let (mut lost, mut kept) = (0, 0);
    for seed in 0..40 {
        let disk = SimDisk::new();
        let file = disk.open("a", OpenMode::Create).await.unwrap();
        disk.sync_dir().await.unwrap();
        // The disk dies at the sync that follows the write.
        disk.die_after(2);
        let died = tokio::spawn({
            let disk = disk.clone();
            async move { disk.died().await }
        });
        let write = tokio::spawn(async move { file.write_synced(0, Bytes::from_static(b"abc")).await });
        died.await.unwrap();
        assert!(futures::FutureExt::now_or_never(disk.list()).is_none());
        assert!(!write.is_finished());
        match disk.crash(seed).content("a").unwrap().as_slice() {
            b"" => lost += 1,
            b"abc" => kept += 1,
            other => panic!("{other:?}"),
        }
    }
    assert!(lost > 5 && kept > 5, "{lost} {kept}");
}

#[tokio::test]
async fn file_created_during_crash_may_or_may_not_exist() {
    let mut there = [0, 0];
    for seed in 0..20 {
        let disk = SimDisk::new();
        disk.die_after(1);
        assert!(futures::FutureExt::now_or_never(disk.open("a", OpenMode::Create)).is_none());
        there[usize::from(disk.crash(seed).content("a").is_some())] += 1;
    }
    assert!(there[0] > 2 && there[1] > 2, "{there:?}");
}

#[tokio::test]
async fn later_sync_does_not_recover_failed_sync() {
    let disk = SimDisk::new();
    let file = disk.open("a", OpenMode::Create).await.unwrap();
    disk.sync_dir().await.unwrap();
    file.write_at(0, Bytes::from_static(b"abc")).await.unwrap();
    disk.fail_syncs();
    file.sync_data().await.unwrap_err();
    disk.lift_failures();
    file.sync_data().await.unwrap();
    assert_eq!(disk.content("a").unwrap(), b"abc");
    assert_eq!(disk.synced().content("a").unwrap(), b"");
    for seed in 0..10 {
        assert_eq!(disk.synced().crash(seed).content("a").unwrap(), b"");
    }
}

#[tokio::test]
async fn sync_covers_only_earlier_writes() {
    let disk = SimDisk::new();
    let file = disk.open("a", OpenMode::Create).await.unwrap();
    disk.sync_dir().await.unwrap();
    file.write_at(0, Bytes::from_static(b"abc")).await.unwrap();
    disk.set_syncs_held(true);
    let mut sync = Box::pin(file.sync_data());
    tokio::select! {
        biased;
        _ = &mut sync => panic!("a sync that is held returned"),
        () = async { for _ in 0..10 { tokio::task::yield_now().await } } => {}
    }
    file.write_at(3, Bytes::from_static(b"def")).await.unwrap();
    assert_eq!(disk.synced().content("a").unwrap(), b"");
    disk.set_syncs_held(false);
    sync.await.unwrap();
    assert_eq!(disk.synced().content("a").unwrap(), b"abc");
    assert_eq!(disk.content("a").unwrap(), b"abcdef");
}

#[tokio::test]
async fn disk_recovers_when_stall_or_failure_is_lifted() {
    let disk = SimDisk::new();
    let file = disk.open("a", OpenMode::Create).await.unwrap();
    disk.set_stalled(true);
    let write = tokio::spawn({
        let file = Arc::clone(&file);
        async move { file.write_synced(0, Bytes::from_static(b"x")).await }
    });
    assert!(futures::FutureExt::now_or_never(file.size_bytes()).is_none());
    assert!(!write.is_finished());
    disk.set_stalled(false);
    write.await.unwrap().unwrap();
    disk.fail_writes();
    file.write_at(0, Bytes::from_static(b"y")).await.unwrap_err();
    file.preallocate(9).await.unwrap_err();
    disk.lift_failures();
    file.write_at(0, Bytes::from_static(b"y")).await.unwrap();
    let counts = disk.counts();
    assert_eq!((counts.writes, counts.syncs, counts.renames), (4, 1, 0));
}

#[test]
fn preallocation_fallback_writes_zeros() {
    let mut file = tempfile::tempfile().unwrap();
    std::io::Write::write_all(&mut file, b"kept").unwrap();
    let len = (2 << 20) + 7;
    real::write_zeros(&file, len).unwrap();
    assert_eq!(file.metadata().unwrap().len(), len);
    let mut content = Vec::new();
    std::io::Seek::rewind(&mut file).unwrap();
    std::io::Read::read_to_end(&mut file, &mut content).unwrap();
    assert!(content.starts_with(b"kept") && content[4..].iter().all(|byte| *byte == 0));
    real::write_zeros(&file, 3).unwrap();
    assert_eq!(file.metadata().unwrap().len(), len);
    let full = std::fs::OpenOptions::new().write(true).open("/dev/full").unwrap();
    assert!(is_full(&real::write_zeros(&full, 9).unwrap_err()));
}
