//! Tests of the log on a simulated disk, with one submodule per subject.

use super::*;
use crate::disk::SimDisk;

mod appending;
mod damaged;
mod full_disk;
mod reading;
mod removing;

const SALT: u64 = 42;

pub(super) fn small() -> WalOptions {
    WalOptions { segment_bytes: 8 << 10, cache_bytes: 2 << 10, ..WalOptions::new(SALT) }
}

async fn open(disk: &SimDisk) -> Result<Wal, WalError> {
    Wal::open(Arc::new(disk.clone()), small()).await
}

fn body(index: u64) -> Bytes {
    Bytes::from(format!("entry {index} ").repeat(20))
}

/// Appends records. The returned receiver gets the outcome once they are durable.
async fn append(wal: &Wal, first: u64, records: Vec<Bytes>) -> oneshot::Receiver<Result<(), WalError>> {
    let (done, outcome) = oneshot::channel();
    let done = Box::new(move |result| drop(done.send(result)));
    wal.append(first, records, done).await.unwrap();
    outcome
}

async fn append_durable(wal: &Wal, range: Range<u64>) {
    for index in range {
        append(wal, index, vec![body(index)]).await.await.unwrap().unwrap();
    }
}

async fn entries(wal: &Wal) -> Vec<u64> {
    let all = wal.read(0..u64::MAX, u64::MAX).await.unwrap();
    assert!(all.iter().all(|(index, found)| *found == body(*index)));
    all.into_iter().map(|(index, _)| index).collect()
}

/// Returns the disk of a killed process whose log has these entries, one per frame.
async fn written(range: Range<u64>) -> SimDisk {
    let disk = SimDisk::new();
    let wal = open(&disk).await.unwrap();
    append_durable(&wal, range).await;
    disk.kill()
}

fn damage(outcome: Result<Wal, WalError>) -> Damage {
    match outcome {
        Err(WalError::Damaged(damage)) => damage,
        Err(other) => panic!("{other}"),
        Ok(_) => panic!("opened"),
    }
}
