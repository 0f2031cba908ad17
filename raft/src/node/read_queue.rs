//! Queues linearizable reads while they wait for a read index. The queue is bounded. The next read-index request serves all
//! queued reads at once.

use tokio::sync::mpsc::error::TrySendError;
use tokio::sync::{Semaphore, mpsc, oneshot};

use crate::error::ReadError;

/// The maximum number of concurrent reads, counted from enqueueing until their index is published. Further reads are rejected.
pub(super) const MAX_READS: usize = 16_384;
/// The maximum number of concurrent leadership confirmations. They have a separate limit, so read load can't block lease grants.
const MAX_CONFIRMATIONS: usize = 8_192;

/// Delivers the read index to a waiting reader.
pub(super) type Reader = oneshot::Sender<Result<u64, ReadError>>;

pub(super) struct ReadQueue {
    readers: mpsc::Sender<Reader>,
    /// Permits for reads.
    pub(super) reads: Semaphore,
    /// Permits for confirmations.
    pub(super) confirmations: Semaphore,
}

impl ReadQueue {
    /// Creates the queue and the receiver from which rounds take readers.
    pub(super) fn new() -> (Self, mpsc::Receiver<Reader>) {
        let (readers, receiver) = mpsc::channel(MAX_READS + MAX_CONFIRMATIONS);
        let (reads, confirmations) = (Semaphore::new(MAX_READS), Semaphore::new(MAX_CONFIRMATIONS));
        (Self { readers, reads, confirmations }, receiver)
    }

    /// Enqueues a reader that holds a permit.
    pub(super) fn push(&self, reader: Reader) -> Result<(), ReadError> {
        self.readers.try_send(reader).map_err(|error| match error {
            // The channel has a slot for every permit, so it is full only if many readers were just cancelled.
            TrySendError::Full(_) => ReadError::Overloaded,
            TrySendError::Closed(_) => ReadError::Stopped,
        })
    }
}
