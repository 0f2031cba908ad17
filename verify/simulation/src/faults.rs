//! Fault injection. Each fault lasts for a random time, and then heals itself.

mod data;
mod network;
mod operator;
pub(crate) mod outage;
mod resizing;

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use crate::cluster::Cluster;
use crate::control::{ControlNode, End};
use crate::fault_kind::FaultKind;

/// Longer than a lease, an election and a failover together (`Plan::settings`).
const BEYOND_LEASES_MS: (u64, u64) = (2_500, 7_000);

/// Injects faults and counts them.
pub struct Faults {
    cluster: Arc<Cluster>,
    counts: Mutex<BTreeMap<FaultKind, u64>>,
}

impl Faults {
    /// Creates an injector for `cluster`.
    #[must_use]
    pub fn new(cluster: Arc<Cluster>) -> Arc<Self> {
        Arc::new(Self { cluster, counts: Mutex::default() })
    }

    /// Returns the number of faults that took effect, by kind.
    #[must_use]
    pub fn counts(&self) -> BTreeMap<FaultKind, u64> {
        self.counts.lock().unwrap_or_else(PoisonError::into_inner).clone()
    }

    fn between(&self, low: u64, high: u64) -> u64 {
        self.cluster.world.rng.between(low, high)
    }

    async fn wait(&self, low_ms: u64, high_ms: u64) {
        tokio::time::sleep(Duration::from_millis(self.between(low_ms, high_ms))).await;
    }

    fn any_control(&self) -> Option<Arc<ControlNode>> {
        self.cluster.world.rng.pick(&self.cluster.control()).cloned()
    }

    fn any_data(&self) -> usize {
        usize::try_from(self.between(0, self.cluster.data_nodes().saturating_sub(1) as u64)).unwrap_or(0)
    }

    /// Injects one fault and waits until it has healed. Counts it if it took effect.
    pub async fn inject(self: Arc<Self>, kind: FaultKind) {
        self.cluster.world.trace.note(&["fault", &format!("{kind:?}")]);
        let took_effect = match kind {
            FaultKind::ControlKill => self.control_ends(End::Kill).await,
            FaultKind::ControlPowerLoss => self.control_ends(End::PowerLoss).await,
            FaultKind::ControlCrashAtDiskOp => self.crash_at_disk_op().await,
            FaultKind::PowerLossOfAll => self.power_loss_of_all().await,
            FaultKind::ControlOutage => self.control_outage().await,
            FaultKind::ControlOutageWithDataFault => self.control_outage_with_data_fault().await,
            FaultKind::ControlPause => self.control_pause(self.any_control(), (50, 4_000)).await,
            FaultKind::LeaderPause => self.control_pause(self.cluster.leader(), BEYOND_LEASES_MS).await,
            FaultKind::ControlSlowDisk
            | FaultKind::ControlStalledDisk
            | FaultKind::ControlDiskError
            | FaultKind::ControlDiskFull => self.disk_fault(kind).await,
            FaultKind::WallClockJump => self.jump_clock(),
            FaultKind::LeaderTransfer => self.transfer().await,
            FaultKind::MemberReplaced => self.replace_member().await,
            FaultKind::MemberSwapped => self.swap_member().await,
            FaultKind::Isolation | FaultKind::Partition | FaultKind::OneWayCut | FaultKind::PartialCut => {
                self.cut(kind).await
            }
            FaultKind::LeaderDeposed => self.depose_leader().await,
            FaultKind::LeaderRestart => self.restart_leader().await,
            FaultKind::FalseAlarm => self.false_alarm().await,
            FaultKind::SlowLinks => self.slow_links().await,
            FaultKind::BadNetwork => self.bad_network().await,
            FaultKind::DataKill => self.data_kill().await,
            FaultKind::DataPause => self.data_pause().await,
            FaultKind::DataAddressesSwapped => self.swap_addresses().await,
            FaultKind::DataWipe => self.data_wipe(),
            FaultKind::DataSetBack => self.data_set_back().await,
            FaultKind::DataStoreFails => self.store_fails().await,
            FaultKind::DataStoreBroken => self.store_broken().await,
            FaultKind::DataUnreached => self.unreach().await,
            FaultKind::DataSlowDisk => self.slow_store().await,
            FaultKind::DataDiskFull => self.full_store().await,
            FaultKind::Migration => self.migrate().await,
            FaultKind::Drain => self.drain().await,
            FaultKind::DataSlowNode => self.slow_node().await,
            FaultKind::Maintenances => self.maintenances().await,
            FaultKind::Rebalance => self.rebalance().await,
            FaultKind::FailureTimeout => self.change_timeout().await,
            FaultKind::Split => self.split().await,
            FaultKind::ReplicationFactor => self.change_replication_factor().await,
        };
        if took_effect {
            *self.counts.lock().unwrap_or_else(PoisonError::into_inner).entry(kind).or_default() += 1;
        }
    }

    async fn control_ends(&self, how: End) -> bool {
        let Some(node) = self.any_control() else { return false };
        let ended = node.kill(how);
        self.wait(10, 6_000).await;
        node.start();
        ended
    }

    async fn restart_leader(&self) -> bool {
        let Some(leader) = self.cluster.leader() else { return false };
        let ended = leader.kill(End::Kill);
        self.wait(0, 30).await;
        leader.start();
        ended
    }

    async fn crash_at_disk_op(&self) -> bool {
        // Skip a node without a process. The fault would hit its next process, which would hang forever since nothing kills it.
        let Some(node) = self.any_control().filter(|node| node.is_up()) else { return false };
        let disk = node.disk();
        disk.die_after(self.between(1, 60));
        let died = tokio::time::timeout(Duration::from_secs(6), disk.died()).await.is_ok();
        node.kill(End::PowerLoss);
        self.wait(10, 3_000).await;
        node.start();
        died
    }

    async fn power_loss_of_all(&self) -> bool {
        let control = self.cluster.control();
        let lost = control.iter().filter(|node| node.kill(End::PowerLoss)).count();
        let all = self.cluster.data_nodes();
        for at in 0..all {
            self.cluster.with_data(at, |node| node.kill());
        }
        self.wait(10, 2_000).await;
        for node in control {
            node.start();
            self.wait(0, 300).await;
        }
        for at in 0..all {
            self.revive_data(at);
            self.wait(0, 300).await;
        }
        lost > 0
    }

    async fn control_pause(&self, node: Option<Arc<ControlNode>>, (least_ms, most_ms): (u64, u64)) -> bool {
        let Some(node) = node else { return false };
        let paused = node.set_paused(true);
        self.wait(least_ms, most_ms).await;
        node.set_paused(false);
        paused
    }

    async fn disk_fault(&self, kind: FaultKind) -> bool {
        let Some(node) = self.any_control() else { return false };
        let draw = self.between(0, 2);
        let slow_ms = self.between(5, 150);
        let fails = kind == FaultKind::ControlDiskError;
        if fails {
            self.cluster.set_failing(&node.name, true);
        }
        if kind == FaultKind::ControlDiskFull {
            node.fill_disk();
        }
        node.with_disk(|disk| match (kind, draw) {
            (FaultKind::ControlSlowDisk, _) => disk.set_sync_time(Some(Duration::from_millis(slow_ms))),
            (FaultKind::ControlStalledDisk, _) => disk.set_stalled(true),
            (FaultKind::ControlDiskFull, _) => {}
            (_, 0) => disk.fail_syncs(),
            (_, 1) => disk.fail_writes(),
            (_, _) => disk.fail_reads(),
        });
        self.wait(50, 4_000).await;
        node.heal_disk();
        if fails {
            self.cluster.set_failing(&node.name, false);
        }
        node.is_up()
    }

    fn jump_clock(&self) -> bool {
        let by_ms = i64::try_from(self.between(0, 7_200_000)).unwrap_or(0) - 3_600_000;
        if self.between(0, 1) == 0 {
            self.any_control().iter().for_each(|node| node.clock().jump_wall(by_ms));
        } else {
            self.cluster.with_data(self.any_data(), |node| node.machine().clock.jump_wall(by_ms));
        }
        true
    }

    fn revive_data(&self, at: usize) {
        self.cluster.with_data(at, |node| {
            if !node.is_running() {
                *node = node.restart();
            }
        });
    }
}
