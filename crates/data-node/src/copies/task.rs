//! Runs the replication state machine ([`Replica`]) of one copy. Every copy, including a primary, has its own task. The task
//! feeds inputs to the state machine one at a time, and executes the outputs that the state machine returns.
//!
//! The task has two input queues. The first has priority, and holds the results of earlier outputs. Those outputs are storage
//! operations, calls to other copies, and reports to the control plane. The second queue holds incoming requests.
//!
//! One kind of incoming request uses the first queue: the shard's primary, on another node, asks this copy to confirm that the
//! primary's epoch is still current. A delay here would delay clients' reads at that primary. The first queue is never longer
//! than the number of outputs and confirmation requests in flight.

mod cuts;
mod reports;
mod retiring;
mod stall;
mod timing;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use futures::future::OptionFuture;
use ruvector_cluster_protocol::fail_point;
use ruvector_cluster_protocol::hashing::Cuts;
use ruvector_cluster_protocol::ids::{Epoch, Incarnation, NodeId, ShardId};
use ruvector_cluster_protocol::wire::{Assignment, NodeAddr, WithoutQuorum};
use tokio::sync::{mpsc, oneshot, watch};
use tokio::time::MissedTickBehavior;

use super::CopyStore;
use super::links::Links;
use super::published::Published;
use super::task_input::TaskInput;
use super::{Parts, unpoison};
use crate::replica::event::ReportOutcome;
use crate::replica::fencing::Confirmation;
use crate::replica::input::Input;
use crate::replica::output::{Output, Reply};
use crate::replica::store::{StoreAction, StoreState};
use crate::replica::wire::{Answer, Request};
use crate::replica::{CallId, Key, OpId, Replica, ReportId, Status, Ticket};

/// The interval of the replica's ticks.
const TICK: Duration = Duration::from_millis(50);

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
    /// The task's own queue for the results of outputs.
    completions: mpsc::UnboundedSender<TaskInput>,
    published: Arc<Published>,
    waiters: BTreeMap<Ticket, Waiter>,
    /// Reports of this session without an outcome yet.
    reports: BTreeSet<ReportId>,
    last_ticket: u64,
    /// The lease expiry that the replica last received.
    lease_until_ms: u64,
    /// The settings that the replica last received.
    without_quorum: WithoutQuorum,
    min_in_sync: Option<u32>,
    /// The last assignment. If the store could not be opened at first, it is replayed to the replica once the store opens.
    assigned: Option<(Box<Assignment>, Cuts)>,
    awaiting_cut: cuts::AwaitingCut,
    /// Acknowledgements of [`TaskInput::Finish`], to be sent once no write is in flight.
    finishing: Vec<oneshot::Sender<()>>,
    age_logged_under: Epoch,
    retirement: retiring::Retirement,
    is_store_failing: bool,
    is_stalled: watch::Receiver<bool>,
    timing: timing::Timing,
}

impl CopyTask {
    /// Creates the task of `shard`. It sends store actions to `actions`. The results of all outputs return through `completions`.
    pub(super) fn new(
        links: Arc<Links>,
        shard: ShardId,
        replica: Replica,
        store: Arc<dyn CopyStore>,
        actions: mpsc::UnboundedSender<(OpId, StoreAction)>,
        completions: mpsc::UnboundedSender<TaskInput>,
    ) -> Self {
        let published = Published::new(replica.status(), replica.local());
        links.fills.observe_start(shard, &published.status());
        Self {
            parts: links.parts.clone(),
            retirement: retiring::Retirement::default(),
            is_store_failing: false,
            is_stalled: links.parts.lease.disk().subscribe(),
            timing: timing::Timing::default(),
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
            min_in_sync: None,
            assigned: None,
            store,
            awaiting_cut: cuts::AwaitingCut::default(),
            finishing: Vec::new(),
            age_logged_under: Epoch(0),
        }
    }

    pub(super) fn published(&self) -> Arc<Published> {
        self.published.clone()
    }

    /// Runs until the node drops the handle, or the store's task has ended.
    pub(super) async fn run(
        mut self,
        mut requests: mpsc::Receiver<TaskInput>,
        mut completions: mpsc::UnboundedReceiver<TaskInput>,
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
                () = self.retirement.until_approved() => {
                    self.apply_assignment();
                    self.publish();
                }
                _ = ticks.tick() => self.tick(),
                Some(()) = unbound => self.tick(),
                Ok(()) = suspects.changed() => {
                    let suspects = suspects.borrow_and_update().clone();
                    self.feed(Input::Lossy(self.links.suspects.lossy()));
                    self.step(Input::Suspected(suspects));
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

    fn take(&mut self, input: TaskInput) {
        match input {
            TaskInput::Replica(input) => self.step(input),
            TaskInput::StoreFailing(is_failing) => self.set_store_failing(is_failing),
            TaskInput::Assigned(assignment, cuts, done) => self.assign(assignment, cuts, done),
            TaskInput::Cut(step) => self.take_cut_step(step),
            TaskInput::Checkpoint(checkpoint, done) => {
                self.feed(checkpoint.map_or(Input::RolledBack, Input::Checkpoint));
                self.answer(done, ());
            }
            TaskInput::Unassigned(done) => {
                (self.assigned, self.retirement) = Default::default();
                self.step(Input::Unassigned);
                self.answer(done, ());
            }
            TaskInput::LeaseLost(done) => {
                self.lease_until_ms = 0;
                self.feed(Input::LeaseLost);
                for report in std::mem::take(&mut self.reports) {
                    self.step(Input::Reported { report, outcome: ReportOutcome::Unknown });
                }
                self.answer(done, ());
            }
            TaskInput::Finish(done) => {
                self.feed(Input::Finish);
                self.finishing.push(done);
            }
            TaskInput::Client { epoch, operation, reply } => {
                let ticket = self.wait(Waiter::Client(reply));
                self.step(Input::Client { ticket, epoch, operation });
            }
            TaskInput::ConfirmRead { epoch, answer } => {
                self.update_lease();
                let confirmed = self.replica.confirms_read(epoch, self.parts.clock.boot_ms());
                self.answer(answer, confirmed);
            }
            TaskInput::StaleReadVersion(answer) => {
                self.update_lease();
                self.answer(answer, self.replica.stale_read_version(self.parts.clock.boot_ms()));
            }
            TaskInput::Confirm { from, named, epoch, answer } => {
                let confirmation = self.confirm(from, named, epoch);
                self.answer(answer, confirmation);
            }
            TaskInput::Message(message) => self.receive(message),
            TaskInput::Found(found) => self.on_found(found),
            TaskInput::Reported(report, outcome) => {
                if self.reports.remove(&report) {
                    self.step(Input::Reported { report, outcome });
                }
            }
        }
        self.acknowledge_ended_writes();
        self.release_awaiting_cut();
        self.publish();
    }

    fn confirm(&mut self, from: (NodeId, Incarnation), named: Incarnation, epoch: Epoch) -> Confirmation {
        if !self.replica.may_respond(named, self.parts.lease.incarnation()) {
            return Confirmation::Refused;
        }
        match self.replica.handle(self.parts.clock.boot_ms(), Input::Confirm { from, epoch })[..] {
            [Output::Confirmation(confirmation)] => confirmation,
            ref other => unreachable!("a request to confirm has the outputs {other:?}"),
        }
    }

    fn on_found(&mut self, found: Option<StoreState>) {
        self.feed(Input::CutsFound(self.store.cuts()));
        self.step(Input::StoreFound(found));
        if *self.published.steps_back.borrow() {
            self.step(Input::StoreFails);
        }
        self.apply_assignment();
    }

    fn assign(&mut self, assignment: Box<Assignment>, cuts: Cuts, done: oneshot::Sender<()>) {
        if let Some(migration) = assignment.migration.as_ref() {
            fail_point::pass("assigned", migration.phase.name());
        }
        self.assigned = Some((assignment, cuts));
        self.restart_timing();
        self.apply_assignment();
        self.follow_stall();
        self.answer(done, ());
    }

    fn acknowledge_ended_writes(&mut self) {
        if !self.finishing.is_empty() && !self.replica.has_writes_under_way() {
            std::mem::take(&mut self.finishing).into_iter().for_each(|done| self.answer(done, ()));
        }
    }

    fn tick(&mut self) {
        let gone: Vec<Ticket> = self.waiters.iter().filter(|(_, w)| w.is_gone()).map(|(t, _)| *t).collect();
        for ticket in gone {
            if let Some(Waiter::Client(_)) = self.waiters.remove(&ticket) {
                self.step(Input::ClientGone(ticket));
            }
        }
        self.follow_stall();
        self.follow_set_aside();
        self.step(Input::Tick);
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
        let min_in_sync = self.parts.lease.min_in_sync_of(self.shard);
        if self.min_in_sync.replace(min_in_sync) != Some(min_in_sync) {
            self.feed(Input::MinInSync(min_in_sync));
        }
        let (until_ms, without_quorum) = self.parts.lease.terms();
        if without_quorum != self.without_quorum {
            self.without_quorum = without_quorum;
            self.feed(Input::WithoutQuorum(without_quorum));
        }
        if until_ms > self.lease_until_ms {
            self.lease_until_ms = until_ms;
            self.feed(Input::LeaseUntil(until_ms));
        }
    }

    /// Passes the current lease to the replica, and then `input`.
    fn step(&mut self, input: Input) {
        self.update_lease();
        self.feed(input);
    }

    /// Passes `input` to the replica, and executes the outputs.
    fn feed(&mut self, input: Input) {
        if !matches!(input, Input::Tick | Input::LeaseUntil(_)) {
            tracing::trace!(node = %self.parts.node, shard = %self.shard, ?input, "replica input");
        }
        let now_ms = self.parts.clock.boot_ms();
        self.time_input(&input, now_ms);
        let outputs = self.replica.handle(now_ms, input);
        // An output may change the store, or let another copy become primary. No read may use the old permit after that.
        self.published.set_read_permit(self.replica.read_permit());
        for output in outputs {
            tracing::trace!(node = %self.parts.node, shard = %self.shard, ?output, "replica output");
            self.timing.on_output(&output);
            match output {
                Output::Store { op, action } => {
                    if action == StoreAction::Create {
                        self.store.set_cuts_of_new_copy(self.replica.cuts().clone());
                    }
                    if self.actions.send((op, action)).is_err() {
                        tracing::debug!(shard = %self.shard, "dropped a store action because the store task has exited");
                    }
                }
                Output::Send { call, to, request } => self.send(call, to, request),
                Output::ReadStamps { op, keys } => self.read_stamps(op, keys),
                Output::RequestConfirmation(request) => {
                    self.links.confirm(self.shard, request, self.completions.clone());
                }
                Output::Answer { ticket, answer } => {
                    if let Some(Waiter::Node(waiter)) = self.waiters.remove(&ticket) {
                        self.answer(waiter, answer);
                    }
                }
                Output::Reply { ticket, reply } => {
                    let written = matches!(reply, Reply::Written { .. });
                    self.published.writes.fetch_add(u64::from(written), Ordering::Relaxed);
                    if let Some(Waiter::Client(waiter)) = self.waiters.remove(&ticket) {
                        self.answer(waiter, reply);
                    }
                }
                Output::Report { report, body } => self.report(report, body),
                Output::Confirmation(_) | Output::Inheritance(_) => {
                    unreachable!("only the caller that asked for it gets {output:?}")
                }
            }
        }
    }

    /// Reads stamps beside the store's actions, so that a conditional write does not wait for the fsyncs of other keys.
    fn read_stamps(&self, op: OpId, keys: Vec<Key>) {
        let (store, completions, shard) = (self.store.clone(), self.completions.clone(), self.shard);
        let reading = async move {
            let stamps = store.read_stamps(keys).await;
            if completions.send(TaskInput::Replica(Input::StampsRead { op, stamps })).is_err() {
                tracing::trace!(%shard, "stamps were read after the shard's task exited");
            }
        };
        self.parts.spawn.spawn("read of stamps", Box::pin(reading));
    }

    fn send(&self, call: CallId, to: NodeAddr, request: Request) {
        let (links, completions, shard) = (self.links.clone(), self.completions.clone(), self.shard);
        let (incarnation, cut) = (self.replica.incarnation_of(&to.node), self.replica.cut_epoch());
        let sending = async move {
            let answer = links.message((&to, incarnation), (shard, cut), request).await;
            let input = answer.map_or(Input::CallFailed(call), |answer| Input::Answer { call, answer });
            if completions.send(TaskInput::Replica(input)).is_err() {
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
        self.links.fills.observe(shard, &published, &now);
        *published = now;
    }
}

impl Drop for CopyTask {
    fn drop(&mut self) {
        self.published.set_read_permit(None);
    }
}
