//! Runs openraft on tokio in a way that a simulation can control. Randomness is seeded, blocking work runs inline, and all tasks
//! of a node can be aborted or paused together.
//!
//! Each control node has a task-local [`Scope`], which holds its clock and its random number generator. The node's tasks
//! draw random numbers from the scope. The scope also tracks every task that they spawn. A spawned task inherits the scope,
//! and openraft spawns tasks only from its own tasks. So the node needs to enter the scope only once, when it starts.
//!
//! Caveat: some code runs outside any scope, such as a request handler that awaits a call into openraft. In such code, randomness
//! and time come from the system, and spawned tasks belong to no node. That is harmless: openraft draws no random numbers there,
//! and compares the time only with deadlines that the same call has set.

pub(crate) mod clock;

use std::future::Future;
use std::future::poll_fn;
use std::pin::{Pin, pin};
use std::sync::{Arc, Mutex, PoisonError};
use std::task::{Context, Poll, Waker};
use std::time::Duration;

use futures::FutureExt;
use futures::future::BoxFuture;
use openraft::{AsyncRuntime, TokioRuntime};
use rand::rngs::StdRng;
use rand::{Rng, SeedableRng};
use tokio::runtime::{Handle, RuntimeFlavor};
use tokio::task::{AbortHandle, JoinHandle};

use clock::{Clock, RaftInstant};

tokio::task_local! {
    static SCOPE: Arc<Scope>;
    /// Set while a scope's code runs in a task that the scope didn't spawn.
    static IN_CALLERS_TASK: ();
}

/// The clock, the RNG and the abort handles of one node's tasks.
#[derive(Debug)]
pub(crate) struct Scope {
    /// Whether the node is simulated, possibly with a whole cluster in one process. The RNG is then seeded, and no work leaves
    /// the thread.
    simulated: bool,
    pub(crate) clock: Clock,
    inner: Mutex<Inner>,
}

#[derive(Debug)]
struct Inner {
    rng: StdRng,
    tasks: Vec<AbortHandle>,
    /// Finished tasks are swept when `tasks` reaches this length. It is then set to twice the remainder, which amortizes
    /// sweeping.
    sweep_at: usize,
    ended: bool,
    paused: bool,
    /// The wakers of tasks that were polled while the scope was paused.
    held: Vec<Waker>,
}

impl Scope {
    /// Creates a scope whose RNG is seeded with `seed`, or else from the system.
    #[must_use]
    pub(crate) fn new(seed: Option<u64>) -> Arc<Self> {
        let rng = match seed {
            Some(seed) => StdRng::seed_from_u64(seed),
            None => rand::make_rng(),
        };
        let inner =
            Inner { rng, tasks: Vec::new(), sweep_at: 64, ended: false, paused: false, held: Vec::new() };
        Arc::new(Self { simulated: seed.is_some(), clock: Clock::new(), inner: Mutex::new(inner) })
    }

    /// Runs `future` in this scope.
    pub(crate) fn enter<F: Future>(self: &Arc<Self>, future: F) -> impl Future<Output = F::Output> + use<F> {
        IN_CALLERS_TASK.scope((), SCOPE.scope(self.clone(), future))
    }

    /// Spawns `future` in this scope. After [`Scope::end`] it is aborted before its first poll.
    pub(crate) fn spawn<F>(self: &Arc<Self>, future: F) -> JoinHandle<F::Output>
    where
        F: Future + Send + 'static,
        F::Output: Send + 'static,
    {
        let handle = if self.simulated {
            tokio::spawn(SCOPE.scope(self.clone(), self.clone().while_running(future)))
        } else {
            tokio::spawn(SCOPE.scope(self.clone(), future))
        };
        self.keep(handle.abort_handle());
        handle
    }

    /// Polls `future` only while the scope is not paused.
    async fn while_running<F: Future>(self: Arc<Self>, future: F) -> F::Output {
        let mut future = pin!(future);
        poll_fn(|context| {
            if self.holds(context.waker()) {
                return Poll::Pending;
            }
            future.as_mut().poll(context)
        })
        .await
    }

    fn holds(&self, waker: &Waker) -> bool {
        let mut inner = self.inner.lock().unwrap_or_else(PoisonError::into_inner);
        if inner.paused {
            inner.held.push(waker.clone());
        }
        inner.paused
    }

    /// Pauses all tasks in the scope, like SIGSTOP, or resumes them. Works only in simulated scopes.
    pub(crate) fn set_paused(&self, paused: bool) {
        let held = {
            let mut inner = self.inner.lock().unwrap_or_else(PoisonError::into_inner);
            inner.paused = paused;
            if paused { Vec::new() } else { std::mem::take(&mut inner.held) }
        };
        held.into_iter().for_each(Waker::wake);
    }

    /// Aborts all tasks in the scope at their next await, which simulates a crash of the process.
    pub(crate) fn end(&self) {
        let mut inner = self.inner.lock().unwrap_or_else(PoisonError::into_inner);
        inner.ended = true;
        for task in inner.tasks.drain(..) {
            task.abort();
        }
    }

    /// Returns the next number from the scope's RNG.
    #[must_use]
    pub(crate) fn next_random(&self) -> u64 {
        self.inner.lock().unwrap_or_else(PoisonError::into_inner).rng.next_u64()
    }

    fn keep(&self, task: AbortHandle) {
        let mut inner = self.inner.lock().unwrap_or_else(PoisonError::into_inner);
        if inner.ended {
            task.abort();
            return;
        }
        if inner.tasks.len() >= inner.sweep_at {
            inner.tasks.retain(|task| !task.is_finished());
            inner.sweep_at = (inner.tasks.len() * 2).max(64);
        }
        inner.tasks.push(task);
    }
}

type Sleep = BoxFuture<'static, ()>;

/// Runs a future until a sleep ends. Unlike tokio's timeout, it also takes a sleep on the node's clock.
pub(crate) struct Timeout<F> {
    future: Pin<Box<F>>,
    sleep: Sleep,
}

#[derive(Debug, thiserror::Error)]
#[error("timed out")]
pub(crate) struct TimedOut;

impl<F: Future> Future for Timeout<F> {
    type Output = Result<F::Output, TimedOut>;

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Self::Output> {
        match self.future.poll_unpin(context) {
            Poll::Ready(output) => Poll::Ready(Ok(output)),
            Poll::Pending => self.sleep.poll_unpin(context).map(|()| Err(TimedOut)),
        }
    }
}

/// Adapts tokio to openraft's runtime trait.
#[derive(Debug)]
pub(crate) struct Runtime {
    tokio: TokioRuntime,
}

impl AsyncRuntime for Runtime {
    type JoinError = <TokioRuntime as AsyncRuntime>::JoinError;
    type JoinHandle<T: Send + 'static> = JoinHandle<T>;
    type Sleep = Sleep;
    type Instant = RaftInstant;
    type TimeoutError = TimedOut;
    type Timeout<R, T: Future<Output = R> + Send> = Timeout<T>;
    type ThreadLocalRng = StdRng;
    type Mpsc = <TokioRuntime as AsyncRuntime>::Mpsc;
    type Watch = <TokioRuntime as AsyncRuntime>::Watch;
    type Oneshot = <TokioRuntime as AsyncRuntime>::Oneshot;
    type Mutex<T: Send + 'static> = <TokioRuntime as AsyncRuntime>::Mutex<T>;

    fn spawn<T>(future: T) -> Self::JoinHandle<T::Output>
    where
        T: Future + Send + 'static,
        T::Output: Send + 'static,
    {
        match SCOPE.try_with(Arc::clone) {
            Ok(scope) => scope.spawn(future),
            Err(_) => tokio::spawn(future),
        }
    }

    fn sleep(duration: Duration) -> Self::Sleep {
        tokio::time::sleep(duration).boxed()
    }

    fn sleep_until(deadline: Self::Instant) -> Self::Sleep {
        clock::sleep_until(deadline).boxed()
    }

    fn timeout<R, F: Future<Output = R> + Send>(duration: Duration, future: F) -> Self::Timeout<R, F> {
        Timeout { future: Box::pin(future), sleep: Self::sleep(duration) }
    }

    fn timeout_at<R, F: Future<Output = R> + Send>(
        deadline: Self::Instant,
        future: F,
    ) -> Self::Timeout<R, F> {
        Timeout { future: Box::pin(future), sleep: Self::sleep_until(deadline) }
    }

    fn is_panic(join_error: &Self::JoinError) -> bool {
        TokioRuntime::is_panic(join_error)
    }

    fn thread_rng() -> Self::ThreadLocalRng {
        match SCOPE.try_with(|scope| scope.next_random()) {
            Ok(seed) => StdRng::seed_from_u64(seed),
            Err(_) => rand::make_rng(),
        }
    }

    fn new(threads: usize) -> Self {
        Self { tokio: TokioRuntime::new(threads) }
    }

    fn block_on<F, T>(&mut self, future: F) -> T
    where
        F: Future<Output = T>,
    {
        self.tokio.block_on(future)
    }

    fn spawn_blocking<F, T>(f: F) -> impl Future<Output = Result<T, std::io::Error>> + Send
    where
        F: FnOnce() -> T + Send + 'static,
        T: Send + 'static,
    {
        blocking(f)
    }
}

/// Runs blocking work on the blocking pool, or inline in a simulation.
///
/// # Errors
/// If `f` panics.
pub fn blocking<F, T>(f: F) -> impl Future<Output = Result<T, std::io::Error>> + Send
where
    F: FnOnce() -> T + Send + 'static,
    T: Send + 'static,
{
    let here = SCOPE.try_with(|scope| scope.simulated).unwrap_or(false);
    async move {
        if here {
            return Ok(f());
        }
        tokio::task::spawn_blocking(f).await.map_err(std::io::Error::other)
    }
}

/// Runs long CPU-bound work on the calling thread, while the runtime's other tasks continue on another thread.
///
/// A second worker thread is not enough. It may be asleep, and then no thread polls tokio's timers and sockets. On a
/// single-threaded runtime, as in the simulation, the other tasks wait.
pub(crate) fn block_in_place<T>(work: impl FnOnce() -> T) -> T {
    // A starting node replays its log in the caller's task. That task may be in a `LocalSet`, where tokio's function panics.
    let is_starting = IN_CALLERS_TASK.try_with(|()| ()).is_ok();
    match Handle::current().runtime_flavor() {
        RuntimeFlavor::MultiThread if !is_starting => tokio::task::block_in_place(work),
        _ => work(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn seed_determines_randomness_in_spawned_tasks() {
        let next_random = |seed| async move {
            let scope = Scope::new(Some(seed));
            let inside = scope
                .spawn(async { Runtime::spawn(async { Runtime::thread_rng().next_u64() }).await.unwrap() });
            inside.await.unwrap()
        };
        assert_eq!(next_random(7).await, next_random(7).await);
        assert_ne!(next_random(7).await, next_random(8).await);
    }

    #[tokio::test(start_paused = true)]
    async fn paused_scope_runs_nothing_until_resumed() {
        let scope = Scope::new(Some(1));
        let ticks = Arc::new(Mutex::new(0));
        let counting = ticks.clone();
        scope.spawn(async move {
            loop {
                tokio::time::sleep(Duration::from_millis(10)).await;
                *counting.lock().unwrap() += 1;
            }
        });
        let now = || *ticks.lock().unwrap();
        tokio::time::sleep(Duration::from_millis(35)).await;
        assert_eq!(now(), 3);
        scope.set_paused(true);
        tokio::time::sleep(Duration::from_millis(100)).await;
        assert_eq!(now(), 3);
        scope.set_paused(false);
        tokio::time::sleep(Duration::from_millis(15)).await;
        assert_eq!(now(), 5, "the overdue tick runs immediately, and the next one on schedule");
    }

    #[tokio::test]
    async fn simulated_scope_runs_blocking_work_inline() {
        let own = std::thread::current().id();
        let on = |seed| async move {
            let task = Scope::new(seed).spawn(async { blocking(|| std::thread::current().id()).await });
            task.await.unwrap().unwrap()
        };
        assert_eq!(on(Some(1)).await, own);
        assert_ne!(on(None).await, own);
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn starting_node_can_block_in_a_local_set() {
        let starting = Scope::new(None).enter(async { block_in_place(|| 7) });
        assert_eq!(tokio::task::LocalSet::new().run_until(starting).await, 7);
    }

    #[tokio::test]
    async fn ending_scope_aborts_tasks_spawned_by_openraft() {
        let scope = Scope::new(Some(1));
        let (held, dropped) = tokio::sync::oneshot::channel::<()>();
        let outer = scope.spawn(async move {
            let inner = Runtime::spawn(async move {
                std::future::pending::<()>().await;
                drop(held);
            });
            inner.await
        });
        tokio::task::yield_now().await;
        scope.end();
        dropped.await.unwrap_err();
        assert!(outer.await.unwrap_err().is_cancelled());
        let late = scope.spawn(std::future::pending::<()>());
        assert!(late.await.unwrap_err().is_cancelled());
    }
}
