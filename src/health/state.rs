//! Finds the health problems that any control node can derive from the replicated state, such as down nodes and unavailable
//! shards.

use std::collections::BTreeMap;

use ruvector_cluster_protocol::ids::{NodeId, Revision};
use ruvector_cluster_protocol::wire::HealthStatus::{Degraded, Healthy, Unavailable};
use ruvector_cluster_protocol::wire::operator::{Finding, HealthReport};
use ruvector_cluster_protocol::wire::{Intent, Member, ShardStatus};

use super::control_links::ControlLinks;
use super::remedy::{Blocker, RAISE_WATERMARK};
use super::{Remedy, control_nodes, min_in_sync, must_stop};
use crate::leader_view::HeardOf;
use crate::metadata::view::awaited;
use crate::metadata::{ChangedPlace, Metadata, NodeRow, view};
use crate::text::{MAX_NAMED, quoted, some};

/// The leader of a suspended cluster has a finding with one of these codes.
pub(crate) const MISSING: &str = "data_nodes_missing";
pub(crate) const BACK: &str = "data_nodes_back";

/// Assesses health from the state, the control nodes' last contacts and local gossip. `findings` and `targets` come from
/// [`super::data_nodes`]. Causes are listed before the shards that they affect. `now_ms` is log time.
pub(crate) fn assess(
    state: &Metadata,
    leader: Option<NodeId>,
    members: &[Member],
    links: &ControlLinks,
    heard_of: &HeardOf,
    (findings, targets): (Vec<Finding>, usize),
    now_ms: u64,
) -> HealthReport {
    // A suspended cluster's verdicts date from its backup.
    let down: Vec<&NodeRow> = state.nodes().filter(|row| row.is_down() && !state.is_suspended()).collect();
    let gone = control_nodes::out_of_contact(leader.as_ref(), members);
    let mut health = HealthReport::default();
    health.total_nodes = state.num_nodes() as u64;
    health.healthy_nodes = health.total_nodes.saturating_sub(down.len() as u64);
    if state.is_suspended() {
        health.healthy_nodes = count_returned(state, &findings);
    }
    health.shards = state.shard_counts();
    health.failures_tolerated = control_nodes::failures_tolerated(members, &gone);
    health.leader = leader;
    health.extend(not_serving(state));
    let blocker = Blocker::of(state, targets, &findings);
    health.extend(nodes_down(state, &down, blocker));
    health.extend(alive_by_gossip(&down, heard_of, blocker));
    health.extend(findings);
    health.extend(min_in_sync::below(state));
    health.extend(shards(state, targets, blocker));
    health.extend(control_nodes::gone(&gone, links));
    health.extend(links.slow());
    health.extend(paused(state));
    health.extend(without_quorum_unset(state));
    health
        .extend(state.changed_places(now_ms, MAX_NAMED).iter().map(|change| changed_location(state, change)));
    health
}

/// Returns how many data nodes of a suspended cluster have returned, according to the leader's findings. Returns 0 without those
/// findings.
fn count_returned(state: &Metadata, findings: &[Finding]) -> u64 {
    let progress = findings.iter().find(|finding| finding.code == MISSING || finding.code == BACK);
    let Some(progress) = progress else { return 0 };
    let missing = progress.nodes.iter().filter(|node| state.node(node).is_some()).count();
    state.num_nodes().saturating_sub(missing) as u64
}

fn not_serving(state: &Metadata) -> Option<Finding> {
    if state.founded().is_none() {
        return Some(control_nodes::bootstrapping(
            "not_founded",
            "the cluster is not bootstrapped yet".to_owned(),
        ));
    }
    let detail = format!(
        "the cluster was restored from a backup of revision {}: nothing is served until all known data nodes ({}) have returned \
         and you resume the cluster",
        state.restored().filter(|restored| restored.suspended)?.backup_revision,
        state.num_nodes()
    );
    let advice = "Check which nodes are missing. When all have returned, run this without --dry-run";
    Some(Finding::new(Unavailable, "suspended", detail).remedy(advice, "cluster resume --dry-run"))
}

fn shards(state: &Metadata, targets: usize, blocker: Option<Blocker>) -> impl Iterator<Item = Finding> {
    let (counts, wanted) = (state.shard_counts(), state.replication_factor());
    let of = |count: u64, status, code, what: &str| {
        let have = if count == 1 { "shard has" } else { "shards have" };
        (count > 0).then(|| Finding::new(status, code, format!("{count} {have} {what}")))
    };
    let unavailable =
        of(counts.unavailable, Unavailable, "shards_unavailable", "no in-sync copy on a live node");
    let unavailable = unavailable.map(|finding| match state.is_suspended() {
        true => finding.remedy("They serve again once the cluster is resumed", "cluster resume --dry-run"),
        false => finding.remedy(
            &format!(
                "Bring their in-sync nodes back with their disks. Only if those are permanently lost, see \
                 `shards force-primary --help`.{} To list the shards and nodes",
                must_stop::warning(must_stop::for_unavailable_shards(state))
            ),
            "shards list --status unavailable",
        ),
    });
    let too_few = format!(
        "The replication factor is {wanted}, but the number of data nodes that can receive a copy is {targets}. Repair the others, \
         add data nodes, or lower replication_factor. Then"
    );
    let unassigned = of(counts.unassigned, Unavailable, "shards_unassigned", "no initialized primary yet")
        .map(|finding| {
            if let Some(initializing) = initializing(state, &finding) {
                return initializing;
            }
            finding.remedy(
                if targets < wanted { &too_few } else { "They initialize within seconds" },
                "health --wait healthy",
            )
        });
    let what =
        format!("fewer in-sync copies on live nodes than the replication factor{}", last_copies(state));
    let degraded = of(counts.degraded, Degraded, "shards_degraded", &what);
    let degraded = degraded.map(|finding| match blocker {
        Some(Blocker::TooFewNodes) => finding.remedy(&too_few, "health --wait healthy"),
        Some(Blocker::Watermark) => {
            let advice =
                "No copy is rebuilt on nodes that are over the disk watermark. If their free space suffices";
            finding.remedy(advice, RAISE_WATERMARK)
        }
        Some(Blocker::Pause) => {
            finding.remedy("No copy is rebuilt while rebalancing is paused", "rebalance resume")
        }
        None => {
            let first = state.shard_statuses().find(|(_, status)| *status == ShardStatus::Degraded);
            let advice = "A degraded shard still serves requests, unless this report lists another problem for it. Its copies catch up or are rebuilt automatically. To see when";
            finding.remedy(advice, &format!("shards explain {}", first.map_or(0, |(shard, _)| shard.0)))
        }
    });
    [unavailable, unassigned, degraded].into_iter().flatten()
}

/// Extends `unassigned` with the primaries that have yet to initialize their shards. Returns `None` if no shard is initializing.
fn initializing(state: &Metadata, unassigned: &Finding) -> Option<Finding> {
    let rows = state.shards().filter(|row| row.founding && !state.is_suspended());
    let first =
        rows.take(state.shard_counts().unassigned as usize).fold(BTreeMap::new(), |mut first, row| {
            first.entry(&row.primary).or_insert(row);
            first
        });
    let row = first.values().min_by_key(|row| row.id)?;
    let mut finding = unassigned.clone().about(first.keys().copied().flatten());
    finding.detail += &format!("; {}", awaited::in_sync_set(state, row)?.detail);
    if finding.nodes.len() > 1 {
        finding.detail +=
            &format!("; still waiting for this report from the primaries on {}", some(&finding.nodes));
    }
    let advice =
        "They usually initialize within seconds. If not, see the logs of these nodes. To see the first shard";
    Some(finding.remedy(advice, &format!("shards explain {}", row.id)))
}

fn last_copies(state: &Metadata) -> String {
    let degraded = state.shard_statuses().filter(|(_, status)| *status == ShardStatus::Degraded);
    let rows =
        degraded.take(state.shard_counts().degraded as usize).filter_map(|(shard, _)| state.shard(shard));
    match rows.filter(|row| row.in_sync.iter().filter(|node| state.is_alive(node)).count() == 1).count() {
        0 => String::new(),
        count => format!("; {count} of them are down to their last copy"),
    }
}

fn nodes_down(state: &Metadata, down: &[&NodeRow], blocker: Option<Blocker>) -> Option<Finding> {
    down.first()?;
    let names: Vec<&str> = down.iter().map(|row| row.id.as_str()).collect();
    let are_drained = down.iter().all(|row| row.intent == Intent::Drained);
    let status = if are_drained { Healthy } else { Degraded };
    let finding = Finding::new(status, "nodes_down", format!("data nodes down: {}", names.join(", ")));
    let finding = finding.about(down.iter().map(|row| &row.id));
    let addresses = some(down.iter().map(|row| format!("{} at {}", row.id, row.addr)));
    let start = format!("Check the network of {addresses}, or start or resume them if they have stopped");
    Some(if are_drained {
        finding.remedy_for_nodes("They are drained. Unless they will come back", "nodes remove")
    } else if down.iter().all(|row| state.copies_of(&row.id) == 0) {
        finding.remedy_for_nodes(
            &format!("{start}. They hold no copies; if they are permanently lost"),
            "nodes remove",
        )
    } else if down.iter().any(|row| row.intent == Intent::Maintenance) || state.shard_counts().unavailable > 0
    {
        finding.remedy(&format!("{start}. Then"), "health --wait healthy")
    } else {
        finding.drain(&start, blocker)
    })
}

fn alive_by_gossip(down: &[&NodeRow], heard_of: &HeardOf, blocker: Option<Blocker>) -> Option<Finding> {
    let alive: Vec<&NodeId> = down
        .iter()
        .filter(|row| row.intent != Intent::Drained && heard_of.has(row))
        .map(|row| &row.id)
        .collect();
    alive.first()?;
    let detail = format!(
        "the leader gets no heartbeats from data nodes that are alive according to gossip: {}; their copies are not rebuilt \
         meanwhile",
        some(&alive)
    );
    let advice =
        "After a crash this clears within seconds. Otherwise repair their connection to the control nodes";
    Some(Finding::new(Degraded, "heard_by_others", detail).about(alive).drain(advice, blocker))
}

fn paused(state: &Metadata) -> Option<Finding> {
    state.paused().then(|| {
        let event = state.events(Revision(0), usize::MAX).filter(|row| row.kind == "paused").last();
        let by = event
            .map(|row| format!(" at {} by {}", view::event_in(state, row).at.format("%FT%TZ"), row.actor));
        let detail = format!(
            "rebalancing was paused{}: no copies are rebuilt, drained or balanced, and no primaries are moved for maintenance",
            by.unwrap_or_default()
        );
        Finding::new(Healthy, "rebalancing_paused", detail)
            .remedy("Unless the pause is still needed", "rebalance resume")
    })
}

/// Tells the operator of an upgraded cluster about `without_quorum`, once the setting would affect a data node.
fn without_quorum_unset(state: &Metadata) -> Option<Finding> {
    if state.is_without_quorum_set() || !state.nodes().any(|row| state.is_fenced_by_copies(&row.id)) {
        return None;
    }
    let detail = "data nodes stop serving when the control cluster loses its quorum, because nobody has set `without_quorum`";
    let advice = "With `serve` they keep serving, but you must stop cut-off nodes yourself before you accept a loss of data, and \
                  such nodes don't learn of revoked tokens. Setting `stop` also ends this notice. To keep serving";
    let finding = Finding::new(Healthy, "without_quorum_unset", detail.to_owned());
    Some(finding.remedy(advice, "settings set without_quorum=serve"))
}

fn changed_location(state: &Metadata, change: &ChangedPlace<'_>) -> Finding {
    let finding = Finding::new(Healthy, "place_changed", change.detail()).about([change.node]);
    let back = |field| Some(format!(" --{field}={}", quoted(change.event.change(field)?.0)));
    let back: String = ["zone", "rack"].into_iter().filter_map(back).collect();
    if !change.is_unconfirmed {
        return match state.paused() {
            true => finding.remedy("No copy moves while rebalancing is paused", "rebalance resume"),
            false => finding.remedy("The copies move automatically", "migrations list --active"),
        };
    }
    let advice = "If that is intended, confirm the new location with `nodes set`. Otherwise correct the node's \
                  options and restore its location";
    finding.remedy_for_nodes(advice, &format!("nodes set{back}"))
}
