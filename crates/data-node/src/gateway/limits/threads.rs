//! Provides the thread pools for clients' reads and searches.
//!
//! Searches are CPU-bound. So they take turns on the cores (module `turns`), and their threads have a lower
//! priority than everything else on the machine. The operating system therefore prefers heartbeats,
//! replication and health checks to searches. Reads are short and have their own pool, so that they neither
//! wait for searches nor delay replication.

use std::future::{Future, poll_fn};
use std::io;
use std::pin::pin;
use std::sync::Arc;

use tokio::runtime::{Builder, Handle, Runtime};

use super::Tenant;
use super::turns::{Scheduler, Search, Turn};

/// Read threads per core. Some of them wait for the disk.
const READS_PER_CORE: usize = 4;
/// How many long searches can pause on all cores at once. Each needs a spare thread per core.
const PAUSED_SEARCHES: usize = 18;
/// Threads for the searches that run beyond one per core: at most half as many again, or this many.
const EXTRA_SEARCHES: usize = 4;
/// The nice increment of search threads. Under contention, a search gets a third of another thread's CPU time.
pub const SEARCH_NICENESS: i32 = 5;

/// A runtime with a bounded number of blocking threads.
struct Pool(Option<Runtime>);

impl Pool {
    fn start(name: &str, threads: usize, prepare: fn()) -> io::Result<Self> {
        let mut builder = Builder::new_multi_thread();
        builder.worker_threads(1).max_blocking_threads(threads).thread_name(name);
        Ok(Self(Some(builder.on_thread_start(prepare).enable_all().build()?)))
    }

    /// Polls `work` on the caller's runtime, but runs its blocking calls on the pool's threads.
    async fn run<T>(&self, work: impl Future<Output = T>) -> T {
        within(self.0.as_ref().map(Runtime::handle), work).await
    }
}

impl Drop for Pool {
    fn drop(&mut self) {
        // Dropping a runtime waits for its threads, which is not allowed on a thread of another runtime.
        if let Some(runtime) = self.0.take() {
            runtime.shutdown_background();
        }
    }
}

async fn within<T>(pool: Option<&Handle>, work: impl Future<Output = T>) -> T {
    let mut work = pin!(work);
    poll_fn(|context| {
        let _inside = pool.map(Handle::enter);
        work.as_mut().poll(context)
    })
    .await
}

/// A node's thread pools.
pub(crate) struct StoreThreads {
    searching: Pool,
    scheduler: Arc<Scheduler>,
    reading: Pool,
}

impl StoreThreads {
    /// Starts the pools for a machine with `cores` cores.
    ///
    /// # Errors
    /// If the system can't start the threads.
    pub(crate) fn start(cores: usize) -> io::Result<Self> {
        Ok(Self {
            searching: Pool::start(
                "searches",
                cores * (2 + PAUSED_SEARCHES) + EXTRA_SEARCHES,
                lower_priority,
            )?,
            scheduler: Scheduler::new(cores, cores * PAUSED_SEARCHES),
            reading: Pool::start("reads", cores * READS_PER_CORE, || {})?,
        })
    }

    /// Starts a search of any number of shards.
    pub(crate) fn search(&self, tenant: Tenant) -> SearchThreads<'_> {
        SearchThreads { pool: &self.searching, search: Search::new(self.scheduler.clone(), tenant) }
    }

    /// Runs a read.
    pub(crate) async fn read<T>(&self, read: impl Future<Output = T>) -> T {
        self.reading.run(read).await
    }
}

/// One search's access to the threads. Dropping it cancels the jobs that still run. The futures of their
/// results borrow it, so the incomplete result of a cancelled job is never used.
pub(crate) struct SearchThreads<'a> {
    pool: &'a Pool,
    search: Arc<Search>,
}

impl SearchThreads<'_> {
    /// Runs the search of one shard once it has a core. `job` passes the turn on to its blocking call.
    pub(crate) async fn run<T, F>(&self, job: impl FnOnce(Turn) -> F) -> Option<T>
    where
        F: Future<Output = Option<T>>,
    {
        let turn = self.search.turn().await?;
        self.pool.run(job(turn)).await
    }
}

impl Drop for SearchThreads<'_> {
    fn drop(&mut self) {
        self.search.cancel();
    }
}

/// Lowers the priority of this thread. Only on Linux, since elsewhere the priority is the whole process's.
fn lower_priority() {
    #[cfg(target_os = "linux")]
    if let Err(error) = rustix::process::nice(SEARCH_NICENESS) {
        tracing::debug!(%error, "cannot lower the priority of the search threads");
    }
}
