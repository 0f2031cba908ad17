//! The size limits and timeouts of a copy's replication state machine.

/// The maximum size of one write's key and value, in bytes. Encoded as base64 and appended to a full batch, they still fit into
/// the largest request body between nodes (`node::MAX_PEER_BODY_BYTES`).
pub(super) const MAX_WRITE_BYTES: usize = 32 << 20;

/// Limits and timeouts. All durations are in milliseconds, on the clock of `now_ms`.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Limits {
    /// The maximum number of writes in flight at a primary; further writes wait. Must be below half of
    /// [`TAIL_ENTRIES`](super::tail::TAIL_ENTRIES), so that reconciliation always finds the difference.
    pub window: usize,
    /// The maximum bytes of keys and values in flight at a primary.
    pub window_bytes: usize,
    /// The maximum number of writes in one `forward`.
    pub batch: usize,
    /// The bytes of keys and values at which a `forward` is full.
    pub batch_bytes: usize,
    /// Size at which a chunk is full.
    pub chunk_bytes: u64,
    /// The maximum number of queued client requests; further requests are refused.
    pub held: usize,
    /// The maximum number of writers that a primary remembers.
    pub writers: usize,
    /// The longest time that a client request waits.
    pub hold_ms: u64,
    /// An in-sync copy that doesn't respond for this long is dropped (crates/data-node/PROTOCOL.md, "The in-sync set").
    pub silence_ms: u64,
    /// The same for a copy without which the shard would take no writes, while its node responds. Dropping it would save no write.
    pub needed_silence_ms: u64,
    /// A required copy that responds, but does not become equal to the primary within this time, is dropped.
    pub settle_ms: u64,
    /// The delay before a retry.
    pub retry_ms: u64,
    /// The interval at which the primary polls a copy that is being filled.
    pub poll_ms: u64,
    /// The interval at which a report is repeated while it applies.
    pub repeat_ms: u64,
}

impl Default for Limits {
    fn default() -> Self {
        Self {
            window: 256,
            window_bytes: 4 << 20,
            batch: 128,
            batch_bytes: 1 << 20,
            chunk_bytes: 1 << 20,
            held: 1_024,
            writers: super::writers::MAX_WRITERS,
            hold_ms: 10_000,
            silence_ms: 1_000,
            needed_silence_ms: 10_000,
            settle_ms: 10_000,
            retry_ms: 100,
            poll_ms: 500,
            repeat_ms: 1_000,
        }
    }
}
