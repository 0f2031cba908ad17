//! Reports the copies that are assigned and don't serve, although nothing has failed: they are opening, or their node is paused.
//!
//! The target of a planned move opens its copy as part of that move, so it causes no finding unless that takes long.

use std::cell::OnceCell;
use std::collections::{BTreeMap, BTreeSet};

use ruvector_cluster_protocol::ids::{CollectionId, NodeId, ShardId};
use ruvector_cluster_protocol::unstable::AttachedStorage;
use ruvector_cluster_protocol::wire::HealthStatus::{Degraded, Healthy, Unavailable};
use ruvector_cluster_protocol::wire::{Intent, Phase, ShardStatus};

use super::Remedy;
use super::code::Code;
use super::issue::Issue;
use super::message::Message;
use crate::engine::leader_view::{Cause, Condition, LeaderView, Need};
use crate::engine::metadata::{Metadata, MigrationRow, ShardRow};
use crate::engine::text::some;

const CAUSES: [Cause; 2] = [Cause::Paused, Cause::Opening];
/// How long the target of a planned move may take to open its copy. After that, the pause is an outage.
const PLANNED_PAUSE_MS: u64 = 30_000;

/// Says which copies serve.
pub(crate) struct Service<'a> {
    state: &'a Metadata,
    view: &'a LeaderView,
    /// The shard and target of each planned move whose end the target's last report doesn't cover.
    moves: OnceCell<BTreeSet<(ShardId, &'a NodeId)>>,
}

impl<'a> Service<'a> {
    pub(crate) fn new(state: &'a Metadata, view: &'a LeaderView) -> Self {
        Self { state, view, moves: OnceCell::new() }
    }

    /// Returns what keeps the copy from serving.
    pub(crate) fn refusal(&self, node: &NodeId, shard: ShardId) -> Option<Condition<'a>> {
        let conditions = self.view.conditions(self.state);
        // A copy that has not reported on its role counts too: what the leader doesn't know is never good.
        let obstacle = conditions.obstacle(node, shard, Need::Serve)?;
        if obstacle.cause != Cause::Opening {
            return conditions.refusal(node, shard, Need::Serve);
        }
        let moves =
            self.moves.get_or_init(|| self.state.migrations().filter_map(|row| self.arrival(row)).collect());
        (!moves.contains(&(shard, node))).then_some(obstacle)
    }

    fn arrival(&self, row: &'a MigrationRow) -> Option<(ShardId, &'a NodeId)> {
        let to = row.to.as_ref()?;
        // The target's own report may end the move just before its heartbeat says that it serves.
        let is_unreported = || {
            let serving = self.view.report(to).serving.as_ref();
            serving.is_some_and(|serving| (1..row.revision.0).contains(&serving.installed.0))
        };
        let is_done = row.phase == Phase::Done && is_unreported();
        let is_recent = || {
            let reported_ms = self.view.nodes.get(to).map_or(0, |last| last.last_heartbeat_wall_ms);
            reported_ms < row.updated_ms.saturating_add(PLANNED_PAUSE_MS)
        };
        (is_done || (row.phase == Phase::HandingOver && is_recent())).then_some((row.shard, to))
    }

    /// Returns whether the shard's primary is known not to serve, and no other copy serves meanwhile. Only read-only ones can.
    fn is_unserved(&self, row: &ShardRow) -> bool {
        let is_refused =
            |node: &NodeId| self.refusal(node, row.id).is_some_and(|refusal| refusal.is_confirmed);
        match self.state.attached_storage() {
            Some(AttachedStorage::ReadOnly) => row.in_sync.iter().all(is_refused),
            Some(AttachedStorage::Shared | AttachedStorage::Local) | None => {
                row.primary.iter().all(is_refused)
            }
        }
    }

    /// Returns the live in-sync copies of the shard that are opening or paused.
    fn idle_copies(&self, row: &'a ShardRow) -> impl Iterator<Item = (&'a NodeId, Condition<'a>)> {
        let refusals = row.in_sync.iter().filter_map(|node| Some((node, self.refusal(node, row.id)?)));
        refusals.filter(|(_, refusal)| CAUSES.contains(&refusal.cause))
    }

    /// Returns whether the shard serves nothing until one of its copies has opened, or is no longer paused.
    pub(crate) fn is_waiting(&self, row: &'a ShardRow) -> bool {
        let is_read_only = self.state.attached_storage() == Some(AttachedStorage::ReadOnly);
        let mut idle = self.idle_copies(row);
        idle.any(|(node, _)| is_read_only || row.primary.as_ref() == Some(node)) && self.is_unserved(row)
    }

    /// Lowers a shard's status in the replicated state to what its copies serve.
    pub(crate) fn status(&self, shard: ShardId, committed: ShardStatus) -> ShardStatus {
        match self.state.shard(shard) {
            _ if committed == ShardStatus::Unassigned || committed == ShardStatus::Unavailable => committed,
            Some(row) if self.is_unserved(row) => ShardStatus::Unavailable,
            Some(row) if row.in_sync.iter().any(|node| self.refusal(node, shard).is_some()) => {
                ShardStatus::Degraded
            }
            Some(_) | None => committed,
        }
    }
}

pub(super) fn findings(state: &Metadata, view: &LeaderView) -> Vec<Issue> {
    let service = Service::new(state, view);
    let rows = view.conditions(state).shards(CAUSES).into_iter().filter_map(|id| state.shard(id));
    let mut waiting = Vec::new();
    let mut by_node = BTreeMap::<&NodeId, (Condition<'_>, Vec<ShardId>)>::new();
    // Other findings cover the shards that are unassigned or lost.
    for row in rows.filter(|row| !row.founding && !row.lost) {
        if service.is_waiting(row) {
            waiting.push(row.id);
        }
        for (node, condition) in service.idle_copies(row) {
            by_node.entry(node).or_insert((condition, Vec::new())).1.push(row.id);
        }
    }
    let advice = "Stop no other server. If this lasts, see the logs of these servers. To wait";
    let mut findings = Vec::from_iter(wrong_addresses(state, view));
    findings.extend(failed_opens(state, view));
    if !waiting.is_empty() {
        let detail =
            format!("shards that no server serves yet ({} in total): {}", waiting.len(), some(&waiting));
        let finding = Issue::new(Code::ShardsNotServed, Unavailable, detail);
        findings.push(
            finding.remedy("Their servers are in `copies_not_serving`. To wait", Remedy::WaitUntilHealthy),
        );
    }
    if !by_node.is_empty() {
        let texts = by_node.iter().map(|(node, (condition, shards))| {
            format!("{node} {} (shards {})", condition.sentence(), some(shards))
        });
        let detail = format!("assigned copies that don't serve: {}", some(texts));
        let finding = Issue::new(Code::CopiesNotServing, Degraded, Message::sentence(detail))
            .about(by_node.into_keys());
        findings.push(finding.remedy(advice, Remedy::WaitUntilHealthy));
    }
    findings
}

/// This is only a notice, since other servers may serve those shards by now.
fn failed_opens(state: &Metadata, view: &LeaderView) -> Option<Issue> {
    let failed = view.conditions(state).nodes(Cause::FailedOpen).filter(|(node, _)| state.is_alive(node));
    // The condition quotes the server, and attached servers hold only `default`.
    let describe = |node: &NodeId, condition: Condition<'_>| {
        Message::from(format!("{node} ")) + Message::data(Some(CollectionId::DEFAULT), condition.sentence())
    };
    let (nodes, texts): (Vec<&NodeId>, Vec<Message>) =
        failed.map(|(node, condition)| (node, describe(node, condition))).unzip();
    let command = Remedy::ShowNode((*nodes.first()?).clone());
    let detail =
        Message::from("servers that get shards only if no other can take them: ") + Message::some(texts);
    let advice = "Repair the server, and restart it. This also ends once it opens a shard, or after a while. To see the first";
    Some(Issue::new(Code::OpensFailed, Healthy, detail).about(nodes).remedy(advice, command))
}

/// This is only a notice, since some networks don't let a machine connect to itself.
fn wrong_addresses(state: &Metadata, view: &LeaderView) -> Option<Issue> {
    let live = state.nodes().filter(|row| !row.is_down() && row.intent != Intent::Drained);
    let mut advertisers = BTreeMap::new();
    let wrong = live.filter_map(|row| {
        let serving = view.report(&row.id).serving.as_ref()?;
        let why = match advertisers.insert(&row.addr, &row.id) {
            Some(other) => format!("{other} has the same address"),
            None => serving.report.address_error.clone()?,
        };
        Some((&row.id, format!("{} at {} ({why})", row.id, row.addr)))
    });
    let (nodes, texts): (Vec<&NodeId>, Vec<String>) = wrong.unzip();
    nodes.first()?;
    let detail = format!("servers that their own sidecar doesn't reach at their address: {}", some(texts));
    let advice = "Clients may not reach them either. Check --advertise, and the address that the server listens on. To see \
                  the addresses";
    Some(
        Issue::new(Code::AddressUnreachable, Healthy, Message::sentence(detail))
            .about(nodes)
            .remedy(advice, Remedy::ListNodesWide),
    )
}
