//! The coordinator's loop on the leader. Each iteration (*round*) makes the urgent decisions, while a slow decision runs in the
//! background.
//!
//! The urgent decisions are failovers, migration steps, and declaring data nodes down or alive.
//!
//! A *background decision* scans the whole replicated state. It finds completed drains, finds copies that a node holds without an
//! assignment, and plans moves. It runs on another thread while the rounds continue. Its input is a clone of the state and of the
//! leader view, both taken under one lock, as they are for the urgent decisions.
//!
//! Each round proposes its urgent commands first, and then one command from the last background decision. So a failover waits for
//! at most one background proposal, and never for planning.
//!
//! Invariants:
//! - One background decision runs at a time. Its commands are proposed or dropped before the input of the next background
//!   decision is taken.
//! - A background decision never declares a node down or alive, since a heartbeat that arrives while the decision runs could make
//!   the declared status wrong.
//! - A background decision's command holds a batch of *changes*. A change can become stale, for example because another command
//!   modified the same shard after the decision's input was taken. The loop drops stale changes before it proposes the command
//!   ([`drop_stale_changes`]). A change that becomes stale after that check carries an old epoch, so the state machine rejects
//!   it.

use std::collections::VecDeque;
use std::future::Future;
use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;

use ruvector_cluster_protocol::ids::Revision;
use ruvector_cluster_raft::Leadership;
use tokio::task::JoinError;
use tokio::time::{Instant, sleep_until};
use tracing::{debug, info, warn};

use super::{Leading, Planner, Shared, aside};
use crate::coordinator::decide::{Decision, Scope, decide, drop_stale_changes};
use crate::leader_view::{LeaderView, Now};
use crate::load::LoadWatch;
use crate::metadata::{Answer, Change, Command, CoordinateStops, Envelope, Metadata, Outcome, Rejection};

/// The minimum interval between rounds.
const ROUND_EVERY: Duration = Duration::from_millis(10);

/// The cap on that interval when rounds are slow. It bounds the delay of urgent decisions.
const ROUND_AT_LEAST_EVERY: Duration = Duration::from_millis(100);

/// The interval of background decisions when nothing changes.
const BACKGROUND_EVERY: Duration = Duration::from_secs(1);

/// The minimum interval of background decisions after a change. They also take at most about a tenth of the time.
const BACKGROUND_AFTER: Duration = Duration::from_millis(50);

/// How often the leadership is confirmed while a reported node is not suspected yet. That node's heartbeat counts as late only once
/// a quorum has confirmed the leadership after the heartbeat was due.
const CONFIRM_REPORTED_MS: u64 = 50;

/// The actor that is recorded for the coordinator's proposals.
const ACTOR: &str = "coordinator";

pub(super) struct Driver {
    pub(super) shared: Arc<Shared>,
    pub(super) planner: Planner,
}

/// The input of a background decision.
struct Snapshot {
    metadata: Arc<Metadata>,
    leader_view: LeaderView,
    now: Now,
}

/// The result of a round's urgent decision.
struct Urgent {
    commands: Vec<Command>,
    /// The time until the next lease expires.
    next_expiry: Option<Duration>,
    /// The decisive revision that the round saw. A newer one triggers the next round.
    seen: Revision,
}

/// A future for a background decision and its computation time.
type Deciding = Pin<Box<dyn Future<Output = Result<(Decision, Duration), JoinError>> + Send>>;

/// A background decision in progress.
struct Planning {
    began: Instant,
    base: Revision,
    decision: Deciding,
}

/// The updates that a background decision makes to the leader view.
struct ViewUpdate {
    balancing: Option<bool>,
    load_watch: Option<LoadWatch>,
}

/// The schedule and pending commands of background decisions.
struct Background {
    planning: Option<Planning>,
    /// Commands that were decided at revision `base` and are not proposed yet.
    waiting: VecDeque<Command>,
    base: Revision,
    /// The revision of the last snapshot.
    snapshot_revision: Revision,
    /// Whether anything changed since that snapshot.
    is_dirty: bool,
    /// The earliest time of the next snapshot after a change.
    not_before: Instant,
    /// The time of the next snapshot if nothing changes.
    by: Instant,
    /// How long the last decision took.
    took: Duration,
}

impl Background {
    fn new(now: Instant) -> Self {
        Self {
            planning: None,
            waiting: VecDeque::new(),
            base: Revision(0),
            snapshot_revision: Revision(0),
            is_dirty: true,
            not_before: now,
            by: now,
            took: Duration::ZERO,
        }
    }

    /// Returns when the next snapshot is due, or `None` while a decision is in progress or has pending commands.
    fn due(&self) -> Option<Instant> {
        let is_idle = self.planning.is_none() && self.waiting.is_empty();
        is_idle.then_some(if self.is_dirty { self.not_before } else { self.by })
    }

    /// Waits for the decision in progress, or forever if there is none. Cancel safe.
    async fn decided(&mut self) -> ViewUpdate {
        let Some(planning) = &mut self.planning else { return std::future::pending().await };
        let decided = planning.decision.as_mut().await;
        let (began, base) = (planning.began, planning.base);
        self.planning = None;
        match decided {
            Ok((decision, took)) => {
                // The faster of the last two counts, or one stall of the thread would delay planning by ten times its length.
                let pause = took.min(std::mem::replace(&mut self.took, took)) * 10;
                self.not_before = began + BACKGROUND_AFTER.max(pause);
                self.by = began + BACKGROUND_EVERY.max(pause);
                (self.base, self.waiting) = (base, decision.commands.into());
                ViewUpdate { balancing: decision.levelling, load_watch: decision.load_watch }
            }
            Err(error) => match error.try_into_panic() {
                Ok(panic) => std::panic::resume_unwind(panic),
                // The runtime is shutting down.
                Err(_) => std::future::pending().await,
            },
        }
    }

    /// Returns the next pending command, with its stale changes removed.
    fn next(&mut self, metadata: &Metadata) -> Option<Command> {
        while let Some(command) = self.waiting.pop_front() {
            if let Some(command) = drop_stale_changes(command, self.base, metadata) {
                return Some(command);
            }
        }
        None
    }
}

impl Driver {
    /// Runs the decision loop whenever this control node is the leader.
    pub(super) async fn run(self) {
        let mut leadership = self.shared.control.leadership();
        loop {
            let mine = match leadership.wait_for(|state| state.mine.is_some()).await {
                Ok(state) => state.mine,
                // Raft has ended.
                Err(_) => return,
            };
            if let Some(mine) = mine {
                info!(term = mine.term, "this control node became the leader");
                tokio::select! {
                    () = self.lead(mine) => {}
                    () = self.keep_confirming(mine) => {}
                    _ = leadership.wait_for(|state| state.mine != Some(mine)) => {}
                }
                *self.shared.leading() = None;
                info!(term = mine.term, "this control node is no longer the leader");
            }
        }
    }

    /// Confirms the leadership with a quorum whenever no heartbeat has done so for an eighth of a lease, or more often while a
    /// data node is reported as failed. Never returns.
    async fn keep_confirming(&self, leadership: Leadership) {
        let due_ms = |leading: &Leading| {
            let liveness = &leading.leader_view.liveness;
            let most_ms =
                if liveness.suspicions().has_open_reports() { CONFIRM_REPORTED_MS } else { u64::MAX };
            leading.confirmed_ms + (liveness.leader_lease_ms() / 8).min(most_ms)
        };
        loop {
            let due_ms = self.shared.leading().as_ref().map(due_ms);
            let wait_ms = due_ms.map(|due_ms| due_ms.saturating_sub(self.shared.clock.boot_ms()));
            if wait_ms == Some(0)
                && self.shared.control.confirm(leadership).await.is_ok()
                && let Some(leading) = self.shared.leading().as_mut()
            {
                let now_ms = self.shared.clock.boot_ms();
                leading.observe_confirmation(now_ms);
                leading.leader_view.liveness.observe_quorum(now_ms);
                if leading.leader_view.liveness.suspicions().has_open_reports() {
                    self.shared.wake_up.notify_one();
                }
            }
            let wait = Duration::from_millis(wait_ms.unwrap_or(0)).max(ROUND_EVERY);
            drop(tokio::time::timeout(wait, self.shared.reported.notified()).await);
        }
    }

    /// Decides and proposes until the future is dropped or Raft stops.
    async fn lead(&self, leadership: Leadership) {
        let mut published = self.shared.published.clone();
        let Ok(metadata) =
            published.wait_for(|metadata| metadata.founded().is_some()).await.map(|state| state.clone())
        else {
            return;
        };
        self.begin(leadership, &metadata);
        let mut background = Background::new(Instant::now());
        loop {
            let round_began = Instant::now();
            let Some(Urgent { commands, next_expiry, seen }) = self.decide_urgent() else { return };
            let took = round_began.elapsed();
            background.is_dirty |= published.borrow().decisive_revision() > background.snapshot_revision;
            if !self.propose_round(leadership, commands, &mut background).await {
                // Whatever the failure was, decide everything again.
                background.waiting.clear();
                background.is_dirty = true;
                tokio::time::sleep(BACKGROUND_AFTER).await;
            }
            if !background.waiting.is_empty() {
                continue;
            }
            if background.due().is_some_and(|due| Instant::now() >= due)
                && !self.begin_planning(&mut background)
            {
                return;
            }
            // Limit deciding to about a tenth of the time, however many nodes there are.
            let soonest = round_began + (took * 10).clamp(ROUND_EVERY, ROUND_AT_LEAST_EVERY);
            sleep_until(soonest).await;
            let wake = next_expiry.map(|after| round_began + after).into_iter().chain(background.due()).min();
            let wake = wake.unwrap_or(round_began + BACKGROUND_EVERY).max(soonest);
            tokio::select! {
                biased;
                update = background.decided() => self.update_view(leadership, update),
                changed = published.wait_for(|state| state.decisive_revision() > seen) => if changed.is_err() { return },
                () = self.shared.wake_up.notified() => background.is_dirty = true,
                () = sleep_until(wake) => {}
            }
        }
    }

    fn begin(&self, leadership: Leadership, metadata: &Metadata) {
        let mut leader_view = LeaderView::default();
        let since_ms = self.shared.clock.boot_ms();
        if let Some(founded) = metadata.founded() {
            let nodes = metadata.nodes().map(|row| (&row.id, row.incarnation));
            let settings = &founded.settings;
            leader_view.liveness.begin_leading(
                since_ms,
                settings.lease_ms,
                settings.heartbeat_interval_ms,
                nodes,
            );
        }
        let mut leading = self.shared.leading();
        leader_view.heard_of = self.shared.heard_of().clone();
        *leading = Some(Leading { leadership, since_ms, confirmed_ms: since_ms, leader_view });
    }

    /// Calls `step` with the published state and the leader's state, under one lock. The leader view is first reconciled with the
    /// published state. Returns `None` if this node is no longer the leader. Heartbeats are blocked while `step` runs.
    fn with_leading<T>(&self, step: impl FnOnce(Arc<Metadata>, &mut Leading, Now) -> T) -> Option<T> {
        let now = self.shared.now();
        let mut leading = self.shared.leading();
        let metadata = self.shared.published.borrow().clone();
        let leading = leading.as_mut()?;
        leading.leader_view.observe_state(&metadata, now.boot_ms);
        Some(step(metadata, leading, now))
    }

    /// Makes the urgent decisions.
    fn decide_urgent(&self) -> Option<Urgent> {
        self.with_leading(|metadata, leading, now| {
            leading.stop_granting_overdue_leases(&metadata, now.boot_ms);
            let leader_view = &leading.leader_view;
            let decision = decide(&metadata, leader_view, now, Scope::Urgent);
            let next_expiry = leader_view.liveness.next_expiry_ms(now.boot_ms);
            let after = |at_ms: u64| Duration::from_millis(at_ms.saturating_sub(now.boot_ms));
            let seen = metadata.decisive_revision();
            Urgent { commands: decision.commands, next_expiry: next_expiry.map(after), seen }
        })
    }

    /// Starts a background decision on the current state. Returns `false` if this node is no longer the leader.
    fn begin_planning(&self, background: &mut Background) -> bool {
        let snapshot = self.with_leading(|metadata, leading, now| {
            leading.stop_granting_overdue_leases(&metadata, now.boot_ms);
            Snapshot { metadata, leader_view: leading.leader_view.clone(), now }
        });
        let Some(snapshot) = snapshot else { return false };
        let base = snapshot.metadata.revision();
        (background.is_dirty, background.snapshot_revision) = (false, base);
        let planner = self.planner.clone();
        let work = move || {
            let began = Instant::now();
            let decision = planner(&snapshot.metadata, &snapshot.leader_view, snapshot.now);
            (decision, began.elapsed())
        };
        background.planning = Some(Planning { began: Instant::now(), base, decision: Box::pin(aside(work)) });
        true
    }

    fn update_view(&self, leadership: Leadership, update: ViewUpdate) {
        let mut leading = self.shared.leading();
        if let Some(leading) = leading.as_mut().filter(|leading| leading.leadership == leadership) {
            leading.leader_view.observe_decision(update.balancing, update.load_watch);
        }
    }

    /// Proposes the urgent commands, then one background command. Returns `false` if a proposal failed or a change was rejected.
    async fn propose_round(
        &self,
        leadership: Leadership,
        urgent: Vec<Command>,
        background: &mut Background,
    ) -> bool {
        for command in urgent {
            if !self.propose(leadership, command).await {
                return false;
            }
        }
        let metadata = self.shared.published.borrow().clone();
        match background.next(&metadata) {
            Some(command) => self.propose(leadership, command).await,
            None => true,
        }
    }

    async fn propose(&self, leadership: Leadership, command: Command) -> bool {
        let stops = self.shared.leading().as_ref().and_then(|leading| {
            let stopped = leading.leader_view.liveness.stopped();
            CoordinateStops::replacing(&command, &self.shared.published.borrow(), stopped)
        });
        let envelope = Envelope::new(ACTOR, None, command);
        let proposed = match stops {
            Some(stops) => self.shared.control.propose_stops(leadership, &envelope, stops).await,
            None => self.shared.control.propose_fenced(leadership, &envelope).await,
        };
        match proposed {
            Ok(outcome) => log_rejections(&envelope.command, &outcome) == 0,
            Err(error) => {
                warn!(%error, "a coordinator proposal failed or timed out; the next round decides again");
                false
            }
        }
    }
}

/// Logs and counts the rejected changes. Either the state changed between deciding and applying, or the two disagree.
fn log_rejections(command: &Command, outcome: &Outcome) -> usize {
    let log = |what: &dyn std::fmt::Debug, rejection: &Rejection| {
        debug!(?what, code = rejection.code.as_str(), detail = %rejection.detail, "a coordinator change was rejected");
    };
    match (&outcome.result, command) {
        (Ok(Answer::Coordinated { changes: results }), Command::Coordinate { changes }) => {
            let refused: Vec<(&Change, &Rejection)> = changes
                .iter()
                .zip(results)
                .filter_map(|(change, result)| Some((change, result.as_ref().err()?)))
                .collect();
            refused.iter().for_each(|(change, rejection)| log(change, rejection));
            refused.len()
        }
        (Ok(_), _) => 0,
        (Err(rejection), _) => {
            log(command, rejection);
            1
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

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
}
