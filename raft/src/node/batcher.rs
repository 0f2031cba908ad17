//! Submits proposals to openraft in batches.
//!
//! Each submission costs a disk sync on every node and a message to every follower. Adding an entry to a submission costs far
//! less. So proposals that arrive while a batch is in flight wait until that batch is applied, and then form the next batch. A
//! proposal on an idle leader doesn't wait, and no proposal waits longer than [`MAX_WAIT`] for the previous batch.
//!
//! Invariant: proposals reach openraft in the order of their arrival.

use std::sync::Arc;
use std::time::Duration;

use openraft::errors::{ClientWriteError, ForwardReason, ForwardToLeader};
use openraft::raft::responder::Responder;
use openraft::type_config::alias::WriteResponderOf;
use ruvector_cluster_storage::Space;
use tokio::sync::mpsc;

use super::core::Core;
use super::propose::MAX_PROPOSALS;
use crate::types::{Command, TypeConfig};

/// How long the next batch waits for the previous one. With a slower disk or network, several batches are in flight.
pub(super) const MAX_WAIT: Duration = Duration::from_millis(15);

/// A command that waits to be submitted.
pub(super) struct Proposal {
    pub(super) command: Command,
    /// The term in which this node must still lead.
    pub(super) fence: Option<u64>,
    pub(super) responder: WriteResponderOf<TypeConfig>,
}

/// Submits proposals until openraft stops. A proposal that is dropped then has an unknown outcome.
pub(super) async fn run(core: Arc<Core>, mut proposals: mpsc::Receiver<Proposal>) {
    let (mut applied, mut batch) = (core.applied.clone(), Vec::new());
    while proposals.recv_many(&mut batch, MAX_PROPOSALS).await > 0 {
        // Too low if earlier entries are still in flight, which only shortens the wait.
        let batch_end = *applied.borrow() + batch.len() as u64;
        for Proposal { command, fence, responder } in batch.drain(..) {
            // A leader with a full disk relies on an unchanged log when it picks a successor.
            if *core.space.borrow() == Space::Full {
                responder.on_complete(Err(retry_later()));
                continue;
            }
            let request = core.raft.write(command).responder(responder);
            let submitted = match fence {
                Some(term) => request.with_leader(term).await,
                None => request.await,
            };
            if submitted.is_err() {
                return;
            }
        }
        // A batch that openraft rejects is never applied, and waits for the timeout.
        drop(tokio::time::timeout(MAX_WAIT, applied.wait_for(|applied| *applied >= batch_end)).await);
    }
}

/// Returns the error that makes a proposer check the node's state and try again. Nothing was appended.
fn retry_later() -> ClientWriteError<TypeConfig> {
    ForwardToLeader { leader_id: None, leader_node: None, reason: ForwardReason::LeaseExpired }.into()
}
