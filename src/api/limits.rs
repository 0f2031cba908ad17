//! Limits on the number of concurrent API requests. Requests over a limit get 429, except where a field says that they wait.

mod adaptive;

use std::sync::Arc;

use tokio::sync::{Mutex, OwnedSemaphorePermit, Semaphore, SemaphorePermit};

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

    /// Starts an empty reservation in the memory budget for this kind of request.
    pub(crate) fn reservation(self, limits: &Limits) -> Reservation {
        match self {
            Self::Write | Self::LeaderRead => limits.body(),
            Self::NodeWrite | Self::Registration => limits.node_body(),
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

/// The concurrency limits of a control node. Requests over a limit get 429 instead of queueing.
pub(crate) struct Limits {
    /// Each write holds a proposal or a forwarded call, and a part of [`BODIES_BYTES`].
    writes: Arc<Semaphore>,
    pub(crate) adaptive: AdaptiveLimit,
    node_writes: Arc<Semaphore>,
    reads: Arc<Semaphore>,
    streams: Arc<Semaphore>,
    backups: Arc<Semaphore>,
    plans: Arc<Semaphore>,
    what_ifs: Arc<Semaphore>,
    unknown_callers: Arc<Semaphore>,
    bodies: Arc<Semaphore>,
    node_bodies: Arc<Semaphore>,
    /// Assessments of health wait for this.
    pub(crate) assessing: Arc<Mutex<()>>,
    /// The bytes of reports that may be in flight. Further ones wait.
    reports: Semaphore,
    /// Heartbeats wait for one of these permits before they are forwarded.
    pub(crate) forwarded_heartbeats: Semaphore,
}

/// Sized for the heartbeats, reports and registrations of thousands of data nodes. They have a separate limit, so client load
/// can't block lease renewal.
const MAX_NODE_WRITES: usize = 4_096;
/// A data node sends a slow heartbeat to the followers too. This bounds what they add to a slow leader's queue. It allows over
/// 1,000 heartbeats per second even at a round trip of 200 ms.
const MAX_FORWARDED_HEARTBEATS: usize = 256;
/// About 2,000 reports, which are applied within 50 ms. More would only delay everything else in the log, until their senders give
/// up and repeat them.
const REPORTS_BYTES: usize = 256 << 10;
/// Reads that are forwarded to the leader.
const MAX_SOFT_READS: usize = 1_024;
/// Open watches and long polls. They may also use at most `STREAMS_PERCENT` of all connections, to leave some for other requests.
const MAX_STREAMS: usize = 20_000;
const STREAMS_PERCENT: usize = 75;
/// The memory budget for client bodies above [`FREE_BODY_BYTES`]. A body counts from its first byte until the response.
const BODIES_BYTES: usize = 128 << 20;
/// The same budget for heartbeats, reports and registrations: 32 bodies of the maximum size.
const NODE_BODIES_BYTES: usize = 512 << 20;
/// The part of each body that is exempt from the budgets. Most bodies are smaller, so large or slow ones can't block a heartbeat.
/// The connection limit bounds the total.
const FREE_BODY_BYTES: usize = 64 << 10;
/// Each backup pins a whole state, and walks it to validate and encode it.
const MAX_BACKUPS: usize = 4;
/// Each plan walks a whole state and holds a model of it.
const MAX_PLANS: usize = 4;
/// A what-if plan may take seconds. One at a time leaves a core to failovers, and the other permits for plans to drains.
const MAX_WHAT_IFS: usize = 1;
/// Anybody can send an unknown token, so such requests get only a small share of the linearizable reads.
const MAX_UNKNOWN_CALLERS: usize = 128;

impl Limits {
    /// Creates the limits for a listener that accepts up to `connections` connections.
    pub(crate) fn new(connections: usize) -> Self {
        let semaphore = |n| Arc::new(Semaphore::new(n));
        let streams = MAX_STREAMS.min(connections.saturating_mul(STREAMS_PERCENT) / 100);
        Self {
            writes: semaphore(adaptive::MAX),
            adaptive: AdaptiveLimit::default(),
            node_writes: semaphore(MAX_NODE_WRITES),
            reads: semaphore(MAX_SOFT_READS),
            streams: semaphore(streams),
            backups: semaphore(MAX_BACKUPS),
            plans: semaphore(MAX_PLANS),
            what_ifs: semaphore(MAX_WHAT_IFS),
            unknown_callers: semaphore(MAX_UNKNOWN_CALLERS),
            bodies: semaphore(BODIES_BYTES),
            node_bodies: semaphore(NODE_BODIES_BYTES),
            assessing: Arc::default(),
            reports: Semaphore::new(REPORTS_BYTES),
            forwarded_heartbeats: Semaphore::new(MAX_FORWARDED_HEARTBEATS),
        }
    }

    /// Acquires a permit for a write. The adaptive limit applies only on the leader. A follower's value dates from an earlier
    /// term, and the current leader throttles forwarded writes itself.
    ///
    /// # Errors
    /// 429 when all are taken.
    pub(crate) fn write_permit(&self, leads: bool) -> Result<Permit, HttpError> {
        let permit = acquire(&self.writes, "writes")?;
        let in_flight = adaptive::MAX - self.writes.available_permits();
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
        acquire(&self.node_writes, "heartbeats, reports and registrations")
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
        acquire(&self.reads, "reads")
    }

    /// Acquires a permit for a watch or a long poll.
    ///
    /// # Errors
    /// 429 when all are taken.
    pub(crate) fn stream_permit(&self) -> Result<Permit, HttpError> {
        acquire(&self.streams, "watches and long polls")
    }

    /// Acquires a permit for a plan.
    ///
    /// # Errors
    /// 429 when all are taken.
    pub(crate) fn plan_permit(&self) -> Result<Permit, HttpError> {
        acquire(&self.plans, "plans")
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

    /// Starts an empty reservation for the body of a client request.
    pub(crate) fn body(&self) -> Reservation {
        Reservation::new(&self.bodies)
    }

    /// Starts an empty reservation for the body of a heartbeat, reports or a registration.
    pub(crate) fn node_body(&self) -> Reservation {
        Reservation::new(&self.node_bodies)
    }
}

/// One body's reservation in a memory budget. Dropping it releases the bytes.
pub(crate) struct Reservation {
    budget: Arc<Semaphore>,
    held: Option<Permit>,
    len: usize,
}

impl Reservation {
    fn new(budget: &Arc<Semaphore>) -> Self {
        Self { budget: budget.clone(), held: None, len: 0 }
    }

    /// Reserves `bytes` more.
    ///
    /// # Errors
    /// 429 if the budget is exhausted.
    pub(crate) fn grow(&mut self, bytes: usize) -> Result<(), HttpError> {
        let counted = self.len.saturating_sub(FREE_BODY_BYTES);
        self.len = self.len.saturating_add(bytes);
        let more = self.len.saturating_sub(FREE_BODY_BYTES) - counted;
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
