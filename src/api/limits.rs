//! Limits on the number of concurrent API requests. Requests over a limit get 429, except where a field says that they wait.
//!
//! The listener's [`Classes`] divide connections, memory and CPU time among the classes of work. This module adds each class's
//! permits. A request runs [`in_class`], so a handler takes the permits of its caller's class without knowing it.

mod adaptive;

use std::sync::Arc;

use ruvector_cluster_process::serving::{Classes, SMALL_BODY_BYTES};
use ruvector_cluster_security::Class;
use tokio::sync::{OwnedSemaphorePermit, Semaphore, SemaphorePermit};

use self::adaptive::AdaptiveLimit;
use crate::api::error::{ErrorCode, HttpError};

/// The body size limit of most requests.
pub(crate) const BODY_LIMIT_BYTES: usize = 1 << 20;

/// The body size limit of heartbeats and reports.
pub(crate) const LARGE_BODY_LIMIT_BYTES: usize = 16 << 20;

/// The memory that the lists and maps of most bodies may take once parsed. The largest valid ones take under 1 MiB.
pub(crate) const PARSED_LIMIT_BYTES: usize = 4 << 20;

/// The same for heartbeats and reports. It fits as many copies as the largest body can list.
pub(crate) const LARGE_PARSED_LIMIT_BYTES: usize = 2 * LARGE_BODY_LIMIT_BYTES;

/// The most memory that a byte of a collection's config takes once parsed: `{"":}` needs a whole node of a map.
pub(crate) const PARSED_PER_CONFIG_BYTE: usize = 256;

/// The kind of permit that a request to the leader needs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PermitKind {
    /// A client write with a small body.
    Write,
    /// A heartbeat or reports. These have a large body and a separate concurrency limit.
    NodeWrite,
    /// A data node's registration. It has a small body but shares the heartbeats' limit, so a flood of writes can't block it.
    Registration,
    /// A read of the leader view, unless the request allows a stale response.
    LeaderRead,
}

impl PermitKind {
    /// Returns the body size limit for this kind of request.
    pub(crate) fn body_limit(self) -> usize {
        match self {
            Self::Write | Self::Registration | Self::LeaderRead => BODY_LIMIT_BYTES,
            Self::NodeWrite => LARGE_BODY_LIMIT_BYTES,
        }
    }

    /// Acquires a permit.
    ///
    /// # Errors
    /// 429 when all are taken.
    pub(crate) fn acquire(self, limits: &Limits, leads: bool) -> Result<Permit, HttpError> {
        match self {
            Self::Write => limits.write_permit(leads),
            Self::NodeWrite | Self::Registration => limits.node_write_permit(),
            Self::LeaderRead => limits.read_permit(),
        }
    }
}

/// A permit for one in-flight request.
pub(crate) type Permit = OwnedSemaphorePermit;

tokio::task_local! {
    static CLASS: Class;
}

/// Runs `work` as part of `class`.
pub(crate) fn in_class<F: Future>(class: Class, work: F) -> impl Future<Output = F::Output> {
    CLASS.scope(class, work)
}

/// Returns the class of the running request, or `None` outside of one.
pub(crate) fn current_class() -> Option<Class> {
    CLASS.try_with(|class| *class).ok()
}

/// The permits of one class.
struct Permits {
    /// Each write holds a proposal or a forwarded call.
    writes: Arc<Semaphore>,
    max_writes: usize,
    reads: Arc<Semaphore>,
    plans: Arc<Semaphore>,
    /// The bytes of bodies beyond [`SMALL_BODY_BYTES`]. A body counts from its first byte until the response.
    bodies: Arc<Semaphore>,
    descriptions: Arc<Semaphore>,
}

impl Permits {
    fn new(max_writes: usize, reads: usize, body_bytes: usize) -> Self {
        Self {
            writes: semaphore(max_writes),
            max_writes,
            reads: semaphore(reads),
            plans: semaphore(MAX_PLANS),
            bodies: semaphore(body_bytes),
            descriptions: semaphore(MAX_DESCRIPTIONS),
        }
    }
}

/// The concurrency limits of a control node. Requests over a limit get 429 instead of queueing.
pub(crate) struct Limits {
    pub(crate) classes: Arc<Classes>,
    of_clients: Permits,
    of_operators: Permits,
    of_cluster: Permits,
    pub(crate) adaptive: AdaptiveLimit,
    backups: Arc<Semaphore>,
    what_ifs: Arc<Semaphore>,
    unknown_callers: Arc<Semaphore>,
    /// Assessments of health wait for this. They run only in shared checks, so few wait.
    pub(crate) assessing: Arc<Semaphore>,
    /// The bytes of reports that may be in flight. Further ones wait.
    reports: Semaphore,
    /// Heartbeats wait for one of these permits before they are forwarded.
    pub(crate) forwarded_heartbeats: Semaphore,
}

/// Sized for the heartbeats, reports and registrations of thousands of data nodes.
const MAX_NODE_WRITES: usize = 4_096;
/// Clients only record backups and restores.
const MAX_CLIENT_WRITES: usize = 64;
/// A data node sends a slow heartbeat to the followers too. This bounds what they add to a slow leader's queue. It allows over
/// 1,000 heartbeats per second even at a round trip of 200 ms.
const MAX_FORWARDED_HEARTBEATS: usize = 256;
/// About 2,000 reports, which are applied within 50 ms. More would only delay everything else in the log, until their senders give
/// up and repeat them.
const REPORTS_BYTES: usize = 256 << 10;
/// Clients' reads that are forwarded to the leader.
const MAX_SOFT_READS: usize = 1_024;
/// The same for each higher class. All forwarded requests together fit the 8,192 calls that a follower may have in flight.
const MAX_OTHER_READS: usize = 512;
/// The memory for the large bodies of clients, and separately of operators.
const BODIES_BYTES: usize = 64 << 20;
/// The same for heartbeats, reports and registrations: 32 bodies of the maximum size.
const NODE_BODIES_BYTES: usize = 512 << 20;
/// The memory for each class's unread responses.
const RESPONSE_BYTES: usize = 256 << 20;
/// Each backup pins a whole state, and walks it to validate and encode it.
const MAX_BACKUPS: usize = 4;
/// Each plan walks a whole state and holds a model of it.
const MAX_PLANS: usize = 4;
/// A description of collections or statuses visits each shard, on a thread of its own.
const MAX_DESCRIPTIONS: usize = 2;
/// A what-if plan may take seconds. One at a time leaves a core to failovers, and the other permits for plans to drains.
const MAX_WHAT_IFS: usize = 1;
/// Anybody can send an unknown token, so such requests get only a small share of the linearizable reads.
const MAX_UNKNOWN_CALLERS: usize = 128;

impl Limits {
    /// Creates the limits for a listener that accepts up to `connections` connections.
    pub(crate) fn new(connections: usize) -> Self {
        Self {
            classes: Classes::new(connections, RESPONSE_BYTES),
            of_clients: Permits::new(MAX_CLIENT_WRITES, MAX_SOFT_READS, BODIES_BYTES),
            of_operators: Permits::new(adaptive::MAX, MAX_OTHER_READS, BODIES_BYTES),
            of_cluster: Permits::new(MAX_NODE_WRITES, MAX_OTHER_READS, NODE_BODIES_BYTES),
            adaptive: AdaptiveLimit::default(),
            backups: semaphore(MAX_BACKUPS),
            what_ifs: semaphore(MAX_WHAT_IFS),
            unknown_callers: semaphore(MAX_UNKNOWN_CALLERS),
            assessing: semaphore(1),
            reports: Semaphore::new(REPORTS_BYTES),
            forwarded_heartbeats: Semaphore::new(MAX_FORWARDED_HEARTBEATS),
        }
    }

    /// Returns the permits of the running request's class. The node's own tasks count as an operator.
    fn permits(&self) -> &Permits {
        match current_class() {
            Some(Class::Client | Class::Monitoring) => &self.of_clients,
            Some(Class::Operator) | None => &self.of_operators,
            Some(Class::Cluster) => &self.of_cluster,
        }
    }

    /// Acquires a permit for a write. The adaptive limit applies only on the leader. A follower's value dates from an earlier
    /// term, and the current leader throttles forwarded writes itself.
    ///
    /// # Errors
    /// 429 when all are taken.
    pub(crate) fn write_permit(&self, leads: bool) -> Result<Permit, HttpError> {
        let Permits { writes, max_writes, .. } = self.permits();
        let permit = acquire(writes, "writes")?;
        let in_flight = max_writes - writes.available_permits();
        if leads && in_flight > self.adaptive.limit() { Err(too_many("writes")) } else { Ok(permit) }
    }

    /// Acquires a permit for a request that waits for this node to catch up, in case its unknown token or key is new.
    pub(crate) fn unknown_caller(&self) -> Result<Permit, HttpError> {
        acquire(&self.unknown_callers, "requests with unknown tokens")
    }

    /// Acquires a permit for a heartbeat, reports or a registration.
    ///
    /// # Errors
    /// 429 when all are taken.
    pub(crate) fn node_write_permit(&self) -> Result<Permit, HttpError> {
        acquire(&self.of_cluster.writes, "heartbeats, reports and registrations")
    }

    /// Waits until a request with this many bytes of reports may be proposed or forwarded.
    pub(crate) async fn turn_for_reports(&self, bytes: usize) -> Option<SemaphorePermit<'_>> {
        self.reports.acquire_many(u32::try_from(bytes.min(REPORTS_BYTES / 4)).ok()?).await.ok()
    }

    /// Acquires a permit for a read that may be forwarded.
    ///
    /// # Errors
    /// 429 when all are taken.
    pub(crate) fn read_permit(&self) -> Result<Permit, HttpError> {
        acquire(&self.permits().reads, "reads")
    }

    /// Returns the permits for which descriptions of collections and statuses wait.
    pub(crate) fn descriptions(&self) -> &Arc<Semaphore> {
        &self.permits().descriptions
    }

    /// Acquires a permit for a plan.
    ///
    /// # Errors
    /// 429 when all are taken.
    pub(crate) fn plan_permit(&self) -> Result<Permit, HttpError> {
        acquire(&self.permits().plans, "plans")
    }

    /// Acquires a permit for a what-if plan, which also needs one for a plan.
    ///
    /// # Errors
    /// 429 when all are taken.
    pub(crate) fn what_if_permit(&self) -> Result<Permit, HttpError> {
        acquire(&self.what_ifs, "what-if plans")
    }

    /// Acquires a permit for a backup.
    ///
    /// # Errors
    /// 429 when all are taken.
    pub(crate) fn backup_permit(&self) -> Result<Permit, HttpError> {
        acquire(&self.backups, "backups")
    }

    /// Starts an empty reservation for a body.
    pub(crate) fn body(&self) -> Reservation {
        Reservation { budget: self.permits().bodies.clone(), held: None, len: 0 }
    }
}

/// One body's reservation in a memory budget. Dropping it releases the bytes.
pub(crate) struct Reservation {
    budget: Arc<Semaphore>,
    held: Option<Permit>,
    len: usize,
}

impl Reservation {
    /// Reserves `bytes` more.
    ///
    /// # Errors
    /// 429 if the budget is exhausted.
    pub(crate) fn grow(&mut self, bytes: usize) -> Result<(), HttpError> {
        let counted = self.len.saturating_sub(SMALL_BODY_BYTES);
        self.len = self.len.saturating_add(bytes);
        let more = self.len.saturating_sub(SMALL_BODY_BYTES) - counted;
        if more == 0 {
            return Ok(());
        }
        let refuse = |_| {
            HttpError::new(
                ErrorCode::Overloaded,
                "too many large request bodies are in flight; nothing was done",
            )
        };
        let more = u32::try_from(more).unwrap_or(u32::MAX);
        let permit = self.budget.clone().try_acquire_many_owned(more).map_err(refuse)?;
        match &mut self.held {
            Some(held) => held.merge(permit),
            None => self.held = Some(permit),
        }
        Ok(())
    }
}

fn semaphore(permits: usize) -> Arc<Semaphore> {
    Arc::new(Semaphore::new(permits))
}

fn acquire(permits: &Arc<Semaphore>, what: &str) -> Result<Permit, HttpError> {
    permits.clone().try_acquire_owned().map_err(|_| too_many(what))
}

fn too_many(what: &str) -> HttpError {
    HttpError::new(ErrorCode::Overloaded, format!("too many {what} are in flight; nothing was done"))
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use ruvector_cluster_raft::ProposeError;
    use tokio::time::Instant;

    use super::*;

    /// A former leader with a slow disk must not keep rejecting writes that it only forwards.
    #[test]
    fn follower_ignores_its_adaptive_write_limit() {
        let (limits, started) = (Limits::new(100), Instant::now());
        for second in 0..20 {
            let at = started + Duration::from_secs(second);
            limits.adaptive.observe_proposal(Some(&ProposeError::Unknown), Duration::ZERO, at);
        }
        let permits =
            |leads| (0..).map_while(|_| limits.write_permit(leads).ok()).collect::<Vec<Permit>>().len();
        assert_eq!(permits(false), adaptive::MAX);
        assert!(permits(true) < 100);
    }

    #[tokio::test]
    async fn clients_leave_the_permits_of_higher_classes() {
        let limits = Limits::new(100);
        let take = || [limits.write_permit(true), limits.read_permit(), limits.plan_permit()];
        let _held =
            in_class(Class::Client, async { Vec::from_iter((0..MAX_SOFT_READS).map(|_| take())) }).await;
        assert!(in_class(Class::Client, async { take() }).await.iter().all(Result::is_err));
        for class in [Class::Operator, Class::Cluster] {
            assert!(in_class(class, async { take() }).await.iter().all(Result::is_ok));
        }
    }

    /// Otherwise a flood of writes could delay a registration until the node's old lease has expired.
    #[test]
    fn registration_succeeds_while_write_permits_are_exhausted() {
        let (limits, mut writes) = (Limits::new(100), Vec::new());
        while let Ok(permit) = PermitKind::Write.acquire(&limits, true) {
            writes.push(permit);
        }
        assert!(PermitKind::Registration.acquire(&limits, true).is_ok());
        assert_eq!(PermitKind::Registration.body_limit(), BODY_LIMIT_BYTES);
    }
}
