//! Injects the fault of one run (a *cell*) of the migration fault table. Reports are held back meanwhile, so that the migration
//! stays in its phase, and are released afterwards.

use std::sync::Arc;

use http::Method;
use ruvector_cluster::unstable::metadata::Metadata;
use ruvector_cluster_protocol::ids::{Incarnation, NodeId};
use ruvector_cluster_protocol::wire::ReportsResponse;
use serde_json::json;

use super::parties::Parties;
use super::rest::Late;
use super::rig::{REACHED_WITHIN, Rig, Step, broken};
use super::{Fault, Stage, split};
use crate::control::{ControlNode, End};
use ruvector_cluster_witness::ApiRequest;

/// The downtimes of a process that restarts within its lease. Other nodes rarely notice the first, and usually report the second.
const RESTART_MS: [u64; 2] = [5, 200];
/// How long a paused node stays paused after it was declared down.
const AWAY_MS: u64 = 300;
/// The duration of a control node outage: longer than a lease or an election.
const OUTAGE_MS: u64 = 1_200;
/// How long a disk stays full: longer than an in-sync copy may be unresponsive.
const FULL_MS: u64 = 1_500;

impl Rig {
    /// Injects the cell's fault. Returns the actions to run after the migration has ended.
    pub(super) async fn inject(&mut self) -> Step<Late> {
        let Some(Parties { primary, from, to }) = self.parties.clone() else {
            return broken("the migration has a source and a target", "none");
        };
        self.cluster.world.trace.note(&["fault", self.cell.fault.text()]);
        let target = to.unwrap_or_else(|| primary.clone());
        let source = from.unwrap_or_else(|| primary.clone());
        let both = [primary.clone(), target.clone()];
        let one = |node: &NodeId| [node.clone()];
        let late = match self.cell.fault {
            Fault::Nothing => Late::default(),
            Fault::PrimaryRestarts => self.restart(&one(&primary)).await?,
            Fault::TargetRestarts => self.restart(&one(&target)).await?,
            Fault::BothRestart => self.restart(&both).await?,
            Fault::SourceRestarts => self.restart(&one(&source)).await?,
            Fault::PrimaryGone => self.lose(&one(&primary)).await?,
            Fault::TargetGone => self.lose(&one(&target)).await?,
            Fault::BothGone => self.lose(&both).await?,
            Fault::SourceGone => self.lose(&one(&source)).await?,
            Fault::PrimaryPaused => self.pause(&one(&primary)).await?,
            Fault::TargetPaused => self.pause(&one(&target)).await?,
            Fault::BothPaused => self.pause(&both).await?,
            Fault::SourcePaused => self.pause(&one(&source)).await?,
            Fault::LeaderKilled | Fault::MajorityKilled | Fault::AllControlKilled => {
                self.kill_control().await?
            }
            Fault::LeaderCutOff => self.cut_leader_off().await?,
            Fault::TargetWiped => self.wipe(&target).await?,
            Fault::TargetDamaged => self.damage(&target).await?,
            Fault::ReportTwice => self.report_twice().await?,
            Fault::ReportLate => Late { reports: self.cluster.world.net.kept_reports(), ..Late::default() },
            Fault::ReportOfOldRun => self.report_of_old_run().await?,
            Fault::Cancelled => self.cancel().await?,
            Fault::TargetDrained => self.wish(&target, "drain", json!({})).await?,
            Fault::SourceDrained => self.wish(&source, "drain", json!({})).await?,
            Fault::TargetInMaintenance => {
                self.wish(&target, "maintenance", json!({ "duration_ms": 60_000 })).await?
            }
            Fault::MovesPaused => self.pause_moves().await?,
            Fault::TargetDiskFull => self.fill_disk(&target).await?,
        };
        self.open();
        Ok(late)
    }

    fn open(&self) {
        self.cluster.world.net.withhold(None);
        self.cluster.set_stalls(|| None);
    }

    async fn takes_effect(&mut self, holds: impl Fn(&Self, &Metadata) -> bool) -> Step {
        if self.wait(REACHED_WITHIN, holds).await {
            return Ok(());
        }
        broken("the fault takes effect", self.describe())
    }

    fn at(&self, node: &NodeId) -> usize {
        self.cluster.data_at(node).unwrap_or(usize::MAX)
    }

    fn run_of(&self, node: &NodeId) -> Incarnation {
        let state = self.cluster.newest_state();
        state.and_then(|state| Some(state.node(node)?.incarnation)).unwrap_or_default()
    }

    fn kill(&self, nodes: &[NodeId]) {
        for node in nodes {
            self.cluster.with_data(self.at(node), |node| node.kill());
        }
    }

    async fn restart(&mut self, nodes: &[NodeId]) -> Step<Late> {
        let before: Vec<(NodeId, Incarnation)> =
            nodes.iter().map(|node| (node.clone(), self.run_of(node))).collect();
        self.kill(nodes);
        let downtime_ms = self.cluster.world.rng.pick(&RESTART_MS).copied().unwrap_or_default();
        self.sleep_ms(downtime_ms).await;
        for node in nodes {
            self.cluster.with_data(self.at(node), |node| *node = node.restart());
        }
        let registered = move |_: &Self, state: &Metadata| {
            before.iter().all(|(node, run)| state.node(node).is_some_and(|row| row.incarnation > *run))
        };
        self.takes_effect(registered).await?;
        Ok(Late::default())
    }

    async fn lose(&mut self, nodes: &[NodeId]) -> Step<Late> {
        self.kill(nodes);
        self.gone.extend(nodes.iter().cloned());
        let nodes = nodes.to_vec();
        self.takes_effect(move |_, state| nodes.iter().all(|node| !state.is_alive(node))).await?;
        Ok(Late::default())
    }

    async fn pause(&mut self, nodes: &[NodeId]) -> Step<Late> {
        for node in nodes {
            self.cluster.with_data(self.at(node), |node| node.set_paused(true));
        }
        let paused = nodes.to_vec();
        self.takes_effect(move |_, state| paused.iter().all(|node| !state.is_alive(node))).await?;
        self.sleep_ms(AWAY_MS).await;
        for node in nodes {
            self.cluster.with_data(self.at(node), |node| node.set_paused(false));
        }
        Ok(Late::default())
    }

    /// Kills the leader, and as many other control nodes as the fault specifies.
    async fn kill_control(&mut self) -> Step<Late> {
        let Some(leader) = self.cluster.leader() else { return broken("somebody leads", self.describe()) };
        let others = self.cluster.control().into_iter().filter(|node| node.name != leader.name);
        let count = match self.cell.fault {
            Fault::MajorityKilled => 1,
            Fault::AllControlKilled => 2,
            _ => 0,
        };
        let killed: Vec<Arc<ControlNode>> = [leader.clone()].into_iter().chain(others.take(count)).collect();
        for node in &killed {
            node.kill(End::PowerLoss);
        }
        if count == 0 {
            self.takes_effect(|rig, _| rig.cluster.leader().is_some()).await?;
            // Release the held reports to the new leader.
            self.open();
        }
        self.sleep_ms(OUTAGE_MS).await;
        for node in &killed {
            node.start();
        }
        self.takes_effect(|rig, _| rig.cluster.leader().is_some()).await?;
        Ok(Late::default())
    }

    async fn cut_leader_off(&mut self) -> Step<Late> {
        let Some(leader) = self.cluster.leader() else { return broken("somebody leads", self.describe()) };
        let net = self.cluster.world.net.clone();
        let others: Vec<String> =
            self.cluster.names().into_iter().filter(|name| *name != leader.name).collect();
        let set = |cut: bool| {
            for other in &others {
                net.set_cut(&leader.name, other, cut);
                net.set_cut(other, &leader.name, cut);
            }
        };
        set(true);
        let name = leader.name.clone();
        self.takes_effect(move |rig, _| rig.cluster.leader().is_some_and(|now| now.name != name)).await?;
        self.open();
        self.sleep_ms(OUTAGE_MS).await;
        set(false);
        Ok(Late::default())
    }

    async fn wipe(&mut self, node: &NodeId) -> Step<Late> {
        let before = self.run_of(node);
        self.witness.excuse(node);
        self.cluster.with_data(self.at(node), |node| *node = node.restart_wiped());
        let node = node.clone();
        self.takes_effect(move |_, state| state.node(&node).is_some_and(|row| row.incarnation > before))
            .await?;
        Ok(Late::default())
    }

    async fn damage(&mut self, node: &NodeId) -> Step<Late> {
        let at = self.at(node);
        let failed = |rig: &Self| rig.cluster.with_data(at, |node| node.machine().disk.counts().failed);
        let before = failed(self);
        self.witness.excuse(node);
        self.cluster.with_data(at, |node| node.machine().disk.fail_next(1));
        if self.cell.stage.is_cutting() {
            // A copy that has closed for its cut writes nothing else.
            self.open();
        }
        // Clients write constantly, so a write soon reaches the target and fails.
        self.takes_effect(move |rig, _| failed(rig) > before).await?;
        Ok(Late::default())
    }

    async fn fill_disk(&mut self, node: &NodeId) -> Step<Late> {
        let at = self.at(node);
        self.cluster.with_data(at, |node| node.machine().disk.set_full(true));
        self.open();
        self.sleep_ms(FULL_MS).await;
        self.cluster.with_data(at, |node| node.machine().disk.set_full(false));
        Ok(Late::default())
    }

    async fn report_twice(&mut self) -> Step<Late> {
        let kept = self.cluster.world.net.kept_reports();
        self.open();
        for report in kept.iter().chain(&kept) {
            self.repeat(report).await?;
        }
        Ok(Late::default())
    }

    async fn report_of_old_run(&mut self) -> Step<Late> {
        let kept = self.cluster.world.net.kept_reports();
        let sender = kept.first().and_then(|kept| NodeId::new(kept.path.split('/').nth(3)?).ok());
        let (Some(first), Some(sender)) = (kept.first().cloned(), sender) else {
            return broken("a report was kept", format!("{kept:?}"));
        };
        self.restart(&[sender]).await?;
        let reply = self.repeat(&first).await?;
        let results: Option<ReportsResponse> = serde_json::from_slice(&reply.bytes).ok();
        let refused = results.is_some_and(|results| {
            results.results.iter().all(|result| result.code.as_deref() == Some("stale_incarnation"))
        });
        // The request may be rejected as a whole, or report by report.
        if !refused && reply.status < 400 {
            return broken("a report from an old incarnation is refused", format!("{:?}", reply.body));
        }
        Ok(Late::default())
    }

    async fn cancel(&mut self) -> Step<Late> {
        let path = self.migration.map_or_else(split::path, |id| format!("/v1/migrations/{id}"));
        let reply = self.ask(ApiRequest::write(Method::DELETE, path, None)).await?;
        let too_late = matches!(self.cell.stage, Stage::HandingOver | Stage::CleaningDone)
            || self.cell.stage.is_cutting();
        let right = if too_late { reply.code() == "too_late" } else { reply.status == 202 };
        if !right {
            return broken("a cancellation is answered", format!("{} {:?}", reply.status, reply.body));
        }
        Ok(Late::default())
    }

    /// Requests a drain or maintenance of a node, as an operator.
    async fn wish(&mut self, node: &NodeId, what: &str, body: serde_json::Value) -> Step<Late> {
        let path = format!("/v1/nodes/{node}/{what}");
        let reply = self.ask(ApiRequest::write(Method::POST, path.clone(), Some(body))).await?;
        if reply.status == 422 {
            // While a copy is still being deleted, it may have no other node to go to. The drain is then rejected without effect.
            return Ok(Late::default());
        }
        if reply.status >= 300 {
            return broken("an operator's request is accepted", format!("{} {:?}", reply.status, reply.body));
        }
        Ok(Late { undo: Some(ApiRequest::write(Method::DELETE, path, None)), ..Late::default() })
    }

    async fn pause_moves(&mut self) -> Step<Late> {
        self.ask(ApiRequest::write(Method::POST, "/v1/rebalance/pause", Some(json!({})))).await?;
        let undo = ApiRequest::write(Method::POST, "/v1/rebalance/resume", Some(json!({})));
        Ok(Late { undo: Some(undo), ..Late::default() })
    }
}
