//! Holds the resources that the HTTP handlers share. These are the Raft node, the latest applied copy of the replicated state,
//! the coordinator and the concurrency limits.

use std::path::PathBuf;
use std::sync::{Arc, Mutex, OnceLock};
use std::time::Duration;

use http::HeaderValue;
use ruvector_cluster_process::request_log::RequestLog;
use ruvector_cluster_protocol::clock::Clock;
use ruvector_cluster_protocol::gossip::Sighting;
use ruvector_cluster_protocol::ids::Revision;
use ruvector_cluster_raft::{Leadership, Node, ReadError};
use ruvector_cluster_security::unstable::RequestIds;
use ruvector_cluster_security::{Audience, Gate};
use tokio::sync::{Semaphore, watch};
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

use crate::api::caller::Caller;
use crate::api::error::{ErrorCode, HttpError, bootstrapped};
use crate::api::limits::Limits;
use crate::api::local::arrivals::Arrivals;
use crate::api::local::assignment_polls::AssignmentPolls;
use crate::api::local::control_nodes::ControlNodes;
use crate::api::local::foreign_nodes::ForeignNodes;
use crate::api::local::health_checks::HealthChecks;
use crate::api::local::history::EarlierHistory;
use crate::api::local::lowered::LoweredCache;
use crate::api::local::map_cache::MapCache;
use crate::api::local::map_feed::MapFeed;
use crate::api::local::nodes_ahead::NodesAhead;
use crate::api::local::pace::RateLimit;
use crate::api::local::read_queue::Queue;
use crate::api::local::settlements::Settlements;
use crate::api::local::stalls::Stalls;
use crate::api::local::vector_count::VectorCountCache;
use crate::api::parameters::{Consistency, Params};
use crate::driver::{Coordinator, run_blocking};
use crate::engine::admission::backups::ReportBudget;
use crate::engine::leader_view::{LeaderView, Now};
use crate::engine::metadata::{
    Answer, Command, LogEntry, MIN_COMMAND_VERSION, Metadata, Outcome, Rejection, RequestKey,
};
use crate::metrics::Metrics;
use crate::proposer;
use crate::security::Security;
use crate::state_machine::ChangeLog;

/// How long a request waits for the new leader of a restored cluster to load its security directory.
const SECURED_WITHIN: Duration = Duration::from_secs(3);

/// How long a write waits for the minimum command version. It covers the leader's query of a silent member, and one commit.
const RAISED_WITHIN: Duration = Duration::from_millis(1_500);

/// The watchers' burst: 50 MB, or a change for each of 20,000 watchers.
const WATCH_ALLOWANCE: Duration = Duration::from_millis(250);
/// The longest delay of a watch's next events. Clients give a silent stream up after 15 s.
const MAX_WATCH_DELAY: Duration = Duration::from_secs(5);

/// The options that the control node was started with.
pub(crate) struct Setup {
    pub(crate) data_dir: PathBuf,
    /// All options as text.
    pub(crate) settings: String,
    pub(crate) is_upgrade_manual: bool,
    pub(crate) replace_voter_after_ms: Option<u64>,
    pub(crate) gate: Gate,
}

/// Shared state of the HTTP handlers.
pub(crate) struct App {
    /// The Raft node.
    pub node: Node,
    /// The latest published replicated state.
    pub state: watch::Receiver<Arc<Metadata>>,
    /// Wakes waiters when the state may have changed. Lags slightly behind `state` when there are many waiters.
    pub news: watch::Receiver<()>,
    /// Recent changes, retained for watches.
    pub changes: Arc<ChangeLog>,
    /// The coordinator, which tracks heartbeats, leases and other soft state.
    pub coordinator: Coordinator,
    /// Liveness according to gossip. `None` if gossip is disabled.
    pub gossip: Option<watch::Receiver<Arc<Sighting>>>,
    /// The metrics of this node.
    pub metrics: Arc<Metrics>,
    /// The boot clock and log time: in a server, `wall_ms` is that of a `LogClock`.
    pub clock: Arc<dyn Clock>,
    /// Cancelled when this control node stops.
    pub shutdown: CancellationToken,
    /// Concurrency limits.
    pub limits: Limits,
    pub(crate) request_ids: RequestIds,
    pub(crate) request_log: RequestLog,
    /// Subscribed once, since each write checks it.
    removed: watch::Receiver<bool>,
    /// The cached value of the `X-Cluster-Id` header.
    pub(crate) cluster_id: OnceLock<HeaderValue>,
    pub(crate) maps: MapCache,
    pub(crate) map_feed: MapFeed,
    pub(crate) assignment_polls: AssignmentPolls,
    /// The limit that all watchers share.
    pub(crate) watch_pace: RateLimit,
    /// Reads that are queued for the next request to the leader.
    pub(crate) leader_reads: Queue,
    /// Data nodes of other clusters that have contacted this node.
    pub(crate) foreign_nodes: ForeignNodes,
    /// Data nodes that return after a restore.
    pub(crate) arrivals: Arrivals,
    pub(crate) nodes_ahead: NodesAhead,
    pub(crate) control_nodes: ControlNodes,
    /// `None` if security is disabled.
    pub(crate) security: Option<Arc<Security>>,
    pub(crate) setup: Setup,
    pub(crate) settlements: Settlements,
    pub(crate) stalls: Stalls,
    pub(crate) health_checks: HealthChecks,
    pub(crate) vector_count: VectorCountCache,
    pub(crate) lowered: LoweredCache,
    pub(crate) earlier_history: EarlierHistory,
    pub(crate) backup_reports: Mutex<ReportBudget>,
}

impl App {
    /// Creates the shared state. `request_seed` distinguishes this process's request ids from those of others.
    #[expect(clippy::too_many_arguments, reason = "called once, by the server's start")]
    pub(crate) fn new(
        node: Node,
        state: watch::Receiver<Arc<Metadata>>,
        wakeups: watch::Receiver<()>,
        changes: Arc<ChangeLog>,
        coordinator: Coordinator,
        gossip: Option<watch::Receiver<Arc<Sighting>>>,
        metrics: Arc<Metrics>,
        clock: Arc<dyn Clock>,
        shutdown: CancellationToken,
        limits: Limits,
        request_seed: u64,
        setup: Setup,
        security: Option<Arc<Security>>,
    ) -> Arc<Self> {
        Arc::new(Self {
            removed: node.removed(),
            cluster_id: OnceLock::new(),
            map_feed: MapFeed::new(state.clone(), changes.clone()),
            assignment_polls: AssignmentPolls::new(state.clone()),
            watch_pace: RateLimit::new(WATCH_ALLOWANCE, MAX_WATCH_DELAY),
            node,
            state,
            news: wakeups,
            changes,
            coordinator,
            gossip,
            metrics,
            clock,
            shutdown,
            limits,
            request_ids: RequestIds::new(request_seed),
            request_log: RequestLog::default(),
            maps: MapCache::default(),
            leader_reads: Queue::default(),
            foreign_nodes: ForeignNodes::default(),
            arrivals: Arrivals::default(),
            nodes_ahead: NodesAhead::default(),
            control_nodes: ControlNodes::default(),
            security,
            setup,
            settlements: Settlements::default(),
            stalls: Stalls::default(),
            health_checks: HealthChecks::default(),
            vector_count: VectorCountCache::default(),
            lowered: LoweredCache::default(),
            earlier_history: EarlierHistory::default(),
            backup_reports: Mutex::default(),
        })
    }

    /// Returns whom this node serves without authentication, unless security is enforced.
    pub(crate) fn audience(&self) -> Audience {
        self.setup.gate.audience()
    }

    /// # Errors
    /// 409 if security is disabled on this node.
    pub(crate) fn security(&self) -> Result<&Security, HttpError> {
        self.security.as_deref().ok_or_else(|| {
            let detail = format!(
                "control node {} runs without security: restart it with --security-dir or --trust",
                self.node.name()
            );
            HttpError::new(ErrorCode::Conflict, detail)
        })
    }

    /// Like [`App::linearizable_state`], but requires a cluster with security.
    ///
    /// # Errors
    /// Those of that method and of [`App::security`]. 409 or 503 until the leader has loaded its security directory.
    pub(crate) async fn read_secure(&self) -> Result<(Arc<Metadata>, &Security), HttpError> {
        let (security, state) = (self.security()?, self.linearizable_state().await?);
        let state = match state.awaits_security() {
            true => self.wait_until(SECURED_WITHIN, |state| !state.awaits_security()).await,
            false => state,
        };
        if state.awaits_security() {
            return Err(HttpError::new(
                ErrorCode::Unready,
                "the leader of the restored cluster has not loaded its security files yet; retry shortly",
            ));
        }
        if state.security().trust().is_none() {
            if let Some(why) = security.trust_mismatch(&state) {
                return Err(HttpError::new(ErrorCode::Conflict, why));
            }
            let detail =
                "security is not set up yet: restart all control nodes with --security-dir or --trust";
            return Err(HttpError::new(
                if self.leads() { ErrorCode::Unready } else { ErrorCode::Conflict },
                detail,
            ));
        }
        Ok((state, security))
    }

    /// Returns the latest published state.
    pub(crate) fn published(&self) -> Arc<Metadata> {
        self.state.borrow().clone()
    }

    /// Returns the state to serve a read from, at the `consistency` that its parameters request.
    ///
    /// # Errors
    /// 503 without a leader or before the cluster is bootstrapped, 400 for a bad parameter.
    pub(crate) async fn read(&self, params: &Params) -> Result<Arc<Metadata>, HttpError> {
        match params.consistency()? {
            Consistency::Linearizable => self.linearizable_state().await,
            Consistency::Stale => {
                let state = self.published();
                bootstrapped(&state)?;
                Ok(state)
            }
        }
    }

    /// Returns a state that includes every change acknowledged before this call.
    ///
    /// # Errors
    /// 503 without a leader or before the cluster is bootstrapped.
    pub(crate) async fn linearizable_state(&self) -> Result<Arc<Metadata>, HttpError> {
        if !mutants::is_on(mutants::Mutant::StaleReadAsLinearizable) {
            self.node.read_index().await?;
        }
        let state = self.published();
        bootstrapped(&state)?;
        Ok(state)
    }

    /// Reads linearizably, after a quorum confirms that this node still leads in the term of `leadership`. The leader view of
    /// that term is then known to be the current leader's.
    ///
    /// # Errors
    /// 421 if this node no longer leads, 503 without a quorum or before the cluster is bootstrapped.
    pub(crate) async fn read_leading(&self, leadership: Leadership) -> Result<Arc<Metadata>, HttpError> {
        if !mutants::is_on(mutants::Mutant::StaleReadAsLinearizable) {
            self.node.confirm(leadership).await.map_err(|error| match error {
                ReadError::NoLeader => HttpError::not_leading_any_more(),
                error => error.into(),
            })?;
        }
        let state = self.published();
        bootstrapped(&state)?;
        Ok(state)
    }

    /// Returns whether this control node is the leader, which makes its soft state authoritative.
    pub(crate) fn leads(&self) -> bool {
        self.node.leads()
    }

    pub(crate) fn is_removed(&self) -> bool {
        *self.removed.borrow()
    }

    pub(crate) fn now(&self) -> Now {
        Now { boot_ms: self.clock.boot_ms(), wall_ms: self.clock.wall_ms() }
    }

    /// Returns the leader view, or `None` on a follower.
    pub(crate) fn leader_view(&self) -> Option<Arc<LeaderView>> {
        self.coordinator.leader_view().filter(|_| self.leads())
    }

    /// Borrows the leader view without cloning it, for a response about one row. Returns `None` on a follower.
    pub(crate) fn with_leader_view<T>(&self, look: impl FnOnce(&LeaderView) -> T) -> Option<T> {
        if self.leads() { self.coordinator.with_leader_view(look) } else { None }
    }

    pub(crate) fn enforces_security(&self) -> bool {
        self.security.as_ref().is_some_and(|security| security.credentials().roster().enforced)
    }

    /// Returns a member's URL as a client should use it. The membership has `http` URLs in every cluster, and a client that
    /// followed one would send its token in the clear.
    pub(crate) fn url_for_clients(&self, client_url: &str) -> String {
        match client_url.strip_prefix("http://") {
            Some(address) if self.enforces_security() => format!("https://{address}"),
            _ => client_url.to_owned(),
        }
    }

    /// Runs planning or similar CPU-heavy work on a background thread, so that it doesn't block other requests.
    ///
    /// # Errors
    /// 429 if too many plans are in flight.
    pub(crate) async fn plan<T: Send + 'static>(
        &self,
        work: impl FnOnce() -> T + Send + 'static,
    ) -> Result<T, HttpError> {
        let permit = self.limits.plan_permit()?;
        // The work continues if the request is dropped, so it holds the permit until it finishes.
        let work = move || {
            let _permit = permit;
            work()
        };
        let failed = |e| HttpError::new(ErrorCode::Internal, format!("planning failed: {e}"));
        run_blocking(work).await.map_err(failed)
    }

    /// Runs an assessment of health on a background thread. Its cost grows with the shards that have a problem. Assessments wait
    /// for their turn, so they are never refused, and leave the other cores to leases.
    pub(crate) async fn assess<T: Send + 'static>(&self, work: impl FnOnce() -> T + Send + 'static) -> T {
        Self::run_in_turn(&self.limits.assessing, work).await
    }

    /// Waits for one of `turns`, and runs `work` on a background thread.
    pub(crate) async fn run_in_turn<T: Send + 'static>(
        turns: &Arc<Semaphore>,
        work: impl FnOnce() -> T + Send + 'static,
    ) -> T {
        let turn = turns.clone().acquire_owned().await;
        let work = move || {
            let _turn = turn;
            work()
        };
        // A failure must not pass for a report without findings.
        match run_blocking(work).await.map_err(tokio::task::JoinError::try_into_panic) {
            Ok(assessed) => assessed,
            Err(Ok(panic)) => std::panic::resume_unwind(panic),
            // The runtime is shutting down.
            Err(Err(_)) => std::future::pending().await,
        }
    }

    /// Returns the outcome that `state` has recorded for this idempotency key. Call it before any check or computation outside
    /// the state machine, so that these can't reject a retry or change its response.
    ///
    /// # Errors
    /// The recorded rejection, or 422 if the key was used for a different request.
    pub(crate) fn recorded_outcome(
        state: &Metadata,
        key: Option<&RequestKey>,
    ) -> Result<Option<(Revision, Answer)>, HttpError> {
        let Some(outcome) = key.and_then(|key| state.earlier_outcome(key)) else { return Ok(None) };
        let answer = outcome.result.map_err(|rejection| HttpError::refused(rejection, true))?;
        Ok(Some((outcome.revision, answer)))
    }

    /// Rejects a request for a reason that only this control node knows. With an idempotency key, commits the rejection so that a
    /// retry gets the same response. If a request with that key has been applied meanwhile, returns its outcome instead.
    ///
    /// # Errors
    /// `rejection`, or the error that prevented committing it.
    pub(crate) async fn reject(
        &self,
        caller: &Caller,
        key: Option<RequestKey>,
        rejection: Rejection,
    ) -> Result<(Revision, Answer), HttpError> {
        match key {
            Some(_) => self.propose_for(caller, key, Command::Refuse { rejection }).await,
            None => Err(rejection.into()),
        }
    }

    /// Proposes a command on behalf of a request's caller. Handlers use this, so that events name the caller.
    pub(crate) fn propose_for(
        &self,
        caller: &Caller,
        key: Option<RequestKey>,
        command: Command,
    ) -> impl Future<Output = Result<(Revision, Answer), HttpError>> {
        self.propose_fenced(caller, key, None, command)
    }

    /// Like [`App::propose_for`]. With a `fence`, proposes only while this node leads in that term.
    // Not `async`, so that the future holds only the entry and not also the arguments.
    pub(crate) fn propose_fenced(
        &self,
        caller: &Caller,
        key: Option<RequestKey>,
        fence: Option<Leadership>,
        command: Command,
    ) -> impl Future<Output = Result<(Revision, Answer), HttpError>> {
        let has_key = key.is_some();
        let entry = LogEntry::new(caller.actor(), key, command);
        async move {
            if !self.has_min_version() {
                Box::pin(self.wait_for_min_version()).await?;
            }
            let started = Instant::now();
            let proposed = proposer::propose_log_entry(&self.node, fence, &entry).await;
            self.limits.adaptive.observe_proposal(proposed.as_ref().err(), started.elapsed(), Instant::now());
            let outcome: Outcome = proposed?;
            self.metrics.work.commit_seconds.observe(started.elapsed().as_secs_f64());
            let answer = outcome.result.map_err(|rejection| HttpError::refused(rejection, has_key))?;
            Ok((outcome.revision, answer))
        }
    }

    /// Returns whether the published state has the command version that any proposal needs.
    pub(crate) fn has_min_version(&self) -> bool {
        self.state.borrow().has_min_version()
    }

    /// Waits briefly for that version. A new leader raises a lower one at once, unless a control node lacks the support.
    ///
    /// # Errors
    /// 503 without a leader, before the cluster is bootstrapped, or if the version stays lower.
    pub(crate) async fn wait_for_min_version(&self) -> Result<(), HttpError> {
        self.linearizable_state().await?;
        let state = self.wait_until(RAISED_WITHIN, Metadata::has_min_version).await;
        if state.has_min_version() {
            return Ok(());
        }
        let detail = format!(
            "the cluster has command version {}, and its leader needs {MIN_COMMAND_VERSION}: upgrade or remove the control \
             nodes that run a release before 0.1.17, which the leader's log names; nothing was done",
            state.command_version()
        );
        Err(HttpError::new(ErrorCode::Unready, detail))
    }

    /// Runs the wait of a long poll. A node without a current leader receives no changes, so it must not claim that there are
    /// none. Only a stale read waits regardless.
    ///
    /// # Errors
    /// 503 as soon as this node has no current leader, unless `wait` is over.
    pub(crate) async fn long_poll<T>(
        &self,
        consistency: Consistency,
        wait: impl Future<Output = T>,
    ) -> Result<T, HttpError> {
        tokio::select! {
            biased;
            outcome = wait => Ok(outcome),
            () = self.node.loses_leader(), if consistency != Consistency::Stale => Err(HttpError::no_leader()),
        }
    }

    /// Waits until `done` holds for the published state, `wait` elapses or this node stops. Returns the latest state.
    pub(crate) async fn wait_until(
        &self,
        wait: Duration,
        mut done: impl FnMut(&Metadata) -> bool,
    ) -> Arc<Metadata> {
        let mut wakeups = self.news.clone();
        let deadline = Instant::now() + wait;
        loop {
            wakeups.mark_unchanged();
            let current = self.published();
            if wait.is_zero() || done(&current) {
                return current;
            }
            // A waiting request must not pin a state.
            drop(current);
            let over = tokio::select! {
                changed = wakeups.changed() => changed.is_err(),
                () = tokio::time::sleep_until(deadline) => true,
                () = self.shutdown.cancelled() => true,
            };
            if over {
                return self.published();
            }
        }
    }
}
