//! Runs the replication state machine ([`Replica`]) of one copy. Every copy, including a primary, has its own task. The task
//! feeds events to the state machine one at a time, and executes the effects that the state machine returns.
//!
//! The task has two input queues. The first has priority, and holds the results of earlier effects. Those effects are storage
//! operations, calls to other copies, and reports to the control plane. The second queue holds incoming requests.
//!
//! One kind of incoming request uses the first queue: the shard's primary, on another node, asks this copy to confirm that the
//! primary's epoch is still current. A delay here would delay clients' reads at that primary. The first queue is never longer
//! than the number of effects and confirmation requests in flight.

mod cuts;
mod reports;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use futures::future::OptionFuture;
use ruvector_cluster_protocol::fail_point;
use ruvector_cluster_protocol::hashing::Cuts;
use ruvector_cluster_protocol::ids::{Epoch, Incarnation, NodeId, Position, ShardId};
use ruvector_cluster_protocol::wire::{Assignment, NodeAddr, WithoutQuorum};
use tokio::sync::{mpsc, oneshot};
use tokio::time::MissedTickBehavior;

use super::CopyStore;
use super::links::Links;
use super::published::Published;
use super::{Parts, unpoison};
use crate::replica::event::{Effect, Event, Operation, Reply, ReportOutcome};
use crate::replica::fencing::{Confirmation, ConfirmationResult};
use crate::replica::store::{StoreAction, StoreResult, StoreState};
use crate::replica::wire::{Answer, Request};
use crate::replica::{CallId, OpId, Replica, ReportId, Status, Ticket};

pub(super) use cuts::{CutStep, Message};

/// The interval of the replica's ticks.
const TICK: Duration = Duration::from_millis(50);

/// An input of a shard's task.
pub(super) enum Input {
    Assigned(Box<Assignment>, Cuts, oneshot::Sender<()>),
    /// The shard's checkpoint from a registration; `None` if the whole disk was rolled back.
    Checkpoint(Option<Position>, oneshot::Sender<()>),
    Unassigned(oneshot::Sender<()>),
    LeaseLost(oneshot::Sender<()>),
    /// Start no more requests, and acknowledge once no write is in flight.
    Finish(oneshot::Sender<()>),
    /// Acknowledge once no write is queued or in flight, even for a client that is gone.
    Barrier(oneshot::Sender<()>),
    Client {
        epoch: Option<Epoch>,
        operation: Operation,
        reply: oneshot::Sender<Reply>,
    },
    ConfirmRead {
        epoch: Epoch,
        answer: oneshot::Sender<bool>,
    },
    StaleReadVersion(oneshot::Sender<Option<(Epoch, u64)>>),
    /// The primary `from` asks this copy to confirm its epoch.
    Confirm {
        from: (NodeId, Incarnation),
        /// This node's incarnation, as the sender knows it.
        named: Incarnation,
        epoch: Epoch,
        answer: oneshot::Sender<Confirmation>,
    },
    Confirmed(CallId, ConfirmationResult),
    Message(Message),
    Cut(CutStep),
    Answered(CallId, Option<Answer>),
    Stored(OpId, StoreResult),
    /// The store began to fail, or works again.
    StoreFails(bool),
    /// The store may have lost its copy.
    CheckCopy,
    /// The state of a copy whose store could not be opened at first.
    Found(Option<StoreState>),
    Reported(ReportId, ReportOutcome),
}

/// The response channel of a waiting sender.
enum Waiter {
    Client(oneshot::Sender<Reply>),
    Node(oneshot::Sender<Answer>),
}

impl Waiter {
    fn is_gone(&self) -> bool {
        match self {
            Self::Client(waiter) => waiter.is_closed(),
            Self::Node(waiter) => waiter.is_closed(),
        }
    }
}

pub(super) struct CopyTask {
    parts: Arc<Parts>,
    links: Arc<Links>,
    shard: ShardId,
    replica: Replica,
    store: Arc<dyn CopyStore>,
    actions: mpsc::UnboundedSender<(OpId, StoreAction)>,
    /// The task's own queue for the results of effects.
    completions: mpsc::UnboundedSender<Input>,
    published: Arc<Published>,
    waiters: BTreeMap<Ticket, Waiter>,
    /// Reports of this session without an outcome yet.
    reports: BTreeSet<ReportId>,
    last_ticket: u64,
    /// The lease expiry that the replica last received.
    lease_until_ms: u64,
    /// The setting that the replica last received.
    without_quorum: WithoutQuorum,
    /// The last assignment. If the store could not be opened at first, it is replayed to the replica once the store opens.
    assigned: Option<(Box<Assignment>, Cuts)>,
    awaiting_cut: cuts::AwaitingCut,
    /// Acknowledgements of [`Input::Finish`], to be sent once no write is in flight.
    finishing: Vec<oneshot::Sender<()>>,
    /// Pending acknowledgements of [`Input::Barrier`].
    barriers: Vec<oneshot::Sender<()>>,
    age_logged_under: Epoch,
}

impl CopyTask {
    /// Creates the task of `shard`. It sends store actions to `actions`. The results of all effects return through `completions`.
    pub(super) fn new(
        links: Arc<Links>,
        shard: ShardId,
        replica: Replica,
        store: Arc<dyn CopyStore>,
        actions: mpsc::UnboundedSender<(OpId, StoreAction)>,
        completions: mpsc::UnboundedSender<Input>,
    ) -> Self {
        let published = Published::new(replica.status(), replica.local());
        Self {
            parts: links.parts.clone(),
            links,
            shard,
            replica,
            actions,
            completions,
            published: Arc::new(published),
            waiters: BTreeMap::new(),
            reports: BTreeSet::new(),
            last_ticket: 0,
            lease_until_ms: 0,
            without_quorum: WithoutQuorum::default(),
            assigned: None,
            store,
            awaiting_cut: cuts::AwaitingCut::default(),
            finishing: Vec::new(),
            barriers: Vec::new(),
            age_logged_under: Epoch(0),
        }
    }

    pub(super) fn published(&self) -> Arc<Published> {
        self.published.clone()
    }

    /// Runs until the node drops the handle, or the store's task has ended.
    pub(super) async fn run(
        mut self,
        mut requests: mpsc::Receiver<Input>,
        mut completions: mpsc::UnboundedReceiver<Input>,
    ) {
        let mut ticks = tokio::time::interval(TICK);
        ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
        let mut suspects = self.links.suspects.subscribe();
        suspects.mark_changed();
        while !self.actions.is_closed() {
            let bound_ms = self
                .replica
                .bound_until_ms()
                .map(|until_ms| until_ms.saturating_sub(self.parts.clock.boot_ms()));
            let unbound =
                OptionFuture::from(bound_ms.map(|ms| tokio::time::sleep(Duration::from_millis(ms.max(1)))));
            tokio::select! {
                biased;
                Some(input) = completions.recv() => self.take(input),
                _ = ticks.tick() => self.tick(),
                Some(()) = unbound => self.tick(),
                Ok(()) = suspects.changed() => {
                    let suspects = suspects.borrow_and_update().clone();
                    self.replica.set_lossy(self.links.suspects.lossy());
                    self.apply(|replica, now_ms| replica.set_suspected(now_ms, &suspects));
                }
                input = requests.recv() => match input {
                    Some(input) => self.take(input),
                    None => return,
                },
            }
        }
        // Without the store's task, requests that wait for the store would never complete. If the process is exiting, it drops
        // this task during the sleep, before the error is logged.
        let shard = self.shard;
        drop(self);
        tokio::time::sleep(TICK).await;
        tracing::error!(%shard, "stopped serving this copy because its storage task has exited");
    }

    fn take(&mut self, input: Input) {
        match input {
            Input::Assigned(assignment, cuts, done) => self.assign(assignment, cuts, done),
            Input::Cut(step) => self.take_cut_step(step),
            Input::Checkpoint(checkpoint, done) => self.require(checkpoint, done),
            Input::Unassigned(done) => {
                self.assigned = None;
                self.step(Event::Unassigned);
                self.answer(done, ());
            }
            Input::LeaseLost(done) => {
                self.lease_until_ms = 0;
                self.step(Event::LeaseLost);
                for report in std::mem::take(&mut self.reports) {
                    self.step(Event::Reported { report, outcome: ReportOutcome::Unknown });
                }
                self.answer(done, ());
            }
            Input::Finish(done) => {
                self.replica.finish();
                self.finishing.push(done);
            }
            Input::Barrier(done) => self.barriers.push(done),
            Input::Client { epoch, operation, reply } => {
                let ticket = self.wait(Waiter::Client(reply));
                self.step(Event::Client { ticket, epoch, operation });
            }
            Input::ConfirmRead { epoch, answer } => {
                self.update_lease();
                let confirmed = self.replica.confirms_read(epoch, self.parts.clock.boot_ms());
                self.answer(answer, confirmed);
            }
            Input::StaleReadVersion(answer) => {
                self.update_lease();
                self.answer(answer, self.replica.stale_read_version(self.parts.clock.boot_ms()));
            }
            Input::Confirm { from, named, epoch, answer } => {
                let confirmation = self.confirm(&from, named, epoch);
                self.answer(answer, confirmation);
            }
            Input::Confirmed(call, result) => {
                self.apply(|replica, now_ms| replica.confirmed(now_ms, call, result))
            }
            Input::Message(message) => self.receive(message),
            Input::Answered(call, Some(answer)) => self.step(Event::Answer { call, answer }),
            Input::Answered(call, None) => self.step(Event::CallFailed(call)),
            Input::Stored(op, result) => self.step(Event::Stored { op, result }),
            Input::StoreFails(true) => self.apply(Replica::store_fails),
            Input::StoreFails(false) => self.apply(Replica::store_works),
            Input::CheckCopy => self.apply(Replica::check_copy),
            Input::Found(found) => self.on_found(found),
            Input::Reported(report, outcome) => {
                if self.reports.remove(&report) {
                    self.step(Event::Reported { report, outcome });
                }
            }
        }
        self.acknowledge_ended_writes();
        self.release_awaiting_cut();
        self.publish();
    }

    fn confirm(
        &mut self,
        (from, incarnation): &(NodeId, Incarnation),
        named: Incarnation,
        epoch: Epoch,
    ) -> Confirmation {
        if !self.replica.may_respond(named, self.parts.lease.incarnation()) {
            return Confirmation::Refused;
        }
        self.replica.confirm(self.parts.clock.boot_ms(), (from, *incarnation), epoch)
    }

    fn on_found(&mut self, found: Option<StoreState>) {
        self.replica.set_found_cuts(self.store.cuts());
        self.apply(|replica, now_ms| replica.store_found(now_ms, found));
        if let Some((assignment, cuts)) = self.assigned.clone() {
            self.apply(|replica, now_ms| replica.assign(now_ms, assignment, cuts));
        }
    }

    fn assign(&mut self, assignment: Box<Assignment>, cuts: Cuts, done: oneshot::Sender<()>) {
        if let Some(migration) = assignment.migration.as_ref() {
            fail_point::pass("assigned", migration.phase.name());
        }
        tracing::trace!(node = %self.parts.node, ?assignment, ?cuts, "replica assigned");
        self.assigned = Some((assignment.clone(), cuts.clone()));
        self.apply(|replica, now_ms| replica.assign(now_ms, assignment, cuts));
        self.answer(done, ());
    }

    fn require(&mut self, checkpoint: Option<Position>, done: oneshot::Sender<()>) {
        match checkpoint {
            Some(checkpoint) => self.replica.require(checkpoint),
            None => self.replica.mark_rolled_back(),
        }
        self.answer(done, ());
    }

    fn acknowledge_ended_writes(&mut self) {
        if !self.finishing.is_empty() && !self.replica.has_writes_under_way() {
            std::mem::take(&mut self.finishing).into_iter().for_each(|done| self.answer(done, ()));
        }
        if !self.barriers.is_empty() && !self.replica.has_unfinished_writes() {
            std::mem::take(&mut self.barriers).into_iter().for_each(|done| self.answer(done, ()));
        }
    }

    fn tick(&mut self) {
        let gone: Vec<Ticket> = self.waiters.iter().filter(|(_, w)| w.is_gone()).map(|(t, _)| *t).collect();
        for ticket in gone {
            if let Some(Waiter::Client(_)) = self.waiters.remove(&ticket) {
                self.step(Event::ClientGone(ticket));
            }
        }
        self.barriers.retain(|done| !done.is_closed());
        self.step(Event::Tick);
        // The tick may have timed out overdue writes.
        self.acknowledge_ended_writes();
        self.release_awaiting_cut();
        self.publish();
    }

    fn wait(&mut self, waiter: Waiter) -> Ticket {
        self.last_ticket += 1;
        let ticket = Ticket(self.last_ticket);
        self.waiters.insert(ticket, waiter);
        ticket
    }

    /// Passes the current lease expiry to the replica, if the lease was extended. Also passes the settings.
    fn update_lease(&mut self) {
        self.replica.set_min_in_sync(self.parts.lease.min_in_sync());
        let (until_ms, without_quorum) = self.parts.lease.terms();
        if without_quorum != self.without_quorum {
            self.without_quorum = without_quorum;
            let effects = self.replica.set_without_quorum(self.parts.clock.boot_ms(), without_quorum);
            self.carry_out(effects);
        }
        if until_ms > self.lease_until_ms {
            self.lease_until_ms = until_ms;
            let effects = self.replica.step(self.parts.clock.boot_ms(), Event::LeaseUntil(until_ms));
            self.carry_out(effects);
        }
    }

    fn step(&mut self, event: Event) {
        if event != Event::LeaseLost {
            self.update_lease();
        }
        if !matches!(event, Event::Tick) {
            tracing::trace!(node = %self.parts.node, shard = %self.shard, ?event, "replica event");
        }
        let effects = self.replica.step(self.parts.clock.boot_ms(), event);
        self.carry_out(effects);
    }

    /// Calls a method of the replica that is not an event, with the current lease and time.
    fn apply(&mut self, method: impl FnOnce(&mut Replica, u64) -> Vec<Effect>) {
        self.update_lease();
        let effects = method(&mut self.replica, self.parts.clock.boot_ms());
        self.carry_out(effects);
    }

    fn carry_out(&mut self, effects: Vec<Effect>) {
        // An effect may change the store, or let another copy become primary. No read may use the old permit after that.
        self.published.set_read_permit(self.replica.read_permit());
        for request in self.replica.take_confirmation_requests() {
            self.links.confirm(self.shard, request, self.completions.clone());
        }
        for effect in effects {
            tracing::trace!(node = %self.parts.node, shard = %self.shard, ?effect, "replica effect");
            match effect {
                Effect::Store { op, action } => {
                    if action == StoreAction::Create {
                        self.store.set_cuts_of_new_copy(self.replica.cuts().clone());
                    }
                    if self.actions.send((op, action)).is_err() {
                        tracing::debug!(shard = %self.shard, "dropped a store action because the store task has exited");
                    }
                }
                Effect::Send { call, to, request } => self.send(call, to, request),
                Effect::Answer { ticket, answer } => {
                    if let Some(Waiter::Node(waiter)) = self.waiters.remove(&ticket) {
                        self.answer(waiter, answer);
                    }
                }
                Effect::Reply { ticket, reply } => {
                    let written = matches!(reply, Reply::Written { .. });
                    self.published.writes.fetch_add(u64::from(written), Ordering::Relaxed);
                    if let Some(Waiter::Client(waiter)) = self.waiters.remove(&ticket) {
                        self.answer(waiter, reply);
                    }
                }
                Effect::Report { report, body } => self.report(report, body),
            }
        }
    }

    fn send(&self, call: CallId, to: NodeAddr, request: Request) {
        let (links, completions, shard) = (self.links.clone(), self.completions.clone(), self.shard);
        let (incarnation, cut) = (self.replica.incarnation_of(&to.node), self.replica.cut_epoch());
        let sending = async move {
            let answer = links.message((&to, incarnation), (shard, cut), request).await;
            if completions.send(Input::Answered(call, answer)).is_err() {
                tracing::trace!(%shard, "a response arrived after the shard's task exited");
            }
        };
        self.parts.spawn.spawn("replication message", Box::pin(sending));
    }

    /// Sends a response, if the sender is still waiting. Publishes the replica's status first, so that others see the state that
    /// the response is based on.
    fn answer<T>(&self, waiter: oneshot::Sender<T>, answer: T) {
        self.publish();
        if waiter.send(answer).is_err() {
            tracing::trace!(shard = %self.shard, "the sender no longer waits for the response");
        }
    }

    fn publish(&self) {
        let (now, shard, node) = (self.replica.status(), self.shard, &self.parts.node);
        self.published.set_read_permit(self.replica.read_permit());
        self.published.may_be_set_back.store(self.replica.may_be_set_back(), Ordering::Release);
        *unpoison(&self.published.local) = self.replica.local();
        let mut published = unpoison(&self.published.status);
        if (now.role, now.epoch, now.serving) != (published.role, published.epoch, published.serving) {
            let Status { role, epoch, serving, .. } = &now;
            tracing::debug!(%node, %shard, ?role, %epoch, serving, "the replica's status changed");
        }
        if published.begins && !now.begins {
            self.parts.lease.renew_soon();
        }
        *published = now;
    }
}

impl Drop for CopyTask {
    fn drop(&mut self) {
        self.published.set_read_permit(None);
    }
}
