//! Runs the background thread of one index. It opens the index whenever the program has started, and then sends the backlog.

use std::sync::atomic::Ordering;
use std::thread::park_timeout;
use std::time::Duration;

use futures::executor::block_on;
use ruvector_cluster_data_node::replica::Key;

use super::opening::Attempts;
use super::suspects::{Harm, Suspects};
use super::{Index, POLL, directory};
use crate::now_ms;
use crate::protocol::MAX_BATCH_KEYS;

/// How often an idle thread checks its connection, and the keys that wait for a retry.
const IDLE_TICK: Duration = Duration::from_secs(1);
/// The initial pause after a failed `apply`. It doubles up to [`IDLE_TICK`].
const FIRST_PAUSE: Duration = Duration::from_millis(10);

impl Index {
    pub(super) fn work(&self) {
        let _claim = self.host.program.claim(&self.dir);
        let mut attempts = Attempts::default();
        while self.is_wanted() {
            if self.collection.is_dropped() || self.is_quarantined(&self.calls.lock().suspects) {
                park_timeout(IDLE_TICK);
                continue;
            }
            let wait = Duration::from_millis(attempts.retry_at_ms.saturating_sub(now_ms()));
            let Some(link) = self.host.program.link().ok().filter(|_| wait.is_zero()) else {
                park_timeout(if wait.is_zero() { IDLE_TICK } else { wait });
                continue;
            };
            if self.try_open(&link, &mut attempts) {
                self.keep_up();
                self.close();
            }
        }
        // While the program closed the index, it may have created the directory of a deleted copy again.
        if matches!(self.dir.with_extension("").try_exists(), Ok(false)) {
            directory::remove(&self.dir);
        }
    }

    pub(super) fn is_wanted(&self) -> bool {
        !self.is_closed.load(Ordering::SeqCst) && !self.host.program.is_stopping()
    }

    /// Whether the copy still has a row that crashes the program, and its retry is not due. The index then stays closed. It
    /// couldn't answer anyway, and each further row of that kind would cost the node's other indexes another crash.
    fn is_quarantined(&self, suspects: &Suspects) -> bool {
        let fault = suspects.describe_first(|key, suspect| {
            suspect.harm != Harm::Error
                && suspect.retry_at_ms > now_ms()
                && self.rows.position(key) == suspect.position
        });
        fault.map(|fault| self.backlog.lock().failure = Some(fault)).is_some()
    }

    /// Sends changes until the index has to be closed.
    fn keep_up(&self) {
        let mut pause = FIRST_PAUSE;
        while self.is_wanted() && self.backlog.lock().is_open() {
            // No query waits for the permit, and no other index for a query.
            let permit = block_on(self.host.batches.acquire());
            let Some(mut calls) = self.calls.try_lock() else {
                drop(permit);
                std::thread::sleep(POLL);
                continue;
            };
            if let Some(mut caller) = calls.caller(self).filter(|caller| caller.session.connection.is_late())
            {
                drop(permit);
                caller.finish_late();
                continue;
            }
            if self.is_quarantined(&calls.suspects) {
                return;
            }
            let Some(mut caller) =
                calls.caller(self).filter(|caller| caller.session.connection.check_idle().is_ok())
            else {
                return;
            };
            let due: Vec<Key> = caller.session.due_keys(now_ms()).take(MAX_BATCH_KEYS).cloned().collect();
            let mut due = due.into_iter();
            let sent = match due.len() {
                0 => caller.refresh(|| self.backlog.lock().pop()),
                _ => caller.refresh(|| due.next()),
            };
            drop((calls, permit));
            match sent {
                Ok(true) => pause = FIRST_PAUSE,
                Ok(false) => park_timeout(IDLE_TICK),
                Err(_) => {
                    park_timeout(pause);
                    pause = IDLE_TICK.min(2 * pause);
                }
            }
        }
    }

    fn close(&self) {
        let mut calls = self.calls.lock();
        let session = calls.session.take();
        let queue = self.backlog.lock().close(now_ms());
        drop((calls, queue));
        session.into_iter().for_each(|session| session.connection.close_or_fail());
    }
}
