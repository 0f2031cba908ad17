//! Holds what the indexes of one collection share on a node, which limits the harm that they can do to other collections.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Weak};

use parking_lot::Mutex;
use serde_json::value::RawValue;
use tokio::sync::Semaphore;

use super::host::MAX_OPENS;
use crate::program::Link;

pub(crate) struct Collection {
    /// Null for `default`.
    pub(crate) config: Box<RawValue>,
    /// Fewer than the node's, so that a config on which `open` hangs doesn't keep the other collections closed.
    pub(super) opens: Semaphore,
    pub(super) crashes: Mutex<Crashes>,
    is_dropped: AtomicBool,
    is_partitioned: AtomicBool,
}

/// The consecutive crashes while an empty index was opened. Such indexes differ in nothing, so they share one backoff.
#[derive(Default)]
pub(super) struct Crashes {
    pub(super) count: u32,
    /// The run that crashed last. It counts once, however many indexes it was opening.
    pub(super) run: Weak<Link>,
    pub(super) retry_at_ms: u64,
    pub(super) why: String,
}

impl Collection {
    pub(crate) fn new(config: Box<RawValue>) -> Arc<Self> {
        let (crashes, is_dropped, is_partitioned) = Default::default();
        let opens = Semaphore::new(MAX_OPENS as usize * 3 / 4);
        Arc::new(Self { config, opens, crashes, is_dropped, is_partitioned })
    }

    pub(crate) fn set_partitioned(&self) {
        self.is_partitioned.store(true, Ordering::SeqCst);
    }

    pub(super) fn is_partitioned(&self) -> bool {
        self.is_partitioned.load(Ordering::SeqCst)
    }

    pub(crate) fn set_dropped(&self, is_dropped: bool) {
        self.is_dropped.store(is_dropped, Ordering::SeqCst);
    }

    /// The indexes of a dropped collection are not opened, and nothing waits for them.
    pub(super) fn is_dropped(&self) -> bool {
        self.is_dropped.load(Ordering::SeqCst)
    }
}
