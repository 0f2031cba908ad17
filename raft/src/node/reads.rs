//! Serves linearizable reads on any control node, with Raft's read index. Many readers share one *round*, which obtains one read
//! index. A round serves only the readers that arrived before the round started. So for each reader, the read index covers every
//! write that was acknowledged before that reader arrived.
//!
//! On the leader, a round confirms leadership with a quorum. On other nodes, a round asks the leader for a read index, and the
//! leader confirms its leadership. In both cases, the node then waits until the entries up to the read index are applied and
//! visible to readers. A few rounds may run concurrently, so a new reader need not wait for the previous round to finish.
//!
//! Some API reads also need values that only the leader has in memory (*soft fields*). The server batches those reads outside
//! this crate (`src/api/peers/batched_reads.rs`): with one request to the leader, a follower fetches both the soft fields and the
//! revision that its own state must reach before it responds.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use openraft::ReadPolicy;
use openraft::errors::{LinearizableReadError, RaftError};
use tokio::sync::{Semaphore, mpsc, oneshot};
use tokio::time::Instant;

use super::Node;
use super::core::Core;
use super::read_queue::Reader;
use crate::codec;
use crate::error::ReadError;
use crate::member::Leadership;
use crate::transport::RpcKind;

/// The maximum number of concurrent rounds.
const MAX_ROUNDS: usize = 4;
/// The retry interval while there is no leader or no quorum.
const RETRY: Duration = Duration::from_millis(10);

impl Node {
    /// Returns a locally published index that covers every write acknowledged before this call. A read made after this returns is
    /// linearizable.
    ///
    /// # Errors
    /// [`ReadError`].
    pub async fn read_index(&self) -> Result<u64, ReadError> {
        self.queue_read(&self.core.read_queue.reads).await
    }

    async fn queue_read(&self, permits: &Semaphore) -> Result<u64, ReadError> {
        let _permit = permits.try_acquire().map_err(|_| ReadError::Overloaded)?;
        if *self.core.stopping.borrow() {
            return Err(ReadError::Stopped);
        }
        if *self.core.removed.borrow() {
            return Err(ReadError::Removed);
        }
        let (reader, index) = oneshot::channel();
        self.core.read_queue.push(reader)?;
        let mut stopping = self.core.stopping.subscribe();
        tokio::select! {
            index = index => index.unwrap_or(Err(ReadError::Stopped)),
            _ = stopping.wait_for(|stopping| *stopping) => Err(ReadError::Stopped),
        }
    }

    /// Like [`Node::read_index`], but succeeds only if a quorum confirmed this node as the leader of that term. A later leader
    /// has an entry of its own at or below the read index, so its term would be published here.
    ///
    /// # Errors
    /// [`ReadError`]. `NoLeader` also means that a different leadership was confirmed.
    pub async fn confirm(&self, leadership: Leadership) -> Result<u64, ReadError> {
        let index = self.queue_read(&self.core.read_queue.confirmations).await?;
        let term = *self.core.published_term.borrow();
        if term == leadership.term { Ok(index) } else { Err(ReadError::NoLeader) }
    }
}

/// Runs read-index rounds until the node stops.
pub(super) async fn run(core: Arc<Core>, mut queue: mpsc::Receiver<Reader>) {
    let rounds = Arc::new(Semaphore::new(MAX_ROUNDS));
    while let Some(first) = queue.recv().await {
        let Ok(permit) = rounds.clone().acquire_owned().await else { return };
        let mut readers = vec![first];
        while let Ok(reader) = queue.try_recv() {
            readers.push(reader);
        }
        if mutants::is_on(mutants::Mutant::ReadJoinsOlderRound) {
            join_older_round(&core, readers, &mut queue).await;
            continue;
        }
        let core_of_round = core.clone();
        core.scope.spawn(async move {
            let deadline =
                Instant::now() + Duration::from_millis(core_of_round.config.timing.read_timeout_ms);
            let index = core_of_round.find_read_index(deadline).await;
            // The round is complete. Waiting for the local apply must not block other rounds.
            drop(permit);
            let published = match index {
                Ok(index) => core_of_round.wait_published(index, deadline).await.map(|()| index),
                Err(error) => Err(error),
            };
            if published.is_ok() {
                core_of_round.set_has_current_leader(true);
            }
            respond(readers, &published);
        });
    }
}

/// A deliberate bug for mutation tests: readers that arrive during a round get that round's index.
async fn join_older_round(core: &Arc<Core>, mut readers: Vec<Reader>, queue: &mut mpsc::Receiver<Reader>) {
    let deadline = Instant::now() + Duration::from_millis(core.config.timing.read_timeout_ms);
    let mut result = core.find_read_index(deadline).await;
    while let Ok(reader) = queue.try_recv() {
        readers.push(reader);
    }
    if let Ok(index) = result {
        result = core.wait_published(index, deadline).await.map(|()| index);
    }
    respond(readers, &result);
}

fn respond(readers: Vec<Reader>, published: &Result<u64, ReadError>) {
    for reader in readers {
        let response = match published {
            Ok(index) => Ok(*index),
            Err(ReadError::NoLeader) => Err(ReadError::NoLeader),
            Err(ReadError::Timeout) => Err(ReadError::Timeout),
            Err(ReadError::Overloaded) => Err(ReadError::Overloaded),
            Err(ReadError::Stopped) => Err(ReadError::Stopped),
            Err(ReadError::Removed) => Err(ReadError::Removed),
        };
        // The reader may have been cancelled.
        drop(reader.send(response));
    }
}

impl Core {
    pub(super) async fn find_read_index(&self, deadline: Instant) -> Result<u64, ReadError> {
        let mut leader_seen = false;
        while Instant::now() < deadline {
            match tokio::time::timeout_at(deadline, self.request_read_index()).await {
                Ok(Ok(index)) => return Ok(index),
                Ok(Err(NoReadIndex::NoLeader)) => {}
                Ok(Err(NoReadIndex::NoQuorum)) | Err(_) => leader_seen = true,
                Ok(Err(NoReadIndex::Stopped)) => return Err(ReadError::Stopped),
            }
            tokio::time::sleep(RETRY).await;
        }
        Err(if leader_seen { ReadError::Timeout } else { ReadError::NoLeader })
    }

    async fn request_read_index(&self) -> Result<u64, NoReadIndex> {
        let leader = match self.raft.get_read_linearizer(ReadPolicy::ReadIndex).await {
            Ok(round) => return Ok(round.read_log_id().index()),
            Err(RaftError::APIError(LinearizableReadError::ForwardToLeader(to))) => to.leader_id,
            Err(RaftError::APIError(LinearizableReadError::QuorumNotEnough(_))) => {
                return Err(NoReadIndex::NoQuorum);
            }
            Err(RaftError::Fatal(_)) => return Err(NoReadIndex::Stopped),
        };
        let leader = leader.filter(|leader| *leader != self.raft_id).ok_or(NoReadIndex::NoLeader)?;
        let peer = self.links.peer(leader).ok_or(NoReadIndex::NoLeader)?;
        let timeout = self.links.timeouts.read_index(leader);
        let request = self.links.call(leader, &peer.peer_url, RpcKind::ReadIndex, Bytes::new(), timeout);
        let response = request.await.map_err(|_| NoReadIndex::NoQuorum)?;
        codec::decode(RpcKind::ReadIndex.name(), &response).map_err(|_| NoReadIndex::NoQuorum)
    }

    pub(super) async fn wait_published(&self, index: u64, deadline: Instant) -> Result<(), ReadError> {
        let mut applied = self.applied.clone();
        match tokio::time::timeout_at(deadline, applied.wait_for(|applied| *applied >= index)).await {
            Ok(Ok(_)) => Ok(()),
            Ok(Err(_)) => Err(ReadError::Stopped),
            Err(_) => Err(ReadError::Timeout),
        }
    }
}

enum NoReadIndex {
    NoLeader,
    NoQuorum,
    Stopped,
}
