use std::sync::Arc;

use bytes::Bytes;
use openraft::storage::{RaftLogStorage, RaftStateMachine};
use openraft::testing::log::{StoreBuilder, Suite};
use openraft::{RaftLogReader, RaftSnapshotBuilder, StorageError};
use ruvector_cluster_storage::{Disk, MemRows, OpenOptions, RealDisk, Rows, SimDisk, SledRows};

use super::*;
use crate::codec;
use crate::model::{KvMachine, KvView};
use crate::runtime::Runtime;
use crate::types::{Command, Entry, LogId, Payload, TypeConfig, Vote};

struct RealFiles;

impl StoreBuilder<TypeConfig, LogStore, MachineStore, tempfile::TempDir> for RealFiles {
    async fn build(&self) -> Result<(tempfile::TempDir, LogStore, MachineStore), StorageError<TypeConfig>> {
        let dir = tempfile::tempdir().unwrap();
        let rows = Arc::new(SledRows::verifying(dir.path().join("rows"), None));
        let disk = Arc::new(RealDisk::new(dir.path().join("data")));
        let recovered = open(disk, rows, KvView::default()).await;
        tokio::spawn({
            let (rows_writer, wal) = (recovered.0.rows_writer.clone(), recovered.1.wal.clone());
            async move { rows_writer.run(wal).await }
        });
        Ok((dir, recovered.0.log, recovered.0.machine))
    }
}

async fn open(disk: Arc<dyn Disk>, rows: Arc<dyn Rows>, view: KvView) -> (Recovered, Storage) {
    let mut storage = Storage::open(disk, rows, OpenOptions::new("n1")).await.unwrap();
    let recovered = recover(&mut storage, Box::new(KvMachine::new(view))).await.unwrap();
    (recovered, storage)
}

#[test]
fn openraft_storage_suite_passes_on_real_files() {
    use openraft::AsyncRuntime;
    Runtime::run(async { Suite::test_all(RealFiles).await }).unwrap();
}

fn entry(term: u64, index: u64, text: &str) -> Entry {
    let command = Command { stamp_ms: index * 10, body: Bytes::copy_from_slice(text.as_bytes()) };
    Entry { log_id: LogId::new(term.into(), index), payload: Payload::Normal(command) }
}

/// Appends under a vote of the last entry's term, as openraft does.
async fn append(log: &mut LogStore, entries: Vec<Entry>) {
    use openraft::storage::RaftLogStorageExt;
    let term = entries.last().map_or(0, |entry| entry.log_id.committed_leader_id().term);
    log.save_vote(&Vote::new(term, 1)).await.unwrap();
    log.blocking_append(entries).await.unwrap();
}

async fn apply(machine: &mut MachineStore, entries: Vec<Entry>) {
    let entries = futures::stream::iter(entries.into_iter().map(|entry| Ok((entry, None))));
    machine.apply(entries).await.unwrap();
}

/// Runs the rows writer until all pending rows are stored.
async fn store(rows_writer: &RowsWriter, storage: &Storage) {
    let writer = tokio::spawn({
        let (rows_writer, wal) = (rows_writer.clone(), storage.wal.clone());
        async move { rows_writer.run(wal).await }
    });
    rows_writer.flush().await;
    writer.abort();
    writer.await.unwrap_err();
}

#[tokio::test]
async fn restart_loads_rows_and_position() {
    let (disk, rows) = (SimDisk::new(), MemRows::new());
    let (mut first, storage) = open(Arc::new(disk.clone()), Arc::new(rows.clone()), KvView::default()).await;
    let entries = vec![entry(1, 1, "a=1"), entry(1, 2, "b=2"), entry(1, 3, "a")];
    append(&mut first.log, entries.clone()).await;
    apply(&mut first.machine, entries).await;
    store(&first.rows_writer, &storage).await;
    storage.wal.close().await.unwrap();
    drop((first, storage));

    let view = KvView::default();
    let (mut second, _storage) = open(Arc::new(disk.kill()), Arc::new(rows), view.clone()).await;
    let state = view.state();
    assert_eq!((state.applied, state.time_ms), (3, 30));
    assert_eq!(second.loaded, Loaded { source: StateSource::Sled, index: 3 });
    assert_eq!(state.rows.into_iter().collect::<Vec<_>>(), [(b"b".to_vec(), Bytes::from_static(b"2"))]);
    assert_eq!(second.machine.applied_state().await.unwrap().0, Some(LogId::new(1.into(), 3)));
}

#[tokio::test]
async fn rows_that_cannot_be_decoded_are_rebuilt_from_the_snapshot() {
    let (disk, rows) = (SimDisk::new(), MemRows::new());
    let (mut first, storage) = open(Arc::new(disk.clone()), Arc::new(rows.clone()), KvView::default()).await;
    append(&mut first.log, vec![entry(1, 1, "a=1")]).await;
    apply(&mut first.machine, vec![entry(1, 1, "a=1")]).await;
    first.machine.get_snapshot_builder().await.build_snapshot().await.unwrap();
    rows.replace_all(Box::new(std::iter::empty()), 1, Bytes::from_static(b"?")).await.unwrap();
    storage.wal.close().await.unwrap();

    let view = KvView::default();
    let (second, _storage) = open(Arc::new(disk.kill()), Arc::new(rows), view.clone()).await;
    assert_eq!(second.loaded, Loaded { source: StateSource::Snapshot, index: 1 });
    assert_eq!(view.get("a").unwrap(), "1");
}

#[tokio::test]
async fn rows_are_not_stored_before_the_log_has_synced_their_entries() {
    let (disk, rows) = (SimDisk::new(), MemRows::new());
    let (mut first, storage) = open(Arc::new(disk.clone()), Arc::new(rows), KvView::default()).await;
    let writer = tokio::spawn({
        let (rows_writer, wal) = (first.rows_writer.clone(), storage.wal.clone());
        async move { rows_writer.run(wal).await }
    });
    apply(&mut first.machine, vec![entry(1, 1, "a=1")]).await;
    let stored = first.rows_writer.flush();
    tokio::pin!(stored);
    tokio::time::timeout(std::time::Duration::from_millis(50), &mut stored).await.unwrap_err();
    append(&mut first.log, vec![entry(1, 1, "a=1")]).await;
    stored.await;
    writer.abort();
}

#[tokio::test]
async fn snapshot_waits_until_log_is_as_large_as_last_snapshot() {
    let (mut node, _storage) =
        open(Arc::new(SimDisk::new()), Arc::new(MemRows::new()), KvView::default()).await;
    let mut next = 1;
    let mut put = async |node: &mut Recovered, text: &str| {
        let entries = vec![entry(1, next, text)];
        next += 1;
        append(&mut node.log, entries.clone()).await;
        apply(&mut node.machine, entries).await;
    };
    put(&mut node, &format!("large={}", "x".repeat(100_000))).await;
    let mut first = node.machine.try_create_snapshot_builder(false).await.expect("there is none yet");
    first.build_snapshot().await.unwrap();
    put(&mut node, "small=1").await;
    assert!(node.machine.try_create_snapshot_builder(false).await.is_none());
    assert!(node.machine.try_create_snapshot_builder(true).await.is_some());
    for n in 0..11 {
        put(&mut node, &format!("part={n}{}", "x".repeat(10_000))).await;
    }
    assert!(node.machine.try_create_snapshot_builder(false).await.is_some());
}

#[tokio::test]
async fn without_rows_the_state_is_rebuilt_from_the_snapshot() {
    let disk = SimDisk::new();
    let (mut first, storage) =
        open(Arc::new(disk.clone()), Arc::new(MemRows::new()), KvView::default()).await;
    let entries = vec![entry(1, 1, "a=1"), entry(1, 2, "b=2")];
    append(&mut first.log, entries.clone()).await;
    apply(&mut first.machine, entries).await;
    first.machine.get_snapshot_builder().await.build_snapshot().await.unwrap();
    storage.wal.close().await.unwrap();
    drop((first, storage));

    let (view, rows) = (KvView::default(), MemRows::new());
    let (_second, storage) = open(Arc::new(disk.kill()), Arc::new(rows.clone()), view.clone()).await;
    assert_eq!(view.get("b"), Some(Bytes::from_static(b"2")));
    assert_eq!(rows.load().await.unwrap().unwrap().applied, 2);
    drop(storage);
}

#[tokio::test]
async fn received_snapshot_replaces_conflicting_log_on_restart() {
    assert_snapshot_replaces((1..=3).map(|index| entry(1, index, "x=0")).collect()).await;
}

#[tokio::test]
async fn received_snapshot_replaces_shorter_log_of_later_term_on_restart() {
    assert_snapshot_replaces(vec![entry(3, 1, "x=0")]).await;
}

/// Asserts that a restart replaces `log` with a received snapshot that ends at index 2 of term 2.
async fn assert_snapshot_replaces(log: Vec<Entry>) {
    let (other, disk) = (SimDisk::new(), SimDisk::new());
    let (mut leader, _leader_storage) =
        open(Arc::new(other), Arc::new(MemRows::new()), KvView::default()).await;
    apply(&mut leader.machine, vec![entry(2, 1, "a=1"), entry(2, 2, "b=2")]).await;
    let snapshot = leader.machine.get_snapshot_builder().await.build_snapshot().await.unwrap().snapshot;

    let (mut first, storage) =
        open(Arc::new(disk.clone()), Arc::new(MemRows::new()), KvView::default()).await;
    append(&mut first.log, log).await;
    let mut receiver = storage.snapshots.receiver().await.unwrap();
    receiver.write(snapshot.raw(0, 1 << 20).await.unwrap()).await.unwrap();
    receiver.finish().await.unwrap();
    storage.wal.close().await.unwrap();
    drop((first, storage));

    let view = KvView::default();
    let (mut second, _storage) = open(Arc::new(disk.kill()), Arc::new(MemRows::new()), view.clone()).await;
    assert_eq!(view.get("b"), Some(Bytes::from_static(b"2")));
    let state = second.log.get_log_state().await.unwrap();
    assert_eq!(state.last_log_id, Some(LogId::new(2.into(), 2)));
}

#[tokio::test]
async fn a_vote_is_saved_after_the_appends_before_it() {
    let disk = SimDisk::new();
    let (first, storage) = open(Arc::new(disk.clone()), Arc::new(MemRows::new()), KvView::default()).await;
    let mut log = first.log.clone();
    log.append([entry(1, 1, "a=1")], openraft::storage::IOFlushed::noop()).await.unwrap();
    log.save_vote(&Vote::new(2, 7)).await.unwrap();
    assert_eq!(storage.wal.durable_index(), Some(1));
    drop((first, log, storage));

    let (second, _storage) = open(Arc::new(disk.crash(1)), Arc::new(MemRows::new()), KvView::default()).await;
    let mut log = second.log;
    assert_eq!(log.read_vote().await.unwrap(), Some(Vote::new(2, 7)));
    assert_eq!(log.try_get_log_entries(0..9).await.unwrap(), [entry(1, 1, "a=1")]);
}

/// Returns a closed directory with entries up to term 2, and a vote of that term.
async fn voted() -> SimDisk {
    let disk = SimDisk::new();
    let (mut first, storage) =
        open(Arc::new(disk.clone()), Arc::new(MemRows::new()), KvView::default()).await;
    append(&mut first.log, vec![entry(1, 1, "a=1"), entry(2, 2, "b=2")]).await;
    storage.wal.close().await.unwrap();
    disk.kill()
}

async fn refused(disk: SimDisk) -> String {
    let rows = Arc::new(MemRows::new());
    let mut storage = Storage::open(Arc::new(disk), rows, OpenOptions::new("n1")).await.unwrap();
    let machine = Box::new(KvMachine::new(KvView::default()));
    recover(&mut storage, machine).await.err().expect("refused").to_string()
}

#[tokio::test]
async fn log_without_vote_is_rejected() {
    let disk = voted().await;
    for name in slot_names(VOTE) {
        disk.remove(&name).await.unwrap();
    }
    let refused = refused(disk.kill()).await;
    assert!(
        refused
            .contains("vote-0.slot is damaged at byte 0: neither this file nor its second copy holds a vote"),
        "{refused}"
    );
    assert!(refused.contains("let it join again"), "{refused}");
}

#[tokio::test]
async fn a_vote_older_than_the_log_is_refused() {
    let disk = voted().await;
    let slots = ruvector_cluster_storage::Slots::open(&disk, VOTE).await.unwrap();
    slots.save(codec::encode("vote", &Vote::new(1, 1)).unwrap()).await.unwrap();
    let refused = refused(disk.kill()).await;
    assert!(refused.contains("it holds a vote of term 1, but the log has an entry of term 2"), "{refused}");
}

#[tokio::test]
async fn bootstrap_entry_needs_no_vote() {
    let disk = SimDisk::new();
    let (mut first, storage) =
        open(Arc::new(disk.clone()), Arc::new(MemRows::new()), KvView::default()).await;
    let bootstrap = Entry { log_id: LogId::new(0.into(), 0), payload: Payload::Blank };
    use openraft::storage::RaftLogStorageExt;
    first.log.blocking_append([bootstrap]).await.unwrap();
    storage.wal.close().await.unwrap();
    drop((first, storage));
    open(Arc::new(disk.kill()), Arc::new(MemRows::new()), KvView::default()).await;
}

#[tokio::test]
async fn full_disk_leaves_rows_unchanged_and_node_running() {
    let (disk, rows) = (SimDisk::new(), MemRows::new());
    let (mut first, storage) = open(Arc::new(disk.clone()), Arc::new(rows.clone()), KvView::default()).await;
    let writer = tokio::spawn({
        let (rows_writer, wal) = (first.rows_writer.clone(), storage.wal.clone());
        async move { rows_writer.run(wal).await }
    });
    append(&mut first.log, vec![entry(1, 1, "a=1"), entry(1, 2, "a=2")]).await;
    apply(&mut first.machine, vec![entry(1, 1, "a=1")]).await;
    first.rows_writer.flush().await;
    rows.set_full(true);
    apply(&mut first.machine, vec![entry(1, 2, "a=2")]).await;
    // The writer has given up, so the flush doesn't block.
    first.rows_writer.flush().await;
    assert!(!writer.is_finished(), "a full disk is no reason to stop");
    writer.abort();
    storage.wal.close().await.unwrap();
    drop((first, storage));
    rows.set_full(false);
    assert_eq!(rows.load().await.unwrap().unwrap().applied, 1);
    let view = KvView::default();
    open(Arc::new(disk.kill()), Arc::new(rows), view.clone()).await;
    assert_eq!(view.get("a"), Some(Bytes::from_static(b"1")), "the log has the rest");
}

#[tokio::test]
async fn missing_snapshot_is_rebuilt_from_rows() {
    let (disk, rows) = (SimDisk::new(), MemRows::new());
    let (mut first, storage) = open(Arc::new(disk.clone()), Arc::new(rows.clone()), KvView::default()).await;
    let entries: Vec<_> = (1..=3).map(|index| entry(1, index, "a=1")).collect();
    append(&mut first.log, entries.clone()).await;
    apply(&mut first.machine, entries).await;
    store(&first.rows_writer, &storage).await;
    first.machine.get_snapshot_builder().await.build_snapshot().await.unwrap();
    first.log.purge(LogId::new(1.into(), 2)).await.unwrap();
    storage.wal.close().await.unwrap();
    drop((first, storage));
    let disk = disk.kill();
    for name in disk.list().await.unwrap() {
        if name.starts_with("snapshot-") {
            disk.remove(&name).await.unwrap();
        }
    }
    let view = KvView::default();
    let (_second, storage) = open(Arc::new(disk), Arc::new(rows), view.clone()).await;
    assert_eq!(view.get("a"), Some(Bytes::from_static(b"1")));
    assert_eq!(storage.snapshots.latest().unwrap().index, 3);
}

/// Rows from a different log suffice to open the directory. Recovery must neither clear them nor write an empty snapshot.
#[tokio::test]
async fn purged_log_with_foreign_rows_is_rejected_without_writes() {
    let (disk, rows) = (SimDisk::new(), MemRows::new());
    let (mut first, storage) =
        open(Arc::new(disk.clone()), Arc::new(MemRows::new()), KvView::default()).await;
    let entries: Vec<_> = (1..=3).map(|index| entry(1, index, "a=1")).collect();
    append(&mut first.log, entries.clone()).await;
    apply(&mut first.machine, entries).await;
    first.machine.get_snapshot_builder().await.build_snapshot().await.unwrap();
    first.log.purge(LogId::new(1.into(), 2)).await.unwrap();
    storage.wal.close().await.unwrap();
    drop((first, storage));
    let disk = disk.kill();
    for name in disk.list().await.unwrap() {
        if name.starts_with("snapshot-") {
            disk.remove(&name).await.unwrap();
        }
    }
    let (mut other, storage) =
        open(Arc::new(SimDisk::new()), Arc::new(rows.clone()), KvView::default()).await;
    let entries: Vec<_> = (1..=3).map(|index| entry(2, index, "b=2")).collect();
    append(&mut other.log, entries.clone()).await;
    apply(&mut other.machine, entries).await;
    store(&other.rows_writer, &storage).await;
    drop((other, storage));

    let disk = disk.kill();
    let mut storage =
        Storage::open(Arc::new(disk.clone()), Arc::new(rows.clone()), OpenOptions::new("n1")).await.unwrap();
    let machine = Box::new(KvMachine::new(KvView::default()));
    let refused = recover(&mut storage, machine).await.err().expect("refused").to_string();
    assert!(refused.contains("cannot be recovered: the log starts after entry 2"), "{refused}");
    assert!(refused.contains("let it join again"), "{refused}");
    assert_eq!(rows.load().await.unwrap().unwrap().applied, 3);
    assert!(storage.snapshots.latest().is_none());
}

/// A state machine whose `apply` and `restore` return only once another task of the runtime has run.
struct WaitsForTask(KvMachine);

fn wait_for_task() {
    let (ran, has_run) = std::sync::mpsc::channel();
    tokio::spawn(async move { ran.send(()) });
    has_run.recv_timeout(std::time::Duration::from_secs(30)).expect("the runtime's other tasks are blocked");
}

impl StateMachine for WaitsForTask {
    fn apply(&mut self, index: u64, time_ms: u64, command: &[u8], is_awaited: bool) -> crate::Applied {
        wait_for_task();
        self.0.apply(index, time_ms, command, is_awaited)
    }

    fn publish(&mut self, applied: u64, time_ms: u64) {
        self.0.publish(applied, time_ms);
    }

    fn stored(&self) -> Arc<dyn crate::StoredState> {
        self.0.stored()
    }

    fn rows(&self) -> Box<dyn Iterator<Item = (Vec<u8>, Bytes)> + Send> {
        self.0.rows()
    }

    fn restore(
        &mut self,
        applied: u64,
        time_ms: u64,
        rows: Vec<(Vec<u8>, Bytes)>,
    ) -> Result<(), crate::RestoreError> {
        wait_for_task();
        self.0.restore(applied, time_ms, rows)
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn slow_command_and_snapshot_installation_do_not_block_other_tasks() {
    let (mut leader, _leader_storage) =
        open(Arc::new(SimDisk::new()), Arc::new(MemRows::new()), KvView::default()).await;
    apply(&mut leader.machine, vec![entry(1, 1, "a=1"), entry(1, 2, "b=2")]).await;
    let snapshot = leader.machine.get_snapshot_builder().await.build_snapshot().await.unwrap();

    let view = KvView::default();
    let opened = Storage::open(Arc::new(SimDisk::new()), Arc::new(MemRows::new()), OpenOptions::new("n2"));
    let mut storage = opened.await.unwrap();
    let machine = Box::new(WaitsForTask(KvMachine::new(view.clone())));
    let mut machine = recover(&mut storage, machine).await.unwrap().machine;
    // Spawned, so that it occupies the only worker thread.
    let following = tokio::spawn(async move {
        apply(&mut machine, vec![entry(1, 1, "a=1")]).await;
        machine.install_snapshot(&snapshot.meta, snapshot.snapshot).await.unwrap();
    });
    following.await.unwrap();
    assert_eq!(view.get("b"), Some(Bytes::from_static(b"2")));
}
