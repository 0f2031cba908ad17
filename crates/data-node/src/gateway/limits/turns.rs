//! Shares the cores between searches, round robin.
//!
//! A search has one *job* for each of its shards on this node. A tenant's jobs wait for a core in the order of
//! arrival. Once the jobs of a search have run for [`SLICE`], its waiting jobs move to the back.
//! A job that alone runs for that long pauses in [`View::keep_searching`], and moves there too. So a short
//! search waits for about one slice of each long search of its tenant, however large that is.
//!
//! The cores are [`Permits`]. While one tenant has them all, another's job starts anyway, and the operating
//! system divides the time. So it doesn't wait for a scan that can't pause.
//!
//! Invariant: paused jobs precede the other jobs of their search. So a search has at most one started job
//! per core, apart from those that have called [`release_core`].
//!
//! Caveat: a paused job keeps its thread. If no spare thread is left, a job doesn't pause.

use std::cell::RefCell;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio::time::Instant;

use super::{Permit, Permits, Tenant};
use crate::store::View;

/// Most searches take less, so they run in the order of arrival, without a pause.
pub(super) const SLICE: Duration = Duration::from_millis(25);

thread_local! {
    /// The turn of the job that this thread runs.
    static TURN: RefCell<Option<Turn>> = const { RefCell::new(None) };
}

/// The cores of a node.
pub(super) struct Scheduler {
    cores: Permits,
    spare_threads: Arc<Semaphore>,
}

/// The state that the jobs of one search share.
pub(super) struct Search {
    scheduler: Arc<Scheduler>,
    tenant: Tenant,
    /// The time that its jobs have run since they last moved to the back.
    used: Mutex<Duration>,
    is_cancelled: AtomicBool,
}

/// A job's time on a core.
pub(crate) struct Turn {
    search: Arc<Search>,
    core: Option<Permit>,
    /// Replaces the core after [`release_core`].
    spare_thread: Option<OwnedSemaphorePermit>,
    began: Instant,
}

impl Scheduler {
    pub(super) fn new(cores: usize, spare_threads: usize) -> Arc<Self> {
        Arc::new(Self { cores: Permits::new(cores), spare_threads: Arc::new(Semaphore::new(spare_threads)) })
    }
}

impl Search {
    pub(super) fn new(scheduler: Arc<Scheduler>, tenant: Tenant) -> Arc<Self> {
        Arc::new(Self { scheduler, tenant, used: Mutex::default(), is_cancelled: AtomicBool::new(false) })
    }

    /// Waits for a core for one job.
    pub(super) async fn turn(self: &Arc<Self>) -> Option<Turn> {
        let core = self.scheduler.cores.acquire_tagged(self.tenant, self.tag()).await?;
        Some(Turn { search: self.clone(), core: Some(core), spare_thread: None, began: Instant::now() })
    }

    /// Distinguishes the jobs of this search from those of all others that exist.
    fn tag(&self) -> usize {
        std::ptr::from_ref(self).addr()
    }

    /// Asks the started jobs to stop. Their results must not be used afterwards.
    pub(super) fn cancel(&self) {
        self.is_cancelled.store(true, Ordering::Relaxed);
    }
}

impl Turn {
    /// Runs a job on this thread, which must be allowed to block.
    pub(crate) fn run<T>(self, job: impl FnOnce() -> T) -> T {
        /// Ends the turn, even if the job panics.
        struct End;
        impl Drop for End {
            fn drop(&mut self) {
                TURN.set(None);
            }
        }
        TURN.set(Some(self));
        let _end = End;
        job()
    }

    /// Blocks until the waiting searches have had their turns.
    fn pause(&mut self) {
        let Scheduler { cores, spare_threads } = &*self.search.scheduler;
        let Ok(_thread) = spare_threads.try_acquire() else { return };
        self.core = self.core.take().and_then(|core| cores.reacquire_blocking(core, self.search.tag()));
    }
}

impl Drop for Turn {
    fn drop(&mut self) {
        let mut used = lock(&self.search.used);
        *used += self.began.elapsed();
        if *used >= SLICE {
            *used = Duration::ZERO;
            self.search.scheduler.cores.move_to_back(self.search.tenant, self.search.tag());
        }
    }
}

impl<S> View<'_, S> {
    /// Returns false once the request has timed out or its client has disconnected. The search should then
    /// return `Ok` with any result, which is discarded. An error would count as a fault of the database.
    ///
    /// A long search should call this at least every few milliseconds, on the thread that it was called on.
    /// The call is cheap, but may block while other searches take their turns. So hold no lock across it.
    pub fn keep_searching(&self) -> bool {
        keep_searching()
    }
}

pub(super) fn keep_searching() -> bool {
    TURN.with_borrow_mut(|turn| {
        // A search that is called directly has no request, and no competitors.
        let Some(turn) = turn else { return true };
        if turn.spare_thread.is_none() && turn.began.elapsed() >= SLICE {
            turn.pause();
            turn.began = Instant::now();
        }
        !turn.search.is_cancelled.load(Ordering::Relaxed)
    })
}

/// Lets the search on this thread finish without a core, since it only waits for another process. Otherwise it would idle
/// through a slice in every round. Does nothing if no spare thread is left.
pub fn release_core() {
    TURN.with_borrow_mut(|turn| {
        if let Some(turn) = turn
            && turn.spare_thread.is_none()
            && let Ok(thread) = turn.search.scheduler.spare_threads.clone().try_acquire_owned()
        {
            turn.spare_thread = Some(thread);
            turn.core = None;
        }
    });
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}
