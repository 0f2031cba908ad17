//! Reports the shards of active collections that are unavailable, unassigned or degraded.

use std::collections::BTreeMap;
use std::sync::Arc;

use ruvector_cluster_protocol::ids::ShardId;
use ruvector_cluster_protocol::unstable::AttachedStorage;
use ruvector_cluster_protocol::wire::HealthStatus::{self, Degraded, Unavailable};
use ruvector_cluster_protocol::wire::{CollectionState, ShardCounts, ShardStatus};

use super::blockers::{Blocker, Blockers};
use super::code::Code;
use super::collections::{argument, has_named, in_use, is_active};
use super::issue::Issue;
use super::targets::Targets;
use super::{Remedy, must_stop};
use crate::engine::metadata::Metadata;
use crate::engine::metadata::collections::CollectionRow;
use crate::engine::metadata::view::awaited;
use crate::engine::text::some;

/// The collections that have shards of one status, each with their number.
struct Affected<'a>(Vec<(&'a CollectionRow, u64)>);

impl<'a> Affected<'a> {
    fn among(all: &'a [(Arc<CollectionRow>, ShardCounts)], count: fn(&ShardCounts) -> u64) -> Self {
        Self(
            all.iter().map(|(row, counts)| (&**row, count(counts))).filter(|(_, count)| *count > 0).collect(),
        )
    }

    fn rows(&self) -> impl Iterator<Item = &CollectionRow> {
        self.0.iter().map(|(row, _)| *row)
    }

    fn total(&self) -> usize {
        self.0.iter().map(|(_, count)| *count as usize).sum()
    }

    fn finding(&self, state: &Metadata, status: HealthStatus, code: Code, what: &str) -> Option<Issue> {
        let count = Some(self.total()).filter(|count| *count > 0)?;
        let have = if count == 1 { "shard has" } else { "shards have" };
        let mut detail = format!("{count} {have} {what}");
        if has_named(state) {
            let each = self.0.iter().map(|(row, count)| format!("{} ({count})", row.name));
            detail += &format!("; affected collections: {}", some(each));
        }
        Some(Issue::new(code, status, detail))
    }
}

pub(super) fn findings(state: &Metadata, targets: &Targets, blockers: &Blockers<'_>) -> Vec<Issue> {
    let active = in_use(state).filter(|row| row.state() == CollectionState::Active);
    let all: Vec<_> = active.map(|row| (Arc::clone(&row), state.shard_counts_in(row.id))).collect();
    let findings = [
        unavailable(state, &Affected::among(&all, |counts| counts.unavailable)),
        unassigned(state, &Affected::among(&all, |counts| counts.unassigned), targets),
        degraded(state, &Affected::among(&all, |counts| counts.degraded), targets, blockers),
    ];
    findings.into_iter().flatten().collect()
}

fn unavailable(state: &Metadata, affected: &Affected<'_>) -> Option<Issue> {
    let finding =
        affected.finding(state, Unavailable, Code::ShardsUnavailable, "no in-sync copy on a live node")?;
    if state.is_suspended() {
        return Some(finding.remedy("They serve again once the cluster is resumed", Remedy::PreviewResume));
    }
    if state.attached_storage() == Some(AttachedStorage::Shared) {
        let advice = "The data is in shared storage, and any server takes these shards over. Start one, or end a drain or a \
                      maintenance. A server that has just started takes only its share for up to 30 s. To see the servers";
        return Some(finding.remedy(advice, Remedy::ListNodes));
    }
    let stray = match state.has_named_only_nodes() && affected.rows().any(|row| row.id.is_default()) {
        true => " If `default` is empty and not needed, start and drain its nodes, which releases it.",
        false => "",
    };
    let advice = format!(
        "Bring their in-sync nodes back with their disks. Only if those are permanently lost, see \
         `shards force-primary --help`.{}{}{stray} To list the shards and nodes",
        super::min_in_sync::waiting_complete_copy(state).unwrap_or_default(),
        must_stop::warning(must_stop::for_unavailable_shards(state))
    );
    Some(finding.remedy(&advice, Remedy::ListUnavailableShards))
}

fn unassigned(state: &Metadata, affected: &Affected<'_>, targets: &Targets) -> Option<Issue> {
    let finding =
        affected.finding(state, Unavailable, Code::ShardsUnassigned, "no initialized primary yet")?;
    if let Some(waiting) = super::brought::waiting(state, &finding) {
        return Some(waiting);
    }
    if let Some(initializing) = initializing(state, &finding, affected.total()) {
        return Some(initializing);
    }
    let advice = match affected.rows().find(|row| targets.missing(row) > 0) {
        Some(row) => too_few_nodes(state, row, targets),
        None => "They initialize within seconds".to_owned(),
    };
    Some(finding.remedy(&advice, Remedy::WaitUntilHealthy))
}

/// Extends `unassigned` with the primaries that have yet to initialize their shards. Returns `None` if no shard is initializing.
fn initializing(state: &Metadata, unassigned: &Issue, count: usize) -> Option<Issue> {
    let rows = state
        .incomplete_shards()
        .filter(|row| row.founding && !state.is_suspended() && is_active(state, row.id));
    let first = rows.take(count).fold(BTreeMap::new(), |mut first, row| {
        first.entry(&row.primary).or_insert(row);
        first
    });
    let row = first.values().min_by_key(|row| row.id)?;
    let mut finding = unassigned.clone().about(first.keys().copied().flatten());
    finding.detail += format!("; {}", awaited::in_sync_set(state, row)?.detail);
    if finding.nodes.len() > 1 {
        finding.detail +=
            format!("; still waiting for this report from the primaries on {}", some(&finding.nodes));
    }
    let advice =
        "They usually initialize within seconds. If not, see the logs of these nodes. To see the first shard";
    Some(finding.remedy(advice, Remedy::ExplainShard(row.id)))
}

fn degraded(
    state: &Metadata,
    affected: &Affected<'_>,
    targets: &Targets,
    blockers: &Blockers<'_>,
) -> Option<Issue> {
    let shards = || {
        let all = state.shard_statuses();
        let degraded =
            all.filter(|(shard, status)| *status == ShardStatus::Degraded && is_active(state, *shard));
        degraded.take(affected.total()).filter_map(|(shard, _)| state.shard(shard))
    };
    let mut what = "fewer in-sync copies on live nodes than the replication factor".to_owned();
    let last =
        shards().filter(|row| row.in_sync.iter().filter(|node| state.is_alive(node)).count() == 1).count();
    if last > 0 {
        what += &format!("; {last} of them are down to their last copy");
    }
    let finding = affected.finding(state, Degraded, Code::ShardsDegraded, &what)?;
    let blocked = affected.rows().filter_map(|row| Some((blockers.of_collection(row)?, row)));
    Some(match blocked.max_by_key(|(blocker, _)| *blocker) {
        Some((Blocker::TooFewNodes, row)) => {
            finding.remedy(&too_few_nodes(state, row, targets), Remedy::WaitUntilHealthy)
        }
        Some((Blocker::Watermark, _)) => {
            let advice =
                "No copy is rebuilt on nodes that are over the disk watermark. If their free space suffices";
            finding.remedy(advice, Remedy::RaiseWatermark)
        }
        Some((Blocker::Pause, _)) => {
            finding.remedy("No copy is rebuilt while rebalancing is paused", Remedy::ResumeRebalancing)
        }
        None => {
            let advice = "A degraded shard still serves requests, unless this report lists another problem for it. Its copies catch up or are rebuilt automatically. To see when";
            finding.remedy(advice, Remedy::ExplainShard(shards().next().map_or(ShardId(0), |row| row.id)))
        }
    })
}

fn too_few_nodes(state: &Metadata, row: &CollectionRow, targets: &Targets) -> String {
    let (of, how) = match (has_named(state), targets.of(row).max(1)) {
        (true, factor) => {
            // A factor below the minimum is refused.
            let is_below = factor < row.settings.min_in_sync as usize;
            let minimum = if is_below { format!(" --min-in-sync {factor}") } else { String::new() };
            let set = format!("collections set {} --replication-factor {factor}{minimum}", argument(row));
            (format!(" of {}", row.name), format!("the factor with `{set}`"))
        }
        (false, _) => (String::new(), "replication_factor".to_owned()),
    };
    format!(
        "The replication factor{of} is {}, but the number of data nodes that can receive a copy is {}. Repair the others, \
         add data nodes, or lower {how}. Then",
        row.settings.replication_factor,
        targets.of(row)
    )
}
