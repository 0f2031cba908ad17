//! How much runs at once. More is refused with 429, so that nothing piles up.

use std::sync::Arc;

use tokio::sync::{OwnedSemaphorePermit, Semaphore};

use super::error::{ApiError, Code};
use super::pace::{self, Pace};

/// The longest body of most requests.
pub(super) const BODY_LIMIT_BYTES: usize = 1 << 20;

/// The longest body of heartbeats and reports.
pub(super) const LARGE_BODY_LIMIT_BYTES: usize = 16 << 20;

/// What kind of place a request to the leader takes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Place {
    /// Changes something; its body is small.
    Write,
    /// A heartbeat or reports: large body, a limit of its own for how many run at once.
    NodeWrite,
    /// A data node's registration: a small body, and a place among heartbeats and reports, so that no flood of writes keeps it out.
    Registration,
    /// Reads what only the leader knows, unless it is content with a stale answer.
    LeaderRead,
}

impl Place {
    /// The longest body that such a request may have.
    pub(super) fn body_limit(self) -> usize {
        match self {
            Self::Write | Self::Registration | Self::LeaderRead => BODY_LIMIT_BYTES,
            Self::NodeWrite => LARGE_BODY_LIMIT_BYTES,
        }
    }

    /// Room for its body.
    pub(super) fn room(self, limits: &Limits) -> Room {
        match self {
            Self::Write | Self::LeaderRead => limits.body(),
            Self::NodeWrite | Self::Registration => limits.node_body(),
        }
    }

    /// Takes the place.
    ///
    /// # Errors
    /// 429 when all are taken.
    pub(super) fn take(self, limits: &Limits, leads: bool) -> Result<Permit, ApiError> {
        match self {
            Self::Write => limits.write(leads),
            Self::NodeWrite | Self::Registration => limits.node_write(),
            Self::LeaderRead => limits.read(),
        }
    }
}

/// Holds one place among those that run at once.
pub(super) type Permit = OwnedSemaphorePermit;

/// How much runs at once; more is refused with 429, so that nothing piles up.
pub struct Limits {
    /// Each holds a proposal or a forwarded call, and a part of [`BODIES_BYTES`].
    writes: Arc<Semaphore>,
    pub(super) pace: Pace,
    node_writes: Arc<Semaphore>,
    reads: Arc<Semaphore>,
    streams: Arc<Semaphore>,
    backups: Arc<Semaphore>,
    plans: Arc<Semaphore>,
    unknown_callers: Arc<Semaphore>,
    bodies: Arc<Semaphore>,
    node_bodies: Arc<Semaphore>,
}

/// Heartbeats, reports and registrations of thousands of data nodes. They have places of their own, so that clients never take a
/// lease's.
const MAX_NODE_WRITES: usize = 4_096;
/// Reads passed on to the leader.
const MAX_SOFT_READS: usize = 1_024;
/// Open watches and long polls, and at most this part of all connections, so that others find a place.
const MAX_STREAMS: usize = 20_000;
const STREAMS_PERCENT: usize = 75;
/// Bodies above [`FREE_BODY_BYTES`] that are here at once, from their first byte until the answer.
const BODIES_BYTES: usize = 128 << 20;
/// Those of heartbeats, reports and registrations: 32 of the longest.
const NODE_BODIES_BYTES: usize = 512 << 20;
/// What every request may bring: most are shorter, so that long bodies, or slow ones, hold up no heartbeat. It is bounded by the
/// number of connections.
const FREE_BODY_BYTES: usize = 64 << 10;
/// Each holds a whole state, and is checked and written out by a walk over all of it.
const MAX_BACKUPS: usize = 4;
/// Each walks over a whole state and holds a description of it.
const MAX_PLANS: usize = 4;
/// Anybody can send an unknown token, so few of the places for linearizable reads go to them.
const MAX_UNKNOWN_CALLERS: usize = 128;

impl Limits {
    /// For a listener that takes on so many connections.
    pub fn new(connections: usize) -> Self {
        let semaphore = |n| Arc::new(Semaphore::new(n));
        let streams = MAX_STREAMS.min(connections.saturating_mul(STREAMS_PERCENT) / 100);
        Self {
            writes: semaphore(pace::MOST),
            pace: Pace::default(),
            node_writes: semaphore(MAX_NODE_WRITES),
            reads: semaphore(MAX_SOFT_READS),
            streams: semaphore(streams),
            backups: semaphore(MAX_BACKUPS),
            plans: semaphore(MAX_PLANS),
            unknown_callers: semaphore(MAX_UNKNOWN_CALLERS),
            bodies: semaphore(BODIES_BYTES),
            node_bodies: semaphore(NODE_BODIES_BYTES),
        }
    }
}

impl Limits {
    /// A place for a write. What is passed on is held up by the leader's pace; this node's own, from when it led, says nothing of that.
    ///
    /// # Errors
    /// 429 when all are taken.
    pub fn write(&self, leads: bool) -> Result<Permit, ApiError> {
        let place = take(&self.writes, "writes")?;
        let under_way = pace::MOST - self.writes.available_permits();
        if leads && under_way > self.pace.places() { Err(too_many("writes")) } else { Ok(place) }
    }

    /// A place for a request that waits until this node knows whether its token or key is a new one.
    pub(super) fn unknown_caller(&self) -> Result<Permit, ApiError> {
        take(&self.unknown_callers, "requests with unknown tokens")
    }

    /// A place for a heartbeat, reports or a registration.
    ///
    /// # Errors
    /// 429 when all are taken.
    pub fn node_write(&self) -> Result<Permit, ApiError> {
        take(&self.node_writes, "heartbeats, reports and registrations")
    }

    /// A place for a read that may be passed on.
    ///
    /// # Errors
    /// 429 when all are taken.
    pub fn read(&self) -> Result<Permit, ApiError> {
        take(&self.reads, "reads")
    }

    /// A place for a watch or a long poll.
    ///
    /// # Errors
    /// 429 when all are taken.
    pub fn stream(&self) -> Result<Permit, ApiError> {
        take(&self.streams, "watches and long polls")
    }

    /// A place for a plan.
    ///
    /// # Errors
    /// 429 when all are taken.
    pub fn plan(&self) -> Result<Permit, ApiError> {
        take(&self.plans, "plans")
    }

    /// A place for a backup.
    ///
    /// # Errors
    /// 429 when all are taken.
    pub fn backup(&self) -> Result<Permit, ApiError> {
        take(&self.backups, "backups")
    }
}

impl Limits {
    /// Room for the body of a client's request.
    pub(super) fn body(&self) -> Room {
        Room::new(&self.bodies)
    }

    /// Room for the body of a heartbeat, of reports or of a registration.
    pub(super) fn node_body(&self) -> Room {
        Room::new(&self.node_bodies)
    }
}

/// Room for one body. Until it is dropped, its bytes are counted.
pub(super) struct Room {
    all: Arc<Semaphore>,
    held: Option<Permit>,
    len: usize,
}

impl Room {
    fn new(all: &Arc<Semaphore>) -> Self {
        Self { all: all.clone(), held: None, len: 0 }
    }

    /// Counts more of the body.
    ///
    /// # Errors
    /// 429 when there is no room for it.
    pub(super) fn grow(&mut self, bytes: usize) -> Result<(), ApiError> {
        let counted = self.len.saturating_sub(FREE_BODY_BYTES);
        self.len = self.len.saturating_add(bytes);
        let more = self.len.saturating_sub(FREE_BODY_BYTES) - counted;
        if more == 0 {
            return Ok(());
        }
        let refuse =
            |_| ApiError::new(Code::Overloaded, "too many long bodies are in flight; nothing was done");
        let more = u32::try_from(more).unwrap_or(u32::MAX);
        let permit = self.all.clone().try_acquire_many_owned(more).map_err(refuse)?;
        match &mut self.held {
            Some(held) => held.merge(permit),
            None => self.held = Some(permit),
        }
        Ok(())
    }
}

fn take(places: &Arc<Semaphore>, what: &str) -> Result<Permit, ApiError> {
    places.clone().try_acquire_owned().map_err(|_| too_many(what))
}

fn too_many(what: &str) -> ApiError {
    ApiError::new(Code::Overloaded, format!("too many {what} are in flight; nothing was done"))
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use ruvector_cluster_raft::ProposeError;
    use tokio::time::Instant;

    use super::*;

    /// A control node that had led on a slow disk went on refusing what it only passed on.
    #[test]
    fn what_is_passed_on_is_not_held_up_by_the_pace_of_an_earlier_lead() {
        let (limits, begun) = (Limits::new(100), Instant::now());
        for second in 0..20 {
            let at = begun + Duration::from_secs(second);
            limits.pace.note_end(Some(&ProposeError::Unknown), Duration::ZERO, at);
        }
        let places = |leads| (0..).map_while(|_| limits.write(leads).ok()).collect::<Vec<Permit>>().len();
        assert_eq!(places(false), pace::MOST);
        assert!(places(true) < 100);
    }

    /// It waited for a place among the writes, of which there are few in a flood, until its old lease had run out.
    #[test]
    fn a_data_node_registers_while_writes_have_all_their_places() {
        let (limits, mut writes) = (Limits::new(100), Vec::new());
        while let Ok(place) = Place::Write.take(&limits, true) {
            writes.push(place);
        }
        assert!(Place::Registration.take(&limits, true).is_ok());
        assert_eq!(Place::Registration.body_limit(), BODY_LIMIT_BYTES);
    }
}
