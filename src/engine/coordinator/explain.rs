//! Explains why a shard's copies are on their current nodes. Also explains why a planned move of the shard has not started. The
//! module is pure.
//!
//! [`decide`](super::decide) itself determines whether a move starts. This module only names the obstacles, such as an operator's
//! pause of rebalancing, or the limit on concurrent migrations.

mod splits;

use ruvector_cluster_protocol::ids::{NodeId, ShardId};
use ruvector_cluster_protocol::wire::{
    CopyExplained, Explanation, MigrationKind, Move, PendingMigration, Phase, Reason, Resources, ShardStatus,
};

use super::moves::{balances_primaries, is_swap, migrations, repairs};
use super::plans::{is_measuring, is_settled, plan_options, waits_for_nodes};
use super::splits::is_dividing;
use crate::engine::leader_view::{LeaderView, Now, Service};
use crate::engine::metadata::brought::Start;
use crate::engine::metadata::view::{awaited, time};
use crate::engine::metadata::{Change, Metadata, MigrationRow, Pool, ShardRow};
use crate::engine::migration::{self, Lacking, Parties, Slots, Turn};
use crate::engine::placement::{self, Explained, PlanOptions, Planned, Room, Urgency, needs_window};
use crate::engine::text::{bytes, bytes_needed, reword_stored, some, window_change};
use crate::engine::window;

/// Returns what the data nodes use, now and after the plan that the coordinator would make now.
pub(crate) fn resources(metadata: &Metadata, leader_view: &LeaderView, now: Now) -> Resources {
    placement::resources(metadata, leader_view, |pool| plan_options(metadata, leader_view, pool, now))
}

/// Explains `shard` using the plan that the coordinator would make now. Returns `None` if there is no such shard. Without
/// `leader_view`, which only the leader has, sizes are unknown.
pub fn explain(
    metadata: &Metadata,
    leader_view: Option<&LeaderView>,
    now: Now,
    shard: ShardId,
) -> Option<Explanation> {
    let row = metadata.shard(shard)?;
    let log_ms = now.log_ms(metadata);
    let nothing = LeaderView::default();
    let view = leader_view.unwrap_or(&nothing);
    let pool = metadata.pool_of_shard(shard);
    let options = plan_options(metadata, view, pool, now);
    let mut explained = placement::explain(metadata, view, metadata.policy(), &options, shard)?;
    // The plan for a closed window lacks the transfers that wait for it, so it can't say which copies those move.
    let is_deferred = !options.is_window_open && explained.next.is_empty() && explained.assigned.is_empty();
    if is_deferred {
        let options = PlanOptions { is_window_open: true, ..options };
        explained = placement::explain(metadata, view, metadata.policy(), &options, shard)?;
    }
    let pending = row.migration.and_then(|id| metadata.migration(id));
    let case = Case { metadata, view, pool, row, pending, explained: &explained, is_deferred, now, log_ms };
    let waits = case.waits();
    let mut summary = case.summary(&waits);
    if leader_view.is_none() {
        summary.push_str(" This control node is not the leader, so it does not know the sizes of copies.");
    }
    Some(Explanation {
        shard,
        epoch: row.epoch,
        revision: metadata.revision(),
        from_leader: leader_view.is_some(),
        summary,
        pending: pending.map(to_pending),
        copies: explained.copies,
        nodes: explained.nodes,
        next: explained.next,
        waits,
    })
}

fn to_pending(row: &MigrationRow) -> PendingMigration {
    PendingMigration {
        id: row.id,
        phase: row.phase,
        kind: row.kind,
        from: row.from.clone(),
        to: row.to.clone(),
        reason: reword_stored(&row.reason).into_owned(),
        error: row.error.as_deref().map(|error| reword_stored(error).into_owned()),
    }
}

struct Case<'a> {
    metadata: &'a Metadata,
    view: &'a LeaderView,
    pool: Pool,
    row: &'a ShardRow,
    pending: Option<&'a MigrationRow>,
    explained: &'a Explained,
    /// Whether `explained` has the plan that is made once the balance window opens.
    is_deferred: bool,
    now: Now,
    /// Log time may be ahead of this control node's clock.
    log_ms: u64,
}

impl Case<'_> {
    /// Returns everything that keeps the shard from moving.
    fn waits(&self) -> Vec<Reason> {
        if self.metadata.is_dropped(self.pool) {
            let detail =
                "the collection is dropped, so its copies stay where they are until `collections undrop`";
            return vec![reason("dropped", detail)];
        }
        let mut waits = Vec::new();
        if self.metadata.is_suspended() {
            let detail = "the cluster was restored, and stays suspended until `cluster resume`";
            waits.push(reason("suspended", detail));
        }
        if self.metadata.paused() && self.needs_a_move() {
            waits.push(reason(
                "paused",
                "automatic migrations are paused: `rebalance resume` lets them start",
            ));
        }
        let index = self.pending.and_then(|row| self.view.awaited_index(self.metadata, row));
        let reporting = self.pending.filter(|_| index.is_none());
        waits.extend(index.map(|detail| reason("index_not_ready", detail)));
        let reports = reporting.map(|row| awaited::by_migration(self.metadata, row)).unwrap_or_default();
        let reports = awaited::in_sync_set(self.metadata, self.row).into_iter().chain(reports);
        waits.extend(reports.map(|report| reason("report_awaited", report.detail)));
        if let Some(row) = self.pending.filter(|row| row.phase == Phase::Queued) {
            if migration::removal::hold(self.metadata, self.view, row, self.row, self.now).is_some() {
                waits.push(reason(
                    "unconfirmed",
                    "a copy is removed only after heartbeats confirm the copies that stay",
                ));
            }
            let slots = Slots::taken(self.metadata, self.view, self.now);
            let turn = Turn::to_start(row, self.view, self.now);
            waits.extend(
                slots.lacking(Parties::of(row, self.row), turn).map(|lacks| lacking(self.metadata, lacks)),
            );
        }
        if !self.explained.assigned.is_empty() {
            waits.extend(self.settling());
        }
        waits.extend(self.brought_along());
        if let Some(closed) = self.closed_window() {
            waits.push(closed);
        } else if let Some(first) = self.explained.next.first()
            && !self.starts()
        {
            self.holds(first, &mut waits);
        }
        let Planned { plan, forced, .. } = &self.explained.planned;
        let is_balanced =
            self.explained.next.first().is_some_and(|first| !plan.moves[..*forced].contains(first));
        if is_balanced && is_measuring(self.metadata, self.view, self.pool) {
            waits.push(reason("measuring", "a new leader measures sizes and load before it balances"));
        }
        waits.extend(self.explained.waits.iter().cloned());
        waits
    }

    /// Returns the wait for the balance window, if the shard's next move waits for it, or those that relieve its node.
    fn closed_window(&self) -> Option<Reason> {
        let status = window::status(self.metadata, self.log_ms).filter(|status| !status.open)?;
        let is_held = match self.explained.next.first() {
            Some(first) => self.is_deferred || needs_window(first.kind, &first.reason),
            None => self.explained.waits.iter().any(|wait| wait.code == "others_first"),
        };
        let detail = format!("{}, and `rebalance run` does not wait for it", window_change(&status));
        is_held.then(|| reason("outside_window", detail))
    }

    /// Returns whether a move is planned, or will be once a grace period ends or a node can take a copy.
    fn needs_a_move(&self) -> bool {
        let is_lost = |copy: &CopyExplained| {
            matches!(copy.code.as_str(), "down" | "unreachable" | "heard_by_others" | "stuck")
        };
        let is_short = self.row.primary.is_some()
            && self.row.copies().count() < self.metadata.replication_factor_of(self.row.id);
        !self.explained.next.is_empty() || is_short || self.explained.copies.iter().any(is_lost)
    }

    /// Returns whether the coordinator would queue the shard's first move now.
    fn starts(&self) -> bool {
        let is_own = |change: &Change| matches!(change, Change::Migrate(new) if new.shard == self.row.id);
        let may_migrate = !self.metadata.is_suspended() && !self.metadata.paused();
        let planned = &self.explained.planned;
        may_migrate && migrations(self.metadata, self.view, planned, self.now).iter().any(is_own)
    }

    /// Returns what the shard waits for because of copies that nodes have brought along, or may have.
    fn brought_along(&self) -> Option<Reason> {
        let mut awaited = super::brought::awaited(self.metadata, self.view, self.pool, self.now);
        match self.metadata.start_of_shard(self.row) {
            Start::Waits(wait) => return Some(reason("brought_along", wait.sentence(self.metadata))),
            Start::On(holders) if awaited.is_empty() => {
                let detail = format!(
                    "the shard is about to start from a copy that was brought along, on {}",
                    some(holders)
                );
                return Some(reason("brought_along", detail));
            }
            Start::On(_) | Start::Anywhere => {}
        }
        let target = self.pending.filter(|row| row.phase == Phase::Queued).and_then(|row| row.to.as_ref());
        // Only the leader knows who has sent a list.
        let is_leader = |node: &NodeId| self.view.liveness.silence_ms(node, self.now.boot_ms).is_some();
        awaited.retain(|node| is_leader(node) && (self.row.primary.is_none() || target == Some(*node)));
        let detail = format!(
            "the leader has yet to record which copies these nodes brought along: {}",
            some(&awaited)
        );
        (!awaited.is_empty()).then(|| reason("copies_unlisted", detail))
    }

    fn settling(&self) -> Option<Reason> {
        let may_wait = waits_for_nodes(self.metadata, self.metadata.collection_of(self.row.id));
        let detail = "before it places the first copies, the leader waits up to two heartbeat intervals \
                      for another data node to join";
        (may_wait && !is_settled(self.metadata, self.pool, self.log_ms)).then(|| reason("settling", detail))
    }

    /// Returns the wait after the shard's last migration has failed.
    fn backoff(&self) -> Option<Reason> {
        let until_ms = migration::retry_waits(self.metadata).get(&self.row.id).copied();
        let until_ms = until_ms.filter(|until_ms| self.log_ms < *until_ms)?;
        let failed = |row: &&MigrationRow| {
            row.shard == self.row.id && row.phase == Phase::Aborted && !row.is_withdrawn()
        };
        let last = self.metadata.migrations().filter(failed).max_by_key(|row| row.updated_ms);
        let error = reword_stored(last.and_then(|row| row.error.as_deref()).unwrap_or_default());
        let until = at(self.metadata, until_ms);
        Some(reason(
            "failed_lately",
            format!("the shard's last migration failed, and is not retried before {until}: {error}"),
        ))
    }

    /// Appends the reasons why the planned move doesn't start.
    fn holds(&self, first: &Move, waits: &mut Vec<Reason>) {
        let before = waits.len();
        waits.extend(self.backoff());
        let planned = &self.explained.planned;
        let others = planned.plan.moves.iter().take_while(|other| *other != first).count();
        let is_forced = others < planned.forced;
        if !is_forced && is_dividing(self.metadata, self.row.id) {
            waits.push(reason("dividing", "balancing skips the shard while its nodes divide it for a split"));
        }
        let cooling = migration::cooling(self.metadata).until_ms(self.row.id, first.kind, self.log_ms);
        if let Some(until_ms) = cooling.filter(|_| !is_forced) {
            let until = at(self.metadata, until_ms);
            let detail =
                format!("the shard moved recently, so balancing does not move it again until {until}");
            waits.push(reason("cool_down", detail));
        }
        let parties = Parties::of_move(first, self.row);
        let room = Room::of(self.metadata, self.view, self.metadata.policy());
        if let Some(to) = first.to.as_ref().filter(|to| !room.fits(to, first.shard, first.bytes)) {
            let detail = format!(
                "{to} has no space for this shard's {} until other copies have moved away",
                bytes_needed(first.bytes)
            );
            waits.push(reason("room_first", detail));
        }
        if let Some(to) = first.to.as_ref().filter(|to| first.bytes > 0 && !room.is_known(to)) {
            waits.push(reason(
                "report_awaited",
                format!("{to} has yet to report its free space in a heartbeat"),
            ));
        }
        let turn = if is_forced { Turn::QueueAhead } else { Turn::Queue };
        let slots = Slots::wanted(self.metadata, self.view, self.now);
        waits.extend(slots.lacking(parties, turn).map(|lacks| lacking(self.metadata, lacks)));
        if waits.len() > before || self.metadata.paused() {
            return;
        }
        if let Some(ahead) = repairs(self.metadata, self.view, planned, self.now).ahead_of(first) {
            waits.push(lacking(self.metadata, Lacking::Precedence { ahead }));
            return;
        }
        if let Some(other) = self.exchanged_for(others) {
            let other = self.metadata.shard_name(other);
            let detail = format!(
                "this shard swaps places with shard {other}; both moves must start together, and the other move is waiting"
            );
            waits.push(reason("exchange", detail));
            return;
        }
        let is_for_load = others >= planned.plan.moves.len().saturating_sub(planned.for_load);
        if balances_primaries(first) && !is_forced && !is_for_load {
            let detail = "primaries are balanced only after all transfers of copies have finished";
            waits.push(reason("copies_first", detail));
        } else {
            let detail = format!(
                "the free migration slots go to earlier moves of the plan ({others} before this shard's move)"
            );
            waits.push(reason("moves_first", detail));
        }
    }

    /// Returns the shard that moves the other way, if the move at index `index` is half of an exchange.
    fn exchanged_for(&self, index: usize) -> Option<ShardId> {
        let Planned { plan, for_load, .. } = &self.explained.planned;
        let mut moves = &plan.moves[plan.moves.len().saturating_sub(*for_load)..];
        let own = plan.moves.get(index)?;
        while let [first, rest @ ..] = moves {
            let Some(second) = rest.first().filter(|second| is_swap(first, second)) else {
                moves = rest;
                continue;
            };
            match own.shard {
                shard if shard == first.shard => return Some(second.shard),
                shard if shard == second.shard => return Some(first.shard),
                _ => moves = &rest[1..],
            }
        }
        None
    }

    fn summary(&self, waits: &[Reason]) -> String {
        let mut parts = vec![self.state()];
        if let Some(row) = self.pending {
            let what = motion(row.kind, row.from.as_ref(), row.to.as_ref());
            let reason = sentence(&reword_stored(&row.reason));
            parts.push(format!("Migration {} {what}: {reason}", row.id));
        }
        for step in &self.explained.next {
            let what = motion(step.kind, step.from.as_ref(), step.to.as_ref());
            parts.push(format!("The plan {what}: {}", sentence(&step.reason)));
        }
        match &self.explained.assigned[..] {
            [] => {}
            nodes => parts.push(format!("The plan puts its first copies on {}.", names(nodes.iter()))),
        }
        let (is_idle, splits) = (parts.len() == 1, self.splits());
        if !waits.is_empty() {
            let details: Vec<&str> = waits.iter().map(|wait| wait.detail.as_str()).collect();
            let lead = if is_idle { "Nothing moves" } else { "Waiting" };
            parts.push(format!("{lead}: {}", sentence(&details.join("; "))));
        } else if is_idle {
            let what = if splits.is_empty() { "Nothing" } else { "No move" };
            parts.push(format!(
                "{what} is planned for it: its copies satisfy the placement rules, and no node has too many."
            ));
        }
        parts.extend(splits);
        parts.join(" ")
    }

    fn state(&self) -> String {
        let Self { metadata, row, .. } = self;
        let shard = metadata.shard_name(row.id);
        let wanted = metadata.replication_factor_of(row.id);
        let Some(primary) = &row.primary else { return format!("Shard {shard} has no copies yet.") };
        let (alive, down): (Vec<_>, Vec<_>) = row.replicas.iter().partition(|node| metadata.is_alive(node));
        let (following, behind): (Vec<_>, Vec<_>) =
            alive.into_iter().partition(|node| row.founding || row.in_sync.contains(node));
        let clause = |nodes: Vec<&NodeId>, one: &str, many: &str| match nodes.len() {
            0 => String::new(),
            count => format!(", {} {}", names(nodes.into_iter()), if count == 1 { one } else { many }),
        };
        let others = [
            clause(following, "is a replica", "are replicas"),
            clause(behind, "is out of sync", "are out of sync"),
            clause(down, "is down", "are down"),
        ]
        .concat();
        let service = Service::new(metadata, self.view);
        let leads = if !metadata.is_alive(primary) {
            "was the primary and is down"
        } else if self.view.conditions(metadata).is_suspected(primary) {
            "is the primary but does not respond"
        } else if service.not_serving(row).any(|node| node == primary) {
            "is the primary but does not serve"
        } else {
            "is the primary"
        };
        match service.status(row) {
            ShardStatus::Unassigned => {
                format!("Shard {shard} is initializing: {primary} will be the primary{others}.")
            }
            ShardStatus::Unavailable if service.outage(row).is_some() => {
                format!("Shard {shard} is unavailable: {primary} {leads}{others}.")
            }
            ShardStatus::Unavailable => {
                format!("Shard {shard} is unavailable: {primary} was the primary{others}.")
            }
            ShardStatus::Active | ShardStatus::Degraded | ShardStatus::Migrating => {
                let alive = row.in_sync.iter().filter(|node| metadata.is_alive(node)).count();
                let of = if alive > wanted { "instead of" } else { "of" };
                format!(
                    "Shard {shard} has {alive} {of} {wanted} copies in sync and alive: {primary} {leads}{others}."
                )
            }
        }
    }
}

/// Formats a log time as wall-clock time, to the second.
fn at(metadata: &Metadata, log_ms: u64) -> String {
    time(metadata.day_ms(log_ms)).format("%Y-%m-%dT%H:%M:%SZ").to_string()
}

fn reason(code: &str, detail: impl Into<String>) -> Reason {
    Reason { code: code.to_owned(), detail: detail.into() }
}

fn lacking(metadata: &Metadata, lacking: Lacking) -> Reason {
    match lacking {
        Lacking::Precedence { ahead } => {
            let what = match ahead {
                Urgency::Rebuild => "lost copies are being rebuilt, which comes before all other transfers",
                Urgency::Repair | Urgency::Balancing => "repairs are running, which come before balancing",
            };
            reason("repairs_first", what)
        }
        Lacking::Any { max } => reason(
            "no_free_slot",
            format!("the limit of {max} on running and queued migrations is reached (max_migrations)"),
        ),
        Lacking::Out { node, max } => reason(
            "giver_busy",
            format!("{node} has reached its limit of {max} on outgoing transfers (max_out_per_node)"),
        ),
        Lacking::Into { node, max } => reason(
            "taker_busy",
            format!("{node} has reached its limit of {max} on incoming transfers (max_in_per_node)"),
        ),
        Lacking::Rate { bytes_per_s, from_ms } => {
            let which = match from_ms {
                Some(from_ms) => {
                    format!("the next one can start at about {}", at(metadata, from_ms))
                }
                None => {
                    "the next one waits until the data nodes have reported the sizes of copies".to_owned()
                }
            };
            let rate = format!("transfers are limited to {}/s (max_bytes_per_s)", bytes(bytes_per_s));
            reason("throttled", format!("{rate}, and {which}"))
        }
    }
}

/// Describes a migration or move as a phrase without a subject.
fn motion(kind: MigrationKind, from: Option<&NodeId>, to: Option<&NodeId>) -> String {
    let from = from.map_or(String::new(), |from| format!(" from {from}"));
    let to = to.map_or(String::new(), |to| format!(" to {to}"));
    match kind {
        MigrationKind::Move => format!("moves a copy{from}{to}"),
        MigrationKind::Promote => format!("hands over the primary role{from}{to}"),
        MigrationKind::Add => format!("adds a copy{to}"),
        MigrationKind::Remove => format!("removes a copy{from}"),
    }
}

fn sentence(text: &str) -> String {
    format!("{}.", text.trim_end_matches('.'))
}

fn names<'n>(nodes: impl Iterator<Item = &'n NodeId>) -> String {
    let names: Vec<&str> = nodes.map(NodeId::as_str).collect();
    match names.split_last() {
        Some((last, first)) if !first.is_empty() => format!("{} and {last}", first.join(", ")),
        Some((last, _)) => (*last).to_owned(),
        None => "none".to_owned(),
    }
}
