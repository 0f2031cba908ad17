//! Builds the two halves of a copy on disk while the copy serves, and makes the cut.
//!
//! Each half is a new database at its final path, since an open database can't be moved. The *lower* half is in the copy's own
//! directory, and the *upper* half in that of the split-off shard. No journal refers to them before the cut, so a restart removes
//! them. The cut writes the upper half's journal, and then replaces the copy's journal by the lower half's.
//!
//! A walk over the keys copies each row to its half. The copy tracks the keys that change meanwhile, and they are copied again.
//! A key is always read after its change was taken from that set, so the last read of each key sees its last change.

use std::io;
use std::sync::{Arc, Mutex};

use async_trait::async_trait;
use mutants::{Mutant, is_on};
use ruvector_cluster_protocol::clock::{Clock as _, SystemClock};
use ruvector_cluster_protocol::fail_point;
use ruvector_cluster_protocol::hashing::Cut;
use ruvector_cluster_protocol::wire::split_space_bytes;
use tokio::task::spawn_blocking;

use super::copy::{Copy, unpoison};
use super::{Kept, Slot};
use crate::copies::{Halves, Idle};
use crate::disk;
use crate::replica::Key;
use crate::replica::partitioning::CutRule;
use crate::replica::store::StoreError;
use crate::replica::wire::Write;
use crate::store::ShardStore;
use crate::store::index;

/// The bytes that one step of the walk copies, in addition to the copy's growth since the last step.
const STEP_BYTES: u64 = 1 << 20;
/// The walk pauses while the halves' backlog exceeds the copy's by this many rows, so that the node does not throttle clients.
const MAX_BACKLOG: u64 = 16_384;
/// The halves are ready if their backlog exceeds the copy's by at most this many rows.
const READY_BACKLOG: u64 = 512;
/// The halves fail once their indexes have made no progress for this long.
const INDEX_TIMEOUT_MS: u64 = 60_000;
/// The halves fail below this much free space, so that they don't make the node's copies fail.
const MIN_FREE_BYTES: u64 = split_space_bytes(0);

/// How many steps with ready halves announce the cut: about 5 s. Another node may need much longer for its halves.
const MAX_ANNOUNCEMENTS: u32 = 200;

enum Walk {
    After(Option<Key>),
    Done,
}

pub(super) struct Division<S: ShardStore> {
    from: Arc<Kept<S>>,
    into: Arc<Kept<S>>,
    whole: Arc<Copy<S>>,
    lower: Arc<Copy<S>>,
    /// `None` once the split-off shard has a copy.
    upper: Option<Arc<Copy<S>>>,
    rule: CutRule,
    walk: Walk,
    rows_walked: u64,
    /// The copy's size at the last step.
    last_bytes: u64,
    announcements: u32,
    /// The lowest search backlog of the complete halves, and when it was reached.
    lowest_backlog: Option<(u64, u64)>,
    is_cut: bool,
}

impl<S: ShardStore> Kept<S> {
    /// See [`NodeStore::divide`](crate::copies::NodeStore::divide).
    pub(crate) async fn divide(
        self: Arc<Self>,
        into: Arc<Self>,
        rule: CutRule,
    ) -> Result<Box<dyn Halves>, StoreError> {
        let division =
            spawn_blocking(move || Division::start(self, into, rule)).await.map_err(io::Error::other)??;
        Ok(Box::new(OnThread(Arc::new(Mutex::new(division)))))
    }

    fn is_absent(&self) -> bool {
        matches!(*unpoison(self.slot.read()), Slot::Absent)
    }

    /// Removes the directory and then runs `then`, unless there is a copy.
    fn reset_if_absent<T>(
        &self,
        then: impl FnOnce() -> Result<T, StoreError>,
    ) -> Result<Option<T>, StoreError> {
        let (_maintenance, _changing) = (self.lock_maintenance(), unpoison(self.actions.lock()));
        if let Slot::Unopened(why, _) = &*unpoison(self.slot.read()) {
            return Err(io::Error::other(why.detail()).into());
        }
        if !self.is_absent() {
            return Ok(None);
        }
        self.clear()?;
        self.remove_trash()?;
        then().map(Some)
    }
}

impl<S: ShardStore> Division<S> {
    pub(super) fn start(from: Arc<Kept<S>>, into: Arc<Kept<S>>, rule: CutRule) -> Result<Self, StoreError> {
        let whole = from.copy()?;
        let last_bytes = whole.size().bytes;
        let (needed, free) = (split_space_bytes(last_bytes), from.available_bytes()?);
        if free < needed {
            return Err(io::Error::other(format!(
                "the halves need {needed} bytes of disk space, but only {free} are free"
            ))
            .into());
        }
        let lower = Copy::make_half(&from.dir, &from.options)?;
        let upper = into.reset_if_absent(|| {
            disk::create_dir(&into.dir)?;
            Copy::make_half(&into.dir, &into.options)
        });
        whole.take_changed();
        let division = Self {
            from,
            into,
            whole,
            lower,
            upper: None,
            rule,
            walk: Walk::After(None),
            rows_walked: 0,
            announcements: 0,
            lowest_backlog: None,
            last_bytes,
            is_cut: false,
        };
        match upper {
            Ok(upper) => Ok(Self { upper, ..division }),
            Err(error) => {
                division.release();
                Err(error)
            }
        }
    }

    fn halves(&self) -> impl Iterator<Item = &Arc<Copy<S>>> {
        self.upper.iter().chain([&self.lower])
    }

    fn put(&self, writes: Vec<Write>) {
        let cuts = self.whole.cuts();
        for write in writes {
            if let Some(half) =
                if self.rule.moves(&cuts, &write.key) { self.upper.as_ref() } else { Some(&self.lower) }
            {
                half.put_in_half(write);
            }
        }
    }

    /// Copies the keys that have changed behind the walk.
    fn catch_up(&self) -> Result<(), StoreError> {
        if !Arc::ptr_eq(&self.from.copy()?, &self.whole) {
            return Err(StoreError::Missing);
        }
        let is_walked = |key: &Key| match &self.walk {
            Walk::After(after) => Some(key) <= after.as_ref(),
            Walk::Done => true,
        };
        // One key at a time, since writes wait while the copy is read.
        for key in self.whole.take_changed().into_iter().take_while(is_walked) {
            self.put(vec![self.whole.read_for_half(key)?]);
        }
        Ok(())
    }

    pub(super) fn advance(&mut self, idle: Idle) -> Result<u64, StoreError> {
        if self.from.available_bytes()? < MIN_FREE_BYTES {
            return Err(StoreError::Full);
        }
        // The leader cancels a split on an error, but a committed cut has to be made.
        if idle == Idle::Yes && crate::system_memory::is_low() {
            return Err(io::Error::other("the node is low on memory").into());
        }
        let bytes = self.whole.size().bytes;
        let growth = bytes.saturating_sub(std::mem::replace(&mut self.last_bytes, bytes));
        self.catch_up()?;
        // Such halves index nothing before the end of the walk.
        let inherits = index::optional(&*self.lower.database()?).is_some();
        if let Walk::After(after) = &self.walk
            && (inherits || self.extra_backlog(idle) < MAX_BACKLOG)
        {
            let chunk = self.whole.read_chunk(after.as_ref(), None, STEP_BYTES + growth)?;
            self.rows_walked += chunk.writes.len() as u64;
            self.walk = chunk.upto.map_or(Walk::Done, |upto| Walk::After(Some(upto)));
            let read_again =
                |row: Write| if row.is_placeholder() { self.whole.read_for_half(row.key) } else { Ok(row) };
            self.put(chunk.writes.into_iter().map(read_again).collect::<Result<_, _>>()?);
            if inherits && matches!(self.walk, Walk::Done) {
                self.inherit_indexes()?;
            }
        }
        self.halves().try_for_each(|half| half.flush_half())?;
        let to_walk = match self.walk {
            // The copy may have grown or shrunk, so this is an estimate. It changes with each step, which shows progress.
            Walk::After(_) => self.whole.size().vectors.abs_diff(self.rows_walked) + 1,
            Walk::Done => 0,
        };
        let rows_left =
            to_walk + self.extra_backlog(idle).saturating_sub(READY_BACKLOG).max(self.search_backlog(idle)?);
        if rows_left == 0 && self.announcements < MAX_ANNOUNCEMENTS {
            self.announcements += 1;
            S::before_cut(&self.from.options);
        }
        Ok(rows_left)
    }

    fn inherit_indexes(&self) -> Result<(), StoreError> {
        let parent = self.whole.database()?;
        for half in self.halves() {
            half.flush_most()?;
            index::start_from(&*half.database()?, &*parent);
        }
        Ok(())
    }

    fn extra_backlog(&self, idle: Idle) -> u64 {
        let backlog = |copy: &Arc<Copy<S>>| copy.database().map_or(0, |database| index::backlog(&*database));
        match idle {
            Idle::Yes => self.halves().map(backlog).sum::<u64>().saturating_sub(backlog(&self.whole)),
            Idle::No => 0,
        }
    }

    /// Returns the rows that keep the halves from being searched, unless the copy can't be searched either.
    /// Fails if writes keep outrunning their indexes, since the split would never end.
    fn search_backlog(&mut self, idle: Idle) -> Result<u64, StoreError> {
        let is_searchable = || self.whole.database().is_ok_and(|database| index::fault(&*database).is_none());
        let backlogs = || self.halves().filter_map(|half| index::awaited_rows(&*half.database().ok()?));
        let rows = if idle == Idle::Yes && is_searchable() { backlogs().sum() } else { 0 };
        let now_ms = SystemClock.boot_ms();
        let lowest = self.lowest_backlog.filter(|(lowest, _)| *lowest <= rows).unwrap_or((rows, now_ms));
        self.lowest_backlog = (rows > 0 && matches!(self.walk, Walk::Done)).then_some(lowest);
        if now_ms.saturating_sub(lowest.1) >= INDEX_TIMEOUT_MS {
            return Err(io::Error::other(format!(
                "the indexes of the halves lack {rows} rows, and don't catch up"
            ))
            .into());
        }
        Ok(rows)
    }

    /// The first step of the cut.
    pub(super) fn complete_upper(&mut self, cut: Cut) -> Result<(), StoreError> {
        if CutRule::of(cut) != self.rule && !is_on(Mutant::SpreadUnchecked) {
            return Err(io::Error::other("the halves divide the partitions differently than the cut").into());
        }
        let _changing = unpoison(self.into.actions.lock());
        if !matches!(self.walk, Walk::Done) || self.into.is_absent() != self.upper.is_some() {
            return Err(io::Error::other(
                "the halves are incomplete, or the split-off shard's copy has changed",
            )
            .into());
        }
        self.catch_up()?;
        if let Some(upper) = &self.upper {
            self.into.inherit_forks(&self.from)?;
            upper.complete_half(&self.whole, cut)?;
        }
        if let Some(upper) = self.upper.take() {
            *unpoison(self.into.slot.write()) = Slot::Open(upper);
        }
        Ok(())
    }

    pub(super) fn cut(&mut self, cut: Cut) -> Result<(), StoreError> {
        S::before_cut(&self.from.options);
        // Repairs are no actions of the replica, but they must not change the copy during the cut either.
        let from = self.from.clone();
        let _changing = unpoison(from.actions.lock());
        self.complete_upper(cut)?;
        fail_point::pass("split", "upper");
        self.lower.complete_half(&self.whole, cut)?;
        *unpoison(self.from.slot.write()) = Slot::Open(self.lower.clone());
        self.is_cut = true;
        Ok(())
    }

    pub(super) fn release(self) {
        if self.is_cut {
            return self.whole.remove_unused();
        }
        self.whole.stop_tracking();
        drop(self.upper);
        if let Err(error) = self.into.reset_if_absent(|| Ok(())) {
            tracing::warn!(dir = %self.into.dir.display(), %error, "cannot remove an unused half, so it still uses disk space");
        }
        // If it is unknown which journal is on disk, both databases stay until the next start.
        if !self.lower.needs_new_journal() {
            self.lower.remove_unused();
        }
    }
}

/// Runs the steps of a division on threads for blocking calls.
struct OnThread<S: ShardStore>(Arc<Mutex<Division<S>>>);

#[async_trait]
impl<S: ShardStore> Halves for OnThread<S> {
    async fn advance(&mut self, idle: Idle) -> Result<u64, StoreError> {
        let division = self.0.clone();
        spawn_blocking(move || unpoison(division.lock()).advance(idle)).await.map_err(io::Error::other)?
    }

    async fn cut(&mut self, cut: Cut) -> Result<(), StoreError> {
        let division = self.0.clone();
        spawn_blocking(move || unpoison(division.lock()).cut(cut)).await.map_err(io::Error::other)?
    }

    async fn release(self: Box<Self>) {
        if let Some(division) = Arc::into_inner(self.0) {
            spawn_blocking(|| unpoison(division.into_inner()).release()).await.ok();
        }
    }
}
