//! Schedules the background decisions, and holds their operations until the rounds have proposed them.

use std::collections::VecDeque;
use std::pin::Pin;
use std::time::Duration;

use ruvector_cluster_protocol::ids::Revision;
use tokio::task::JoinError;
use tokio::time::Instant;

use crate::engine::coordinator::batches::drop_stale_changes;
use crate::engine::coordinator::decide::Decision;
use crate::engine::load::LoadWatch;
use crate::engine::metadata::{Metadata, Op};

/// The interval of background decisions when nothing changes.
pub(super) const BACKGROUND_EVERY: Duration = Duration::from_secs(1);

/// The minimum interval of background decisions after a change. They also take at most about a tenth of the time, unless
/// collections are being created.
pub(super) const BACKGROUND_AFTER: Duration = Duration::from_millis(50);

/// A future for a background decision and its computation time.
type Deciding = Pin<Box<dyn Future<Output = Result<(Decision, Duration), JoinError>> + Send>>;

/// A background decision in progress.
pub(super) struct Planning {
    pub(super) began: Instant,
    pub(super) base: Revision,
    pub(super) decision: Deciding,
}

/// The updates that a background decision makes to the leader view.
pub(super) struct ViewUpdate {
    pub(super) balancing: Option<bool>,
    pub(super) load_watch: Option<LoadWatch>,
}

/// The schedule and pending operations of background decisions.
pub(super) struct Background {
    pub(super) planning: Option<Planning>,
    /// Operations that were decided at revision `base` and are not proposed yet.
    pub(super) waiting: VecDeque<Op>,
    base: Revision,
    /// The revision of the last snapshot.
    pub(super) snapshot_revision: Revision,
    /// Whether anything changed since that snapshot.
    pub(super) is_dirty: bool,
    /// Whether a collection was created since that snapshot. A client waits for its first assignment.
    has_new_collection: bool,
    /// When the last decision began.
    began: Instant,
    /// The earliest time of the next snapshot after a change.
    not_before: Instant,
    /// The time of the next snapshot if nothing changes.
    by: Instant,
    /// How long the last decision took.
    took: Duration,
}

impl Background {
    pub(super) fn new(now: Instant) -> Self {
        Self {
            planning: None,
            waiting: VecDeque::new(),
            base: Revision(0),
            snapshot_revision: Revision(0),
            is_dirty: true,
            has_new_collection: false,
            began: now,
            not_before: now,
            by: now,
            took: Duration::ZERO,
        }
    }

    /// Notes what has changed since the last snapshot.
    pub(super) fn observe(&mut self, metadata: &Metadata) {
        self.is_dirty |= metadata.decisive_revision() > self.snapshot_revision;
        self.has_new_collection =
            metadata.named_collections().any(|row| row.created > self.snapshot_revision);
    }

    /// Returns when the next snapshot is due, or `None` while a decision is in progress or has pending operations.
    pub(super) fn due(&self) -> Option<Instant> {
        let is_idle = self.planning.is_none() && self.waiting.is_empty();
        let usual = if self.is_dirty { self.not_before } else { self.by };
        is_idle.then_some(if self.has_new_collection {
            usual.min(self.began + BACKGROUND_AFTER)
        } else {
            usual
        })
    }

    /// Waits for the decision in progress, or forever if there is none. Cancel safe.
    pub(super) async fn decided(&mut self) -> ViewUpdate {
        let Some(planning) = &mut self.planning else { return std::future::pending().await };
        let decided = planning.decision.as_mut().await;
        let (began, base) = (planning.began, planning.base);
        self.planning = None;
        match decided {
            Ok((decision, took)) => {
                // The faster of the last two counts, or one stall of the thread would delay planning by ten times its length.
                let pause = took.min(std::mem::replace(&mut self.took, took)) * 10;
                self.began = began;
                self.not_before = began + BACKGROUND_AFTER.max(pause);
                self.by = began + BACKGROUND_EVERY.max(pause);
                (self.base, self.waiting) = (base, decision.ops.into());
                ViewUpdate { balancing: decision.balancing, load_watch: decision.load_watch }
            }
            Err(error) => match error.try_into_panic() {
                Ok(panic) => std::panic::resume_unwind(panic),
                // The runtime is shutting down.
                Err(_) => std::future::pending().await,
            },
        }
    }

    /// Returns the next pending operation, with its stale changes removed.
    pub(super) fn next(&mut self, metadata: &Metadata) -> Option<Op> {
        while let Some(op) = self.waiting.pop_front() {
            if let Some(op) = drop_stale_changes(op, self.base, metadata) {
                return Some(op);
            }
        }
        None
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::engine::coordinator::tests::world::World;

    /// A slow proposal that overlaps a plan must not count as planning time, which delays the next plan tenfold.
    #[tokio::test]
    async fn next_plan_is_delayed_only_by_planning_time() {
        let began = Instant::now().checked_sub(Duration::from_secs(8)).unwrap();
        let mut background = Background { took: Duration::from_secs(8), ..Background::new(began) };
        let decided = Ok((Decision::default(), Duration::from_millis(20)));
        let decision = Box::pin(std::future::ready(decided));
        background.planning = Some(Planning { began, base: Revision(0), decision });
        background.decided().await;
        assert_eq!(background.due(), Some(began + Duration::from_millis(200)));
    }

    #[tokio::test]
    async fn only_consecutive_slow_decisions_delay_the_next_one() {
        let began = Instant::now();
        let mut background = Background::new(began);
        for (took_ms, pause_ms) in
            [(1, 50), (400, 50), (1, 50), (400, 50), (300, 3_000), (400, 3_000), (1, 50)]
        {
            let decided = Ok((Decision::default(), Duration::from_millis(took_ms)));
            let decision = Box::pin(std::future::ready(decided));
            background.planning = Some(Planning { began, base: Revision(0), decision });
            background.decided().await;
            assert_eq!(background.due(), Some(began + Duration::from_millis(pause_ms)), "{took_ms}");
        }
    }

    #[tokio::test]
    async fn new_collection_does_not_wait_for_the_pause_after_a_slow_decision() {
        let mut world = World::founded(1, 1);
        world.join_capable("d1");
        let (began, took) = (Instant::now(), Duration::from_millis(300));
        let mut background =
            Background { took, snapshot_revision: world.revision(), ..Background::new(began) };
        let decision = Box::pin(std::future::ready(Ok((Decision::default(), took))));
        background.planning = Some(Planning { began, base: world.revision(), decision });
        background.decided().await;
        world.create("docs", 1, 1);
        background.observe(&world.metadata);
        assert_eq!(background.due(), Some(began + BACKGROUND_AFTER));
        background.snapshot_revision = world.revision();
        world.join_capable("d2");
        background.observe(&world.metadata);
        assert_eq!(background.due(), Some(began + took * 10));
    }
}
