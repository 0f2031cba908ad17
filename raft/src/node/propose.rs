//! Proposes commands to the Raft log.

use std::time::Duration;

use bytes::Bytes;
use openraft::errors::{ClientWriteError, ForwardToLeader};
use openraft::impls::ProgressResponder;
use ruvector_cluster_storage::Space;
use tokio::sync::mpsc::error::TrySendError;
use tokio::time::Instant;

use super::Node;
use super::batcher::Proposal;
use crate::error::ProposeError;
use crate::machine::Outcome;
use crate::member::Leadership;
use crate::types::{Command, TypeConfig};

/// The maximum number of proposals in flight. Further ones are rejected, so that a slow disk causes errors instead of a growing
/// queue.
pub(super) const MAX_PROPOSALS: usize = 8_192;
/// The maximum command size, in bytes. Client requests are limited to 16 MiB, and yield smaller commands.
const COMMAND_LIMIT_BYTES: usize = 16 << 20;
/// How long to retry while the leader lease is expired. A leader whose followers are briefly late rejects writes without
/// appending them, until it renews the lease or loses leadership.
const LEASE_TIMEOUT: Duration = Duration::from_millis(1_000);
const LEASE_RETRY: Duration = Duration::from_millis(5);

/// A command that was committed and applied here.
#[derive(Debug)]
pub struct Committed {
    /// The command's log index.
    pub index: u64,
    /// The log time at which it was applied, in milliseconds since the Unix epoch.
    pub time_ms: u64,
    /// What the state machine returned.
    pub outcome: Option<Outcome>,
}

enum Attempt {
    Done(Committed),
    /// Nothing was appended, because the leader lease has expired for now.
    LeaseExpired,
    Failed(ProposeError),
}

impl Node {
    /// Proposes a command, and waits until it is committed, applied and published locally. Works only on the leader.
    ///
    /// # Errors
    /// [`ProposeError`]. Every variant except `Unknown` guarantees that nothing was appended.
    pub async fn propose(&self, command: Bytes) -> Result<Committed, ProposeError> {
        self.propose_with(None, command).await
    }

    /// Like [`Node::propose`], but fails unless this node is still the leader of that term when the command is appended.
    ///
    /// # Errors
    /// [`ProposeError`].
    pub async fn propose_fenced(
        &self,
        leadership: Leadership,
        command: Bytes,
    ) -> Result<Committed, ProposeError> {
        self.propose_with(Some(leadership), command).await
    }

    async fn propose_with(
        &self,
        fence: Option<Leadership>,
        command: Bytes,
    ) -> Result<Committed, ProposeError> {
        let core = &self.core;
        let fence = fence.filter(|_| !mutants::is_on(mutants::Mutant::UnfencedProposals));
        if command.len() > COMMAND_LIMIT_BYTES {
            return Err(ProposeError::TooLarge { len: command.len(), limit: COMMAND_LIMIT_BYTES });
        }
        if *core.stopping.borrow() {
            return Err(ProposeError::Stopped);
        }
        let Ok(_permit) = core.proposals.try_acquire() else { return Err(ProposeError::Overloaded) };
        let begun = Instant::now();
        let deadline = begun + Duration::from_millis(core.config.timing.propose_timeout_ms);
        let mut stopping = core.stopping.subscribe();
        loop {
            if *core.space.borrow() == Space::Full {
                return Err(ProposeError::DiskFull);
            }
            let attempt = tokio::select! {
                attempt = self.attempt(fence, command.clone(), deadline) => attempt,
                _ = stopping.wait_for(|stopping| *stopping) => Attempt::Failed(ProposeError::Unknown),
            };
            match attempt {
                Attempt::Done(committed) => return Ok(committed),
                Attempt::Failed(error) => return Err(error),
                Attempt::LeaseExpired if begun.elapsed() < LEASE_TIMEOUT => {
                    tokio::time::sleep(LEASE_RETRY).await;
                }
                Attempt::LeaseExpired => return Err(ProposeError::NotLeader { leader: None }),
            }
        }
    }

    async fn attempt(&self, fence: Option<Leadership>, body: Bytes, deadline: Instant) -> Attempt {
        let core = &self.core;
        let command = Command { stamp_ms: (core.config.wall_clock)(), body };
        let (responder, outcome) = ProgressResponder::<TypeConfig, _>::complete_only();
        let fence = fence.map(|leadership| leadership.term);
        match core.batcher.try_send(Proposal { command, fence, responder }) {
            Ok(()) => {}
            // The queue also holds proposals whose proposers have stopped waiting.
            Err(TrySendError::Full(_)) => return Attempt::Failed(ProposeError::Overloaded),
            Err(TrySendError::Closed(_)) => return Attempt::Failed(ProposeError::Unknown),
        }
        match tokio::time::timeout_at(deadline, outcome).await {
            Ok(Ok(Ok(written))) => Attempt::Done(Committed {
                index: written.log_id.index(),
                time_ms: written.data.time_ms,
                outcome: written.data.body,
            }),
            Ok(Ok(Err(error))) => self.failed_attempt(error),
            // The core dropped the proposal without a response, or the deadline passed.
            Ok(Err(_)) | Err(_) => Attempt::Failed(ProposeError::Unknown),
        }
    }

    fn failed_attempt(&self, error: ClientWriteError<TypeConfig>) -> Attempt {
        use openraft::errors::ForwardReason;
        match error {
            ClientWriteError::ForwardToLeader(ForwardToLeader {
                reason: ForwardReason::LeaseExpired,
                ..
            }) => Attempt::LeaseExpired,
            ClientWriteError::ForwardToLeader(to) => {
                let leader = to.leader_id.zip(to.leader_node).map(|(raft_id, peer)| peer.info(raft_id));
                let leader = leader.filter(|leader| leader.raft_id != self.core.raft_id);
                Attempt::Failed(ProposeError::NotLeader { leader })
            }
            ClientWriteError::PreconditionFailed(_) => {
                Attempt::Failed(ProposeError::NotLeader { leader: self.core.leader() })
            }
            ClientWriteError::LogEntryDiscarded(_) | ClientWriteError::ChangeMembershipError(_) => {
                Attempt::Failed(ProposeError::Unknown)
            }
        }
    }
}
