//! Divides a copy on the simulated disk.
//!
//! Halves are lost with their process. A cut has two atomic steps, and each becomes durable in the middle of its sync. So a crash
//! may leave neither half, only the split-off half, or both, and the process need not have learned of the last step.
//!
//! Caveat: the halves take their rows at the cut. The tests of the production store cover how it tracks concurrent writes.

use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use ruvector_cluster_data_node::copies::{Halves, Idle};
use ruvector_cluster_data_node::replica::memory::MemoryStore;
use ruvector_cluster_data_node::replica::store::StoreError;
use ruvector_cluster_data_node::unstable::CutRule;
use ruvector_cluster_protocol::hashing::{Cut, Cuts};
use ruvector_cluster_protocol::ids::ShardId;
use tokio::time::sleep;

use super::{DataDisk, Life, Slot, State};

/// The maximum number of steps that build the halves.
const MAX_STEPS: u64 = 12;
/// How often a stalled division checks whether it may continue.
const POLL: Duration = Duration::from_millis(5);

/// A point at which a disk stalls its divisions. Its other operations continue.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Stall {
    /// The halves don't become ready.
    Building,
    /// The node reports ready halves, but does not begin the cut.
    BeforeCut,
    /// The split-off copy is durable, but the undivided copy is not replaced.
    WithinCut,
}

/// The halves of one copy.
pub(super) struct Division {
    disk: DataDisk,
    life: Life,
    from: ShardId,
    rule: CutRule,
    /// The identity of the undivided copy.
    identity: Arc<()>,
    steps_left: u64,
}

impl DataDisk {
    /// Stalls divisions at a point, or lets them continue.
    pub(crate) fn set_stall(&self, stall: Option<Stall>) {
        self.state().stall = stall;
    }

    /// Returns the cuts of the latest copy of `shard`, even if that copy is damaged or deleted.
    pub(crate) fn last_cuts(&self, shard: ShardId) -> Cuts {
        self.state().copies.get(&shard).map(|slot| slot.cuts.clone()).unwrap_or_default()
    }
}

impl Division {
    pub(super) fn start(
        disk: &DataDisk,
        life: Life,
        from: ShardId,
        rule: CutRule,
    ) -> Result<Self, StoreError> {
        let identity = disk.state().copies.get(&from).ok_or(StoreError::Missing)?.identity.clone();
        Ok(Self {
            disk: disk.clone(),
            life,
            from,
            rule,
            identity,
            steps_left: disk.rng.between(1, MAX_STEPS),
        })
    }

    /// Returns the undivided copy, if it is still there and the halves can be written.
    fn whole<'a>(&self, state: &'a State) -> Result<&'a Slot, StoreError> {
        if state.is_full {
            return Err(StoreError::Full);
        }
        let is_same = |slot: &&Slot| slot.is_readable() && Arc::ptr_eq(&slot.identity, &self.identity);
        state
            .copies
            .get(&self.from)
            .filter(is_same)
            .filter(|_| state.life == self.life.0)
            .ok_or(StoreError::Missing)
    }

    async fn pass(&self, point: Stall) {
        while self.disk.state().stall == Some(point) {
            sleep(POLL).await;
        }
    }

    async fn sync_half(&self, cut: Cut, half: ShardId) -> Result<(), StoreError> {
        sleep(self.disk.sync_time() / 2).await;
        self.write_half(cut, half)?;
        sleep(self.disk.sync_time() / 2).await;
        Ok(())
    }

    fn write_half(&self, cut: Cut, half: ShardId) -> Result<(), StoreError> {
        let mut state = self.disk.state();
        let whole = self.whole(&state)?;
        let (mut copy, cuts) = (whole.content.copy().ok_or(StoreError::Missing)?, whole.cuts.clone());
        assert!(whole.in_flight.is_empty(), "{cut:?} is made during {:?}", whole.in_flight);
        assert!(copy.state.adopted >= cut.epoch, "{cut:?} is made before its epoch is adopted");
        assert_eq!(CutRule::of(cut), self.rule, "the halves were built for another cut");
        if state.fail_next > 0 {
            state.fail_next -= 1;
            state.counts.failed += 1;
            return Err(StoreError::Unreachable("a sync failed".into()));
        }
        copy.writes.retain(|key, _| self.rule.moves(&cuts, key) == (half == cut.into));
        let slot = state.copies.entry(half).or_default();
        if half == cut.from || !slot.is_held() {
            (slot.content, slot.cuts, slot.identity) =
                (MemoryStore::from(Some(copy)), cuts.with(cut), Arc::default());
        }
        Ok(())
    }
}

#[async_trait]
impl Halves for Division {
    async fn advance(&mut self, idle: Idle) -> Result<u64, StoreError> {
        sleep(self.disk.sync_time()).await;
        if self.steps_left == 0 || idle == Idle::No {
            self.pass(Stall::BeforeCut).await;
        }
        let state = self.disk.state();
        self.whole(&state)?;
        self.steps_left =
            self.steps_left.saturating_sub(1).max(u64::from(state.stall == Some(Stall::Building)));
        Ok(self.steps_left)
    }

    async fn cut(&mut self, cut: Cut) -> Result<(), StoreError> {
        self.pass(Stall::BeforeCut).await;
        self.sync_half(cut, cut.into).await?;
        self.pass(Stall::WithinCut).await;
        self.sync_half(cut, cut.from).await
    }

    async fn release(self: Box<Self>) {
        sleep(self.disk.sync_time()).await;
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use ruvector_cluster_data_node::replica::store::StoreAction;
    use ruvector_cluster_data_node::replica::wire::Write;
    use ruvector_cluster_protocol::ids::{Epoch, Position};
    use ruvector_cluster_witness::SharedRng;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn crash_during_cut_leaves_each_key_in_a_copy() {
        let (cut, mut outcomes) = (Cut::new(ShardId(0), ShardId(1), Epoch(2)), BTreeSet::new());
        let write = |(key, n): (&str, u64)| Write {
            position: Position { epoch: Epoch(1), n },
            key: key.into(),
            value: Some("v".into()),
        };
        for crash_ms in 0..10 {
            let disk = DataDisk::new(SharedRng::new(1));
            disk.set_sync_us((4_000, 4_000));
            let (life, writes) =
                (disk.open(), [("vector-74", 1), ("vector-297", 2)].map(write).map(Into::into).to_vec());
            disk.begin(
                life,
                cut.from,
                &[StoreAction::Create, StoreAction::Append(writes), StoreAction::Adopt(cut.epoch)],
            );
            disk.finish(life, cut.from);
            let mut halves = Division::start(&disk, life, cut.from, CutRule::of(cut)).unwrap();
            tokio::time::timeout(Duration::from_millis(crash_ms), halves.cut(cut)).await.ok();
            disk.crash();
            assert!(halves.cut(cut).await.is_err(), "the process has ended");
            outcomes.insert(disk.copies().values().map(|copy| copy.writes.len()).collect::<Vec<_>>());
        }
        assert_eq!(outcomes, BTreeSet::from([vec![2], vec![2, 1], vec![1, 1]]));
    }
}
