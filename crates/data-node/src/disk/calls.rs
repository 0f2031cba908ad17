//! Tracks the calls that are running on a volume.
//!
//! A call reads no clock. Instead, a watcher adds the time between its own ticks to each call that it sees twice. So a call
//! costs only a short lock, and the watcher can leave out the time in which the whole process was paused.

use std::path::Path;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

/// A healthy disk moves at least this many bytes in a millisecond: 10 MB/s. A large call is not slow until that time has passed.
const MIN_BYTES_PER_MS: u64 = 10_000;
const POLL: Duration = Duration::from_millis(2);

/// What a call does.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum CallKind {
    /// Reads a file.
    Read,
    /// Writes a file, or changes its size.
    Write,
    /// Syncs a file or a directory.
    Sync,
    /// Opens a file, lists a directory, or reads metadata.
    Lookup,
    /// Adds or changes a name.
    Change,
    /// Removes a file or a directory. That takes time in proportion to a size that is unknown here, so it never counts as slow.
    Remove,
}

/// The call that has waited longest.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Wait {
    /// Excludes the time that the call's size explains.
    pub(crate) ms: u64,
    /// Such as `a sync of /data/shards/000001/journal`.
    pub(crate) call: String,
}

struct Call {
    id: u64,
    kind: CallKind,
    path: Arc<Path>,
    allowed_ms: u64,
    /// `None` until the watcher has seen the call.
    waited_ms: Option<u64>,
}

#[derive(Default)]
struct State {
    next_id: u64,
    running: Vec<Call>,
    /// The size of all reads and writes that have begun.
    bytes_processed: u64,
    /// Whether [`Calls::wait_for`] has ever found a call to wait for.
    #[cfg_attr(not(test), allow(dead_code, reason = "only tests read it"))]
    has_waited: bool,
}

#[derive(Default)]
pub(super) struct Calls(Mutex<State>);

/// Removes a call when it ends, even by a panic.
struct Running<'a>(&'a Calls, u64);

impl Drop for Running<'_> {
    fn drop(&mut self) {
        self.0.lock().running.retain(|call| call.id != self.1);
    }
}

impl Calls {
    fn lock(&self) -> MutexGuard<'_, State> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Runs a call that moves `bytes`.
    pub(super) fn track<T>(
        &self,
        kind: CallKind,
        path: &Arc<Path>,
        bytes: u64,
        run: impl FnOnce() -> T,
    ) -> T {
        let mut state = self.lock();
        let (id, allowed_ms) = (state.next_id, bytes / MIN_BYTES_PER_MS);
        state.next_id += 1;
        if matches!(kind, CallKind::Read | CallKind::Write) {
            state.bytes_processed = state.bytes_processed.saturating_add(bytes);
        }
        state.running.push(Call { id, kind, path: path.clone(), allowed_ms, waited_ms: None });
        drop(state);
        let _running = Running(self, id);
        run()
    }

    pub(super) fn bytes_processed(&self) -> u64 {
        self.lock().bytes_processed
    }

    /// Adds `elapsed_ms` to the calls that were already running at the previous call. Returns the slowest.
    pub(super) fn advance(&self, elapsed_ms: u64) -> Option<Wait> {
        let mut state = self.lock();
        for call in &mut state.running {
            call.waited_ms = Some(call.waited_ms.map_or(0, |ms| ms + elapsed_ms));
        }
        let overdue_ms = |call: &Call| call.waited_ms.unwrap_or(0).saturating_sub(call.allowed_ms);
        let counted = state.running.iter().filter(|call| call.kind != CallKind::Remove);
        let slowest = counted.max_by_key(|call| overdue_ms(call)).filter(|call| overdue_ms(call) > 0)?;
        let what = match slowest.kind {
            CallKind::Read => "a read",
            CallKind::Write => "a write",
            CallKind::Sync => "a sync",
            CallKind::Lookup => "a lookup",
            CallKind::Change | CallKind::Remove => "a change",
        };
        Some(Wait { ms: overdue_ms(slowest), call: format!("{what} of {}", slowest.path.display()) })
    }

    /// Waits for the calls that now run below `dir`, however long they take.
    pub(super) fn wait_for(&self, dir: &Path) {
        let first_later = self.lock().next_id;
        while self.lock().running.iter().any(|call| call.id < first_later && call.path.starts_with(dir)) {
            self.lock().has_waited = true;
            std::thread::sleep(POLL);
        }
    }

    #[cfg(test)]
    pub(super) fn has_waited(&self) -> bool {
        self.lock().has_waited
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn wait_excludes_what_the_size_explains() {
        let (calls, path) = (Calls::default(), Arc::from(Path::new("/d/journal")));
        let waits = |kind, bytes| {
            calls.track(kind, &path, bytes, || {
                [9_000, 1_000, 3_000].map(|ms| calls.advance(ms).map(|wait| wait.ms))
            })
        };
        assert_eq!(waits(CallKind::Sync, 0), [None, Some(1_000), Some(4_000)]);
        assert_eq!(waits(CallKind::Sync, 30_000_000), [None, None, Some(1_000)]);
        assert_eq!(waits(CallKind::Remove, 0), [None; 3]);
        assert_eq!(calls.advance(1_000), None);
    }
}
