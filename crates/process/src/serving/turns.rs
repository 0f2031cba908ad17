//! Bounds the CPU time that one class of work can put ahead of any other task.
//!
//! A runtime polls its tasks in the order in which they became ready. So a heartbeat would wait for every ready request, however
//! many there are. Here, time is divided into *rounds*. A round ends when a marker task has passed through the runtime's queue.
//! Once a class has used its budget for the round, its tasks leave that queue, and wait here for a later round.
//!
//! While the runtime's queue is short, rounds end before the budget is used, so nothing waits and nothing is locked. Once
//! tasks wait or the class is full, it has more work than the node can do, so its rounds get a far smaller budget.
//!
//! Invariant: waiting tasks continue in the order of their arrival.
//!
//! Caveat: a poll can't be interrupted, so each thread may exceed the budget by one poll.

use std::collections::BTreeMap;
use std::num::NonZeroUsize;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicBool, AtomicU32, AtomicU64};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::task::{Context, Poll, Waker};

use tokio::runtime::Handle;
use tokio::time::Instant;

/// The budget of a round, for each core. A heartbeat passes through the queue about four times, and the leader counts as late
/// after 150 ms. A thousand ordinary requests fit.
const BUDGET_PER_CORE_US: u64 = 20_000;
/// The budget of a short round is divided by this. A failover takes dozens of passes through the queues of three nodes. Short rounds
/// cost up to a tenth of the throughput, so they are not the rule.
const SHORT_DIVISOR: u64 = 20;
/// How many rounds are short after the class was full. That is about a second of a flood.
const SHORT_ROUNDS: u32 = 1_000;
/// How many tasks a round wakes at least. The number doubles while rounds leave most of their budget unused.
const MIN_WOKEN: usize = 64;
/// A round ends after this many yields, even if other work keeps the global queue filled. Each lets about 60 tasks pass.
const MAX_YIELDS: usize = 64;

/// Shared by all queues, since a connection may take its position from one class to another.
static NEXT_POSITION: AtomicU64 = AtomicU64::new(0);

/// The CPU time of one class.
#[derive(Debug)]
pub(super) struct Turns {
    budget_us: u64,
    used_us: AtomicU64,
    /// Whether `Queue::waiting` has entries, for reading without the lock.
    has_waiters: AtomicBool,
    /// How many more rounds are short, even if nobody waits.
    short_rounds: AtomicU32,
    queue: Mutex<Queue>,
}

#[derive(Debug, Default)]
struct Queue {
    waiting: BTreeMap<u64, Waker>,
    has_marker: bool,
}

/// A task's position in the queue. A task that is woken after the budget is used returns to the same position.
#[derive(Debug, Default)]
pub(super) struct Position(Option<u64>);

impl Turns {
    pub(super) fn new() -> Arc<Self> {
        let cores = std::thread::available_parallelism().map_or(1, NonZeroUsize::get);
        Arc::new(Self {
            budget_us: BUDGET_PER_CORE_US * cores as u64,
            used_us: AtomicU64::new(0),
            has_waiters: AtomicBool::new(false),
            short_rounds: AtomicU32::new(0),
            queue: Mutex::default(),
        })
    }

    /// Makes the next rounds short. Call it when the class is full.
    pub(super) fn shorten(&self) {
        self.short_rounds.store(SHORT_ROUNDS, Relaxed);
    }

    fn round_budget_us(&self) -> u64 {
        let is_short = self.has_waiters.load(Relaxed) || self.short_rounds.load(Relaxed) > 0;
        if is_short { self.budget_us / SHORT_DIVISOR } else { self.budget_us }
    }

    /// Returns `Ready` if the task may do one poll's work now.
    pub(super) fn poll_turn(self: &Arc<Self>, position: &mut Position, context: &Context<'_>) -> Poll<()> {
        let has_budget = || self.used_us.load(Relaxed) < self.round_budget_us();
        if position.0.is_none() && has_budget() && !self.has_waiters.load(Relaxed) {
            return Poll::Ready(());
        }
        let mut queue = self.queue();
        let is_next = match position.0 {
            Some(own) => !queue.waiting.contains_key(&own),
            None => queue.waiting.is_empty(),
        };
        if is_next && has_budget() {
            position.0 = None;
            return Poll::Ready(());
        }
        let own = *position.0.get_or_insert_with(|| NEXT_POSITION.fetch_add(1, Relaxed));
        queue.waiting.insert(own, context.waker().clone());
        self.has_waiters.store(true, Relaxed);
        self.start_marker(queue);
        Poll::Pending
    }

    /// Counts the time since `started` against the budget.
    pub(super) fn charge(self: &Arc<Self>, started: Instant) {
        let took_us = u64::try_from(started.elapsed().as_micros()).unwrap_or(self.budget_us);
        let before_us = self.used_us.fetch_add(took_us, Relaxed);
        // Starting early lets the round end before anybody has to wait.
        let early_us = self.round_budget_us() / 8;
        if before_us < early_us && before_us + took_us >= early_us {
            self.start_marker(self.queue());
        }
    }

    fn start_marker(self: &Arc<Self>, mut queue: MutexGuard<'_, Queue>) {
        let is_running = std::mem::replace(&mut queue.has_marker, true);
        drop(queue);
        if !is_running {
            tokio::spawn(self.clone().end_rounds());
        }
    }

    /// The marker task. It ends rounds until nobody waits.
    async fn end_rounds(self: Arc<Self>) {
        let mut count = MIN_WOKEN;
        loop {
            self.pass_through_runtime().await;
            let mut queue = self.queue();
            let used_us = self.used_us.swap(0, Relaxed);
            self.short_rounds.update(Relaxed, Relaxed, |rounds| rounds.saturating_sub(1));
            if queue.waiting.is_empty() {
                queue.has_marker = false;
                return;
            }
            count = if used_us < self.round_budget_us() / 2 { count.saturating_mul(2) } else { MIN_WOKEN };
            let woken: Vec<_> = std::iter::from_fn(|| queue.waiting.pop_first()).take(count).collect();
            self.has_waiters.store(!queue.waiting.is_empty(), Relaxed);
            drop(queue);
            woken.into_iter().for_each(|(_, waker)| waker.wake());
        }
    }

    /// Returns once the runtime has polled its other ready tasks, and its sockets.
    async fn pass_through_runtime(&self) {
        let runtime = Handle::current().metrics();
        for _ in 0..MAX_YIELDS {
            tokio::task::yield_now().await;
            // A yield passes only this thread's queue. Tasks that Raft's threads have woken wait in the global one, which a busy
            // thread seldom serves.
            if self.used_us.load(Relaxed) < self.round_budget_us() || runtime.global_queue_depth() == 0 {
                return;
            }
        }
    }

    fn queue(&self) -> MutexGuard<'_, Queue> {
        self.queue.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

#[cfg(test)]
mod tests {
    use std::future::poll_fn;
    use std::time::Duration;

    use tokio::task::JoinSet;

    use super::*;

    /// The numbers of the tasks that have run.
    type Done = Arc<Mutex<Vec<u32>>>;

    /// Spawns 200 tasks that each take a millisecond.
    fn spawn_backlog(budget_us: u64) -> (JoinSet<()>, Done) {
        let turns = Arc::new(Turns { budget_us, ..Arc::into_inner(Turns::new()).unwrap() });
        let done = Arc::new(Mutex::new(Vec::new()));
        let mut backlog = JoinSet::new();
        for n in 0..200 {
            let (turns, done) = (turns.clone(), done.clone());
            backlog.spawn(async move {
                let mut position = Position::default();
                poll_fn(|context| turns.poll_turn(&mut position, context)).await;
                let started = Instant::now();
                std::thread::sleep(Duration::from_millis(1));
                turns.charge(started);
                done.lock().unwrap().push(n);
            });
        }
        (backlog, done)
    }

    /// Spawns a task of another class, and returns how many of the backlog had run before it.
    async fn done_before_other_task(done: &Done) -> usize {
        let done = done.clone();
        tokio::spawn(async move { done.lock().unwrap().len() }).await.unwrap()
    }

    #[tokio::test]
    async fn rounds_are_short_for_a_while_after_the_class_was_full() {
        let turns = Turns::new();
        turns.shorten();
        for _ in 0..SHORT_ROUNDS {
            assert_eq!(turns.round_budget_us(), turns.budget_us / SHORT_DIVISOR);
            turns.clone().end_rounds().await;
        }
        assert_eq!(turns.round_budget_us(), turns.budget_us);
    }

    #[tokio::test]
    async fn rounds_are_short_while_tasks_wait() {
        let (_backlog, done) = spawn_backlog(20_000);
        let mut before = done_before_other_task(&done).await;
        while before < 100 {
            let after = done_before_other_task(&done).await;
            // The first round has the whole budget.
            assert!(before < 25 || after - before < 10, "{before} tasks had run, and then {after}");
            before = after;
        }
    }

    #[tokio::test]
    async fn other_task_overtakes_a_backlog_that_keeps_its_order() {
        let (backlog, done) = spawn_backlog(1_000);
        let ahead = done_before_other_task(&done).await;
        assert!(ahead < 10, "{ahead} tasks ran first");
        backlog.join_all().await;
        assert_eq!(*done.lock().unwrap(), Vec::from_iter(0..200));
    }
}
