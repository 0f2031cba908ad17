//! A call into openraft can be cancelled at any time, also while its core stops. Later calls must not panic.

use std::sync::{Arc, Mutex, mpsc};

use openraft::ReadPolicy;
use openraft::errors::RaftError;
use openraft::metrics::MetricsRecorder;
use openraft::raft::VoteRequest;
use ruvector_cluster_storage::{MemRows, OpenOptions, SimDisk, Storage};
use tokio::sync::oneshot;

use crate::config::Timing;
use crate::memory::MemoryNetwork;
use crate::model::{KvMachine, KvView};
use crate::network::{Links, Network};
use crate::node::core::Raft;
use crate::recover::recover;
use crate::runtime::Scope;
use crate::types::{TypeConfig, Vote};

struct Started {
    raft: Raft,
    scope: Arc<Scope>,
    disk: SimDisk,
}

async fn start() -> Started {
    let disk = SimDisk::new();
    let opened = Storage::open(Arc::new(disk.clone()), Arc::new(MemRows::new()), OpenOptions::new("n1"));
    let mut storage = opened.await.unwrap();
    let raft_id = storage.identity.get().raft_id;
    let recovered = recover(&mut storage, Box::new(KvMachine::new(KvView::default()))).await.unwrap();
    let scope = Scope::new(None);
    let transport = MemoryNetwork::default().transport("127.0.0.1:1");
    let links = Links::new(transport, scope.clone(), &Timing::default(), raft_id, None);
    let config = Arc::new(openraft::Config::default());
    let starting = Raft::new(raft_id, config, Network::new(links), recovered.log, recovered.machine);
    let raft = scope.enter(starting).await.unwrap();
    Started { raft, scope, disk }
}

/// Returns a vote request, which is answered only once the vote is on disk.
fn any_vote() -> VoteRequest<TypeConfig> {
    VoteRequest::new(Vote::new(5, 7), None)
}

/// Asserts that calls on a stopped core return openraft's fatal error instead of panicking.
async fn assert_stopped(raft: &Raft) {
    let read = raft.get_read_linearizer(ReadPolicy::ReadIndex).await;
    assert!(matches!(read, Err(RaftError::Fatal(_))), "{:?}", read.map(drop));
    let voted = raft.vote(any_vote()).await;
    assert!(matches!(voted, Err(RaftError::Fatal(_))), "{voted:?}");
    raft.shutdown().await.ok();
}

/// Blocks the core's task from exiting after its failure is visible, until the test drops the channel's sender.
#[derive(Debug)]
struct ExitBlocker {
    ending: Mutex<Option<oneshot::Sender<()>>>,
    resumed: Mutex<mpsc::Receiver<()>>,
}

impl Drop for ExitBlocker {
    fn drop(&mut self) {
        self.ending.get_mut().unwrap().take().unwrap().send(()).ok();
        self.resumed.get_mut().unwrap().recv().unwrap_err();
    }
}

impl MetricsRecorder for ExitBlocker {
    fn record_apply_batch(&self, _: u64) {}
    fn record_append_batch(&self, _: u64) {}
    fn record_write_batch(&self, _: u64) {}
    fn set_current_term(&self, _: u64) {}
    fn set_last_log_index(&self, _: u64) {}
    fn set_committed_index(&self, _: u64) {}
    fn set_applied_index(&self, _: u64) {}
    fn set_snapshot_index(&self, _: u64) {}
    fn set_purged_index(&self, _: u64) {}
    fn set_server_state(&self, _: u8) {}
    fn increment_vote(&self) {}
    fn increment_heartbeat(&self) {}
    fn increment_append(&self) {}
}

#[tokio::test(flavor = "multi_thread", worker_threads = 3)]
async fn call_dropped_while_core_fails_does_not_break_later_calls() {
    let Started { raft, disk, .. } = start().await;
    let ((ending, mut ends), (resume, resumed)) = (oneshot::channel(), mpsc::channel());
    let holds = ExitBlocker { ending: Mutex::new(Some(ending)), resumed: Mutex::new(resumed) };
    raft.set_metrics_recorder(Some(Arc::new(holds))).await.unwrap();
    disk.fail_writes();
    let mut dropped = Box::pin(raft.vote(any_vote()));
    tokio::select! {
        response = &mut dropped => panic!("the core has not ended: {response:?}"),
        ending = &mut ends => ending.unwrap(),
    }
    assert!(futures::poll!(&mut dropped).is_pending(), "it waits for the end");
    drop(dropped);
    drop(resume);
    assert_stopped(&raft).await;
}

/// This happens when the disk hangs during shutdown.
#[tokio::test]
async fn cancelled_shutdown_does_not_break_later_calls() {
    let Started { raft, scope, disk } = start().await;
    disk.set_stalled(true);
    let mut voting = Box::pin(raft.vote(any_vote()));
    assert!(futures::poll!(&mut voting).is_pending());
    tokio::task::yield_now().await;
    let mut end = Box::pin(raft.shutdown());
    assert!(futures::poll!(&mut end).is_pending(), "the disk hangs");
    drop(end);
    scope.end();
    assert!(matches!(voting.await, Err(RaftError::Fatal(_))));
    assert_stopped(&raft).await;
}
